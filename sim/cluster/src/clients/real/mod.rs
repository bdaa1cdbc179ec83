//! Workloads that run the production client, `detcd-client`, as long-running commands do.
//!
//! Such a client rides out any outage, so it must neither fail nor hang. Each workload finishes the
//! step that it has begun, even after its phase has ended, and has a deadline for doing so.

pub(super) mod lock;
pub(super) mod watch;

use crate::caller::Caller;
use crate::caller::real_client::RealTransport;
use detcd_client::{Client, Config, Error};
use sim_check::generator::{PASSWORDS, ROOT};
use sim_check::observation::{Goal, Observation};
use sim_machine::time::Nanos;
use sim_machine::timer;
use std::time::Duration;

/// How long a client may take to finish after the end of its phase. This covers healing, the second
/// phase, and the client's attempt timeout, which doubles from 5 s while the faults last.
const FINISH_TIME_MAX: Duration = Duration::from_secs(120);

/// A connected production client.
struct RealClient {
    /// Used for randomness, pauses and the event log. It sends no requests.
    caller: Caller,
    transport: RealTransport,
    client: Client,
}

impl RealClient {
    /// Connects as root, with an endpoint for every member that may ever exist. Returns `None` if
    /// the phase ends after a rejection.
    async fn connect(mut caller: Caller) -> Option<RealClient> {
        // On a slow link, the time of a response differs noticeably from that of its request.
        let delay_ms = if caller.rng.chance(400) { caller.rng.between(20, 300) } else { 0 };
        let transport = RealTransport::new(caller.twin(), Duration::from_millis(delay_ms));

        let mut config = Config {
            command_timeout: Duration::from_secs(3600),
            ..transport.config(&Vec::from_iter(0..caller.cluster.slot_count()))
        };
        if caller.cluster.plan().workload.users {
            config.user = ROOT.into();
            config.password = PASSWORDS[0].into();
        }

        while caller.pause(1..=200).await {
            match Client::connect(config.clone()).await {
                Ok(client) => return Some(RealClient { caller, transport, client }),
                // A login does not wait for a voter if only a learner is up.
                Err(error) if error.is(detcd_proto::Error::NotSupportedForLearner) => {}
                Err(error) => check_final_error(&caller, &error),
            }
        }
        None
    }
}

/// Runs a workload, and tells the oracle if it hangs. `goal` completes the sentence "the
/// production client did not ...".
async fn require_completion<F>(caller: Caller, goal: &str, work: impl FnOnce(Caller) -> F)
where
    F: Future,
{
    let event_log = caller.event_log().clone();
    let client = caller.client;
    let since = event_log.now();
    let limit = caller.time_left() + FINISH_TIME_MAX;

    if timer::timeout(limit, work(caller)).await.is_err() {
        event_log
            .observe(Observation::TimedOut { goal: Goal::Client { client, work: goal }, since });
    }
}

/// Tells the oracle unless the client's retry policy leaves `error` to the application.
fn check_final_error(caller: &Caller, error: &Error) {
    use detcd_proto::Error::{NoSpace, TooManyRequests};

    if !error.is(NoSpace) && !error.is(TooManyRequests) {
        let error = &error.to_string();
        caller.event_log().observe(Observation::NotRetried { client: caller.client, error });
    }
}

/// Whether the simulator has corrupted the state of any member since this time, so that the
/// client's responses cannot be compared with the model.
fn is_tainted(caller: &Caller, since: Nanos) -> bool {
    caller.event_log().view().corruption.iter().any(|corruption| corruption.taints(since))
}
