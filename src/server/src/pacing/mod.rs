//! When checkpoints are due, and how bulk work shares the machine with the writes of clients.
//!
//! `checkpointing` says when the next checkpoint is due, and slows writes down while checkpoints
//! lag behind. `throttle` does the reverse: it pauses backups and snapshots for the sake of writes.

mod checkpointing;
mod throttle;

pub use checkpointing::CheckpointOptions;
pub(crate) use checkpointing::Checkpointing;
pub(crate) use throttle::{Pause, Throttle, Throttler};
