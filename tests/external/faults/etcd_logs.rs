//! Gives real etcd each of the three causes of "no leader", and checks that `detcdutl timeline`
//! finds the cause in its logs.
//!
//! The tests need Linux, root, iproute2, strace, and etcd 3.5 or later.

use super::firewall::{find_leader, put, start};
use super::gray_failure::fault::delay_syncs;
use super::network::{self, BlockedLink};
use crate::support::settings;
use anyhow::{Context, Result, ensure};
use harness::{Cluster, Run, Wait, retry};
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

/// The environment variable that passes the test's name to the namespaced child process.
pub(crate) const INSIDE: &str = "DETCD_INSIDE_ETCD_LOGS";
pub(crate) const NAMES: [&str; 3] = ["majority_down", "partition", "slow_disks"];

/// Passes the path of `detcdutl`, which is built before the network disappears.
const DETCDUTL: &str = "DETCD_INSIDE_DETCDUTL";
/// Each test has a `/run` of its own.
const LOGS: &str = "/run/logs";
const TIMEOUT: Duration = Duration::from_secs(90);

/// Runs one test, in a copy of this process that calls `run_inside`.
pub(crate) fn run(name: &str) -> Result<()> {
    let mut command = network::in_namespaces()?;
    let status = command.env(INSIDE, name).env(DETCDUTL, harness::binary("detcdutl")).status()?;
    ensure!(status.success(), "{status}; see the output above");
    Ok(())
}

/// Runs one test and prints its failure.
pub(crate) fn run_inside(name: &str) -> ExitCode {
    let Err(error) = check(name) else { return ExitCode::SUCCESS };
    println!("FAILED: {name}: {error:#}");
    ExitCode::FAILURE
}

fn check(name: &str) -> Result<()> {
    network::build()?;
    fs::create_dir(LOGS)?;
    let mut cluster = start(&settings::tool("DETCD_ETCD")?, &[])?;
    wait_for_write(&cluster)?;
    let leader = find_leader(&cluster)?;
    let victims = [(leader + 1) % 3, leader];

    let began = Instant::now();
    let causes = match name {
        "majority_down" => majority_down(&mut cluster, victims)?,
        "partition" => partition(&cluster)?,
        _ => slow_disks(&cluster, victims)?,
    };
    wait_for_write(&cluster)?;
    let disrupted = began.elapsed();

    (0..3).try_for_each(|member| save_log(&cluster, member))?;
    let timeline = Command::new(settings::tool(DETCDUTL)?).args(["timeline", LOGS]).try_run_ok()?;
    let outage = timeline.lines().find(|line| {
        line.starts_with("outage of") && causes.iter().all(|cause| line.contains(cause))
    });
    let outage = outage.with_context(|| format!("no outage has {causes:?}:\n{timeline}"))?;
    println!("{outage}");

    let seconds =
        outage.strip_prefix("outage of at least ").and_then(|rest| rest.split_once(" s:"));
    let seconds: f64 = seconds.context("the outage should last seconds")?.0.parse()?;
    ensure!(seconds <= disrupted.as_secs_f64(), "not a lower bound of {disrupted:?}:\n{timeline}");
    Ok(())
}

/// Like the other faults, returns the causes that the timeline must name.
fn majority_down(cluster: &mut Cluster, victims: [usize; 2]) -> Result<Vec<String>> {
    victims.iter().try_for_each(|victim| cluster.kill(*victim))?;
    wait_for_campaigns(cluster, 3 - victims[0] - victims[1])?;

    for victim in victims {
        save_log(cluster, victim)?;
        cluster.spawn(victim)?;
    }
    victims.iter().try_for_each(|victim| cluster.wait_ready(*victim, TIMEOUT))?;
    Ok(victims.map(|victim| format!("m{victim} is down")).into())
}

fn partition(cluster: &Cluster) -> Result<Vec<String>> {
    let links = [BlockedLink::both_ways(&[0], &[1, 2]), BlockedLink::both_ways(&[1], &[2])];
    network::block_links(&links.concat())?;
    (0..3).try_for_each(|member| wait_for_campaigns(cluster, member))?;
    network::heal()?;
    Ok(vec!["the network is partitioned".to_string()])
}

fn slow_disks(cluster: &Cluster, victims: [usize; 2]) -> Result<Vec<String>> {
    let pids = cluster.pids();
    let straces = delay_syncs(&victims.map(|victim| pids[victim]), "6s")?;
    retry(Wait::up_to(TIMEOUT).pause_ms(200), || {
        // An idle member does not fsync. This write may time out.
        put(cluster, victims[1], "dg==").ok();
        for victim in victims {
            ensure!(cluster.log(victim)?.contains("slow fdatasync"), "m{victim} is not slow yet");
        }
        Ok(())
    })?;

    straces.into_iter().try_for_each(|strace| strace.detach())?;
    Ok(victims.map(|victim| format!("the disk of m{victim}")).into())
}

/// Waits until a member has campaigned three times since it lost its leader.
fn wait_for_campaigns(cluster: &Cluster, member: usize) -> Result<()> {
    retry(Wait::up_to(TIMEOUT).pause_ms(200), || {
        let log = cluster.log(member)?;
        let (_, since) = log.rsplit_once("lost leader").context("the member has a leader")?;
        ensure!(since.matches("became pre-candidate").count() >= 3, "too few campaigns");
        Ok(())
    })
}

fn wait_for_write(cluster: &Cluster) -> Result<()> {
    retry(Wait::up_to(TIMEOUT).pause_ms(200), || put(cluster, 0, "dg=="))
}

/// Appends to the saved log, because a restart replaces the member's own.
fn save_log(cluster: &Cluster, member: usize) -> Result<()> {
    let mut file = OpenOptions::new().create(true).append(true).open(format!("{LOGS}/{member}"))?;
    Ok(file.write_all(cluster.log(member)?.as_bytes())?)
}
