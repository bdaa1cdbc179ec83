//! Checks that members free disk space without needing further writes.
//!
//! First, no member may keep an orphan: a data file that no manifest names. Then either all disks
//! become full, and deleting, compacting and perhaps defragmenting must free space. Or the disk of
//! one follower becomes full, and it must stop serving while the others are a quorum without it.

use super::retry;
use detcd_env::Disk;
use detcd_server::Caller;
use detcd_storage::data_file;
use detcd_storage::manifest::{self, Manifest};
use detcd_timeline::record::EventKind;
use futures::executor::block_on;
use sim_check::guarantee::Guarantee;
use sim_cluster::directories::{DATA_DIR, checkpoint_dir, wal_dir};
use sim_cluster::members::waiting::{agreed_leader, limit, wait_for_leader, wait_until};
use sim_plan::options::Mode;
use sim_scenario::internals::Assertions;
use sim_scenario::{Client, Cluster, Error, Fault, SimRng, Target, millis, secs, sleep};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

/// The WAL segment sizes for which this check fills disks. With smaller segments, the disk reserve
/// may be too small for a manifest. With larger segments, filling the disk takes too long.
const SEGMENT_BYTES: RangeInclusive<u64> = (32 << 10)..=(256 << 10);
/// How much data is written, in log segments. Deleting it must free the four segments' worth of
/// space that a member needs.
const SEGMENTS: u64 = 6;
const VALUES_PER_SEGMENT: u64 = 4;
/// How long a member may take to free space. It may first have to write a checkpoint, rewrite data
/// files, or let a snapshot transfer time out.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long an operator keeps trying to delete and compact.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A failure to reclaim space or handle a full disk.
#[derive(Debug, thiserror::Error)]
enum SpaceError {
    #[error("m{member} {problem}")]
    TimedOut { member: usize, problem: &'static str },
    #[error("m{member} did not stay out of service with its state intact")]
    LeftDiskFullState { member: usize },
    #[error("delete and compaction failed on full disks: {0}")]
    DeleteFailed(Error),
}

/// Runs the check, if all members are healed and intact, and no quota would interfere.
pub(super) async fn check(cluster: &Cluster) {
    let plan = cluster.internals().plan();
    let event_log = cluster.internals().event_log();
    let all = event_log.view().voters();
    let can_run = plan.options.quotas.is_empty()
        && !plan.corrupts_memory()
        && matches!(plan.mode, Mode::Safety | Mode::CrashAndCorrupt)
        && !plan.changes_members()
        && !all.iter().any(|member| cluster.internals().is_log_corrupt(*member));
    if !can_run || !agreed_leader(cluster.internals(), &all) {
        return;
    }

    event_log.mark_exercised(Guarantee::SpaceReclaimed);
    if let Err(error) = execute(cluster, &all).await {
        event_log.fail(Guarantee::SpaceReclaimed, error.to_string());
    }
}

/// Checks that no orphaned data files remain, then fills either one follower's disk or all disks.
async fn execute(cluster: &Cluster, all: &[usize]) -> Result<(), SpaceError> {
    let plan = cluster.internals().plan();
    let mut rng = cluster.rng();

    wait_for_no_orphans(cluster, all).await?;
    if rng.chance(300) {
        restart_with_orphan(cluster, *rng.pick(all)).await?;
    }
    if !SEGMENT_BYTES.contains(&plan.options.wal_segment_bytes) {
        let note = format!("no disk is filled: `wal_segment_bytes` is not in {SEGMENT_BYTES:?}");
        cluster.internals().event_log().add_to_timeline(None, || EventKind::Note(note));
        return Ok(());
    }

    let verdict = if rng.below(10) < 4 && all.len() >= 3 {
        fill_follower(cluster, all, &mut rng).await
    } else {
        fill_and_free(cluster, all, &mut rng).await
    };
    cluster.end_faults().await;
    verdict
}

/// Waits until these members have no orphaned data files.
async fn wait_for_no_orphans(cluster: &Cluster, members: &[usize]) -> Result<(), SpaceError> {
    wait_for_all(cluster, members, "keeps a file that no manifest references", |member| {
        find_orphan(cluster, member).is_none()
    })
    .await
}

/// Restarts a member with an orphaned data file, as an interrupted snapshot transfer would leave
/// behind. The member must delete the file.
async fn restart_with_orphan(cluster: &Cluster, member: usize) -> Result<(), SpaceError> {
    cluster.crash(member);
    // No manifest can name a file with this ID.
    let path = checkpoint_dir().join(data_file::file_name(u64::MAX));
    let _disk_may_fail = block_on(cluster.internals().disk(member).create(&path));
    cluster.restart(member);
    wait_for_no_orphans(cluster, &[member]).await?;
    let all = cluster.internals().event_log().view().voters();
    wait_for_leader(cluster.internals(), &all).await;
    Ok(())
}

/// Finds a complete or partial data file that none of the member's manifests references.
fn find_orphan(cluster: &Cluster, member: usize) -> Option<String> {
    let disk = cluster.internals().disk(member);
    let dir = checkpoint_dir();
    let names = block_on(disk.list(&dir)).ok()?;
    let mut named = Vec::new();
    for name in names.iter().filter(|name| manifest::parse_name(name).is_some()) {
        // An unreadable manifest might name any file, so nothing counts as an orphan then.
        let manifest = Manifest::decode(&disk.durable_bytes(&dir.join(name))?, &dir).ok()?;
        named.extend(manifest.files.iter().map(|file| data_file::file_name(file.id)));
    }
    names.into_iter().find(|name| name.contains(".run") && !named.contains(name))
}

/// Waits until `is_done` holds for each member in turn. After a timeout, `problem` says what is
/// wrong with the member, such as "does not serve".
async fn wait_for_all(
    cluster: &Cluster,
    members: &[usize],
    problem: &'static str,
    is_done: impl Fn(usize) -> bool,
) -> Result<(), SpaceError> {
    let timeout = TIMEOUT.as_nanos() as u64 + limit(&cluster.internals().plan().options);
    let until = cluster.internals().event_log().now() + timeout;
    for member in members {
        let done = wait_until(cluster.internals(), until, POLL_INTERVAL, || is_done(*member)).await;
        if done.is_none() {
            return Err(SpaceError::TimedOut { member: *member, problem });
        }
    }
    Ok(())
}

/// Writes random values through `member`, as many bytes as `segments` log segments hold. Returns
/// false if a put has failed.
async fn fill(cluster: &Cluster, member: usize, segments: u64, rng: &mut SimRng) -> bool {
    let bytes = cluster.internals().plan().options.wal_segment_bytes / VALUES_PER_SEGMENT;
    for number in 0..segments * VALUES_PER_SEGMENT {
        let value = Vec::from_iter((0..bytes / 8).flat_map(|_| rng.next().to_le_bytes()));
        if cluster.client(member).put(format!("filler/{number}"), value).await.is_err() {
            return false;
        }
    }
    true
}

/// Waits until all these members have space. After a timeout, lists the files of the full ones.
async fn wait_for_space(cluster: &Cluster, members: &[usize]) -> Result<(), SpaceError> {
    let problem = "stays full, though all data is compacted";
    let verdict =
        wait_for_all(cluster, members, problem, |member| has_space(cluster, member)).await;

    if verdict.is_err() {
        for &member in members {
            if !has_space(cluster, member) {
                trace_files(cluster, member);
            }
        }
    }
    verdict
}

/// Whether the member is up, and its status shows no error such as a full disk.
fn has_space(cluster: &Cluster, member: usize) -> bool {
    let Some(server) = cluster.internals().server(member) else { return false };
    server.maintenance.status(&Caller::anonymous()).is_ok_and(|status| status.errors.is_empty())
}

/// Writes a member's free space and the sizes of its files into the trace.
fn trace_files(cluster: &Cluster, member: usize) {
    let disk = cluster.internals().disk(member);
    let root = Path::new(DATA_DIR);
    let free = block_on(disk.free_bytes(root));
    cluster
        .internals()
        .event_log()
        .line(format_args!("m{member} has {free:?} bytes free, and these files:"));

    for dir in [root.join("member"), root.join("flight"), wal_dir(disk), checkpoint_dir()] {
        for name in block_on(disk.list(&dir)).unwrap_or_default() {
            let path = dir.join(name);
            let bytes = disk.durable_bytes(&path).map_or(0, |bytes| bytes.len());
            cluster.internals().event_log().line(format_args!("{bytes:9} {}", path.display()));
        }
    }
}

/// The leader, and the other members in a random order; `None` unless exactly one member leads.
fn roles(cluster: &Cluster, all: &[usize], rng: &mut SimRng) -> Option<(usize, Vec<usize>)> {
    let (leaders, mut followers): (Vec<usize>, Vec<usize>) = all
        .iter()
        .copied()
        .partition(|member| cluster.internals().event_log().view().members[*member].is_leader);
    let [leader] = leaders[..] else { return None };
    rng.shuffle(&mut followers);
    Some((leader, followers))
}

/// Keeps the disk of a follower full, as another program on its machine might. The follower must
/// stop serving, and serve again when the quorum needs it or when it has space.
async fn fill_follower(
    cluster: &Cluster,
    all: &[usize],
    rng: &mut SimRng,
) -> Result<(), SpaceError> {
    let Some((leader, followers)) = roles(cluster, all, rng) else { return Ok(()) };
    let full = followers[0];
    wait_for_state(cluster, all, "serving", "does not serve").await?;

    // With a capacity of one byte, nothing that the member deletes gives it space.
    let fault = cluster.fill_disk(full);
    cluster.internals().disk(full).set_faults(|faults| faults.capacity_bytes = 1);
    wait_for_state(cluster, &[full], "disk-full", "does not enter the disk-full state").await?;

    // The follower can't append these writes, and may fall so far behind that it needs a snapshot.
    fill(cluster, leader, 2 * SEGMENTS, rng).await;
    sleep(millis(rng.below(10_000))).await;
    if !is_in_state(cluster, full, "disk-full") {
        return Err(SpaceError::LeftDiskFullState { member: full });
    }

    if rng.chance(500) {
        // Stop enough followers that the quorum depends on the full one.
        let down = &followers[1..=(all.len() - 1) / 2];
        for member in down {
            cluster.crash(*member);
        }
        let verdict = wait_for_state(
            cluster,
            &[full],
            "serving",
            "stays out of service although it is needed",
        )
        .await;
        for member in down {
            cluster.restart(*member);
        }
        verdict?;
    }

    fault.end();
    wait_for_space(cluster, &[full]).await?;
    wait_for_state(cluster, all, "serving", "does not resume serving").await?;
    cluster.internals().event_log().reach("full follower stopped serving");
    Ok(())
}

/// Waits until each member is in the lifecycle state `state`. See `wait_for_all` for `problem`.
async fn wait_for_state(
    cluster: &Cluster,
    members: &[usize],
    state: &str,
    problem: &'static str,
) -> Result<(), SpaceError> {
    wait_for_all(cluster, members, problem, |member| is_in_state(cluster, member, state)).await
}

fn is_in_state(cluster: &Cluster, member: usize, name: &str) -> bool {
    cluster
        .internals()
        .server(member)
        .is_some_and(|server| server.lifecycle.member_state().name() == name)
}

/// Fills all disks, and checks that deleting and compacting the data frees space on each.
async fn fill_and_free(
    cluster: &Cluster,
    all: &[usize],
    rng: &mut SimRng,
) -> Result<(), SpaceError> {
    let bytes = cluster.internals().plan().options.wal_segment_bytes / VALUES_PER_SEGMENT;
    if !fill(cluster, all[0], SEGMENTS, rng).await {
        return Ok(());
    }
    sleep(secs(5)).await;

    // Shrink each disk until less than one value fits.
    for member in all {
        let slack_bytes = if rng.chance(500) { 0 } else { rng.below(bytes) };
        cluster.begin(Fault::NoSpace { target: Target::Member(*member), slack_bytes, for_ms: 0 });
    }
    sleep(millis(rng.below(3_000))).await;

    // A member must be able to restart on a full disk.
    if rng.chance(300) {
        let member = *rng.pick(all);
        let down = if rng.chance(500) { cluster.power_cut(member) } else { cluster.crash(member) };
        down.end();
        wait_for_all(cluster, &[member], "does not start on a full disk", |member| {
            cluster.internals().server(member).is_some()
        })
        .await?;
    }

    // Do what the runbook tells an operator: delete, compact, and perhaps defragment.
    wait_for_leader(cluster.internals(), all).await;
    let deleted = retry(DELETE_TIMEOUT, async || {
        // A full member drains its clients once the others have space again.
        let endpoint = all.iter().find(|member| !is_in_state(cluster, **member, "disk-full"));
        delete_all(cluster.client(*endpoint.unwrap_or(&all[0]))).await
    })
    .await;
    deleted.map_err(SpaceError::DeleteFailed)?;
    for member in all {
        if rng.chance(300) {
            let _may_fail = cluster.client(*member).defragment().await;
        }
    }

    wait_for_space(cluster, all).await?;
    cluster.internals().event_log().reach("space reclaimed on full disks");
    Ok(())
}

/// Deletes the keys that `fill` has written, and compacts them away.
async fn delete_all(client: Client) -> Result<(), Error> {
    let revision = client.delete_prefix("filler/").await?;
    match client.compact(revision).await {
        Err(error) if error.is(detcd_proto::Error::Compacted) => Ok(()),
        compacted => compacted,
    }
}
