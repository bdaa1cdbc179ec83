//! Damage counts until it is repaired. From then on its member is judged like any other.

use super::bit_rot::checkpoint_dir;
use crate::causes::Cause;
use crate::checker::raft::each;
use crate::directories::{DATA_DIR, wal_dir};
use crate::timer;
use crate::world::harness::cluster::Cluster;
use detcd_storage::data_file;
use detcd_storage::manifest::Manifest;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Cluster {
    /// Enters damage to a member's files or memory into the ledger.
    pub(crate) fn mark_damaged(&self, member: usize) {
        self.state(member).damaged_at = self.event_log().now();
        self.event_log().begin(Cause::Damage, 1 << member);
    }

    pub(crate) fn mark_log_corrupt(&self, member: usize) {
        self.state(member).log_corrupt = true;
        self.mark_damaged(member);
    }
}

/// Ends the excuse of each member whose damage is gone. Runs until the end.
pub(crate) async fn watch(cluster: Cluster) {
    loop {
        timer::sleep(POLL_INTERVAL).await;
        for member in each(cluster.event_log().condition().damaged) {
            if is_working(&cluster, member) && has_sound_files(&cluster, member) {
                cluster.state(member).log_corrupt = false;
                cluster.state(member).checkpoints_corrupt = false;
                cluster.event_log().end(Cause::Damage, 1 << member);
                cluster.event_log().reach("damage repaired");
            }
        }
    }
}

/// A member can't prolong its excuse by this for ever: once it is healed, it has to serve.
fn is_working(cluster: &Cluster, member: usize) -> bool {
    let damaged_at = cluster.state(member).damaged_at;
    let needs_checkpoint = cluster.state(member).checkpoints_corrupt;
    let event_log = cluster.event_log().lock();
    let view = &event_log.members[member];
    let corruption = event_log.corruption[member];

    // A manifest that was deleted is missed only until there is a newer one.
    let has_checkpoint = !needs_checkpoint || view.checkpointed_at > damaged_at;
    let has_caught_up = view.leader.is_some() && view.applied == event_log.raft.highest_committed();
    let is_trusted = corruption.since.is_none() && corruption.distrusted.is_none();
    has_checkpoint && has_caught_up && is_trusted && !view.is_recovering
}

/// Whether no damaged file is left, and no manifest names a file that was deleted.
fn has_sound_files(cluster: &Cluster, member: usize) -> bool {
    let disk = cluster.disk(member);
    let dir = checkpoint_dir();
    let dirs = [wal_dir(&disk.durable_image()), Path::new(DATA_DIR).join("member"), dir.clone()];
    if dirs.iter().any(|dir| disk.has_damaged_file(dir)) {
        return false;
    }

    let paths = disk.durable_names(&dir);
    let manifests = paths.iter().filter(|path| path.extension().is_some_and(|it| it == "manifest"));
    let manifests =
        manifests.filter_map(|path| Manifest::decode(&disk.durable_bytes(path)?, &dir).ok());
    let mut named = manifests.flat_map(|manifest| manifest.files);
    named.all(|file| paths.contains(&dir.join(data_file::file_name(file.id))))
}
