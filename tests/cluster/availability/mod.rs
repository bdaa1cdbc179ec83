//! Cluster availability while members crash, start and stop.
//!
//! - [`kill`]: leaders that are killed under load.
//! - [`overload`]: thousands of writes that wait for a quorum.
//! - [`quorum`]: a member without a quorum.
//! - [`slow_disks`]: a leader whose disk hangs.
//! - [`states`]: member lifecycle states, from startup to shutdown.

mod kill;
mod overload;
mod quorum;
mod slow_disks;
mod states;
