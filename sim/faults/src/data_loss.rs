//! Faults that destroy more than Raft tolerates, so that the history may fork.

use crate::corruption::corruption_rng;
use crate::{Effect, ms, sleep_ms};
use detcd_env::Disk;
use futures::executor::block_on;
use sim_check::observation::Observation;
use sim_check::observation::samples::File;
use sim_cluster::directories::DATA_DIR;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::restore::restored_disk;
use sim_cluster::members::waiting::wait_until;
use sim_cluster::owned::Undo;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::time::MILLISECOND;
use sim_plan::fault::{Action, DiskLoss, Fault};
use sim_plan::faults_of;
use std::path::Path;

pub(crate) fn start<'a>(cluster: &'a Cluster, action: &'a Action) -> Effect<'a> {
    match action.fault {
        Fault::LoseDisk { target, loss, down_ms } => {
            let member = cluster.resolve(target);
            cluster.event_log().observe(Observation::FilesAfterRepairs(&files(cluster)));
            let down = match loss {
                DiskLoss::Wiped => wipe(cluster, member),
                DiskLoss::Reverted => revert(cluster, member),
                DiskLoss::Restored => restore(cluster, member),
                DiskLoss::Damaged => damage(cluster, member, corruption_rng(cluster, action)),
            };
            cluster.event_log().observe(Observation::FilesAfterLoss(&files(cluster)));
            Effect::reversible(down, down_ms)
        }
        Fault::ForceNewCluster { target, down_ms } => {
            Effect::steps(force(cluster, cluster.resolve(target), down_ms))
        }
        faults_of!(
            Partition Network Crash Pause SlowSteps SlowDisk DiskError Corruption Clock Membership
            Operation Overload Instance Kubernetes
        ) => unreachable!("{action:?} is of another kind"),
    }
}

/// Cuts the power of a member, and empties its disk. It stays down until the result is dropped.
pub fn wipe(cluster: &Cluster, member: usize) -> Undo {
    let empty = SimDisk::new(0, "empty", DiskFaults::none());
    replace(cluster, member, DiskLoss::Wiped, Some(empty))
}

fn revert(cluster: &Cluster, member: usize) -> Undo {
    let copy = cluster.state(member).copy.clone();
    replace(cluster, member, DiskLoss::Reverted, copy)
}

fn restore(cluster: &Cluster, member: usize) -> Undo {
    let all = Vec::from_iter(0..cluster.plan().options.members);
    // The restored cluster has only the initial members.
    let backup = if all.contains(&member) { cluster.run_state().backup.clone() } else { None };
    // The new disk has no latency, so this never waits.
    let restored = backup.map(|backup| block_on(restored_disk(&backup, member, &all)));
    let disk = restored.transpose().expect("a backup that a member has sent should be valid");
    replace(cluster, member, DiskLoss::Restored, disk)
}

/// Cuts the power of a member, and gives its disk the contents of `other`, if there is one.
fn replace(cluster: &Cluster, member: usize, loss: DiskLoss, other: Option<SimDisk>) -> Undo {
    let down = cluster.hold_down(member, /* power_cut */ true);
    match other {
        Some(other) => {
            cluster.disk(member).roll_back_to(&other);
            record_loss(cluster, member, loss);
        }
        None => cluster.event_log().note(&format!("m{member} keeps its data: it has no copy")),
    }
    down
}

/// Cuts the power of a member, and damages up to three of its files at random.
fn damage(cluster: &Cluster, member: usize, mut rng: SimRng) -> Undo {
    let down = cluster.hold_down(member, /* power_cut */ true);
    let disk = cluster.disk(member);
    // Simultaneous faults must not hit the same places.
    let mut rng = SimRng::new(rng.next(), &member.to_string());
    let mut files = files_below(&disk.durable_image(), &Path::new(DATA_DIR).join("member"));
    rng.shuffle(&mut files);

    for File { path, bytes } in files.iter().take(1 + rng.index(3)) {
        // Stay out of the preallocated zeros at the end of the file.
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let offset = rng.below(used as u64 + 1);
        let (is_done, description) = match rng.below(4) {
            0 => (disk.truncate(path, offset), "is cut"),
            1 => (disk.unlink(path), "is deleted"),
            _ => (disk.flip_bit(path, offset, 0), "has a flipped bit"),
        };
        if is_done {
            let path = path.display();
            cluster.event_log().line(format_args!("{path} of m{member} {description} at {offset}"));
        }
    }
    record_loss(cluster, member, DiskLoss::Damaged);
    down
}

fn record_loss(cluster: &Cluster, member: usize, loss: DiskLoss) {
    cluster.mark_log_corrupt(member);
    cluster.state(member).has_started = false;
    cluster.state(member).is_forced = false;
    cluster.state(member).is_restored = loss == DiskLoss::Restored;
    cluster.event_log().observe(Observation::DiskLost { member, loss });
}

/// Kills a member, and starts it once with `--force-new-cluster`, which it may reject.
async fn force(cluster: &Cluster, member: usize, down_ms: u64) {
    let event_log = cluster.event_log();
    let down = cluster.hold_down(member, /* power_cut */ false);
    if event_log.now() + down_ms * MILLISECOND >= cluster.phase_end() {
        event_log.note(&format!("m{member} is not forced: the run ends before it would start"));
        return sleep_ms(down_ms).await;
    }
    sleep_ms(down_ms).await;

    let since = event_log.now();
    let boot = cluster.boots(member) + 1;
    event_log.observe(Observation::Forcing { member });
    cluster.set_forces_new_cluster(member, true);
    drop(down);
    cluster.set_forces_new_cluster(member, false);

    if cluster.is_held_down(member) {
        return event_log.note(&format!("m{member} is not forced: another fault keeps it down"));
    }

    // Another fault may kill the member during this start.
    let is_current = || cluster.boots(member) == boot;
    let has_ended = || !is_current() || cluster.server(member).is_some();
    if wait_until(cluster, cluster.phase_end(), ms(5), has_ended).await.is_some() && is_current() {
        cluster.state(member).is_forced = true;
        // Clients call only the initial members, and this may be an added one.
        if !cluster.endpoints().contains(&member) {
            cluster.run_state().healed_members.push(member);
        }
        event_log.observe(Observation::Forced { member, since });
    }
}

/// The durable files of each member.
pub fn files(cluster: &Cluster) -> Vec<Vec<File>> {
    let disks = (0..cluster.slot_count()).map(|member| cluster.disk(member).durable_image());
    disks.map(|disk| files_below(&disk, Path::new(DATA_DIR))).collect()
}

/// The paths and contents of all files below `dir`, except the file that reserves disk space.
fn files_below(disk: &SimDisk, dir: &Path) -> Vec<File> {
    let names = block_on(disk.list(dir)).unwrap_or_default();
    let mut files = Vec::new();
    for name in names.iter().filter(|name| *name != "reserve") {
        let path = dir.join(name);
        match disk.durable_bytes(&path) {
            Some(bytes) => files.push(File { path, bytes }),
            None => files.extend(files_below(disk, &path)),
        }
    }
    files
}
