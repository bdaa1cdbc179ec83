//! Runs real clients against detcd and against a real etcd, and compares what they print.

mod comparison;
pub(crate) mod etcdctl;
pub(crate) mod failures;
pub(crate) mod fleets;
mod held_lock;
pub(crate) mod libraries;
pub(crate) mod proxies;
