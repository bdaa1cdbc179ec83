//! Members with corrupt or lost data repair it from their peers if possible, and otherwise exit
//! with an explanation.
//!
//! - [`disk_corruption`]: corrupt data files and manifests.
//! - [`log_damage`]: a damaged WAL, and `detcdutl salvage`.
//! - [`lost_files`]: deleted or truncated checkpoint files.
//! - [`second_faults`]: faults that Raft does not tolerate.
//! - [`state_hash`]: wrong data with correct checksums.

mod disk_corruption;
mod log_damage;
mod lost_files;
mod second_faults;
mod state_hash;
