//! Reads arbitrary bytes, or a valid file with one flipped bit, as a data file. Reading must either
//! fail or return the records that were written.
#![no_main]

use bytes::Bytes;
use detcd_env::{Disk, MemDisk};
use detcd_storage::data_file;
use detcd_storage::data_file::{DataFile, Format};
use detcd_storage::data_file_writer::write_file;
use detcd_storage::record::Record;
use futures::executor::block_on;
use libfuzzer_sys::fuzz_target;
use std::path::Path;
use std::sync::Arc;

const DIR: &str = "/runs";
const ID: u64 = 7;
const RECORDS_MAX: usize = 400;

/// The records that could be read from a data file.
#[derive(Debug, Default, PartialEq)]
struct Readable {
    records: Vec<Record>,
    /// Whether the scan reached the end of the file without an error.
    is_complete: bool,
}

/// Generates one record per three input bytes, in revision order.
fn records(bytes: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    let mut main = 1;
    let mut sub = 0;

    let (steps, _rest) = bytes.as_chunks();
    for &[kind, key, value] in steps.iter().take(RECORDS_MAX) {
        // A quarter of the records belong to the same transaction as the one before.
        if kind % 4 == 0 {
            sub += 1;
        } else {
            main += 1;
            sub = 0;
        }

        let mut record = Record {
            main,
            sub,
            tombstone: kind % 8 == 7,
            key: vec![key; 1 + usize::from(key % 9)].into(),
            create_revision: 0,
            version: 0,
            lease: 0,
            value: Bytes::new(),
        };
        if !record.tombstone {
            record.create_revision = main;
            record.version = 1;
            record.lease = i64::from(kind % 3);
            record.value = vec![value; usize::from(value) * usize::from(kind)].into();
        }
        records.push(record);
    }
    records
}

/// Reads the data file up to its end, or up to the first error.
fn read(disk: &MemDisk) -> Readable {
    let Ok(file) = block_on(DataFile::open(disk, Path::new(DIR), ID)) else {
        return Readable::default();
    };

    let mut scan = file.scan();
    let mut records = Vec::new();
    loop {
        match block_on(scan.next()) {
            Ok(Some(stored)) => records.push(stored.record),
            Ok(None) => return Readable { records, is_complete: true },
            Err(_) => return Readable { records, is_complete: false },
        }
    }
}

/// Flips one bit of a file, chosen by hashing the input, and returns its byte offset.
fn flip_bit(disk: &MemDisk, path: &Path, mode: u8, bytes: &[u8]) -> usize {
    let hash = bytes
        .iter()
        .fold(usize::from(mode), |hash, byte| hash.wrapping_mul(31) ^ usize::from(*byte));

    let mut contents = disk.contents(path).unwrap();
    let offset = hash % contents.len();
    contents[offset] ^= 1 << (mode / 4 % 8);
    disk.set_contents(path, contents);
    offset
}

fuzz_target!(|bytes: &[u8]| {
    let Some((&mode, bytes)) = bytes.split_first() else { return };
    let dir = Path::new(DIR);
    let path = dir.join(data_file::file_name(ID));
    let disk = MemDisk::new();
    block_on(disk.create_dir_all(dir)).unwrap();

    // In an even mode, the input is the file itself.
    if mode % 2 == 0 {
        disk.set_contents(&path, bytes.to_vec());
        read(&disk);
        return;
    }

    // Otherwise it describes the records of a valid file.
    let written = records(bytes);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let format = if mode % 4 == 1 { Format::Plain } else { Format::Compressed };
    let made = block_on(write_file(&shared, dir, (ID, format), written.iter().cloned(), |_, _| {}));
    if made.unwrap().is_none() {
        return;
    }
    let intact = Readable { records: written, is_complete: true };
    assert_eq!(read(&disk), intact, "unmodified file should round-trip");

    let offset = flip_bit(&disk, &path, mode, bytes);
    let found = read(&disk);
    assert!(intact.records.starts_with(&found.records), "read records that were never written");
    if found.is_complete {
        assert_eq!(found, intact, "undetected corruption at byte {offset}");
    }
});
