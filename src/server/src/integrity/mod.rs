//! Whether the data of this member can be trusted, and what it does if not.
//!
//! `policy` decides, without I/O. `quarantine` holds it for the tasks that find something out, and
//! shows its state to all others. `background/state_check` compares hashes and carries out its
//! actions. A rebuild (`checkpoints/installer`) first sets the old files aside.

pub(crate) mod policy;
pub(crate) mod quarantine;
pub(crate) mod saved_copies;
