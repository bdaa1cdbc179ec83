//! Balances checkpoints and bulk transfers against client writes.
//!
//! `checkpointing` schedules checkpoints, and applies backpressure to writes while checkpoints lag.
//! `throttle` does the reverse, pausing backups and snapshots in favor of writes.

mod checkpointing;
mod throttle;

pub use checkpointing::CheckpointOptions;
pub(crate) use checkpointing::Checkpointing;
pub(crate) use throttle::{Pause, Throttle, Throttler};
