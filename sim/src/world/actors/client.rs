//! The ordinary clients. Each has a node of its own and sends one request after the other over
//! gRPC, without hidden retries.

use crate::history::{Operation, Outcome};
use crate::model::Request;
use crate::plan::Plan;
use crate::random::SimRng;
use crate::timer;
use crate::wire;
use crate::workload::Generator;
use crate::world::event_log::SharedEventLog;
use crate::world::harness::addresses::any_channel;
use detcd_proto::Channel;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use std::pin::pin;
use std::time::Duration;
use tokio::time::Instant;

/// How many of a thousand reads go to another member than the client's own.
const REMOTE_READS_PER_MILLE: u64 = 300;

/// Sends the requests of one client to all members.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) client: u64,
    event_log: SharedEventLog,
    timeout: Duration,
    channels: Vec<KvClient<Channel>>,
}

impl Caller {
    pub(crate) fn new(
        client: u64,
        members: usize,
        timeout: Duration,
        event_log: SharedEventLog,
    ) -> Caller {
        let channel = |member| KvClient::new(any_channel(member));
        Caller { client, event_log, timeout, channels: (0..members).map(channel).collect() }
    }

    /// Leaves the choice of the member to a channel, whichever member is named.
    pub(crate) fn over(mut self, channel: Channel) -> Caller {
        self.channels.fill(KvClient::new(channel));
        self
    }

    /// Sends a request to `member` once, and records the outcome.
    pub(crate) async fn ask(&mut self, member: usize, request: Request) -> Outcome {
        let called = self.event_log.now();
        let response = {
            // Pinned here, because it is large and would be moved at every step.
            let call = pin!(wire::send(&mut self.channels[member], &request));
            let call = pin!(self.event_log.unless_reset(member, call));
            timer::timeout(self.timeout, call).await
        };
        let outcome = match response {
            Ok(Some(Ok(reply))) => Outcome::Done(reply),
            Ok(Some(Err(status))) => wire::failure(&status),
            Ok(None) => Outcome::Unknown("the connection was reset".into()),
            Err(_) => Outcome::Unknown("the client gave up".into()),
        };
        let returned = self.event_log.now();
        let operation = Operation {
            client: self.client,
            member,
            request,
            called,
            returned,
            outcome: outcome.clone(),
        };
        self.event_log.operation(operation);
        outcome
    }
}

/// Runs one client until `until`: a request, a pause, the next request.
pub(crate) async fn run(plan: Plan, client: u64, event_log: SharedEventLog, until: Instant) {
    let members = plan.slots();
    let timeout = Duration::from_millis(plan.workload.timeout_ms);
    let mut caller = Caller::new(client, members, timeout, event_log);
    let mut generator = Generator::new(plan.seed, client, &plan.workload);
    let mut rng = SimRng::new(plan.seed, &format!("client/{client}/pace"));
    let pause_us =
        plan.duration_ms * 1000 * plan.workload.clients / plan.workload.operations.max(1);
    let mut member = rng.below(members as u64) as usize;
    let start = Instant::now() + Duration::from_millis(plan.workload.start_ms);
    let mut next = start + Duration::from_micros(rng.below(pause_us + 1));
    while next < until {
        tokio::time::sleep_until(next).await;
        let request = generator.request();
        if matches!(request, Request::Range(_)) && rng.chance(REMOTE_READS_PER_MILLE) {
            // Some reads go to another member, which may be out of date without knowing it.
            let other = rng.below(members as u64) as usize;
            caller.timeout = timeout.min(Duration::from_millis(plan.options.election_ms));
            caller.ask(other, request).await;
            caller.timeout = timeout;
            next = Instant::now() + Duration::from_micros(rng.between(1, pause_us));
            continue;
        }
        let outcome = caller.ask(member, request.clone()).await;
        match &outcome {
            Outcome::Done(reply) => generator.learn(&request, reply),
            Outcome::Refused(_) => {}
            // After a failure the client may try another member.
            Outcome::Failed(_) | Outcome::Unknown(_) => {
                member = rng.below(members as u64) as usize;
            }
        }
        if rng.chance(50) {
            member = rng.below(members as u64) as usize;
        }
        let pause = Duration::from_micros(rng.between(pause_us / 2, pause_us * 3 / 2));
        // Requests that were missed are not sent later, because an outage must not end in a burst.
        next = (next + pause).max(Instant::now() + Duration::from_micros(100));
    }
}
