//! A data directory from a cluster that used 0.5.0's `--follow` is rejected and left unmodified.

use crate::binary;
use crate::support::client::put;
use crate::support::members::assert_start_fails;
use crate::support::timeouts::TIMEOUT;
use bytes::Bytes;
use detcd_env::RealDisk;
use detcd_raft::{Entry, EntryKind};
use detcd_storage::manifest::Manifest;
use detcd_storage::{Wal, WalBatch, WalOptions};
use harness::Cluster;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A request whose field 50 holds the `begin` step.
const FIRST_STEP: &[u8] = &[0x92, 0x03, 0x02, 0x10, 0x07];

/// The contents of all files below a directory.
fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_in(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

fn assert_refused_untouched(cluster: &mut Cluster) {
    let dir = cluster.members[0].dir.clone();
    let before = files_in(&dir);

    assert_start_fails(cluster, 0, &[], "detcdutl snapshot restore");

    assert!(files_in(&dir) == before, "the directory has changed");
    // Bitnami's image deletes the data directory after a `fatal` log line.
    assert!(!cluster.log(0).unwrap().contains("fatal"));
}

#[tokio::test]
async fn checkpoint_with_follow_state_is_rejected() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    put(&cluster.endpoints()[0], "key", "value").await.unwrap();
    cluster.terminate(0).unwrap();
    cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit");

    let disk = RealDisk::blocking();
    let dir = cluster.members[0].dir.join("member/runs");
    let newest = Manifest::sequences(&disk, &dir).await.unwrap()[0];
    let mut manifest = Manifest::load(&disk, &dir, newest).await.unwrap();
    manifest.sequence += 1;
    manifest.sections.push(("migration".to_string(), Bytes::new()));
    manifest.store(&disk, &dir).await.unwrap();

    assert_refused_untouched(&mut cluster);
}

#[tokio::test]
async fn wal_with_a_follow_entry_is_rejected() {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    cluster.kill(0).unwrap();

    let dir = cluster.members[0].dir.join("member/wal");
    let opened = Wal::open(Arc::new(RealDisk::blocking()), &dir, 0, WalOptions::default()).await;
    let (mut wal, log) = opened.unwrap();
    let last = log.entries.last().unwrap();
    let data = Bytes::from_static(FIRST_STEP);
    let step = Entry { term: last.term, index: last.index + 1, kind: EntryKind::Normal, data };
    let batch = WalBatch { entries: vec![step], ..WalBatch::default() };
    wal.append(&[batch]).await.unwrap();
    drop(wal);

    assert_refused_untouched(&mut cluster);
}
