//! The concurrent fuzzing clients used by the stress test.

use super::client::Client;
use super::generate::{Fuzzed, Generator};
use super::monitor;
use super::options::Options;
use crate::support::grpc::block_on;
use anyhow::Result;
use harness::Cluster;
use sim_fuzzers::requests::KnownState;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tonic::Code;

/// The number of concurrent fuzzed requests.
const CLIENTS: usize = 32;
/// The timeout for requests that must receive a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout when replaying a request to see whether it crashes a member.
const REPLAY_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of recent requests kept for finding the one that crashed a member.
const RECENT_MAX: usize = 300;
/// The interval between process liveness checks.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// State shared by the fuzzing clients.
pub(super) struct Fuzzers<'a> {
    options: &'a Options,
    generator: Generator,
    known: &'a KnownState,
    next_number: AtomicU64,
    is_aborted: AtomicBool,
    recent_numbers: Mutex<VecDeque<u64>>,
    /// How often each code was returned.
    codes: Mutex<BTreeMap<String, u64>>,
    unanswered: AtomicUsize,
}

impl<'a> Fuzzers<'a> {
    pub(super) fn new(options: &'a Options, known: &'a KnownState) -> Fuzzers<'a> {
        Fuzzers {
            options,
            generator: Generator::new(options.seed),
            known,
            next_number: AtomicU64::new(options.numbers.start),
            is_aborted: AtomicBool::new(false),
            recent_numbers: Mutex::default(),
            codes: Mutex::default(),
            unanswered: AtomicUsize::new(0),
        }
    }

    /// Sends all requests, spread over these members.
    pub(super) async fn run(&self, urls: &[String]) {
        let clients = urls.iter().cycle().take(CLIENTS);
        futures::future::join_all(clients.map(|url| self.run_client(url))).await;
    }

    /// Stops the clients because a member has exited.
    pub(super) fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    /// The number of requests that should have received a response but did not.
    pub(super) fn unanswered_count(&self) -> usize {
        self.unanswered.load(Ordering::Relaxed)
    }

    pub(super) fn print(&self, duration: Duration) {
        let codes = self.codes.lock().unwrap();
        for (code, count) in codes.iter() {
            println!("{count:>9} {code}");
        }

        let Options { seed, numbers, .. } = self.options;
        let done = self.next_number.load(Ordering::Relaxed).min(numbers.end) - numbers.start;
        let sent: u64 = codes.values().sum();
        let seconds = duration.as_secs_f64();
        println!("seed {seed}: {done} fuzzed requests, sent {sent} times, in {seconds:.0} s");
    }

    /// Replays the recent requests one at a time on a new member and prints those that crash it.
    pub(super) fn find_fatal_requests(&self) -> Result<()> {
        let Options { binary, seed, .. } = self.options;
        let mut cluster = Cluster::start(binary, 1, &[])?;
        let numbers = self.recent_numbers.lock().unwrap().clone();

        println!("the last requests, each by itself:");
        for number in numbers {
            let request = self.generator.generate(number, self.known);
            block_on(async {
                let mut client = Client::new(&cluster.members[0].client_url);
                drop(tokio::time::timeout(REPLAY_TIMEOUT, client.send(&request)).await);
            });
            std::thread::sleep(POLL_INTERVAL);

            if let Ok(Some(index)) = cluster.find_exited() {
                let cause = monitor::cause_of_exit(&cluster, index);
                println!("ENDS A MEMBER: {}\n  {cause}", request.describe());
                println!("  again: DETCD_SEED={seed} DETCD_FROM={number} DETCD_REQUESTS=1");
                cluster = Cluster::start(binary, 1, &[])?;
            }
        }
        Ok(())
    }

    /// Sends requests sequentially to one member.
    async fn run_client(&self, url: &str) {
        let mut client = Client::new(url);
        while !self.is_aborted() {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            if number >= self.options.numbers.end {
                return;
            }

            let request = self.generator.generate(number, self.known);
            if self.options.is_verbose {
                println!("{}", request.describe());
            }

            self.remember(number);
            for cancel_after in &request.timeouts {
                let code = self.send(&mut client, &request, *cancel_after).await;
                let label = code.map_or("given up".to_string(), |code| format!("{code:?}"));
                *self.codes.lock().unwrap().entry(label).or_default() += 1;
            }
        }
    }

    fn remember(&self, number: u64) {
        let mut numbers = self.recent_numbers.lock().unwrap();
        numbers.push_back(number);
        if numbers.len() > RECENT_MAX {
            numbers.pop_front();
        }
    }

    /// Sends a request once and returns its status code. Unless `cancel_after` is set, a missing
    /// response is a failure.
    async fn send(
        &self,
        client: &mut Client,
        request: &Fuzzed,
        cancel_after: Option<Duration>,
    ) -> Option<Code> {
        let timeout = cancel_after.unwrap_or(RESPONSE_TIMEOUT);
        let Ok(response) = tokio::time::timeout(timeout, client.send(request)).await else {
            if self.options.is_verbose {
                println!("request {}: given up", request.number);
            }
            if cancel_after.is_none() && !self.is_aborted() {
                self.unanswered.fetch_add(1, Ordering::Relaxed);
                println!("FAULT: no response within {RESPONSE_TIMEOUT:?}: {}", request.describe());
            }
            return None;
        };

        if self.options.is_verbose {
            println!("request {}: {:?} {}", request.number, response.code, response.text);
        }

        // The member may have crashed, so slow down to keep this request in the recent list.
        if response.code == Code::Unavailable {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Some(response.code)
    }
}
