//! Opens arbitrary bytes as a backup. Reading may fail, but must never panic.
#![no_main]

use detcd_env::{Disk, MemDisk};
use detcd_storage::BackupFile;
use futures::executor::{block_on, block_on_stream};
use libfuzzer_sys::fuzz_target;
use std::path::Path;

fuzz_target!(|bytes: &[u8]| {
    let disk = MemDisk::new();
    let path = Path::new("/backup.db");
    disk.set_contents(path, bytes.to_vec());

    let disk: &dyn Disk = &disk;
    let Ok(backup) = block_on(BackupFile::open(disk, path, true)) else { return };

    // Only panics matter, so ignore the results.
    drop(block_on(backup.status()));
    drop(block_on(backup.hash_kv(0)));
    drop(block_on(backup.decode()).map(|decoded| decoded.lessor().err()));
    for record in block_on_stream(backup.records()) {
        if record.is_err() {
            break;
        }
    }
});
