//! Injects disk, network and machine faults into clusters of real processes.

pub(crate) mod disk;
pub(crate) mod etcd_logs;
pub(crate) mod firewall;
pub(crate) mod gray_failure;
mod network;
pub(crate) mod partitions;
