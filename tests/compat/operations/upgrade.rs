//! Performs a rolling upgrade from the previous release, a rollback and a second upgrade, while
//! clients read and write on all members.
//!
//! The history must be linearizable, every member must deliver all changes to a watcher, and all
//! must end with the same data. Each member stays down until its peers have compacted the entries
//! it needs, so both versions send and receive snapshots. `doctor` must detect mixed versions.

use crate::common::workload::clients::Observations;
use crate::common::{settings, workload};
use anyhow::{Context, Result, ensure};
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

pub(crate) fn run() -> Result<()> {
    let old = settings::tool("DETCD_OLD")?;
    let new = settings::this_build();
    let mut cluster = Cluster::start(&old, MEMBERS, &FLAGS)?;
    let urls = cluster.endpoints();
    let observations = Observations::new();

    // Users and leases are not covered by the history but must survive too.
    ctl(&urls[0], "user add ann:secret")?;
    let granted = ctl(&urls[0], "lease grant 86400")?;
    let lease = granted.split(' ').nth(1).context("no lease was granted")?;

    workload::run_during(&urls, SEED, &observations, || {
        roll(&mut cluster, new, &observations)?;
        roll(&mut cluster, &old, &observations)?;
        roll(&mut cluster, new, &observations)
    })?;
    workload::check_cluster(&urls, &observations)?;

    ctl(&urls[0], "user get ann")?;
    ensure!(ctl(&urls[0], "lease list")?.contains(lease), "lease {lease} is lost");
    wait_for("equal hashes of all members", || have_equal_hashes(&urls.join(",")))
}

/// Performs a rolling restart with `binary`.
fn roll(cluster: &mut Cluster, binary: &Path, observations: &Observations) -> Result<()> {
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
