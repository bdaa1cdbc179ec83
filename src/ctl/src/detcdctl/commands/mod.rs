//! The etcdctl-compatible commands and `du`, with one file per topic.

pub(crate) mod auth;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod endpoint;
pub(crate) mod files;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod mirror;
mod rejoin;
pub(crate) mod snapshot;
pub(crate) mod txn;
pub(crate) mod usage;
pub(crate) mod watch;
