//! Runs many fuzzed clients and some ordinary ones on a cluster at the same time, and checks the
//! result.

use super::draw::{Fuzzed, Generator};
use super::ordinary::{self, Observations};
use super::wire::{Reply, Wire};
use super::{Options, monitor};
use crate::runtime;
use harness::{Cluster, usage};
use sim_fuzzers::requests::Known;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tonic::Code;

/// Limit for the response to a call that must get one.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of recent requests that are kept, to find the one that ended a member.
const RECENT_MAX: usize = 300;
/// Limit for the restart of a member.
const READY_MAX: Duration = Duration::from_secs(30);
/// The time between two checks of the processes.
const LOOK: Duration = Duration::from_millis(50);

/// The data that the fuzzed clients share.
struct Storm<'a> {
    options: &'a Options,
    drawer: Generator,
    known: &'a Known,
    /// The number of the next request.
    next: AtomicU64,
    stop: AtomicBool,
    recent: Mutex<VecDeque<u64>>,
    /// How often each code was returned.
    codes: Mutex<BTreeMap<String, u64>>,
    /// The number of calls that should have got a response and did not.
    silent: AtomicU64,
}

/// Runs the whole test. Returns the number of faults.
pub(crate) fn run(options: &Options) -> Result<u64, String> {
    let failed = |error: std::io::Error| error.to_string();
    let checkpoints = ["--snapshot-count=2000"];
    let cluster = Cluster::start(&options.binary, options.members, &checkpoints);
    let mut cluster = cluster.map_err(failed)?;
    let (urls, pids) = (cluster.endpoints(), cluster.pids());
    let before = runtime().block_on(monitor::cluster_status(&urls))?;
    let known = Known {
        members: before.members.clone(),
        leader: before.leader,
        revision: AtomicI64::new(1),
        lasting: false,
    };
    let observations = Observations::new();
    let storm = Storm::new(options, &known);
    let (stop, begin) = (AtomicBool::new(false), Instant::now());
    let times = std::thread::scope(|scope| {
        let ordinary =
            scope.spawn(|| runtime().block_on(ordinary::run(&urls, &observations, &known)));
        std::thread::sleep(Duration::from_secs(options.alone_s));
        let probe = scope.spawn(|| monitor::probe(&urls, &stop));
        usage::reset_peak_rss(&pids);
        observations.phase.store(1, Ordering::Relaxed);
        let fuzzed = scope.spawn(|| runtime().block_on(storm.run(&urls)));
        while !fuzzed.is_finished() {
            std::thread::sleep(LOOK);
            if let Ok(Some(index)) = cluster.find_ended() {
                observations
                    .fault(format!("member {index} ended: {}", last_words(&cluster, index)));
                storm.stop.store(true, Ordering::Relaxed);
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
        observations.stop.store(true, Ordering::Relaxed);
        drop(ordinary.join());
        probe.join().expect("the probe does not panic")
    });
    storm.print(begin.elapsed());
    observations.print();
    for (pid, url) in pids.iter().zip(&urls) {
        let peak = usage::peak_rss_mib(&[*pid]);
        println!("member {url}: at most {peak:.0} MiB of memory");
        if peak > options.memory_mib_max as f64 {
            observations.fault(format!("a member used {peak:.0} MiB"));
        }
    }
    let longest = times.last().map_or(0, |micros| micros / 1000);
    let p99 = times[times.len() * 99 / 100] as f64 / 1000.0;
    println!("/version: {} times, p99 {p99:.1} ms, longest {longest} ms", times.len());
    if longest > options.version_ms_max {
        observations.fault(format!("/version took {longest} ms"));
    }
    if storm.stop.load(Ordering::Relaxed) {
        storm.find_culprits()?;
    } else {
        match runtime().block_on(monitor::cluster_status(&urls)) {
            Ok(after) if after == before => println!("leader and term as before: {after:?}"),
            other => observations.fault(format!("before: {before:?}, after: {other:?}")),
        }
        match start_again(&mut cluster, &observations) {
            Ok(hash) => println!("started again, all members with the same state: {hash:?}"),
            Err(error) => {
                observations.fault(format!("after all members were started again: {error}"))
            }
        }
    }
    Ok(observations.faults() + storm.silent.load(Ordering::Relaxed))
}

/// Kills all members and restarts them with their data. Everything that they accepted must be
/// there, and equal on all members.
fn start_again(
    cluster: &mut Cluster,
    observations: &Observations,
) -> Result<monitor::Hash, String> {
    let failed = |error: std::io::Error| error.to_string();
    let members = 0..cluster.members.len();
    members.clone().try_for_each(|index| cluster.kill(index)).map_err(failed)?;
    members.clone().try_for_each(|index| cluster.spawn(index)).map_err(failed)?;
    members.clone().try_for_each(|index| cluster.wait_ready(index, READY_MAX)).map_err(failed)?;
    let urls = cluster.endpoints();
    runtime().block_on(async {
        ordinary::check(&urls[0], observations).await;
        monitor::same_hash(&urls).await
    })
}

/// The panic message of a member that has ended, or else its last log line.
fn last_words(cluster: &Cluster, index: usize) -> String {
    let log = cluster.log(index).unwrap_or_default();
    let panic = log.lines().skip_while(|line| !line.contains("panic")).take(3);
    let words = panic.collect::<Vec<_>>().join(" ");
    if words.is_empty() { log.lines().last().unwrap_or_default().to_string() } else { words }
}

impl<'a> Storm<'a> {
    fn new(options: &'a Options, known: &'a Known) -> Storm<'a> {
        Storm {
            options,
            drawer: Generator::new(options.seed),
            known,
            next: AtomicU64::new(options.from),
            stop: AtomicBool::new(false),
            recent: Mutex::default(),
            codes: Mutex::default(),
            silent: AtomicU64::new(0),
        }
    }

    async fn run(&self, urls: &[String]) {
        let clients = (0..self.options.at_once).map(|n| self.client(&urls[n % urls.len()]));
        futures::future::join_all(clients).await;
    }

    /// Sends one request after the other to one member.
    async fn client(&self, url: &str) {
        let mut wire = Wire::new(url);
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            if number >= self.options.from + self.options.requests {
                return;
            }
            let fuzzed = self.drawer.draw(number, self.known);
            if !self.options.has(fuzzed.method.name()) {
                continue;
            }
            if self.options.print {
                println!("{}", fuzzed.describe());
            }
            self.remember(number);
            self.send(&mut wire, &fuzzed).await;
        }
    }

    fn remember(&self, number: u64) {
        let mut recent = self.recent.lock().expect("no panic here");
        recent.push_back(number);
        if recent.len() > RECENT_MAX {
            recent.pop_front();
        }
    }

    /// Sends a request as often as it says, and records the results.
    async fn send(&self, wire: &mut Wire, fuzzed: &Fuzzed) {
        for timeouts in &fuzzed.timeouts {
            let limit = timeouts.unwrap_or(RESPONSE_TIMEOUT);
            let response = tokio::time::timeout(limit, wire.send(fuzzed)).await;
            if self.options.print {
                println!("request {}: {}", fuzzed.number, describe(&response.as_ref().ok()));
            }
            if response.is_err() && timeouts.is_none() && !self.stop.load(Ordering::Relaxed) {
                self.silent.fetch_add(1, Ordering::Relaxed);
                println!("FAULT: no response within {RESPONSE_TIMEOUT:?}: {}", fuzzed.describe());
            }
            if response.as_ref().is_ok_and(|response| response.code == Code::Unavailable) {
                // The member may have ended. Then this request must stay among the recent ones.
                tokio::time::sleep(LOOK).await;
            }
            let code =
                response.map_or("given up".to_string(), |response| format!("{:?}", response.code));
            *self.codes.lock().expect("no panic here").entry(code).or_default() += 1;
        }
    }

    fn print(&self, took: Duration) {
        let codes = self.codes.lock().expect("no panic here");
        for (code, count) in codes.iter() {
            println!("{count:>9} {code}");
        }
        let done = self.next.load(Ordering::Relaxed) - self.options.from;
        let done = done.min(self.options.requests);
        let (seed, sent) = (self.options.seed, codes.values().sum::<u64>());
        println!(
            "seed {seed}: {done} fuzzed requests, sent {sent} times, in {:.0} s",
            took.as_secs_f64()
        );
    }

    /// Sends the recent requests again, one by one to a new member, and prints those that end it.
    fn find_culprits(&self) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        let start = || Cluster::start(&self.options.binary, 1, &[]).map_err(failed);
        let mut cluster = start()?;
        let recent = self.recent.lock().expect("no panic here").clone();
        println!("the last requests, each by itself:");
        for number in recent {
            let fuzzed = self.drawer.draw(number, self.known);
            let sent = async {
                let mut wire = Wire::new(&cluster.endpoints()[0]);
                let response = tokio::time::timeout(Duration::from_millis(500), wire.send(&fuzzed));
                drop(response.await);
            };
            runtime().block_on(sent);
            std::thread::sleep(LOOK);
            if let Ok(Some(index)) = cluster.find_ended() {
                println!("ENDS A MEMBER: {}\n  {}", fuzzed.describe(), last_words(&cluster, index));
                let seed = self.options.seed;
                println!("  again: DETCD_SEED={seed} DETCD_FROM={number} DETCD_REQUESTS=1");
                cluster = start()?;
            }
        }
        Ok(())
    }
}

fn describe(response: &Option<&Reply>) -> String {
    response
        .map_or("given up".to_string(), |response| format!("{:?} {}", response.code, response.text))
}
