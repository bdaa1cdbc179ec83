//! Runs many fuzzed clients and some ordinary ones on a cluster at the same time, and checks the
//! result.

use super::fuzzers::{Fuzzers, POLL_INTERVAL};
use super::monitor::{self, ClusterStatus, StateHash};
use super::observations::Observations;
use super::options::Options;
use super::well_behaved;
use crate::support::grpc::block_on;
use anyhow::Result;
use harness::{Cluster, usage};
use sim_fuzzers::requests::KnownState;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// How long the well-behaved clients run alone first.
const BASELINE_DURATION: Duration = Duration::from_secs(5);
/// The maximum allowed `/version` latency.
const VERSION_MS_MAX: u128 = 100;
/// The maximum allowed memory usage per member.
const MEMORY_MIB_MAX: f64 = 1024.0;
/// Makes members write checkpoints during the run.
const FLAGS: [&str; 1] = ["--snapshot-count=2000"];
/// The timeout for a member to restart.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the test and returns the number of failures.
pub(super) fn run(options: &Options) -> Result<usize> {
    let mut cluster = Cluster::start(&options.binary, MEMBERS, &FLAGS)?;
    let urls = cluster.endpoints();
    let pids = cluster.pids();

    let status = block_on(monitor::cluster_status(&urls))?;
    let known = KnownState {
        members: status.members.clone(),
        leader: status.leader,
        revision: AtomicI64::new(1),
        has_long_leases: false,
    };
    let observations = Observations::new();
    let fuzzers = Fuzzers::new(options, &known);

    let begin = Instant::now();
    let version_times = run_clients(&mut cluster, &known, &fuzzers, &observations);
    fuzzers.print(begin.elapsed());
    observations.print();

    check_memory(&pids, &urls, &observations);
    check_version_times(&version_times, &observations);
    if fuzzers.is_aborted() {
        fuzzers.find_fatal_requests()?;
    } else {
        check_status(&urls, &status, &observations);
        match restart_all(&mut cluster, &observations) {
            Ok(hash) => println!("started again, all members with the same state: {hash:?}"),
            Err(error) => {
                observations.record_failure(format!("after a restart of all members: {error:#}"))
            }
        }
    }
    Ok(observations.failure_count() + fuzzers.unanswered_count())
}

/// Runs the ordinary clients, first alone and then alongside the fuzzers, until all requests are
/// sent or a member exits. Returns the sorted `/version` latencies from the second phase.
fn run_clients(
    cluster: &mut Cluster,
    known: &KnownState,
    fuzzers: &Fuzzers<'_>,
    observations: &Observations,
) -> Vec<Duration> {
    let urls = cluster.endpoints();
    let pids = cluster.pids();
    let stop_probe = AtomicBool::new(false);

    thread::scope(|scope| {
        let well_behaved_clients =
            scope.spawn(|| block_on(well_behaved::run(&urls, observations, known)));
        thread::sleep(BASELINE_DURATION);

        let probe = scope.spawn(|| block_on(monitor::probe_version(&urls, &stop_probe)));
        usage::reset_peak_rss(&pids);
        observations.begin_fuzzing();
        let fuzzed = scope.spawn(|| block_on(fuzzers.run(&urls)));

        while !fuzzed.is_finished() {
            thread::sleep(POLL_INTERVAL);
            if let Ok(Some(index)) = cluster.find_exited() {
                let cause = monitor::cause_of_exit(cluster, index);
                observations.record_failure(format!("member {index} ended: {cause}"));
                fuzzers.abort();
                break;
            }
        }

        stop_probe.store(true, Ordering::Relaxed);
        observations.stop();
        well_behaved_clients.join().unwrap();
        probe.join().unwrap()
    })
}

fn check_memory(pids: &[u32], urls: &[String], observations: &Observations) {
    for (pid, url) in pids.iter().zip(urls) {
        let peak_mib = usage::peak_rss_mib(&[*pid]);
        println!("member {url}: at most {peak_mib:.0} MiB of memory");
        if peak_mib > MEMORY_MIB_MAX {
            observations.record_failure(format!("a member used {peak_mib:.0} MiB"));
        }
    }
}

/// No fuzzed request may block a member for long. `times` is sorted.
fn check_version_times(times: &[Duration], observations: &Observations) {
    let longest_ms = times.last().map_or(0, Duration::as_millis);
    let p99_ms = times[times.len() * 99 / 100].as_secs_f64() * 1000.0;
    println!("/version: {} times, p99 {p99_ms:.1} ms, longest {longest_ms} ms", times.len());

    if longest_ms > VERSION_MS_MAX {
        observations.record_failure(format!("/version took {longest_ms} ms"));
    }
}

/// No fuzzed request may change the membership or cause an election.
fn check_status(urls: &[String], before: &ClusterStatus, observations: &Observations) {
    match block_on(monitor::cluster_status(urls)) {
        Ok(after) if after == *before => println!("leader and term as before: {after:?}"),
        Ok(after) => observations.record_failure(format!("before: {before:?}, after: {after:?}")),
        Err(error) => observations.record_failure(format!("before: {before:?}, after: {error:#}")),
    }
}

/// Kills and restarts all members, then checks that they agree and have every acknowledged write.
fn restart_all(cluster: &mut Cluster, observations: &Observations) -> Result<StateHash> {
    let count = cluster.members.len();
    for index in 0..count {
        cluster.kill(index)?;
    }
    for index in 0..count {
        cluster.spawn(index)?;
    }
    for index in 0..count {
        cluster.wait_ready(index, READY_TIMEOUT)?;
    }

    let urls = cluster.endpoints();
    block_on(async {
        well_behaved::check_acknowledged(&urls[0], observations).await;
        monitor::wait_for_same_hash(&urls).await
    })
}
