//! Clients that put, get, delete and compare-and-swap a few keys and record every call. Each client
//! uses one member.

use crate::support::grpc::{block_on, connect_lazy};
use history::{History, Operation, Outcome};
use kv_model::calls::send;
use kv_model::generator::{BasicGenerator, Weights};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tonic::Status;

/// The last client of each member is read-only. On a partitioned leader, a client that also writes
/// would block on its writes and miss stale reads.
const CLIENTS_PER_MEMBER: usize = 3;
const KEYS: u64 = 6;
/// The request timeout.
const CALL_TIMEOUT: Duration = Duration::from_millis(1000);
/// The time between two requests of one client.
const PAUSE: Duration = Duration::from_millis(25);
/// The pause after a failure. It is longer because each write with an unknown outcome makes the
/// history more expensive to check.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(250);

/// The client history for one cluster. Times are relative to the start of the history.
pub(crate) struct Observations {
    begin: Instant,
    stop: AtomicBool,
    /// The leases that the clients attach keys to.
    leases: Vec<i64>,
    history: Mutex<History>,
}

impl Observations {
    pub(crate) fn new() -> Observations {
        Observations::with_leases(Vec::new())
    }

    pub(crate) fn with_leases(leases: Vec<i64>) -> Observations {
        Observations {
            leases,
            begin: Instant::now(),
            stop: AtomicBool::new(false),
            history: Mutex::default(),
        }
    }

    pub(crate) fn now(&self) -> Duration {
        self.begin.elapsed()
    }

    /// The current history timestamp.
    pub(super) fn now_ns(&self) -> u64 {
        self.now().as_nanos() as u64
    }

    /// Tells the clients to stop after their in-flight requests.
    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub(crate) fn history(&self) -> History {
        self.history.lock().unwrap().clone()
    }

    /// The longest time between `from` and `to` in which none of these members acknowledged a
    /// write.
    pub(crate) fn longest_gap(&self, members: &[usize], from: Duration, to: Duration) -> Duration {
        let from_ns = from.as_nanos() as u64;
        let to_ns = to.as_nanos() as u64;
        let history = self.history.lock().unwrap();

        let mut last_write_ns = from_ns;
        let mut longest_ns = 0;
        for operation in &history.operations {
            // Ignore writes sent before `from`, since they may have been committed before the
            // interval began.
            if operation.called_at >= from_ns
                && members.contains(&operation.member)
                && is_acknowledged_write(operation)
            {
                let returned_ns = operation.returned_at.min(to_ns);
                longest_ns = longest_ns.max(returned_ns - last_write_ns);
                last_write_ns = returned_ns;
            }
        }
        Duration::from_nanos(longest_ns.max(to_ns - last_write_ns))
    }

    /// Whether this member has acknowledged a write that was sent between `from` and `to`.
    pub(crate) fn has_written(&self, member: usize, from: Duration, to: Duration) -> bool {
        self.longest_gap(&[member], from, to) < to - from
    }

    fn record(&self, operation: Operation) {
        self.history.lock().unwrap().push(operation);
    }
}

fn is_acknowledged_write(operation: &Operation) -> bool {
    match &operation.outcome {
        Outcome::Done(reply) => reply.wrote(),
        Outcome::Rejected(_) | Outcome::Failed(_) | Outcome::Unknown(_) => false,
    }
}

/// Runs the clients of all members until `stop` is called.
pub(super) fn run(urls: &[String], seed: u64, observations: &Observations) {
    let clients = (0..CLIENTS_PER_MEMBER * urls.len())
        .map(|number| run_client(number, urls, seed, observations));
    block_on(futures::future::join_all(clients));
}

async fn run_client(number: usize, urls: &[String], seed: u64, observations: &Observations) {
    let client = number as u64;
    let member = number % urls.len();
    let only_reads = number / urls.len() == CLIENTS_PER_MEMBER - 1;

    let weights = if only_reads {
        Weights { get: 4, range: 1, ..Weights::default() }
    } else {
        Weights { put: 4, get: 4, range: 1, delete: 1, transaction: 4, ..Weights::default() }
    };
    let mut generator =
        BasicGenerator::new(seed, client, KEYS, weights).with_leases(&observations.leases);
    let mut channel = connect_lazy(&urls[member]);

    while !observations.stop.load(Ordering::Relaxed) {
        let request = generator.request();
        let called_at = observations.now_ns();
        let call = send(channel.clone(), tonic::Request::new(request.clone()));
        let response = tokio::time::timeout(CALL_TIMEOUT, call).await;
        let returned_at = observations.now_ns();

        let outcome = match response {
            Ok(Ok(reply)) => {
                generator.learn(&request, &reply);
                Outcome::Done(reply)
            }
            Ok(Err(status)) => failure(&status),
            Err(_) => Outcome::Unknown("given up".to_string()),
        };
        let has_failed = matches!(outcome, Outcome::Failed(_) | Outcome::Unknown(_));
        observations.record(Operation { client, member, request, called_at, returned_at, outcome });

        if has_failed {
            // Reconnect, since the old connection may not retransmit until seconds after the
            // network heals.
            channel = connect_lazy(&urls[member]);
            tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
        } else {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Classifies an RPC error from the client's point of view.
fn failure(status: &Status) -> Outcome {
    if status.message() == "tcp connect error" {
        Outcome::Failed("no connection".to_string())
    } else {
        Outcome::of_error(status)
    }
}
