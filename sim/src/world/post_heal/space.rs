//! Space comes back without writes. At the end of some runs, no member may keep a data file that no
//! manifest names. Then all disks become full and stay as small, and the runbook must help: delete
//! all, compact, and perhaps defragment. Or the disk of one follower is full, and it must step
//! aside for as long as the others can do without it.
//!
//! These requests are not in the history of the clients, which is checked without them.

use crate::checker::{Guarantee, Violation};
use crate::directories::{DATA_DIR, wal_dir};
use crate::options::Mode;
use crate::random::SimRng;
use crate::world::faults::bit_rot::checkpoint_dir;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::{agreed_leader, call, limit, wait_for_leader, wait_until};
use detcd_env::Disk;
use detcd_proto::{Error, etcdserverpb as api};
use detcd_server::{Caller, Handle};
use detcd_storage::data_file;
use detcd_storage::manifest::{self, Manifest};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

/// With shorter segments, the reserve may not hold a manifest. Longer ones take long to fill.
const SEGMENT_BYTES: RangeInclusive<u64> = (32 << 10)..=(256 << 10);
/// The data takes this many segments. A member needs four to be free.
const SEGMENTS: u64 = 6;
const VALUES_A_SEGMENT: u64 = 4;
/// The time for checkpoints, rewrites and removals, and for transfers to be given up.
const TIMEOUT: Duration = Duration::from_secs(60);
const STEP: Duration = Duration::from_millis(250);

pub(crate) async fn check(cluster: &Cluster) {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    let mut rng = SimRng::new(plan.seed, "space");
    let all = event_log.lock().voters();
    let is_simple = plan.options.quotas.is_empty() && !plan.corrupts();
    let is_whole = matches!(plan.mode, Mode::Safety | Mode::Lite)
        && !plan.changes_members()
        && !all.iter().any(|member| cluster.is_log_corrupt(*member));
    if !(is_simple && is_whole) || event_log.is_broken() || !agreed_leader(cluster, &all) {
        return;
    }
    event_log.judge(Guarantee::SpaceComesBack);
    let mut done = await_tidy(cluster, &all).await;
    if done.is_ok() && rng.chance(300) {
        done = leave_a_file(cluster, *rng.pick(&all)).await;
    }
    if done.is_ok() && SEGMENT_BYTES.contains(&plan.options.wal_segment_bytes) {
        done = match rng.below(10) {
            0..4 if all.len() >= 3 => fill_follower(cluster, &all, &mut rng).await,
            _ => fill_and_free(cluster, &all, &mut rng).await,
        };
        all.iter().for_each(|member| cluster.heal_disk(*member));
    }
    if let Err(text) = done.or_else(|text| if event_log.is_broken() { Ok(()) } else { Err(text) }) {
        event_log.violated(Violation::new(Guarantee::SpaceComesBack, Some(event_log.now()), text));
    }
}

async fn await_tidy(cluster: &Cluster, members: &[usize]) -> Result<(), String> {
    let is_tidy = |member| leftover(cluster, member).is_none();
    await_all(cluster, members, "keeps a file that no manifest names", is_tidy).await
}

/// Restarts an idle member with a file as a transfer leaves it that broke off.
async fn leave_a_file(cluster: &Cluster, member: usize) -> Result<(), String> {
    cluster.hold_down(member, false);
    let path = checkpoint_dir().join(data_file::file_name(u64::MAX));
    let _disk_may_fail = cluster.disk(member).create(&path);
    cluster.release(member);
    await_tidy(cluster, &[member]).await?;
    let all = cluster.event_log().lock().voters();
    wait_for_leader(cluster, &all).await;
    Ok(())
}

/// A finished or unfinished data file of a member that none of its manifests names.
fn leftover(cluster: &Cluster, member: usize) -> Option<String> {
    let (disk, dir) = (cluster.disk(member), checkpoint_dir());
    let names = disk.list(&dir).ok()?;
    let mut named = Vec::new();
    for name in names.iter().filter(|name| manifest::parse_name(name).is_some()) {
        // What a corrupt manifest names is not known.
        let manifest = Manifest::decode(&disk.durable_bytes(&dir.join(name))?, &dir).ok()?;
        named.extend(manifest.files.iter().map(|file| data_file::file_name(file.id)));
    }
    names.into_iter().find(|name| name.contains(".run") && !named.contains(name))
}

/// Waits until `is_done` holds for each member in turn.
async fn await_all(
    cluster: &Cluster,
    members: &[usize],
    otherwise: &str,
    is_done: impl Fn(usize) -> bool,
) -> Result<(), String> {
    let timeout = TIMEOUT.as_nanos() as u64 + limit(&cluster.plan().options);
    let until = cluster.event_log().now() + timeout;
    for member in members {
        let done = wait_until(cluster, until, STEP, || is_done(*member)).await;
        done.ok_or_else(|| format!("m{member} {otherwise}"))?;
    }
    Ok(())
}

/// Writes so many segments' worth of values through a member. Returns false if a put has failed.
async fn fill(cluster: &Cluster, member: usize, segments: u64, rng: &mut SimRng) -> bool {
    let bytes = cluster.plan().options.wal_segment_bytes / VALUES_A_SEGMENT;
    let values = (0..segments * VALUES_A_SEGMENT)
        .map(|_| (0..bytes / 8).flat_map(|_| rng.next().to_le_bytes()).collect())
        .collect();
    call(cluster, member, |server| put_all(server, values)).await.is_ok()
}

async fn defragment(cluster: &Cluster, member: usize) -> bool {
    let defragment =
        |server: Handle| async move { server.maintenance.defragment(&Caller::anonymous()).await };
    let done = call(cluster, member, defragment).await;
    cluster.event_log().line(format_args!("m{member} is defragmented: {done:?}"));
    done.is_ok()
}

async fn await_space(cluster: &Cluster, members: &[usize]) -> Result<(), String> {
    let has_space = |member| {
        let status = cluster.server(member).map(|it| it.maintenance.status(&Caller::anonymous()));
        status.is_some_and(|status| status.is_ok_and(|status| status.errors.is_empty()))
    };
    let done = await_all(cluster, members, "stays full, though all data is compacted", has_space);
    let done = done.await;
    for member in members.iter().filter(|member| done.is_err() && !has_space(**member)) {
        let (disk, root) = (cluster.disk(*member), Path::new(DATA_DIR));
        let free = disk.free_bytes(root);
        cluster
            .event_log()
            .line(format_args!("m{member} has {free:?} bytes free, and these files:"));
        for dir in [root.join("member"), root.join("flight"), wal_dir(disk), checkpoint_dir()] {
            for path in disk.list(&dir).unwrap_or_default().iter().map(|name| dir.join(name)) {
                let bytes = disk.durable_bytes(&path).map_or(0, |bytes| bytes.len());
                cluster.event_log().line(format_args!("{bytes:9} {}", path.display()));
            }
        }
    }
    done
}

/// The leader, and the other members in a random order.
fn roles(cluster: &Cluster, all: &[usize], rng: &mut SimRng) -> Option<(usize, Vec<usize>)> {
    let leads = |member: &usize| cluster.event_log().lock().members[*member].leads;
    let (leaders, mut followers): (Vec<usize>, Vec<usize>) = all.iter().copied().partition(leads);
    let [leader] = leaders[..] else { return None };
    rng.shuffle(&mut followers);
    Some((leader, followers))
}

/// Another program fills the disk of a follower, and takes all space that becomes free.
async fn fill_follower(cluster: &Cluster, all: &[usize], rng: &mut SimRng) -> Result<(), String> {
    let Some((leader, followers)) = roles(cluster, all, rng) else { return Ok(()) };
    let full = followers[0];
    await_all(cluster, all, "does not serve", |it| is_in_state(cluster, it, "serving")).await?;

    cluster.disk(full).set_faults(|faults| faults.capacity_bytes = 1);
    await_all(cluster, &[full], "does not step aside", |it| is_in_state(cluster, it, "disk-full"))
        .await?;
    // Its log gets stuck, and it may come to need a snapshot.
    fill(cluster, leader, 2 * SEGMENTS, rng).await;
    tokio::time::sleep(Duration::from_millis(rng.below(10_000))).await;
    if !is_in_state(cluster, full, "disk-full") {
        return Err(format!("m{full} has not stayed aside with its state"));
    }

    if rng.chance(500) {
        // Without these, the others are a majority only together with the full member.
        let down = &followers[1..=(all.len() - 1) / 2];
        down.iter().for_each(|member| cluster.hold_down(*member, false));
        let otherwise = "stays aside, though it is needed";
        let returned =
            await_all(cluster, &[full], otherwise, |it| is_in_state(cluster, it, "serving")).await;
        down.iter().for_each(|member| cluster.release(*member));
        returned?;
    }

    cluster.heal_disk(full);
    await_space(cluster, &[full]).await?;
    await_all(cluster, all, "does not come back", |it| is_in_state(cluster, it, "serving")).await?;
    cluster.event_log().reach("stepped aside");
    Ok(())
}

fn is_in_state(cluster: &Cluster, member: usize, name: &str) -> bool {
    cluster.server(member).is_some_and(|server| server.lifecycle.member_state().name() == name)
}

async fn fill_and_free(cluster: &Cluster, all: &[usize], rng: &mut SimRng) -> Result<(), String> {
    let bytes = cluster.plan().options.wal_segment_bytes / VALUES_A_SEGMENT;
    if !fill(cluster, all[0], SEGMENTS, rng).await {
        return Ok(());
    }
    tokio::time::sleep(Duration::from_secs(5)).await;
    for member in all {
        let disk = cluster.disk(*member);
        let capacity = disk.used_bytes() + if rng.chance(500) { 0 } else { rng.below(bytes) };
        disk.set_faults(|faults| faults.capacity_bytes = capacity);
    }
    tokio::time::sleep(Duration::from_millis(rng.below(3_000))).await;
    if rng.chance(300) {
        let member = *rng.pick(all);
        cluster.hold_down(member, rng.chance(500));
        cluster.release(member);
        await_all(cluster, &[member], "does not start on a full disk", |member| {
            cluster.server(member).is_some()
        })
        .await?;
    }
    let mut deleted = Err(Error::Stopped);
    for _ in 0..10 {
        wait_for_leader(cluster, all).await;
        deleted = call(cluster, all[0], delete_all).await;
        if deleted.is_ok() {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    deleted.map_err(|error| format!("full disks take no delete and compaction: {error}"))?;
    for member in all.iter().filter(|_| rng.chance(300)) {
        defragment(cluster, *member).await;
    }
    await_space(cluster, all).await?;
    cluster.event_log().reach("full disks healed");
    Ok(())
}

async fn put_all(server: Handle, values: Vec<Vec<u8>>) -> Result<(), Error> {
    for (number, value) in values.into_iter().enumerate() {
        let (key, value) = (format!("filler/{number}").into(), value.into());
        let put = api::PutRequest { key, value, ..Default::default() };
        server.kv.put(&Caller::anonymous(), put).await?;
    }
    Ok(())
}

async fn delete_all(server: Handle) -> Result<(), Error> {
    let (key, range_end) = ("filler/".into(), "filler0".into());
    let delete = api::DeleteRangeRequest { key, range_end, prev_kv: false };
    server.kv.delete_range(&Caller::anonymous(), delete).await?;
    compact(server).await
}

async fn compact(server: Handle) -> Result<(), Error> {
    let compaction =
        api::CompactionRequest { revision: server.status.header().revision, physical: false };
    match server.kv.compact(&Caller::anonymous(), compaction).await {
        Ok(_) | Err(Error::Compacted) => Ok(()),
        Err(error) => Err(error),
    }
}
