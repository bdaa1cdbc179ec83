//! A model of the whole client API, the requests that are drawn for it, and its checker.
//!
//! The committed log serves as the order of all writes. The model applies its entries by etcd's
//! rules, with no code of the server. Then every response is compared with the model:
//!
//! - A write needs a log entry with its request, and must return the model's response to it.
//! - A read must match one of the model's states between its call and its return.
//! - A forbidden request must fail, and a permitted one must not be denied.
//!
//! The same model judges watches, leases, locks, backups and checkpoints. `order` checks that the
//! log agrees with what the clients saw of each other.

pub(crate) mod across_clusters;
mod callers;
pub(crate) mod calls;
pub(crate) mod check;
pub(crate) mod failures;
pub(crate) mod generator;
mod headers;
pub(crate) mod history;
mod images;
mod keys;
mod leases;
mod locks;
mod members;
mod model;
mod order;
pub(crate) mod refusals;
pub(crate) mod requests;
mod restores;
#[cfg(test)]
mod tests;
mod users;
pub(crate) mod validation;
mod watch;
