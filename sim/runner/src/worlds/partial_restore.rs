//! Restores a backup on only some members of a new cluster. The rest start empty, with the same
//! settings and in any order, and must not outvote the restored data.
//!
//! The new cluster has its own members and does not report to the old cluster's checkers. If
//! members refuse to start or reject each other, the operator follows their advice and has the
//! empty ones join. Every member must then serve the backup's data.

use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::mvccpb::KeyValue;
use sim_check::guarantee::{Finding, Guarantee, Verdict, fail};
use sim_cluster::caller::Caller;
use sim_cluster::clients::backups;
use sim_cluster::launcher::{Launch, Machine, founder};
use sim_cluster::members::restore::restored_disk;
use sim_cluster::network::addresses::channel;
use sim_machine::disk::SimDisk;
use sim_machine::disk::faults::DiskFaults;
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::options::Options;
use sim_settings::Start;
use std::sync::Arc;
use std::time::Duration;

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of attempts to read from a member, an election timeout apart.
const ATTEMPTS_MAX: usize = 30;

/// The machines of the new cluster. The restored ones come first.
type Machines = [Machine; 3];

/// Restores a backup of `source` on `restored` of three members.
pub(crate) async fn run(mut operator: Caller, source: usize, restored: usize) -> Verdict {
    let cluster = operator.cluster.clone();
    operator.timeout = 10 * ELECTION_TIMEOUT;

    // The check is skipped, not failed, if the source can't provide its keys and a backup.
    let Some(saved) = read(source, 0).await else { return Ok(()) };
    let Ok(backup) = backups::save(&mut operator, source).await else { return Ok(()) };

    // An empty backup has nothing to lose, and a compacted revision can't be compared.
    if saved.keys.is_empty() || read(source, saved.revision).await.is_none() {
        return Ok(());
    }

    let machines: Machines = std::array::from_fn(|_| cluster.spare_machine());
    let _running = machines.each_ref().map(Machine::kill_on_drop);
    for machine in &machines[..restored] {
        let disk = restored_disk(&backup, machine.number, &numbers(&machines)).await;
        machine.disk.roll_back_to(&disk.expect("the backup should be valid"));
    }
    start_in_any_order(&machines, SimRng::new(cluster.plan().seed, "partial restore")).await;

    for (position, _) in machines.iter().enumerate().filter(|(_, it)| !it.is_running()) {
        if position < restored {
            cluster.event_log().reach("restored member exited: a cluster exists");
        } else {
            cluster.event_log().reach("empty member exited: a peer was restored");
        }
    }

    let Err(Finding { guarantee, reason }) = compare(&machines, restored, &saved).await else {
        cluster.event_log().reach("backup restored on some members");
        return Ok(());
    };
    let text = format!("a backup was restored on {restored} of 3 members, and {reason}");
    fail(guarantee, text)
}

/// Starts the members at random times, and gives them time to elect a leader and to compare their
/// states.
async fn start_in_any_order(machines: &Machines, mut rng: SimRng) {
    let starts = machines.iter().map(|machine| {
        let delay_ms = if rng.chance(500) { rng.below(4_000) } else { 0 };
        async move {
            timer::sleep(Duration::from_millis(delay_ms)).await;
            start(machine, machines, /* joins */ false);
        }
    });
    let starts = futures::future::join_all(starts);
    futures::future::join(starts, timer::sleep(12 * ELECTION_TIMEOUT)).await;
}

/// Starts a member. With `joins`, it joins an existing cluster.
fn start(machine: &Machine, machines: &Machines, joins: bool) {
    let options = Options { wal_segment_bytes: 1 << 16, ..Options::production(machines.len()) };
    let start = Start { joins, ..founder(machine.number, &numbers(machines)) };
    machine.kill();
    machine.launch(Launch::new(Arc::new(options), &start));
}

fn numbers(machines: &Machines) -> [usize; 3] {
    machines.each_ref().map(|machine| machine.number)
}

/// The response to a read of all keys.
struct Keyspace {
    /// The member's current revision, even if an older one was read.
    revision: i64,
    keys: Vec<KeyValue>,
}

/// Checks that the restored members serve the backup's data or nothing. Then wipes the other
/// members and lets them join, after which all members must serve that data.
async fn compare(machines: &Machines, restored: usize, saved: &Keyspace) -> Verdict {
    for machine in &machines[..restored] {
        serves(machine.number, saved).await?;
    }

    for machine in &machines[restored..] {
        machine.kill();
        machine.disk.roll_back_to(&SimDisk::new(0, "empty", DiskFaults::none()));
    }

    let mut missing = numbers(machines).to_vec();
    for _ in 0..ATTEMPTS_MAX {
        // A supervisor starts each process again that has ended.
        for (position, machine) in machines.iter().enumerate() {
            if !machine.is_running() {
                start(machine, machines, /* joins */ position >= restored);
            }
        }
        tokio::time::sleep(ELECTION_TIMEOUT).await;
        for member in missing.clone() {
            if serves(member, saved).await? {
                missing.retain(|other| *other != member);
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
    }

    let reason = format!("m{missing:?} serve nothing after the others have joined");
    fail(Guarantee::Liveness, reason)
}

/// Whether a member serves the keys of the backup. An unavailable member gives `Ok(false)`, and one
/// that serves other data gives an error.
async fn serves(member: usize, saved: &Keyspace) -> Result<bool, Finding> {
    let Some(newest) = read(member, 0).await else { return Ok(false) };
    let served = read(member, saved.revision).await;

    let has_other_keys = served.as_ref().is_some_and(|served| served.keys != saved.keys);
    if newest.revision < saved.revision || has_other_keys {
        let reason = format!("m{member} serves different data at revision {}", newest.revision);
        return Err(Finding { guarantee: Guarantee::BackupIsExact, reason });
    }
    Ok(served.is_some())
}

/// Reads all keys at `revision`, where 0 means the newest. Returns `None` if the read fails.
async fn read(member: usize, revision: i64) -> Option<Keyspace> {
    let mut client = KvClient::new(channel(member));
    let request = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision,
        ..Default::default()
    };
    let response =
        timer::timeout(ELECTION_TIMEOUT, client.range(request)).await.ok()?.ok()?.into_inner();
    Some(Keyspace { revision: response.header?.revision, keys: response.kvs })
}
