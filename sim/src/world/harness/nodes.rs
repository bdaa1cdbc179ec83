//! Numbers of simulated nodes that are not members. Some others are in the files of `actors/`, and
//! in `faults/disaster.rs`.

/// The watchers come after all clients and the operator. The others follow, each kind with space
/// for as many as a plan has. The same numbers are used in the history.
pub(crate) const WATCHER_NODES: u64 = 100;
pub(crate) const LEASE_CLIENT_NODES: u64 = 120;
pub(crate) const LOCK_CLIENT_NODES: u64 = 140;
pub(crate) const RETRYING_NODES: u64 = 145;
pub(crate) const WAITERS_NODE: u64 = 149;
pub(crate) const FUZZ_NODES: u64 = 150;
pub(crate) const SCRAPER_NODE: u64 = 155;
pub(crate) const CATCH_UP_NODE: u64 = 156;
pub(crate) const BALANCER_NODE: u64 = 157;
pub(crate) const OVERLOAD_NODE: u64 = 158;
pub(crate) const FAILOVER_NODE: u64 = 159;
pub(crate) const BACKUP_NODES: u64 = 160;
pub(crate) const API_NODES: u64 = 165;
pub(crate) const GREEDY_NODE: u64 = 174;
pub(crate) const QUIET_NODE: u64 = 175;
pub(crate) const RECONFIGURATION_NODE: u64 = 176;
pub(crate) const CALM_NODE: u64 = 177;
pub(crate) const ROLLBACK_NODE: u64 = 178;
pub(crate) const FREEZE_CLIENT: u64 = 179;
pub(crate) const BURST_NODES: u64 = 180;
