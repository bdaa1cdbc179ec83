//! The server and the offline tools all reject a data directory that is too new or too old, and
//! none of them treats it as corrupt.

use crate::durability::releases::{fixtures, unpack};
use bytes::Bytes;
use detcd_env::RealDisk;
use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::raftpb::ClusterVersion;
use detcd_raft::{Entry, EntryKind};
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_state::apply::request::{self, Op};
use detcd_state::apply::{recorded_members, validation};
use detcd_state::auth::Identity;
use detcd_storage::manifest::Manifest;
use detcd_storage::{Wal, WalBatch, WalOptions, restore_marker_path};
use futures::executor::block_on;
use harness::{Cluster, Output, Run, detcdutl};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const NEWER: u32 = FEATURE_VERSION + 1;
/// A request that has only field 50, an operation that was retired in 0.6.0.
const RETIRED_OPERATION: &[u8] = &[0x92, 0x03, 0x02, 0x10, 0x07];

/// A stopped member with a checkpoint and later WAL entries.
struct Member {
    cluster: Cluster,
    dir: PathBuf,
}

impl Member {
    fn new() -> Member {
        Member::from_fixture("0.6.0/killed.tar.gz")
    }

    fn from_fixture(name: &str) -> Member {
        let cluster = Cluster::prepare(Path::new(env!("CARGO_BIN_EXE_detcd")), 1, &[]).unwrap();
        let dir = cluster.members[0].dir.clone();
        unpack(&fixtures().join(name), &dir);
        Member { cluster, dir }
    }

    /// Stores a copy of the newest manifest in which the section `name` is added or replaced.
    fn set_section(&self, name: &str, contents: impl FnOnce(&Manifest) -> Bytes) {
        let disk = RealDisk::blocking();
        let dir = self.dir.join("member/runs");
        let newest = block_on(Manifest::sequences(&disk, &dir)).unwrap()[0];
        let mut manifest = block_on(Manifest::load(&disk, &dir, newest)).unwrap();

        let contents = contents(&manifest);
        manifest.sections.retain(|(other, _)| other != name);
        manifest.sections.push((name.to_string(), contents));
        manifest.sequence += 1;
        block_on(manifest.store(&disk, &dir)).unwrap();
    }

    /// Appends an entry to the WAL, and returns the offset of its batch in the last segment.
    fn append(&self, data: Bytes) -> u64 {
        let disk = Arc::new(RealDisk::blocking());
        let dir = self.dir.join("member/wal");
        let (mut wal, log) = block_on(Wal::open(disk, &dir, 0, WalOptions::default())).unwrap();
        let (_, offset) = wal.end();

        let index = wal.last_index() + 1;
        let entry = Entry { term: log.hard_state.term, index, kind: EntryKind::Normal, data };
        block_on(wal.append(&[WalBatch { entries: vec![entry], ..WalBatch::default() }])).unwrap();
        offset
    }

    /// Sets the format version of the last file with this extension to 99.
    fn raise_format_version(&self, extension: &str) {
        let path = self.paths(extension).pop().unwrap();
        let mut bytes = fs::read(&path).unwrap();
        bytes[8] = 99;

        // The offset of the checksum, and the bytes after it that it also covers.
        let (crc_at, rest) = match extension {
            "manifest" => (bytes.len() - 4, 0..0),
            "run" => (12, 16..64),
            "wal" => (508, 0..0),
            _vote_file => (104, 0..0),
        };
        let crc = crc32c::crc32c(&[&bytes[..crc_at], &bytes[rest]].concat());
        bytes[crc_at..][..4].copy_from_slice(&crc.to_le_bytes());
        fs::write(path, bytes).unwrap();
    }

    fn paths(&self, extension: &str) -> Vec<PathBuf> {
        let paths = self.files().into_keys();
        paths.filter(|path| path.extension() == Some(extension.as_ref())).collect()
    }

    /// The contents of the vote files, WAL segments, manifests and data files.
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let dirs = ["member", "member/wal", "member/runs"];
        let entries = dirs.iter().flat_map(|dir| fs::read_dir(self.dir.join(dir)).unwrap());
        let paths = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    }

    fn run_tool(&self, line: &str) -> Output {
        detcdutl().args(line.split(' ')).arg(&self.dir).current_dir(&self.dir).run()
    }

    /// Checks that the server rejects the directory before it writes anything, even a recording.
    fn assert_too_old(mut self) {
        let before = all_files(&self.dir);
        self.cluster.spawn(0).unwrap();
        self.cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit");
        assert!(all_files(&self.dir) == before, "the directory has changed");

        self.assert_rejected("older than 0.6.0");
    }

    /// Checks that the tools and the server all fail with `reason`, and leave the files unchanged.
    fn assert_rejected(mut self, reason: &str) {
        let before = self.files();

        for line in [
            "verify --data-dir",
            "salvage --backup backup.db --data-dir",
            "salvage --write --data-dir",
            "triage",
        ] {
            let output = self.run_tool(line);
            assert!(!output.status.success() && output.stderr.contains(reason), "{line}: {output}");
            assert!(!output.combined().to_lowercase().contains("corrupt"), "{line}: {output}");
        }

        self.cluster.spawn(0).unwrap();
        let status = self.cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit");
        let log = self.cluster.log(0).unwrap();
        assert!(!status.success() && log.contains(reason), "{log}");
        // Bitnami's image deletes the data directory after a `fatal` log line.
        assert!(!log.contains("fatal"), "{log}");

        assert!(self.files() == before, "the files have changed");
    }
}

/// The contents of all files below a directory.
pub(super) fn all_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(all_files(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    files
}

/// An encoded request that raises the feature version above what this build supports.
fn raise_feature_version() -> Bytes {
    let raise = ClusterVersion { feature_version: NEWER, ..ClusterVersion::default() };
    request::encode(1, &Identity::Server, Op::ClusterVersion(raise))
}

fn flip_bit(path: &Path, offset: u64) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset as usize] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[test]
fn newer_feature_version_in_a_checkpoint_is_rejected() {
    let member = Member::new();
    member.set_section("members", |manifest| {
        let mut members = recorded_members(&manifest.sections).unwrap();
        members.raise_feature_version(NEWER);
        members.encode().into()
    });

    member.assert_rejected(&format!("feature version {NEWER}"));
}

#[test]
fn newer_feature_version_in_the_wal_is_rejected() {
    let member = Member::new();
    member.append(raise_feature_version());

    member.assert_rejected(&format!("feature version {NEWER}"));
}

#[test]
fn newer_feature_version_after_wal_corruption_is_rejected() {
    let member = Member::new();
    let corrupt_at = member.append(Bytes::new());
    member.append(raise_feature_version());
    flip_bit(member.paths("wal").last().unwrap(), corrupt_at);

    member.assert_rejected(&format!("feature version {NEWER}"));
}

/// Covers manifests, data files, WAL segments and the vote file `vote.0`.
#[test]
fn newer_format_version_of_any_file_is_rejected() {
    for extension in ["manifest", "run", "wal", "0"] {
        let member = Member::new();
        member.raise_format_version(extension);

        member.assert_rejected("format version 99");
    }
}

/// Each case corrupts one file and raises the format version of another. The extension `0` selects
/// the vote file `vote.0`.
#[test]
fn corruption_does_not_hide_a_newer_file() {
    for (corrupt, newer) in [("run", "run"), ("wal", "0")] {
        // This directory has two data files.
        let member = Member::from_fixture("0.6.0/stopped.tar.gz");
        member.raise_format_version(newer);
        flip_bit(&member.paths(corrupt)[0], 30);

        member.assert_rejected("format version 99");
    }
}

#[test]
fn unknown_required_section_is_rejected() {
    let member = Member::new();
    member.set_section("quotas", |_| Bytes::new());

    member.assert_rejected("unknown checkpoint section");
}

#[test]
fn retired_section_is_rejected() {
    let member = Member::new();
    member.set_section("migration", |_| Bytes::new());

    member.assert_too_old();
}

#[test]
fn retired_operation_in_the_wal_is_rejected() {
    let mut cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_detcd")), 1, &[]).unwrap();
    cluster.kill(0).unwrap();
    let member = Member { dir: cluster.members[0].dir.clone(), cluster };
    member.append(Bytes::from_static(RETIRED_OPERATION));

    member.assert_too_old();
}

/// A faulty peer can forward such requests, and they pass validation as puts.
#[test]
fn fields_that_apply_ignores_do_not_prevent_a_restart() {
    let put = PutRequest { key: "key".into(), ..PutRequest::default() };
    let put = request::encode(1, &Identity::Server, Op::Put(put));

    for ignored in [Bytes::from_static(RETIRED_OPERATION), raise_feature_version()] {
        // Protobuf merges concatenated messages, and the last operation wins.
        let data = Bytes::from([ignored, put.clone()].concat());
        assert_eq!(validation::check_forwarded(&data), Some(1));
        let mut member = Member::new();
        member.append(data);

        member.run_tool("verify --data-dir").into_result().unwrap();
        member.cluster.spawn(0).unwrap();
        member.cluster.wait_ready(0, TIMEOUT).unwrap();
    }
}

#[test]
fn unknown_optional_section_is_skipped() {
    let mut member = Member::new();
    member.set_section("optional-statistics", |_| "anything".into());

    member.run_tool("verify --data-dir").into_result().unwrap();
    member.cluster.spawn(0).unwrap();
    member.cluster.wait_ready(0, TIMEOUT).unwrap();
}

#[test]
fn verify_reports_a_malformed_section() {
    let member = Member::new();
    member.set_section("leases", |_| Bytes::new());

    let output = member.run_tool("verify --data-dir");
    assert!(!output.status.success() && output.stdout.contains("lease encoding"), "{output}");
}

#[test]
fn verify_reports_a_single_corrupt_vote_file() {
    let member = Member::new();
    flip_bit(&member.dir.join("member/vote.0"), 44);

    let output = member.run_tool("verify --data-dir");
    assert!(!output.status.success() && output.stdout.contains("vote.0"), "{output}");
}

#[test]
fn verify_reports_a_restore_that_has_no_wal_yet() {
    let member = Member::new();
    fs::remove_dir_all(member.dir.join("member")).unwrap();
    fs::create_dir_all(member.dir.join("member/runs")).unwrap();
    fs::write(restore_marker_path(&member.dir), "").unwrap();

    let output = member.run_tool("verify --data-dir");
    assert!(!output.status.success() && output.stderr.contains("restore"), "{output}");
}
