//! Moves an etcd cluster of three to detcd in the ways that operators try: one member at a time, by
//! the advice that detcd prints, and with the tools of both.

use harness::{Cluster, Run, Wait, detcdctl, retry};
use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const DETCD: &str = env!("CARGO_BIN_EXE_detcd");
const SOON: Duration = Duration::from_secs(60);
/// A member that responds too late counts as absent, and the machine may be busy.
const LONG_TIMEOUT: &str = "--election-timeout=10000";

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Runs all steps. `dir` takes the backup.
pub(crate) fn run(etcd: &Path, etcdctl: &Path, dir: &Path) -> Outcome<()> {
    let mut cluster = Cluster::start(etcd, 3, &[])?;
    ctl(&cluster, 0, &["put", "key", "saved"])?;
    let file = dir.join("three.db");
    ctl(&cluster, 0, &["snapshot", "save", &file.display().to_string()])?;
    cluster.set_binary(Path::new(DETCD));
    does_not_mix(&mut cluster)?;
    follow_the_advice(&mut cluster, &file)?;
    for (index, tool) in
        [etcdctl, Path::new(harness::binary("detcdutl")), etcdctl].into_iter().enumerate()
    {
        cluster.kill(index)?;
        cluster.wipe(index)?;
        let is_taken = |flag: &String| {
            let name = flag.split('=').next().unwrap_or_default();
            ["listen", "client", "state"].iter().all(|word| !name.contains(word))
        };
        let mut restore = Command::new(tool);
        restore.env("ETCDCTL_API", "3").args(["snapshot", "restore"]).arg(&file);
        restore.args(cluster.flags(index).into_iter().filter(is_taken)).try_run_ok()?;
    }
    is_one_cluster(&mut cluster)?;
    println!("three members: etcd is named, and the advice and both tools give one cluster");
    Ok(())
}

/// An empty detcd in the place of an etcd member neither joins nor bootstraps a cluster.
fn does_not_mix(cluster: &mut Cluster) -> Outcome<()> {
    cluster.kill(2)?;
    let empty = format!("--data-dir={}.empty", cluster.members[2].dir.display());
    for state in ["--initial-cluster-state=existing", "--initial-cluster-state=new"] {
        let log = refusal(cluster, 2, &[&empty, state, LONG_TIMEOUT])?;
        if !log.contains("these members are etcd") || !log.contains("docs/tutorials/migration.md") {
            return Err(format!("beside etcd, with {state}: {log}").into());
        }
    }
    Ok(())
}

/// Starts detcd on each directory of etcd with kubeadm's settings, and does what it says.
fn follow_the_advice(cluster: &mut Cluster, file: &Path) -> Outcome<()> {
    (0..3).try_for_each(|index| cluster.kill(index))?;
    for index in 0..3 {
        let log = refusal(cluster, index, &[&kubeadm_members(cluster, index)])?;
        let command = log.lines().find(|line| line.starts_with("  detcdutl snapshot restore"));
        let command = command.ok_or(format!("no command in {log}"))?;
        std::fs::copy(file, cluster.members[index].dir.join("import.db"))?;
        let command = command.replacen("detcdutl", harness::binary("detcdutl"), 1);
        Command::new("sh").arg("-c").arg(command).try_run_ok()?;
    }
    is_one_cluster(cluster)
}

/// kubeadm tells each member of itself and of those before it.
fn kubeadm_members(cluster: &Cluster, index: usize) -> String {
    let members = cluster.members[..=index].iter().map(|m| format!("{}={}", m.name, m.peer_url));
    format!("--initial-cluster={}", members.collect::<Vec<_>>().join(","))
}

/// Starts all members. Each must have the backup, and see what the first one writes.
fn is_one_cluster(cluster: &mut Cluster) -> Outcome<()> {
    for index in 0..3 {
        cluster.spawn_with(index, &[&kubeadm_members(cluster, index)])?;
    }
    (0..3).try_for_each(|index| cluster.wait_ready(index, SOON))?;
    ctl(cluster, 0, &["put", "key2", "written"])?;
    for index in 0..3 {
        let found = ctl(cluster, index, &["get", "key", "--prefix", "--print-value-only"])?;
        if found != "saved\nwritten\n" {
            return Err(format!("m{index} has {found:?}").into());
        }
    }
    Ok(())
}

/// The log of a start that must fail.
fn refusal(cluster: &mut Cluster, index: usize, flags: &[&str]) -> Outcome<String> {
    cluster.spawn_with(index, flags)?;
    let (ended, log) = (cluster.wait_exit(index, SOON)?, cluster.log(index)?);
    match ended.is_some_and(|status| !status.success()) {
        true => Ok(log),
        false => Err(format!("m{index} was not refused with {flags:?}: {log}").into()),
    }
}

/// Repeats a command until it works, because an election may be under way.
fn ctl(cluster: &Cluster, index: usize, words: &[&str]) -> Outcome<String> {
    let url = &cluster.members[index].client_url;
    Ok(retry(Wait::up_to(SOON).pause_ms(100), || detcdctl(url).args(words).try_run_ok())?)
}
