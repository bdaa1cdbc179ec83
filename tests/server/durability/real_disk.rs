//! Tests that the real disk behaves as the simulated one does.

use bytes::Bytes;
use detcd_env::{Disk, RealDisk};
use detcd_raft::{Entry, EntryKind, HardState};
use detcd_storage::{DataDir, StorageError, Wal, WalBatch, WalMetadata, WalOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A directory that is removed at the end of the test.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Scratch {
        Scratch(harness::scratch_dir(name).unwrap())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

/// Creates, allocates, writes, reads, truncates, renames and removes a file on the real disk,
/// checking each result against the `Disk` and `File` contracts.
#[tokio::test]
async fn real_disk_satisfies_the_disk_and_file_contracts() {
    let scratch = Scratch::new("files");
    let dir: &Path = &scratch.0.join("a/b");
    let disk = RealDisk::default();
    disk.create_dir_all(dir).await.unwrap();

    let path = dir.join("x");
    let file = disk.create(&path).await.unwrap();
    assert_eq!(disk.create(&path).await.err().unwrap().kind(), io::ErrorKind::AlreadyExists);

    file.allocate(8192).await.unwrap();
    assert_eq!(file.len().await.unwrap(), 8192);
    file.write_and_sync(100, Bytes::from_static(b"hello")).await.unwrap();

    let mut bytes = [0; 7];
    file.read_at(99, &mut bytes).await.unwrap();
    assert_eq!(&bytes, b"\0hello\0");
    let end = file.read_at(8190, &mut bytes).await.unwrap_err();
    assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);

    file.set_len(50).await.unwrap();
    file.sync().await.unwrap();
    assert_eq!(file.len().await.unwrap(), 50);

    // The failed write shows that the file was not opened for writing, even for root.
    let read_only = disk.open_to_read(&path).await.unwrap();
    assert_eq!(read_only.len().await.unwrap(), 50);
    assert!(read_only.write_at(0, b"x").await.is_err());

    disk.rename(&path, &dir.join("y")).await.unwrap();
    disk.sync_dir(dir).await.unwrap();
    assert_eq!(disk.list(dir).await.unwrap(), ["y"]);
    assert!(disk.free_bytes(dir).await.unwrap() > 0);

    disk.remove(&dir.join("y")).await.unwrap();
    assert!(!disk.exists(&dir.join("y")).await.unwrap());
    assert_eq!(file.len().await.unwrap(), 50, "open handle should outlive the removal");
    assert_eq!(disk.open(&path).await.err().unwrap().kind(), io::ErrorKind::NotFound);
}

#[tokio::test]
async fn wal_round_trips_on_a_real_disk() {
    let scratch = Scratch::new("log");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
    let options = WalOptions::equal(1 << 16);
    let metadata = WalMetadata { cluster_id: 1, member_id: 2 };

    let dir = DataDir::open(disk.clone(), &scratch.0).await.unwrap();
    let rejected = DataDir::open(disk.clone(), &scratch.0).await.map(drop).unwrap_err();
    assert!(matches!(rejected, StorageError::Locked { .. }), "{rejected}");

    let mut wal = Wal::create(disk.clone(), &dir.wal_dir(), metadata, options).await.unwrap();
    for index in 1..200 {
        let data = Bytes::from(vec![index as u8; 1000]);
        let entries = vec![Entry { term: 1, index, kind: EntryKind::Normal, data }];
        let hard_state = Some(HardState { term: 1, vote: Some(2), commit: index - 1 });
        wal.append(&[WalBatch { hard_state, entries, ..WalBatch::default() }]).await.unwrap();
    }
    assert_eq!(wal.segment_count(), 4);
    assert_eq!(wal.release(150).await.unwrap(), 2);

    drop((wal, dir));
    let dir = DataDir::open(disk.clone(), &scratch.0).await.unwrap();
    assert!(dir.is_initialized().await.unwrap());
    let (_, state) = Wal::open(disk, &dir.wal_dir(), 150, options).await.unwrap();
    assert_eq!(state.entries.len(), 49);
    assert_eq!(state.hard_state, HardState { term: 1, vote: Some(2), commit: 198 });
    assert_eq!(state.repaired, None);
}

/// `remove_later` works in the background. It still takes effect before a later `create` of the
/// same path, and so never deletes the new file.
#[tokio::test]
async fn background_removal_never_deletes_a_newer_file() {
    let scratch = Scratch::new("order");
    let path = scratch.0.join("file.tmp");
    let disk = RealDisk::default();

    for _ in 0..200 {
        disk.remove_later(&path);
        disk.create(&path).await.expect("older file should be removed first");
        assert!(disk.exists(&path).await.unwrap());
    }
}
