//! Numbers of simulated nodes that are not members. Some others are in the files of `actors/`, and
//! in `faults/disaster.rs`.

/// The watchers come after all clients and the operator. The others follow, each kind with space
/// for as many as a plan has. The same numbers are used in the history.
pub const WATCHER_NODES: u64 = 100;
pub const LEASE_CLIENT_NODES: u64 = 120;
pub const LOCK_CLIENT_NODES: u64 = 140;
pub const RETRYING_NODES: u64 = 145;
pub const WAITERS_NODE: u64 = 149;
pub const FUZZ_NODES: u64 = 150;
pub const AUTH_NODES: u64 = 155;
pub const OVERLOAD_NODE: u64 = 158;
pub const FAILOVER_NODE: u64 = 159;
pub const BACKUP_NODES: u64 = 160;
pub const ROLLBACK_NODE: u64 = 178;
pub const FREEZE_CLIENT: u64 = 179;
pub const BURST_NODES: u64 = 180;
