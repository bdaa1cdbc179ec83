//! Tracks which members have injected damage. The checkers accept a member's failures only until
//! the damage is repaired; from then on the member is checked like any other.

use detcd_storage::data_file;
use detcd_storage::manifest::Manifest;
use sim_check::causes::Cause;
use sim_check::member_set::each;
use sim_cluster::directories::{DATA_DIR, checkpoint_dir, wal_dir};
use sim_cluster::members::cluster::Cluster;
use sim_machine::timer;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the damaged members for the whole run, and ends `Cause::Damage` for each repaired one.
pub async fn watch(cluster: Cluster) {
    loop {
        timer::sleep(POLL_INTERVAL).await;
        for member in each(cluster.event_log().condition().damaged) {
            if is_working(&cluster, member) && has_intact_files(&cluster, member) {
                cluster.state(member).log_corrupt = false;
                cluster.state(member).checkpoints_corrupt = false;
                cluster.event_log().end(Cause::Damage, 1 << member);
                cluster.event_log().reach("corrupt files repaired");
            }
        }
    }
}

/// Whether a damaged member has recovered and caught up. A member that never does so keeps counting
/// as damaged, but fails the liveness check after healing.
fn is_working(cluster: &Cluster, member: usize) -> bool {
    let damaged_at = cluster.state(member).damaged_at;
    let needs_checkpoint = cluster.state(member).checkpoints_corrupt;
    let view = cluster.event_log().view();
    let own = &view.members[member];

    // The damage may have been a deleted manifest, which only a newer checkpoint makes up for.
    let has_checkpoint = !needs_checkpoint || own.checkpointed_at > damaged_at;
    let has_caught_up = own.leader.is_some() && own.applied == view.log.commit_index;
    let is_trusted = view.corruption[member].is_over();
    has_checkpoint && has_caught_up && is_trusted && !own.is_recovering
}

/// Whether no damaged or unreadable file is left, the WAL exists, and no manifest names a deleted
/// file.
fn has_intact_files(cluster: &Cluster, member: usize) -> bool {
    let disk = cluster.disk(member);
    let dir = checkpoint_dir();
    let dirs = [wal_dir(&disk.durable_image()), Path::new(DATA_DIR).join("member"), dir.clone()];
    if disk.may_fail_reads() || dirs.iter().any(|dir| disk.has_damaged_file(dir)) {
        return false;
    }

    // A running member keeps working on a deleted segment through its open handle.
    let wal_files = disk.durable_names(&wal_dir(&disk.durable_image()));
    if !wal_files.iter().any(|path| path.extension().is_some_and(|extension| extension == "wal")) {
        return false;
    }

    let paths = disk.durable_names(&dir);
    paths
        .iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "manifest"))
        .filter_map(|path| Manifest::decode(&disk.durable_bytes(path)?, &dir).ok())
        .flat_map(|manifest| manifest.files)
        .all(|file| paths.contains(&dir.join(data_file::file_name(file.id))))
}
