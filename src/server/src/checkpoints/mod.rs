//! Checkpoints: writing, sending, receiving and replacing them. One task, `checkpoint_dir`, owns
//! the directory of data files.

pub(crate) mod checkpoint_dir;
pub(crate) mod checkpointer;
pub(crate) mod hint_writer;
pub(crate) mod installer;
pub(crate) mod pusher;
mod reclaim;
mod reclaim_policy;
mod replace;
pub(crate) mod snapshots;
