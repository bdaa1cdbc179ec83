//! Injects faults of disks, networks and machines into clusters of real processes.

pub(crate) mod disk;
mod network;
pub(crate) mod partitions;
pub(crate) mod sick_member;
