//! Whether the data of this member can be trusted, and what it does if not.
//!
//! `policy` decides, without I/O. Tasks report their findings to it through `quarantine`, which
//! also publishes the result. `background/state_check` compares hashes with the other members, and
//! carries out the policy's actions. A rebuild (`checkpoints/installer`) first sets the old files
//! aside.

pub(crate) mod policy;
pub(crate) mod quarantine;
pub(crate) mod saved_copies;
