//! Tests operational procedures: migration from etcd, rolling upgrades and monitoring.

pub(crate) mod migration;
pub(crate) mod monitoring;
pub(crate) mod upgrade;
pub(crate) mod upgraded_histories;
