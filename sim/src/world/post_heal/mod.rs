//! The end of a run: the faults are over, and the cluster must work again. `heal` demands that,
//! and each other file one thing more.

mod balancing;
mod greedy;
pub(crate) mod heal;
pub(crate) mod large_keyspace;
pub(crate) mod leader_exit;
pub(crate) mod leader_isolation;
pub(crate) mod leader_transfer;
pub(crate) mod lease_failover;
pub(crate) mod lease_overload;
mod metrics;
pub(crate) mod planned;
mod progress;
mod reconfiguration;
pub(crate) mod rollback;
pub(crate) mod rolling_stop;
pub(crate) mod space;
pub(crate) mod write_latency;
pub(crate) mod wrong_urls;
