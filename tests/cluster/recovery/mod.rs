//! Members with corrupt or lost data repair it from their peers if possible, and otherwise exit
//! with an explanation.
//!
//! - [`disk_corruption`]: corrupt data files and manifests.
//! - [`wal_corruption`]: a damaged WAL, and `detcdutl salvage`.
//! - [`lost_files`]: deleted or truncated checkpoint files.
//! - [`compound_faults`]: faults that Raft does not tolerate.
//! - [`histories`]: a majority that was wiped, reverted or restored.
//! - [`state_hash`]: wrong data with correct checksums.

mod compound_faults;
mod disk_corruption;
mod histories;
mod lost_files;
mod state_hash;
mod wal_corruption;
