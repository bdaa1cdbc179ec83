//! Finds corrupt data in this member, and repairs it from the other members.
//!
//! A corrupt block of a data file loses only values, so the member goes on serving:
//!
//! 1. `scrub` or any reader finds a wrong checksum, and marks the file (`data_files/corruption`).
//! 2. `repair` fetches the lost values from other members.
//! 3. It wakes the owner of the data files, which writes a new one (`checkpoints/replace`).
//!
//! A corrupt state is replaced as a whole:
//!
//! 1. `compare` finds that a majority has another hash, or `quarantine` that memory has changed.
//! 2. `policy` decides what follows, without I/O. Tasks report to it through `quarantine`, which
//!    also keeps the member from serving.
//! 3. `compare` asks the owner of the data files for a rebuild (`checkpoints/installer`). That sets
//!    the old files aside first, and `saved_copies` tells the operator of them.
//!
//! A damaged log is the business of Raft: see `node/log_scrub` and `startup/damaged_log`.

pub(crate) mod compare;
pub(crate) mod policy;
pub(crate) mod quarantine;
pub(crate) mod repair;
pub(crate) mod saved_copies;
pub(crate) mod scrub;
