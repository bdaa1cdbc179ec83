//! Numbers of simulated nodes that are not members. A number gives a node its address and names its
//! client in the history, so no two nodes may share one.
//!
//! The ordinary clients and the probes of the healed cluster begin at 0. All other numbers are in
//! this file, in ascending order. A name in the plural is the first of a range, which ends before
//! the next number.

pub(crate) const QUOTA_OPERATOR_NODES: u64 = 60;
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
pub(crate) const MEMBERSHIP_OPERATOR_NODES: u64 = 200;
pub(crate) const DISASTER_OPERATOR_NODE: u64 = 240;
pub(crate) const STALE_READ_PROBE_NODES: u64 = 300;
pub(crate) const LEASE_PROBE_NODES: u64 = 400;
pub(crate) const OVERWRITER_NODES: u64 = 450;
pub(crate) const SLOW_DISK_PROBE_NODES: u64 = 500;
