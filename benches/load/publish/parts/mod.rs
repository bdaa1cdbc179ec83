//! The parts of the published benchmark. Each measures a new cluster, and records its rows.

pub(super) mod backup;
pub(super) mod calls;
pub(super) mod curve;
pub(super) mod failover;
pub(super) mod kubernetes;
mod lower_bound;
mod meter;
pub(super) mod slow_disk;
