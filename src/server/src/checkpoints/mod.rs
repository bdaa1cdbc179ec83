//! Checkpoints: writing, sending, receiving and repairing them. One task, `run_dir`, owns the
//! directory of runs.

/// Writes checkpoints.
pub mod checkpointer;
/// Installs the checkpoint of another member.
pub mod installer;
/// Writes the outlines of runs.
pub mod outliner;
/// Replaces damaged values by those of other members.
pub mod repair;
/// The task that owns the directory.
pub mod run_dir;
/// Looks for damage in the runs.
pub mod scrub;
/// Sends a checkpoint to another member.
pub mod snapshots;
