//! Opens arbitrary bytes as a single-segment WAL. If that succeeds, reopening must yield the same
//! contents.
#![no_main]

use detcd_env::{Disk, MemDisk};
use detcd_storage::{SegmentName, Wal, WalOptions};
use futures::executor::block_on;
use libfuzzer_sys::fuzz_target;
use std::path::Path;
use std::sync::Arc;

fuzz_target!(|bytes: &[u8]| {
    let dir = Path::new("/wal");
    let disk = MemDisk::new();
    block_on(disk.create_dir_all(dir)).unwrap();
    let name = SegmentName { sequence: 0, first_index: 1 };
    disk.set_contents(&dir.join(name.file_name()), bytes.to_vec());

    let disk: Arc<dyn Disk> = Arc::new(disk);
    let Ok((_, first)) = block_on(Wal::open(disk.clone(), dir, 0, WalOptions::default())) else {
        return;
    };

    // The first open may have truncated a torn tail. The remainder must be a valid WAL.
    let (_, second) = block_on(Wal::open(disk, dir, 0, WalOptions::default()))
        .unwrap_or_else(|error| panic!("failed to reopen the WAL: {error}"));
    assert_eq!(first.entries, second.entries, "entries changed on reopen");
    assert_eq!(first.hard_state, second.hard_state, "hard state changed on reopen");
});
