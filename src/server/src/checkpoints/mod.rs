//! Checkpoints: writing, sending, receiving and repairing them. One task, `checkpoint_dir`, owns the
//! directory of runs.

/// The task that owns the directory.
pub mod checkpoint_dir;
/// Writes checkpoints.
pub mod checkpointer;
/// Writes the outlines of runs.
pub mod hint_writer;
/// Installs the checkpoint of another member.
pub mod installer;
/// Replaces damaged values by those of other members.
pub mod repair;
/// Looks for damage in the runs.
pub mod scrub;
/// Sends a checkpoint to another member.
pub mod snapshots;
