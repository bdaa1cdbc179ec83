//! Checkpoints: writing, sending, receiving and repairing them. One task, `checkpoint_dir`, owns
//! the directory of runs.

pub mod checkpoint_dir;
pub mod checkpointer;
pub mod hint_writer;
pub mod installer;
pub mod repair;
pub mod scrub;
pub mod snapshots;
