//! The checkers of the client API, which compare a history with the model.
//!
//! The committed log serves as the order of all writes. The model applies its entries by etcd's
//! rules, with no code of the server. Then every response is compared with the model:
//!
//! - A write needs a log entry with its request, and must return the model's response to it.
//! - A read must match one of the model's states between its call and its return.
//! - A forbidden request must fail, and a permitted one must not be denied.
//!
//! The same model checks watches, leases, locks, backups and checkpoints. `order` verifies that the
//! log agrees with the order observed by clients.

pub mod check;
pub(crate) mod failures;
mod headers;
mod images;
mod leases;
mod locks;
mod members;
mod order;
mod restores;
mod staleness;
#[cfg(test)]
mod tests;
mod watch;
