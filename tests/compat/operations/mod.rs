//! Tests the procedures around a cluster: the move from etcd, an upgrade, and monitoring.

pub(crate) mod migration;
pub(crate) mod monitoring;
pub(crate) mod upgrade;
