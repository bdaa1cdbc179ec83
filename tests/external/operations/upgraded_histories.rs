//! Stamps protect a cluster that the previous release has bootstrapped, and never halt a healthy
//! member while releases are mixed.

use crate::support::workload::clients::Observations;
use crate::support::{settings, workload};
use anyhow::{Result, ensure};
use harness::{Cluster, Run, Wait, detcdctl, detcdutl, retry};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const FLAGS: [&str; 2] = ["--snapshot-count=40", "--snapshot-catchup-entries=5"];
const OLD_KEYS: usize = 20;
const SEED: u64 = 1;
/// The number of restarts in the soak test.
const SWITCHES: usize = 60;

/// A wiped majority of either release halts the member whose data only the previous one has
/// written.
pub(crate) fn wiped_majority() -> Result<()> {
    let old = settings::tool("DETCD_OLD")?;
    let new = settings::this_build();
    for (binary, new_keys) in [(new, 1), (new, 3 * OLD_KEYS), (&*old, 3 * OLD_KEYS)] {
        let mut cluster = Cluster::start(&old, 3, &FLAGS)?;
        put_keys(&cluster, 2, "old", OLD_KEYS)?;
        checkpoint_and_kill(&mut cluster, 2)?;

        cluster.set_binary(binary);
        for member in 0..2 {
            cluster.kill(member)?;
            cluster.wipe(member)?;
        }
        start(&mut cluster, &[0, 1])?;
        cluster.set_binary(new);
        check_third_member_halts(&mut cluster, new_keys)?;
    }
    Ok(())
}

/// Without stamps on either side, the leader's snapshot halts a member that started before it.
pub(crate) fn wiped_majority_that_starts_later() -> Result<()> {
    let mut cluster = Cluster::start(&settings::tool("DETCD_OLD")?, 3, &FLAGS)?;
    put_keys(&cluster, 2, "old", OLD_KEYS)?;
    checkpoint_and_kill(&mut cluster, 2)?;
    for member in 0..2 {
        cluster.kill(member)?;
        cluster.wipe(member)?;
    }
    start(&mut cluster, &[0, 1])?;
    put_keys(&cluster, 0, "new", 3 * OLD_KEYS)?;
    (0..2).try_for_each(|member| checkpoint_and_kill(&mut cluster, member))?;

    cluster.set_binary(settings::this_build());
    cluster.spawn(2)?;
    retry(Wait::up_to(TIMEOUT), || {
        ensure!(cluster.log(2)?.contains("now serving peer"), "member 2 is starting");
        Ok(())
    })?;
    cluster.set_binary(&settings::tool("DETCD_OLD")?);
    start(&mut cluster, &[0, 1])?;
    check_halts(&mut cluster, 3 * OLD_KEYS)
}

/// After a rolling upgrade, a majority is reverted to its disks from before the upgrade.
pub(crate) fn reverted_majority() -> Result<()> {
    let mut cluster = Cluster::start(&settings::tool("DETCD_OLD")?, 3, &FLAGS)?;
    cluster.set_binary(settings::this_build());
    for member in 0..3 {
        cluster.terminate(member)?;
        cluster.wait_exit(member, TIMEOUT)?;
        let dir = &cluster.members[member].dir;
        Command::new("cp").arg("-a").arg(dir).arg(dir.with_extension("old")).run_ok();
        start(&mut cluster, &[member])?;
    }
    put_keys(&cluster, 2, "old", OLD_KEYS)?;
    checkpoint_and_kill(&mut cluster, 2)?;

    for member in 0..2 {
        cluster.kill(member)?;
        cluster.wipe(member)?;
        let dir = &cluster.members[member].dir;
        std::fs::rename(dir.with_extension("old"), dir)?;
    }
    start(&mut cluster, &[0, 1])?;
    check_third_member_halts(&mut cluster, 3 * OLD_KEYS)
}

/// Restarts random members with a random release, under load. None may halt or report a fork.
pub(crate) fn switching_releases() -> Result<()> {
    let old = settings::tool("DETCD_OLD")?;
    let binaries: [&Path; 2] = [&old, settings::this_build()];
    let mut cluster = Cluster::start(&old, 3, &FLAGS)?;
    let urls = cluster.endpoints();
    let observations = Observations::with_leases(Vec::new());
    let mut rng = StdRng::seed_from_u64(SEED);

    workload::run_during(&urls, SEED, &observations, || {
        for _ in 0..SWITCHES {
            let member = rng.random_range(0..3);
            if rng.random() {
                cluster.terminate(member)?;
                cluster.wait_exit(member, TIMEOUT)?;
            }
            cluster.kill(member)?;
            check_no_fork(&cluster, member)?;

            // The member returns to a log that it can follow, or needs a snapshot.
            let calls = observations.history().acknowledged() + rng.random_range(1..200);
            retry(Wait::up_to(TIMEOUT), || {
                ensure!(observations.history().acknowledged() >= calls, "no quorum");
                Ok(())
            })?;
            cluster.set_binary(binaries[rng.random_range(0..2)]);
            start(&mut cluster, &[member])?;
        }
        anyhow::Ok(())
    })?;

    (0..3).try_for_each(|member| check_no_fork(&cluster, member))?;
    workload::check_cluster(&urls, &observations)?;
    Ok(())
}

fn check_no_fork(cluster: &Cluster, member: usize) -> Result<()> {
    let log = cluster.log(member)?;
    ensure!(!log.contains("two histories"), "member {member} reported a fork:\n{log}");
    Ok(())
}

/// Writes `new_keys` to members 0 and 1, and checks that member 2 then halts with its old keys.
fn check_third_member_halts(cluster: &mut Cluster, new_keys: usize) -> Result<()> {
    put_keys(cluster, 0, "new", new_keys)?;
    cluster.spawn(2)?;
    check_halts(cluster, new_keys)
}

fn check_halts(cluster: &mut Cluster, new_keys: usize) -> Result<()> {
    let exit = cluster.wait_exit(2, TIMEOUT)?;
    let log = cluster.log(2)?;
    ensure!(exit.is_some() && log.contains("two histories"), "member 2 did not halt:\n{log}");

    let dir = &cluster.members[2].dir;
    let mut salvage = detcdutl();
    salvage.args(["salvage", "--data-dir"]).arg(dir).arg("--backup").arg(dir.with_extension("db"));
    let saved = salvage.run_ok();
    ensure!(saved.contains(&format!("saved    {OLD_KEYS} keys")), "{saved}");

    let keys = detcdctl(&cluster.members[1].client_url).args(["get", "", "--prefix"]).run_ok();
    ensure!(keys.matches("new/").count() == new_keys && !keys.contains("old/"), "{keys}");
    Ok(())
}

fn put_keys(cluster: &Cluster, member: usize, prefix: &str, count: usize) -> Result<()> {
    for number in 0..count {
        let mut put = detcdctl(&cluster.members[member].client_url);
        put.args(["put", &format!("{prefix}/{number}"), "v"]);
        retry(Wait::up_to(TIMEOUT), || {
            ensure!(put.run().status.success(), "the put failed");
            Ok(())
        })?;
    }
    Ok(())
}

fn checkpoint_and_kill(cluster: &mut Cluster, member: usize) -> Result<()> {
    detcdctl(&cluster.members[member].client_url).arg("defrag").run_ok();
    Ok(cluster.kill(member)?)
}

fn start(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    members.iter().try_for_each(|member| cluster.spawn(*member))?;
    Ok(members.iter().try_for_each(|member| cluster.wait_ready(*member, TIMEOUT))?)
}
