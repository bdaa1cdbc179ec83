//! Upgrades a running cluster of the last release one member after the other, takes it back, and
//! upgrades it again, while clients read and write at all members.
//!
//! Their history must be linearizable, each member must report all changes to a watcher, and all
//! must have the same data at the end. Each member is down until the others have dropped the log
//! that it needs, so both versions send and receive snapshots. `doctor` must find each mix.

use crate::partitions::clients::{self, Observations};
use crate::partitions::{round, watchers};
use crate::{Outcome, text};
use harness::{Cluster, Run, Wait, detcdctl, retry};
use std::path::Path;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(120);
const FLAGS: [&str; 2] = ["--snapshot-count=40", "--snapshot-catchup-entries=5"];
/// Calls that succeed while a member is down. About half of them write.
const CALLS_WHILE_DOWN: usize = 400;
const NEW: &str = env!("CARGO_BIN_EXE_detcd");

pub(crate) fn run(old: &Path) -> Outcome {
    let mut cluster = Cluster::start(old, 3, &FLAGS).map_err(text)?;
    let (urls, observations) = (cluster.endpoints(), Observations::new());
    // What is not in the history must survive too.
    ctl(&urls[0], "user add ann:secret")?;
    let lease = ctl(&urls[0], "lease grant 86400")?;
    let lease = lease.split(' ').nth(1).ok_or("no lease was granted")?;
    std::thread::scope(|scope| {
        scope.spawn(|| clients::run(&urls, 1, &observations));
        let binaries = [Path::new(NEW), old, Path::new(NEW)];
        let rolled = binaries.iter().try_for_each(|it| roll(&mut cluster, it, &observations));
        observations.stop();
        rolled
    })?;
    let mut history = observations.history();
    history.streams = watchers::all_changes(&urls, &observations)?;
    round::check(&history)?;
    ctl(&urls[0], "user get ann")?;
    if !ctl(&urls[0], "lease list")?.contains(lease) {
        return Err(format!("lease {lease} is lost"));
    }
    wait("equal hashes of all members", || {
        let hashes = ctl(&urls.join(","), "endpoint hashkv").unwrap_or_default();
        let hashes: Vec<_> = hashes.lines().map(|line| line.split(", ").nth(1)).collect();
        hashes.len() == 3 && hashes.iter().all(|hash| hash.is_some() && *hash == hashes[0])
    })
}

/// Restarts each member with this binary. The second one is killed, and the others stop in order.
fn roll(cluster: &mut Cluster, binary: &Path, observations: &Observations) -> Outcome {
    let urls = cluster.endpoints().join(",");
    cluster.set_binary(binary);
    for member in 0..3 {
        if member == 1 {
            cluster.kill(member).map_err(text)?;
        } else {
            cluster.terminate(member).map_err(text)?;
            let ended = cluster.wait_exit(member, WAIT_MAX).map_err(text)?;
            ended.ok_or_else(|| format!("member {member} does not end"))?;
        }
        let calls = observations.history().acknowledged() + CALLS_WHILE_DOWN;
        wait("calls to two members", || observations.history().acknowledged() >= calls)?;
        cluster.spawn(member).map_err(text)?;
        let from = observations.now();
        wait(&format!("a write at member {member}"), || {
            let now = observations.now();
            observations.longest_gap(&[member], from, now) < now - from
        })
        .map_err(|error| format!("{error}\n{}", cluster.log(member).unwrap_or_default()))?;
        let log = cluster.log(member).map_err(text)?;
        if !log.contains("installed") {
            return Err(format!("member {member} has needed no snapshot:\n{log}"));
        }
        let found = ctl(&urls, "doctor")?;
        if found.contains("upgrade is half finished") != (member < 2) {
            return Err(format!("after member {member}, doctor says\n{found}"));
        }
        println!("member {member} runs {}", binary.display());
    }
    Ok(())
}

fn wait(what: &str, is_done: impl Fn() -> bool) -> Outcome {
    retry(Wait::up_to(WAIT_MAX).pause_ms(200), || {
        if is_done() { Ok(()) } else { Err(format!("gave up waiting for {what}")) }
    })
}

fn ctl(endpoints: &str, words: &str) -> Outcome<String> {
    detcdctl(endpoints)
        .arg("--command-timeout=60s")
        .args(words.split(' '))
        .try_run_ok()
        .map_err(text)
}
