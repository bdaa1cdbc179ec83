//! Clients that put, get, delete and compare-and-swap a few keys and record every call. Each client
//! uses one member.

use crate::runtime;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use history::{Generator, History, Operation, Outcome, Weights, Workload, wire};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

/// Clients of one member. The last one only reads: if a leader is cut off, a client that also
/// writes waits for its writes, and would miss stale reads there.
const PER_MEMBER: usize = 3;
/// A client gives a call up after this time.
const CALL_MAX: Duration = Duration::from_millis(1000);
/// The time between two requests of one client.
const PACE: Duration = Duration::from_millis(25);
/// The same after a failure. It is longer, because each write of unknown outcome makes the check of
/// the history harder.
const PACE_FAILED: Duration = Duration::from_millis(250);

/// The history of the clients of one cluster. All times are relative to its start.
pub(crate) struct Observations {
    begin: Instant,
    stop: AtomicBool,
    history: Mutex<History>,
}

impl Observations {
    pub(crate) fn new() -> Observations {
        Observations {
            begin: Instant::now(),
            stop: AtomicBool::new(false),
            history: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    /// Tells the clients to end after their present calls.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(crate) fn history(&self) -> History {
        self.history.lock().expect("no panic here").clone()
    }

    /// The longest time between `from` and `to` in which none of these members acknowledged a
    /// write.
    pub(crate) fn longest_gap(&self, members: &[usize], from: Duration, to: Duration) -> Duration {
        let (from, to) = (from.as_nanos() as u64, to.as_nanos() as u64);
        let history = self.history.lock().expect("no panic here");
        let wrote = |o: &&Operation| match &o.outcome {
            Outcome::Done(reply) => reply.body.wrote() && members.contains(&o.member),
            Outcome::Refused(_) | Outcome::Failed(_) | Outcome::Unknown(_) => false,
        };
        // Writes that were sent before `from` do not count: they may have succeeded before the cut.
        let times = history.operations.iter().filter(wrote).filter(|o| o.called >= from);
        let (mut last, mut longest) = (from, 0);
        for at in times.map(|o| o.returned.min(to)).chain([to]) {
            longest = longest.max(at - last);
            last = at;
        }
        Duration::from_nanos(longest)
    }

    fn write_down(&self, operation: Operation) {
        self.history.lock().expect("no panic here").push(operation);
    }
}

/// Runs the clients of all members until `stop` is called.
pub(crate) fn run(urls: &[String], seed: u64, observations: &Observations) {
    let clients = (0..PER_MEMBER * urls.len()).map(|number| {
        let member = number % urls.len();
        let reads_only = number / urls.len() == PER_MEMBER - 1;
        client(number as u64, member, &urls[member], reads_only, seed, observations)
    });
    runtime().block_on(futures::future::join_all(clients));
}

async fn client(
    number: u64,
    member: usize,
    url: &str,
    reads_only: bool,
    seed: u64,
    observations: &Observations,
) {
    let mut weights = Weights { put: 4, get: 4, range: 1, delete: 1, transaction: 4 };
    if reads_only {
        (weights.put, weights.delete, weights.transaction) = (0, 0, 0);
    }
    let workload = Workload { keys: 5, weights };
    let mut generator = Generator::new(seed, number, &workload);
    let mut kv = connect(url);
    while !observations.stop.load(Ordering::Relaxed) {
        let request = generator.request();
        let called = observations.now().as_nanos() as u64;
        let response = tokio::time::timeout(CALL_MAX, wire::send(&mut kv, &request)).await;
        let returned = observations.now().as_nanos() as u64;
        let outcome = match response {
            Ok(Ok(reply)) => {
                generator.learn(&request, &reply);
                Outcome::Done(reply)
            }
            Ok(Err(status)) => failure(&status),
            Err(_) => Outcome::Unknown("given up".to_string()),
        };
        let failed = matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_));
        observations.write_down(Operation {
            client: number,
            member,
            request,
            called,
            returned,
            outcome,
        });
        if failed {
            // The old connection may send its packets again only seconds after the network has
            // healed.
            kv = connect(url);
        }
        tokio::time::sleep(if failed { PACE_FAILED } else { PACE }).await;
    }
}

fn connect(url: &str) -> KvClient<Channel> {
    let endpoint = Endpoint::from_shared(url.to_string()).expect("an address of a member");
    KvClient::new(endpoint.connect_lazy())
}

/// The outcome of a failed call, as far as the client knows it.
fn failure(status: &Status) -> Outcome {
    if status.message() == "tcp connect error" {
        Outcome::Failed("no connection".to_string())
    } else {
        wire::failure(status)
    }
}
