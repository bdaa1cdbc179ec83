//! Inspecting and damaging individual files on a member's disk.

use crate::cluster::{Cluster, Member};
use sim_check::observation::Fact;
use sim_cluster::directories::{DATA_DIR, checkpoint_dir, wal_dir};
use sim_machine::disk::SimDisk;
use std::path::{Path, PathBuf};

/// # Files
impl Cluster {
    /// A member's durable files whose names end with `suffix`, oldest first. Use `".wal"` for WAL
    /// segments, `".run"` for data files, and `".manifest"` for checkpoint manifests.
    #[track_caller]
    pub fn files(&self, member: Member, suffix: &str) -> Vec<File> {
        self.check_member(member);
        let disk = self.sim.disk(member);
        let member_dir = Path::new(DATA_DIR).join("member");
        let dirs = [wal_dir(&disk.durable_image()), checkpoint_dir(), member_dir];

        let mut paths = Vec::from_iter(dirs.iter().flat_map(|dir| disk.durable_names(dir)));
        paths.retain(|path| path.to_string_lossy().ends_with(suffix));
        paths.sort();
        paths.into_iter().map(|path| File { cluster: self.clone(), member, path }).collect()
    }
}

/// A file of a member, which may be running. The checkers account for damage until it is repaired.
///
/// # Panics
/// The methods panic if the file no longer exists, or if an offset is beyond its end.
pub struct File {
    cluster: Cluster,
    member: Member,
    path: PathBuf,
}

impl File {
    /// The path on the member's disk.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The contents that have been fsynced.
    #[track_caller]
    pub fn read(&self) -> Vec<u8> {
        self.cluster.sim.disk(self.member).durable_bytes(&self.path).expect("the file should exist")
    }

    /// The offset of the last occurrence of `text`.
    #[track_caller]
    pub fn find(&self, text: &str) -> Option<usize> {
        self.read().windows(text.len()).rposition(|window| window == text.as_bytes())
    }

    /// Flips the lowest bit of the byte at `offset`.
    #[track_caller]
    pub fn flip_bit(&self, offset: usize) {
        self.damage("has a flipped bit", |disk| disk.flip_bit(&self.path, offset as u64, 0));
    }

    /// Unlinks the file. A running member can still use its open handle.
    #[track_caller]
    pub fn delete(&self) {
        self.damage("is deleted", |disk| disk.unlink(&self.path));
    }

    #[track_caller]
    fn damage(&self, effect: &str, apply: impl FnOnce(&SimDisk) -> bool) {
        let sim = &self.cluster.sim;
        let member = self.member;
        let path = self.path.display();
        assert!(apply(sim.disk(member)), "{path} is missing or too short");
        sim.event_log().line(format_args!("m{member} file {path} {effect}"));

        if self.path.starts_with(checkpoint_dir()) {
            sim.state(member).checkpoints_corrupt = true;
            sim.mark_damaged(member);
            sim.event_log().fact(member, Fact::CheckpointsCorrupted);
        } else {
            sim.mark_log_corrupt(member);
        }
    }
}
