//! Damages the files of one follower at a time, in a cluster of three under load, and checks the
//! history of its clients. The member is killed before the damage or after it, and started again.
//! Nothing else is done for it.
//!
//! `DETCD_ROUNDS` is the number of faults.

use crate::partitions::clients::{self, Observations};
use crate::partitions::{round, watchers};
use crate::settings::{self, value};
use crate::{Outcome, runtime, text};
use detcd_proto::etcdserverpb as pb;
use harness::Cluster;
use pb::maintenance_client::MaintenanceClient;
use sim_machine::random::SimRng;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

const FLAGS: [&str; 3] = ["--snapshot-count=200", "--resident-bytes=0", "--election-timeout=3000"];
const HEAL_MAX: Duration = Duration::from_secs(120);
/// The faults of one cluster. The check of a history gets harder with each kill.
const ROUNDS_MAX: u64 = 10;
const BLOCK_BYTES: u64 = 4096;
const KINDS: [&str; 6] =
    ["flipped byte", "zeroed block", "cut file", "deleted file", "older file", "older directory"];

/// The times to heal, by kind of fault.
type Times = BTreeMap<&'static str, Vec<Duration>>;

pub(crate) fn run() -> Outcome {
    let (seed, rounds) = (value("DETCD_SEED", 1), value("DETCD_ROUNDS", 100));
    let mut times = Times::new();
    for first in (0..rounds).step_by(ROUNDS_MAX as usize) {
        one_cluster(seed * 1000 + first, ROUNDS_MAX.min(rounds - first), &mut times)?;
    }
    for (kind, times) in &mut times {
        times.sort();
        let (count, median, longest) =
            (times.len(), times[times.len() / 2], times[times.len() - 1]);
        println!("{kind}: {count} faults, healed in {median:.1?} (median), at most {longest:.1?}");
    }
    Ok(())
}

fn one_cluster(seed: u64, rounds: u64, times: &mut Times) -> Outcome {
    let mut cluster = Cluster::start(&settings::server(), 3, &FLAGS).map_err(text)?;
    let (urls, observations) = (cluster.endpoints(), Observations::new());
    let mut rng = SimRng::new(seed, "disk faults");
    std::thread::scope(|scope| {
        scope.spawn(|| clients::run(&urls, seed, &observations));
        let done = (0..rounds).try_for_each(|_| one_fault(&mut cluster, &mut rng, times));
        observations.stop();
        done
    })?;
    (0..3).try_for_each(|member| cluster.wait_ready(member, HEAL_MAX)).map_err(text)?;
    let mut history = observations.history();
    history.streams = watchers::all_changes(&urls, &observations)?;
    round::check(&history).map(drop)
}

fn one_fault(cluster: &mut Cluster, rng: &mut SimRng, times: &mut Times) -> Outcome {
    let urls = cluster.endpoints();
    let followers: Vec<usize> = (0..3).filter(|member| follows(&urls[*member])).collect();
    let victim = *followers.get(below(rng, 2) as usize).ok_or("fewer than two followers")?;
    let dir = cluster.members[victim].dir.join("member");
    let older = copy(&dir).map_err(text)?;
    std::thread::sleep(Duration::from_millis(rng.between(500, 2000)));
    let kind = KINDS[below(rng, KINDS.len() as u64) as usize];
    let is_running = kind != "older directory" && below(rng, 1000) < 300;
    if !is_running {
        cluster.kill(victim).map_err(text)?;
    }
    let place = damage(&dir, &older, kind, rng).map_err(text)?;
    if is_running {
        std::thread::sleep(Duration::from_millis(500));
        cluster.kill(victim).map_err(text)?;
    }
    let begin = Instant::now();
    cluster.spawn(victim).map_err(text)?;
    let ready = cluster.wait_ready(victim, HEAL_MAX);
    let log = cluster.log(victim).map_err(text)?;
    ready.map_err(|error| format!("{kind} at {place}: {error}\n{log}"))?;
    let has_recovered = log.contains("has recovered what its disk had lost");
    println!(
        "m{victim}: {kind} at {place}: ready in {:.1?}; recovery: {has_recovered}",
        begin.elapsed()
    );
    times.entry(kind).or_default().push(begin.elapsed());
    Ok(())
}

fn follows(url: &str) -> bool {
    runtime().block_on(async {
        let mut client = MaintenanceClient::connect(url.to_string()).await.ok()?;
        let status = client.status(pb::StatusRequest {}).await.ok()?.into_inner();
        Some(![0, status.header?.member_id].contains(&status.leader))
    }) == Some(true)
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The files below `dir`, except for the reserve. The member may change them meanwhile.
fn copy(dir: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.append(&mut copy(&path)?);
        } else if !path.ends_with("reserve") {
            files.extend(fs::read(&path).map(|bytes| (path, bytes)));
        }
    }
    Ok(files)
}

/// Damages a file, in half of the cases one of the log. Returns the place.
fn damage(dir: &Path, older: &Files, kind: &str, rng: &mut SimRng) -> io::Result<String> {
    let mut files: Vec<_> = copy(dir)?.into_iter().collect();
    if kind == "older directory" {
        files.iter().try_for_each(|(path, _)| fs::remove_file(path))?;
        older.iter().try_for_each(|(path, bytes)| fs::write(path, bytes))?;
        return Ok("member".into());
    }
    if below(rng, 1000) < 500 {
        files.retain(|(path, _)| path.extension().is_some_and(|end| end == "wal"));
    }
    let (path, bytes) = &files[below(rng, files.len() as u64) as usize];
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64 + 1;
    // The end of a file is drawn more often than its length suggests.
    let offset = if below(rng, 1000) < 700 {
        below(rng, used)
    } else {
        used - 1 - below(rng, used.min(300))
    };
    let open = || fs::OpenOptions::new().write(true).open(path);
    let block = offset / BLOCK_BYTES * BLOCK_BYTES;
    let done = match (kind, older.get(path)) {
        ("flipped byte", _) => open()
            .and_then(|it| it.write_all_at(&[!bytes.get(offset as usize).unwrap_or(&0)], offset)),
        ("zeroed block", _) => open().and_then(|it| {
            it.write_all_at(&vec![0; (used - block).min(BLOCK_BYTES) as usize], block)
        }),
        ("cut file", _) => open().and_then(|file| file.set_len(offset)),
        ("older file", Some(older)) => fs::write(path, older),
        // In the older copy, the file did not exist yet.
        _ => fs::remove_file(path),
    };
    match done {
        // A running member has just removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => damage(dir, older, kind, rng),
        done => done
            .map(|()| format!("{offset} of {}", path.strip_prefix(dir).unwrap_or(path).display())),
    }
}

fn below(rng: &mut SimRng, bound: u64) -> u64 {
    rng.between(0, bound - 1)
}
