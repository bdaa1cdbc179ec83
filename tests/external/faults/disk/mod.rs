//! Corrupts one follower's files at a time in a three-member cluster under load, and checks the
//! client history. The member is killed before or after the corruption, then restarted. It rejoins
//! with a new ID only if its error message says so.

mod corruption;

use crate::support::workload::clients::Observations;
use crate::support::{grpc, settings, workload};
use anyhow::{Context, Result};
use corruption::{Corruption, below, chance};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Run, detcdctl};
use pb::maintenance_client::MaintenanceClient;
use sim_machine::random::SimRng;
use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const FLAGS: [&str; 3] = ["--snapshot-count=200", "--resident-bytes=0", "--election-timeout=3000"];
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const FAULTS: u64 = 100;
/// Each kill makes the history more expensive to check, so use a new cluster after this many.
const FAULTS_PER_CLUSTER: u64 = 10;

/// How long members took to resume serving.
type RecoveryTimes = BTreeMap<Corruption, Vec<Duration>>;

pub(crate) fn run() -> Result<()> {
    let seed: u64 = settings::value("DETCD_SEED", 1);

    let mut times = RecoveryTimes::new();
    for done in (0..FAULTS).step_by(FAULTS_PER_CLUSTER as usize) {
        let count = FAULTS_PER_CLUSTER.min(FAULTS - done);
        test_one_cluster(seed * 1000 + done, count, &mut times)?;
    }

    for (kind, times) in &mut times {
        times.sort();
        let count = times.len();
        let median = times[count / 2];
        let longest = times[count - 1];
        println!("{kind}: {count} faults, healed in {median:.1?} (median), at most {longest:.1?}");
    }
    Ok(())
}

fn test_one_cluster(seed: u64, fault_count: u64, times: &mut RecoveryTimes) -> Result<()> {
    let mut cluster = Cluster::start(&settings::server(), MEMBERS, &FLAGS)?;
    let urls = cluster.endpoints();
    let observations = Observations::new();
    let mut rng = SimRng::new(seed, "disk faults");

    workload::run_during(&urls, seed, &observations, || {
        (0..fault_count).try_for_each(|_| corrupt_a_follower(&mut cluster, &mut rng, times))
    })?;

    for member in 0..MEMBERS {
        cluster.wait_ready(member, RECOVERY_TIMEOUT)?;
    }
    workload::check_cluster(&urls, &observations)
}

fn corrupt_a_follower(
    cluster: &mut Cluster,
    rng: &mut SimRng,
    times: &mut RecoveryTimes,
) -> Result<()> {
    let followers = find_followers(&cluster.endpoints());
    let victim = *followers.get(below(rng, 2) as usize).context("fewer than two followers")?;
    let dir = cluster.members[victim].dir.join("member");

    // The member keeps writing, so this copy becomes stale.
    let older = corruption::read_files(&dir)?;
    sleep(Duration::from_millis(rng.between(500, 2000)));

    let kind = Corruption::generate(rng);
    let is_corrupted_while_running = kind != Corruption::OlderDirectory && chance(rng, 30);
    if !is_corrupted_while_running {
        cluster.kill(victim)?;
    }
    let place = kind.apply(&dir, &older, rng)?;
    if is_corrupted_while_running {
        sleep(Duration::from_millis(500));
        cluster.kill(victim)?;
    }

    let begin = Instant::now();
    cluster.spawn(victim)?;
    let mut ready = cluster.wait_ready(victim, RECOVERY_TIMEOUT);
    let log = cluster.log(victim)?;
    if log.contains("detcdctl member rejoin") {
        println!("m{victim}: {kind} at {place}: must rejoin");
        ready = rejoin(cluster, victim);
    }
    ready.with_context(|| format!("{kind} at {place}, with this log:\n{log}"))?;

    let time = begin.elapsed();
    let has_recovered = log.contains("has recovered its lost log data");
    println!("m{victim}: {kind} at {place}: ready in {time:.1?}; recovery: {has_recovered}");
    times.entry(kind).or_default().push(time);
    Ok(())
}

/// Replaces a member that has halted or can't start.
fn rejoin(cluster: &mut Cluster, member: usize) -> std::io::Result<()> {
    cluster.kill(member)?;
    let mut command = detcdctl(&cluster.members[(member + 1) % MEMBERS].client_url);
    command.args(["member", "rejoin", "--peer-urls", &cluster.members[member].peer_url]);
    command.arg("--data-dir").arg(&cluster.members[member].dir).run_ok();

    // The same command promotes the member once it is running.
    cluster.spawn(member)?;
    cluster.wait_ready(member, RECOVERY_TIMEOUT)?;
    command.run_ok();
    Ok(())
}

fn find_followers(urls: &[String]) -> Vec<usize> {
    (0..urls.len()).filter(|member| grpc::block_on(is_follower(&urls[*member]))).collect()
}

/// Whether the member responds, and knows a leader other than itself.
async fn is_follower(url: &str) -> bool {
    let Ok(channel) = grpc::connect(url).await else { return false };
    let response = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await;
    let Ok(response) = response else { return false };

    let status = response.into_inner();
    status.leader != 0 && status.header.is_some_and(|header| header.member_id != status.leader)
}
