//! A model of the whole client API, the requests that are drawn for it, and its checker.
//!
//! The committed log serves as the order of all writes. The model applies its entries by etcd's
//! rules, with no code of the server. Then every response must be the model's: that of a write at
//! an entry which holds the request as it was sent, and that of a read at a state between its call
//! and its return. Users, roles and tokens count in both directions: what is forbidden fails, and
//! what is permitted succeeds.
//!
//! The same model judges watches, leases, locks, backups and checkpoints. `order` checks that the
//! log agrees with what the clients saw of each other.

pub(crate) mod across_clusters;
pub(crate) mod calls;
pub(crate) mod check;
pub(crate) mod failures;
pub(crate) mod generator;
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
#[cfg(test)]
mod tests;
mod users;
pub(crate) mod validation;
mod watch;
