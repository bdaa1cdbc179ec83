//! Members whose data is corrupt or lost. They repair it from other members where they can, and
//! otherwise stop and say why.
//!
//! - [`disk_corruption`]: corrupt data files and manifests.
//! - [`log_damage`]: a damaged WAL, and `detcdutl salvage`.
//! - [`lost_files`]: checkpoint files that are deleted or cut.
//! - [`second_faults`]: faults that Raft does not tolerate.
//! - [`state_hash`]: wrong data with correct checksums.

mod disk_corruption;
mod log_damage;
mod lost_files;
mod second_faults;
mod state_hash;
