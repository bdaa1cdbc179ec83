//! The directories of a member.

use detcd_storage::wal_location;
use futures::executor::block_on;
use sim_machine::disk::SimDisk;
use std::path::{Path, PathBuf};

pub use sim_machine::disk::DATA_DIR;

/// The directory in which a member keeps its log.
pub fn wal_dir(disk: &SimDisk) -> PathBuf {
    let member_dir = Path::new(DATA_DIR).join("member");
    // If the file that records the WAL's location is unreadable, the member can't start anyway.
    block_on(wal_location::find(disk, &member_dir)).unwrap_or_else(|_| member_dir.join("wal"))
}

/// The directory of a member's data files and manifests.
pub fn checkpoint_dir() -> PathBuf {
    Path::new(DATA_DIR).join("member").join("runs")
}
