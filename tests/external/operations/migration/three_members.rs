//! Migrates a three-member etcd cluster to detcd in the ways that operators are likely to try: one
//! member at a time, following detcd's hints, and mixing both projects' tools.

use crate::support::settings;
use anyhow::{Context, Result, ensure};
use harness::{Cluster, Run, Wait, detcdctl, retry};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MEMBERS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps a peer that responds slowly on a busy machine from being treated as down.
const LONG_ELECTION_TIMEOUT: &str = "--election-timeout=10000";

/// Runs all steps, writing the backup to `dir`.
pub(super) fn run(etcd: &Path, etcdctl: &Path, dir: &Path) -> Result<()> {
    let mut cluster = Cluster::start(etcd, MEMBERS, &[])?;
    let backup = dir.join("three.db");
    ctl(&cluster, 0, &["put", "key", "saved"])?;
    ctl(&cluster, 0, &["snapshot", "save", &backup.display().to_string()])?;

    cluster.set_binary(settings::this_build());
    check_that_servers_do_not_mix(&mut cluster)?;
    follow_the_advice(&mut cluster, &backup)?;
    restore_with_both_tools(&mut cluster, etcdctl, &backup)?;

    println!("three members: etcd is named, and the advice and both tools give one cluster");
    Ok(())
}

/// An empty detcd that replaces an etcd member must neither join nor bootstrap a cluster.
fn check_that_servers_do_not_mix(cluster: &mut Cluster) -> Result<()> {
    stop_etcd(cluster, 2)?;
    let empty_dir = format!("--data-dir={}.empty", cluster.members[2].dir.display());

    for state in ["--initial-cluster-state=existing", "--initial-cluster-state=new"] {
        let log = log_of_failed_startup(cluster, 2, &[&empty_dir, state, LONG_ELECTION_TIMEOUT])?;
        for text in ["these members are etcd", "docs/tutorials/migration.md"] {
            ensure!(log.contains(text), "beside etcd, with {state}: {log}");
        }
    }
    Ok(())
}

/// Starts detcd on each etcd data directory with kubeadm's settings and follows the printed hint.
fn follow_the_advice(cluster: &mut Cluster, backup: &Path) -> Result<()> {
    // The previous step has stopped m2.
    stop_etcd(cluster, 0)?;
    stop_etcd(cluster, 1)?;

    for index in 0..MEMBERS {
        let log = log_of_failed_startup(cluster, index, &[&kubeadm_members(cluster, index)])?;
        let advice = log
            .lines()
            .find(|line| line.starts_with("  detcdutl snapshot restore"))
            .with_context(|| format!("no command in {log}"))?;

        std::fs::copy(backup, cluster.members[index].dir.join("import.db"))?;
        let command = advice.replacen("detcdutl", harness::binary("detcdutl"), 1);
        Command::new("sh").arg("-c").arg(command).try_run_ok()?;
    }
    start_as_one_cluster(cluster)
}

/// Members restored by etcd's tool and by detcd's must form a single cluster.
fn restore_with_both_tools(cluster: &mut Cluster, etcdctl: &Path, backup: &Path) -> Result<()> {
    let tools = [etcdctl, Path::new(harness::binary("detcdutl")), etcdctl];
    for (index, tool) in tools.into_iter().enumerate() {
        cluster.kill(index)?;
        cluster.wipe(index)?;

        Command::new(tool)
            .env("ETCDCTL_API", "3")
            .args(["snapshot", "restore"])
            .arg(backup)
            .args(cluster.flags(index).iter().filter(|flag| is_restore_flag(flag)))
            .try_run_ok()?;
    }
    start_as_one_cluster(cluster)
}

/// Whether `snapshot restore` also accepts this server flag.
fn is_restore_flag(flag: &str) -> bool {
    let name = flag.split('=').next().unwrap_or_default();
    ["listen", "client", "state"].iter().all(|word| !name.contains(word))
}

/// kubeadm's `--initial-cluster` lists only the member itself and those that joined before it.
fn kubeadm_members(cluster: &Cluster, index: usize) -> String {
    let members: Vec<String> = cluster.members[..=index]
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer_url))
        .collect();
    format!("--initial-cluster={}", members.join(","))
}

/// Starts all members and checks that each has the restored data and sees the first one's writes.
fn start_as_one_cluster(cluster: &mut Cluster) -> Result<()> {
    for index in 0..MEMBERS {
        cluster.spawn_with(index, &[&kubeadm_members(cluster, index)])?;
    }
    for index in 0..MEMBERS {
        cluster.wait_ready(index, TIMEOUT)?;
    }

    ctl(cluster, 0, &["put", "key2", "written"])?;
    for index in 0..MEMBERS {
        let found = ctl(cluster, index, &["get", "key", "--prefix", "--print-value-only"])?;
        ensure!(found == "saved\nwritten\n", "m{index} has {found:?}");
    }
    Ok(())
}

/// Shuts an etcd member down gracefully. etcd commits its database only every 100 ms, so SIGKILL
/// can leave a new member's database without the member list that the advice is based on.
fn stop_etcd(cluster: &mut Cluster, index: usize) -> Result<()> {
    cluster.terminate(index)?;
    cluster.wait_exit(index, TIMEOUT)?.with_context(|| format!("m{index} did not shut down"))?;
    Ok(())
}

/// Starts a member that is expected to fail, and returns its log.
fn log_of_failed_startup(cluster: &mut Cluster, index: usize, flags: &[&str]) -> Result<String> {
    cluster.spawn_with(index, flags)?;
    let status = cluster.wait_exit(index, TIMEOUT)?;
    let log = cluster.log(index)?;

    let has_failed = status.is_some_and(|status| !status.success());
    ensure!(has_failed, "m{index} was not refused with {flags:?}: {log}");
    Ok(log)
}

/// Retries a command until it succeeds, since an election may be in progress.
fn ctl(cluster: &Cluster, index: usize, words: &[&str]) -> Result<String> {
    let url = &cluster.members[index].client_url;
    Ok(retry(Wait::up_to(TIMEOUT).pause_ms(100), || detcdctl(url).args(words).try_run_ok())?)
}
