//! Performs a rolling upgrade from the previous release, a rollback and a second upgrade, while
//! clients read and write on all members.
//!
//! The history must be linearizable, every member must deliver all changes to a watcher, and all
//! must end with the same data. Each member stays down until its peers have compacted the entries
//! it needs, so both versions send and receive snapshots. `doctor` must detect mixed versions.
//!
//! Most keys have a lease, and must still be attached to it afterward. Finally, if this
//! build has a newer feature version, the previous release must reject a cluster that uses it.

use crate::support::grpc::{block_on, connect};
use crate::support::workload::clients::Observations;
use crate::support::{settings, workload};
use anyhow::{Context, Result, ensure};
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
};
use detcd_state::apply::operations::FEATURE_VERSION;
use harness::{Cluster, Run, Wait, detcdctl, retry};
use std::path::Path;
use std::time::Duration;

const MEMBERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(120);
const FLAGS: [&str; 2] = ["--snapshot-count=40", "--snapshot-catchup-entries=5"];
/// The number of successful requests to wait for while a member is down. About half are writes.
const CALLS_WHILE_DOWN: usize = 400;
/// This member is killed, while the others shut down gracefully.
const KILLED_MEMBER: usize = 1;
const SEED: u64 = 1;
/// The leases of the workload's keys, which outlive the test.
const LEASES: [i64; 2] = [1, 2];
/// A lease that expires during the test, and the number of its keys. Writing them takes enough
/// entries for several checkpoints.
const EXPIRING_LEASE: i64 = 3;
const EXPIRING_TTL_SECS: i64 = 30;
const EXPIRING_KEYS: usize = 200;
/// The highest feature version that the previous release supports.
const OLD_FEATURE_VERSION: u32 = 8;

pub(crate) fn run() -> Result<()> {
    let old = settings::tool("DETCD_OLD")?;
    let new = settings::this_build();
    let mut cluster = Cluster::start(&old, MEMBERS, &FLAGS)?;
    let urls = cluster.endpoints();
    let observations = Observations::with_leases(LEASES.to_vec());

    // Users are not covered by the history but must survive too.
    ctl(&urls[0], "user add ann:secret")?;
    for id in LEASES {
        block_on(grant(&urls[0], id, 86_400))?;
    }

    workload::run_during(&urls, SEED, &observations, || {
        rolling_restart(&mut cluster, new, &observations)?;
        rolling_restart(&mut cluster, &old, &observations)?;
        rolling_restart(&mut cluster, new, &observations)
    })?;
    workload::check_cluster(&urls, &observations)?;

    ctl(&urls[0], "user get ann")?;
    for url in &urls {
        for id in LEASES {
            block_on(count_attached_keys(url, id))?;
        }
    }
    check_expiry(&mut cluster)?;
    drop(cluster);

    // A new cluster starts at the newest feature version, which an upgraded one reaches in a day.
    let mut cluster = Cluster::start(new, MEMBERS, &FLAGS)?;
    check_expiry(&mut cluster)?;
    if FEATURE_VERSION > OLD_FEATURE_VERSION {
        check_late_rollback(&mut cluster, &old, new)?;
    }
    Ok(())
}

/// Checks that keys expire after one member has received them in a snapshot and the others have
/// loaded them from their own checkpoints.
fn check_expiry(cluster: &mut Cluster) -> Result<()> {
    let urls = cluster.endpoints();
    stop(cluster, 0)?;
    wait_for("a leader", || ctl(&urls[1], "endpoint health").is_ok())?;
    block_on(put_expiring_keys(&urls[1]))?;
    cluster.spawn(0)?;
    wait_for("a snapshot", || cluster.log(0).is_ok_and(|log| log.contains("installed")))?;

    for member in 1..MEMBERS {
        stop(cluster, member)?;
        cluster.spawn(member)?;
        cluster.wait_ready(member, TIMEOUT)?;
    }

    let count_keys = |url: &str| block_on(count_attached_keys(url, EXPIRING_LEASE));
    for url in &urls {
        let count = retry(Wait::up_to(TIMEOUT), || count_keys(url))?;
        ensure!(count == EXPIRING_KEYS, "{url} has {count} leased keys");
    }
    for url in &urls {
        wait_for("the keys to expire", || count_keys(url).is_ok_and(|count| count == 0))?;
    }
    wait_for("equal hashes of all members", || have_equal_hashes(&urls.join(",")))
}

/// Checks that the previous release explains why it can't start, and leaves the data usable.
fn check_late_rollback(cluster: &mut Cluster, old: &Path, new: &Path) -> Result<()> {
    stop(cluster, 0)?;
    cluster.set_binary(old);
    cluster.spawn(0)?;

    let status = cluster.wait_exit(0, TIMEOUT)?;
    let log = cluster.log(0)?;
    let reason = format!("written by a newer version of detcd (feature version {FEATURE_VERSION}");
    ensure!(status.is_some_and(|status| !status.success()), "exit status {status:?}:\n{log}");
    ensure!(log.contains(&reason), "the log does not explain the failure:\n{log}");

    cluster.set_binary(new);
    cluster.spawn(0)?;
    Ok(cluster.wait_ready(0, TIMEOUT)?)
}

async fn grant(url: &str, id: i64, ttl: i64) -> Result<()> {
    LeaseClient::new(connect(url).await?).lease_grant(LeaseGrantRequest { id, ttl }).await?;
    Ok(())
}

async fn put_expiring_keys(url: &str) -> Result<()> {
    let lease = EXPIRING_LEASE;
    grant(url, lease, EXPIRING_TTL_SECS).await?;

    let mut kv = KvClient::new(connect(url).await?);
    for number in 0..EXPIRING_KEYS {
        let key = format!("expiring/{number}").into();
        kv.put(PutRequest { key, lease, ..Default::default() }).await?;
    }
    Ok(())
}

/// Checks that a member has attached exactly the keys that refer to a lease, and counts them.
async fn count_attached_keys(url: &str, id: i64) -> Result<usize> {
    let channel = connect(url).await?;
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let kvs = KvClient::new(channel.clone()).range(all).await?.into_inner().kvs;
    let expected: Vec<_> = kvs.into_iter().filter(|kv| kv.lease == id).map(|kv| kv.key).collect();

    let request = LeaseTimeToLiveRequest { id, keys: true };
    let attached = LeaseClient::new(channel).lease_time_to_live(request).await?.into_inner().keys;
    ensure!(attached == expected, "{url} attached {attached:?} instead of {expected:?} to {id}");
    Ok(attached.len())
}

/// Performs a rolling restart with `binary`.
fn rolling_restart(
    cluster: &mut Cluster,
    binary: &Path,
    observations: &Observations,
) -> Result<()> {
    let endpoints = cluster.endpoints().join(",");
    cluster.set_binary(binary);

    for member in 0..MEMBERS {
        stop(cluster, member)?;
        let calls = observations.history().acknowledged() + CALLS_WHILE_DOWN;
        wait_for("calls to two members", || observations.history().acknowledged() >= calls)?;

        cluster.spawn(member)?;
        let from = observations.now();
        let written =
            wait_for("a write", || observations.has_written(member, from, observations.now()));
        let log = cluster.log(member)?;
        written.with_context(|| format!("member {member}, with this log:\n{log}"))?;
        ensure!(log.contains("installed"), "member {member} installed no snapshot:\n{log}");

        let findings = ctl(&endpoints, "doctor")?;
        let is_mixed = member < MEMBERS - 1;
        ensure!(
            findings.contains("upgrade is incomplete") == is_mixed,
            "after member {member}, doctor says\n{findings}"
        );
        println!("member {member} runs {}", binary.display());
    }
    Ok(())
}

fn stop(cluster: &mut Cluster, member: usize) -> Result<()> {
    if member == KILLED_MEMBER {
        return Ok(cluster.kill(member)?);
    }

    cluster.terminate(member)?;
    let status = cluster.wait_exit(member, TIMEOUT)?;
    ensure!(status.is_some(), "member {member} did not exit");
    Ok(())
}

fn have_equal_hashes(endpoints: &str) -> bool {
    // Each line has an endpoint, and then its hash.
    let printed = ctl(endpoints, "endpoint hashkv").unwrap_or_default();
    let hashes: Vec<Option<&str>> = printed.lines().map(|line| line.split(", ").nth(1)).collect();
    hashes.len() == MEMBERS && hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0])
}

fn wait_for(what: &str, is_done: impl Fn() -> bool) -> Result<()> {
    retry(Wait::up_to(TIMEOUT).pause_ms(200), || {
        ensure!(is_done(), "timed out waiting for {what}");
        Ok(())
    })
}

fn ctl(endpoints: &str, words: &str) -> Result<String> {
    Ok(detcdctl(endpoints).arg("--command-timeout=60s").args(words.split(' ')).try_run_ok()?)
}
