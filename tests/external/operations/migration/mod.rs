//! Migrates a store from etcd to detcd and back using backup and restore, comparing the reported
//! state after each step.
//!
//! Requires etcdctl 3.5 or earlier, which can still restore backups. Each step prints its duration
//! and memory usage.

mod state;
mod three_members;

use crate::support::{grpc, settings};
use anyhow::{Context, Result, ensure};
use harness::{Cluster, Run, detcdctl, scratch_dir, usage};
use state::{NO_LEASE, Summary};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use tonic::transport::Channel;

const QUOTA: [&str; 1] = ["--quota-backend-bytes=8589934592"];
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const KEY_COUNT: u64 = 1_500;

pub(crate) fn run() -> Result<()> {
    let etcd = settings::tool("DETCD_ETCD")?;
    let etcdctl = settings::tool("DETCD_ETCDCTL")?;
    let dir = scratch_dir("migration")?;

    grpc::block_on(migrate_one_member(&etcd, &etcdctl, &dir))?;
    three_members::run(&etcd, &etcdctl, &dir)?;
    Ok(std::fs::remove_dir_all(&dir)?)
}

/// A rejoin can't migrate a member, and must leave etcd's membership alone.
pub(crate) fn rejoin_rejects_etcd() -> Result<()> {
    let mut cluster = Cluster::start(&settings::tool("DETCD_ETCD")?, 1, &[])?;
    let spare = cluster.add()?;
    let url = &cluster.members[0].client_url;
    let members = detcdctl(url).args(["member", "list"]).run_ok();

    let mut rejoin = detcdctl(url);
    rejoin.args(["member", "rejoin", "--peer-urls", &cluster.members[spare].peer_url]);
    let output = rejoin.arg("--data-dir").arg(&cluster.members[spare].dir).run();
    ensure!(!output.status.success() && output.stderr.contains("runs etcd"), "{output}");
    ensure!(detcdctl(url).args(["member", "list"]).run_ok() == members, "the members changed");
    Ok(())
}

/// Backups are written to `dir`.
async fn migrate_one_member(etcd: &Path, etcdctl: &Path, dir: &Path) -> Result<()> {
    let detcd = settings::this_build();
    let detcdutl = Path::new(harness::binary("detcdutl"));

    let cluster = Cluster::start(etcd, 1, &QUOTA)?;
    let channel = connect(&cluster).await?;
    state::create(&channel, KEY_COUNT).await?;
    let mut before = state::read_summary(&channel).await?;
    let mut backup = dir.join("0.db");
    state::save(&channel, &backup).await?;
    drop(cluster);

    let servers_with_tools = [(detcd, detcdutl), (etcd, etcdctl), (detcd, detcdutl)];
    for (step, (server, tool)) in servers_with_tools.into_iter().enumerate() {
        let name = server.file_name().unwrap_or_default().display();
        let cluster = start_from_backup(server, tool, &backup)?;
        let channel = connect(&cluster).await?;

        let now = state::read_summary(&channel).await?;
        let is_same = now.continues(&before, /* has_jumped */ server == detcd);
        ensure!(is_same, "step {step}, {name}:\nbefore {before:?}\nnow    {now:?}");
        println!("step {step}, {name}: {now:?}");

        // The restored store must accept writes.
        state::put(&channel, "behind", &format!("step {step}"), NO_LEASE).await?;
        before = state::read_summary(&channel).await?;
        println!("  memory: {:.0} MiB", usage::peak_rss_mib(&cluster.pids()));

        backup = dir.join(format!("{}.db", step + 1));
        state::save(&channel, &backup).await?;
    }

    check_separate_wal_dir(etcdctl, &backup, &before).await?;
    check_import_without_jump(etcdctl, &backup, &before).await?;
    check_rollback_before_any_write(etcd, etcdctl, &backup).await
}

async fn check_import_without_jump(etcdctl: &Path, backup: &Path, before: &Summary) -> Result<()> {
    let mut cluster = Cluster::prepare(settings::this_build(), 1, &QUOTA)?;
    restore(etcdctl, &cluster, backup, &[])?;
    cluster.spawn_with(0, &["--revision-jump=false"])?;
    cluster.wait_ready(0, READY_TIMEOUT)?;

    let now = state::read_summary(&connect(&cluster).await?).await?;
    ensure!(now == *before, "without a jump:\nbefore {before:?}\nnow    {now:?}");
    Ok(())
}

/// etcd must continue after a jump that no record shows, because clients have seen its revision.
async fn check_rollback_before_any_write(etcd: &Path, etcdctl: &Path, backup: &Path) -> Result<()> {
    let detcdutl = Path::new(harness::binary("detcdutl"));
    let cluster = start_from_backup(settings::this_build(), detcdutl, backup)?;
    let channel = connect(&cluster).await?;
    let jumped = backup.with_file_name("jumped.db");
    state::save(&channel, &jumped).await?;
    let expected = state::put(&channel, "first", "write", NO_LEASE).await?;

    let cluster = start_from_backup(etcd, etcdctl, &jumped)?;
    let found = state::put(&connect(&cluster).await?, "first", "write", NO_LEASE).await?;
    ensure!(found == expected, "etcd continued at revision {found} instead of {expected}");
    Ok(())
}

/// Restores a backup with the server's own tool, and starts the server on the new directory.
fn start_from_backup(server: &Path, tool: &Path, backup: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(server, 1, &QUOTA)?;

    let restore_begin = Instant::now();
    restore(tool, &cluster, backup, &[])?;
    let restore_time = restore_begin.elapsed();

    let start_begin = Instant::now();
    cluster.spawn(0)?;
    cluster.wait_ready(0, READY_TIMEOUT)?;
    println!("  restored in {restore_time:.1?}, ready after {:.1?}", start_begin.elapsed());
    Ok(cluster)
}

/// Creates the data directory of the only member.
fn restore(tool: &Path, cluster: &Cluster, backup: &Path, flags: &[&str]) -> Result<()> {
    let member = &cluster.members[0];
    Command::new(tool)
        .env("ETCDCTL_API", "3")
        .args(["snapshot", "restore"])
        .arg(backup)
        .arg(format!("--name={}", member.name))
        .arg(format!("--initial-cluster={}={}", member.name, member.peer_url))
        .arg("--initial-cluster-token=test")
        .arg(format!("--initial-advertise-peer-urls={}", member.peer_url))
        .arg(format!("--data-dir={}", member.dir.display()))
        .args(flags)
        .try_run_ok()
        .context("failed to restore the backup")?;
    Ok(())
}

/// detcd accepts a directory that etcd restored with `--wal-dir` if both directories are given.
/// Otherwise, the error must explain the fix.
async fn check_separate_wal_dir(etcdctl: &Path, backup: &Path, before: &Summary) -> Result<()> {
    let mut cluster = Cluster::prepare(settings::this_build(), 1, &QUOTA)?;
    let wal_dir = cluster.members[0].dir.with_extension("wal");
    let right_flag = format!("--wal-dir={}", wal_dir.display());
    let wrong_flag = format!("--wal-dir={}.other", wal_dir.display());
    restore(etcdctl, &cluster, backup, &[&right_flag])?;

    for flags in [vec![], vec![wrong_flag.as_str()]] {
        cluster.spawn_with(0, &flags)?;
        let status = cluster.wait_exit(0, READY_TIMEOUT)?;
        let log = cluster.log(0)?;

        let has_failed = status.is_some_and(|status| !status.success());
        ensure!(has_failed && log.contains("its WAL is not in"), "with {flags:?}: {log}");
    }

    // The second start finds the log without the flag.
    for flags in [vec![right_flag.as_str()], vec![]] {
        cluster.spawn_with(0, &flags)?;
        cluster.wait_ready(0, READY_TIMEOUT)?;

        let now = state::read_summary(&connect(&cluster).await?).await?;
        let is_same = now.continues(before, /* has_jumped */ true);
        ensure!(is_same, "log elsewhere:\nbefore {before:?}\nnow    {now:?}");
        cluster.kill(0)?;
    }

    println!("a log elsewhere: {before:?}");
    Ok(())
}

async fn connect(cluster: &Cluster) -> Result<Channel> {
    grpc::connect(&cluster.members[0].client_url).await
}
