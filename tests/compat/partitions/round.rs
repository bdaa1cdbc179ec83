//! Runs one partition on a new cluster. The store begins empty, because the checker expects that.

use super::clients::{self, Observations};
use super::members::Members;
use super::partition::Partition;
use super::{network, watchers};
use crate::runtime;
use crate::settings::{self, value};
use history::{History, Operation, Outcome, judge, linearizability, watch};
use sim_machine::random::SimRng;
use std::path::PathBuf;
use std::time::Duration;

/// How long a partition lasts.
const CUT: Duration = Duration::from_secs(6);
/// A connected quorum must accept writes again within this time, and all members after the
/// partition has healed. It is eight election timeouts: enough for an election or two, and for a
/// client call that times out.
const WRITABLE_MAX: Duration = Duration::from_secs(4);
const LOOK: Duration = Duration::from_millis(20);

/// Runs a partition as often as requested. Returns its faults.
pub(crate) fn run(partition: Partition) -> Result<Vec<String>, String> {
    let (server, seed) = (settings::server(), value("DETCD_SEED", 1));
    network::cut(&[])?;
    let mut members = runtime().block_on(Members::start(&server, partition.members()))?;
    let observations = Observations::new();
    let mut faults = std::thread::scope(|scope| {
        scope.spawn(|| clients::run(&members.urls, seed, &observations));
        let rounds = seed..seed + value("DETCD_ROUNDS", 2);
        let rounds = rounds.map(|seed| cut_and_heal(partition, seed, &members, &observations));
        let faults: Vec<String> = rounds.filter_map(Result::err).collect();
        observations.stop();
        faults
    });
    faults.extend(runtime().block_on(members.same_hash()).err());
    faults.extend(members.check_running().err());
    let mut history = observations.history();
    match watchers::all_changes(&members.urls, &observations) {
        Ok(streams) => history.streams = streams,
        Err(fault) => faults.push(fault),
    }
    let settled = check(&history).map_err(|fault| faults.push(fault)).ok();
    if let Some(dir) = &std::env::var_os("DETCD_HISTORIES").map(PathBuf::from) {
        std::fs::create_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        let history = settled.as_ref().unwrap_or(&history);
        judge::write(dir, partition.name(), history, seed)?;
    }
    Ok(faults)
}

/// Cuts links for a while, heals them, and checks which writes the clients could make.
fn cut_and_heal(
    partition: Partition,
    seed: u64,
    members: &Members,
    observations: &Observations,
) -> Result<(), String> {
    let all: Vec<usize> = (0..members.urls.len()).collect();
    wait_writable(&all, observations).map_err(|error| format!("before the partition: {error}"))?;
    let leader = runtime().block_on(members.find_leader(&all))?;
    let connected = partition.connected(leader);
    let from = observations.now();
    hold(partition, leader, seed)?;
    let next = runtime().block_on(members.find_leader(&connected));
    let to = observations.now();
    network::cut(&[])?;
    let back = wait_writable(&all, observations);
    let gaps = connected.iter().map(|member| observations.longest_gap(&[*member], from, to));
    let longest = gaps.max().expect("a quorum has members");
    println!(
        "{}: member {leader} led, at the end {}; no write at all for {:.1?}, at one of the \
         connected members {connected:?} for {longest:.1?}; after the healing {}",
        partition.name(),
        next.map_or_else(|error| error, |next| format!("member {next}")),
        observations.longest_gap(&all, from, to),
        back.as_ref().map_or_else(String::clone, |took| format!("all took writes in {took:.1?}")),
    );
    if longest > WRITABLE_MAX {
        return Err(format!("a member of a connected quorum took no write for {longest:.1?}"));
    }
    back.map(|_| ()).map_err(|error| format!("after the healing: {error}"))
}

/// Keeps the links cut for the length of a partition.
fn hold(partition: Partition, leader: usize, seed: u64) -> Result<(), String> {
    let cuts = partition.cuts(leader);
    network::cut(&cuts)?;
    if partition != Partition::Flapping {
        std::thread::sleep(CUT);
        return Ok(());
    }
    let (mut rng, mut left) = (SimRng::new(seed, "flapping"), CUT);
    while left > Duration::ZERO {
        for cuts in [&[], &cuts[..]] {
            let pause = Duration::from_millis(rng.between(50, 700));
            std::thread::sleep(pause);
            network::cut(cuts)?;
            left = left.saturating_sub(pause);
        }
    }
    Ok(())
}

/// Waits until each of these members has acknowledged a write that was sent after this call.
fn wait_writable(members: &[usize], observations: &Observations) -> Result<Duration, String> {
    let from = observations.now();
    loop {
        let now = observations.now();
        let silent =
            |member: &&usize| observations.longest_gap(&[**member], from, now) == now - from;
        match members.iter().find(silent) {
            None => return Ok(now - from),
            Some(member) if now > from + WRITABLE_MAX => {
                return Err(format!("member {member} took no write for {WRITABLE_MAX:?}"));
            }
            Some(_) => std::thread::sleep(LOOK),
        }
    }
}

/// Checks the history and what the watchers were told. Returns the history without writes of
/// unknown outcome, for an external checker: a search over dozens of such writes would never end.
pub(crate) fn check(history: &History) -> Result<History, String> {
    let unknown =
        |o: &&Operation| matches!(o.outcome, Outcome::Unknown(_)) && o.request.may_write();
    let unknown = history.operations.iter().filter(unknown).count();
    let (calls, done) = (history.operations.len(), history.acknowledged());
    println!("  {calls} calls, {done} done, {unknown} writes of unknown outcome");
    let settled = linearizability::settle(history).map_err(|violation| violation.to_string())?;
    let settled = settled.ok_or("too many writes of unknown outcome to check the history")?;
    let replayed = linearizability::replay(&settled);
    let (_, model) = replayed.map_err(|violation| violation.to_string())?;
    for stream in &history.streams {
        watch::check(&model, stream).map_err(|violation| violation.to_string())?;
    }
    Ok(settled)
}
