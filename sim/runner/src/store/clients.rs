//! Store fuzzer clients, which call the member's services directly and crash with it.

use super::copies::{FinalContents, download, read_all};
use super::member::HistoryRecorder;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest,
    RangeResponse, WatchResponse,
};
use detcd_proto::{Error, to_status};
use detcd_server::admission::{FREE_BYTES, Kind, Permit, Port};
use detcd_server::{Caller, Handle, WatchSession};
use detcd_state::apply::validation;
use detcd_state::auth::Identity;
use sim_check::generator::Generator;
use sim_check::guarantee::{Finding, Guarantee};
use sim_check::history::calls::{Request, Response};
use sim_check::history::{Stream, requests};
use sim_check::observation::{Observation, StreamChange};
use sim_cluster::event_log::images;
use sim_machine::random::SimRng;
use sim_machine::timer::{sleep, timeout};
use sim_plan::Plan;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The share of the random requests that go to [`Client::spawn_starved`].
const STARVED_CALLS_PER_MILLE: u64 = 100;

struct Client {
    server: Handle,
    recorder: Arc<HistoryRecorder>,
    generator: Generator,
    rng: SimRng,
}

/// Starts the clients of the plan's workload.
pub(super) async fn spawn(server: Handle, plan: Arc<Plan>, recorder: Arc<HistoryRecorder>) {
    let workload = &plan.workload;

    // Numbering from the current time in nanoseconds keeps client numbers unique across restarts,
    // so all generated values are distinct.
    let mut number = recorder.event_log.now();
    let mut client = || {
        number += 1;
        Client {
            server: server.clone(),
            recorder: recorder.clone(),
            generator: Generator::new(plan.seed, number, workload),
            rng: SimRng::new(plan.seed ^ number, "store/client"),
        }
    };

    tokio::spawn(client().exhaust_memory());

    // The mean pause that spreads the workload's operations over the plan's duration.
    let pause_ms = plan.duration_ms * workload.clients / workload.operations;
    for _ in 0..workload.clients {
        tokio::spawn(client().send_requests(pause_ms));
    }
    for _ in 0..workload.watchers {
        tokio::spawn(client().watch());
    }
    for _ in 0..workload.lease_clients {
        tokio::spawn(client().hold_leases());
    }
    for _ in 0..workload.backups {
        tokio::spawn(client().take_backups());
    }
}

/// Reads all keys for the model to check, then takes a backup.
pub(super) async fn read_everything(
    server: Handle,
    recorder: Arc<HistoryRecorder>,
) -> Result<FinalContents, Finding> {
    let keys = record(&server, &recorder, Request::Range(read_all(0))).await;
    match (keys, download(&server, Duration::ZERO).await) {
        (Some(Response::Range(keys)), Ok(backup)) => Ok(FinalContents::new(keys, backup)),
        (_, backup) => {
            let reason = format!("the keys can't be read, or the backup fails: {:?}", backup.err());
            Err(Finding { guarantee: Guarantee::Liveness, reason })
        }
    }
}

impl Client {
    /// Sleeps for a random time, and then gives the generator the member's current revision.
    async fn pause(&mut self, up_to_ms: u64) {
        sleep(Duration::from_millis(self.rng.below(up_to_ms))).await;
        self.generator.revision = self.server.state.revision();
    }

    /// Sends random requests until the member crashes. Some are starved or canceled midway.
    async fn send_requests(mut self, mean_pause_ms: u64) {
        loop {
            self.pause(2 * mean_pause_ms).await;
            let request = self.generator.request();

            // A member rewrites its log when it finds corruption there, which must not lose data.
            if self.rng.chance(2) {
                self.server.internals.rewrite_log().await;
            }

            if self.rng.chance(STARVED_CALLS_PER_MILLE) {
                self.spawn_starved(request);
                continue;
            }

            // Some calls are dropped at whatever step they have reached.
            let call = record(&self.server, &self.recorder, request.clone());
            if self.rng.chance(50) {
                drop(timeout(Duration::from_millis(self.rng.below(20)), call).await);
            } else if let Some(response) = call.await {
                self.generator.learn(&request, &response);
            }
        }
    }

    /// Sends a request whose task is rarely polled, as on a CPU-starved connection thread. Many
    /// writes and compactions can then occur between its steps.
    fn spawn_starved(&mut self, request: Request) {
        let server = self.server.clone();
        let recorder = self.recorder.clone();
        let pause = Duration::from_millis(self.rng.log_between(5, 200));

        tokio::spawn(async move {
            let mut call = pin!(record(&server, &recorder, request));
            while futures::poll!(&mut call).is_pending() {
                sleep(pause).await;
            }
        });
    }

    /// Repeatedly grants a lease with a key and renews it at random intervals, often too late.
    async fn hold_leases(mut self) {
        loop {
            self.pause(200).await;
            let ttl = self.rng.between(1, 3);
            let grant = Request::LeaseGrant(LeaseGrantRequest { id: 0, ttl: ttl as i64 });
            let Some(Response::LeaseGrant(lease)) = self.call(grant).await else { continue };

            let key = self.generator.valid_key();
            let value = self.generator.value();
            let put = PutRequest { key, value, lease: lease.id, ..Default::default() };
            self.call(Request::Put(put)).await;

            for _ in 0..self.rng.between(1, 4) {
                // Pause for up to 110% of the TTL, which is in seconds.
                self.pause(ttl * 1_100).await;
                self.call(Request::LeaseKeepAlive(LeaseKeepAliveRequest { id: lease.id })).await;
            }
            self.call(requests::time_to_live(lease.id)).await;
        }
    }

    async fn call(&self, request: Request) -> Option<Response> {
        record(&self.server, &self.recorder, request).await
    }

    /// Occasionally exhausts the memory budget, forcing reads to release memory, wait and restart.
    async fn exhaust_memory(mut self) {
        loop {
            self.pause(1_000).await;

            // Reserve ever smaller amounts until the budget is full. The permits are held during
            // the pause below.
            let mut reservations = Vec::new();
            let mut bytes = self.server.admission.budget_bytes();
            while bytes > FREE_BYTES.get()
                && let Some(permit) = admit(&self.server)
            {
                if permit.try_reserve(bytes) {
                    reservations.push(permit);
                } else {
                    bytes /= 2;
                }
            }
            self.pause(100).await;
        }
    }

    /// Repeatedly takes a backup, restores it, and records its contents for the model.
    async fn take_backups(mut self) {
        loop {
            self.pause(2_000).await;
            let started_at = self.recorder.event_log.now();
            let pause = Duration::from_millis(self.rng.below(5));
            if let Ok(file) = download(&self.server, pause).await {
                images::record(
                    &self.recorder.event_log,
                    0,
                    started_at,
                    images::of_backup(file).await,
                );
            }
        }
    }

    /// Repeatedly opens a stream, creates and cancels watches on it, and reads it intermittently.
    async fn watch(mut self) {
        let event_log = self.recorder.event_log.clone();
        while let Ok(mut session) = self.server.watch.open() {
            // The stream enters the history now and is updated in place, because a crash may end
            // this task at any moment.
            let context = self.recorder.begin();
            let stream = Stream { context: context.clone(), is_slow: true, ..Stream::default() };
            let number = event_log.view().history.streams.len();
            event_log.observe(Observation::Stream(stream));
            let update = |change| event_log.observe(Observation::StreamChanged { number, change });

            let pause_ms = self.rng.log_between(10, 1_000);
            for round in 0..20 {
                let request = self.generator.watch_request(round == 0);
                match &request {
                    RequestUnion::CreateRequest(create) => {
                        session.create(&Identity::Anonymous, create);
                    }
                    RequestUnion::CancelRequest(cancel) => session.cancel(cancel.watch_id),
                    RequestUnion::ProgressRequest(_) => session.request_progress(),
                }
                update(StreamChange::Sent(request));
                self.pause(pause_ms).await;

                for _ in 0..self.rng.below(20) {
                    let Some(response) = next_response(&mut session).await else { break };
                    self.generator.learn_events(&response);
                    update(StreamChange::Received(response));
                    update(StreamChange::Context(self.recorder.end(&context)));
                }
            }
        }
    }
}

/// The next response of a stream, with its fragments joined; `None` if there is none soon.
async fn next_response(session: &mut WatchSession) -> Option<WatchResponse> {
    let mut events = Vec::new();
    loop {
        let mut response = timeout(Duration::from_millis(50), session.next()).await.ok()??.ok()?;
        events.append(&mut response.events);
        if !response.fragment {
            return Some(WatchResponse { events, ..response });
        }
    }
}

/// Sends a request and records it in the history, where it stays pending if the future is dropped.
async fn record(server: &Handle, recorder: &HistoryRecorder, request: Request) -> Option<Response> {
    let event_log = &recorder.event_log;
    let context = recorder.begin();
    let number = event_log.record_call(context.clone(), request.clone());

    let outcome = serve(server, request).await.map_err(to_status);
    event_log.record_return(number, recorder.end(&context), &outcome);
    outcome.ok()
}

/// Admits a call as the client port does, so that it has to reserve its memory. The call is
/// anonymous and has its own connection. Returns `None` if admission control rejects it.
fn admit(server: &Handle) -> Option<Permit> {
    let connection = Permit::connect(&server.admission, Port::Clients, None, 1_000)?;
    let call = connection.call(Kind::NORMAL, 0, /* is_only */ true)?;
    call.identify(None, || true).ok()?;
    Some(call)
}

/// Passes a request to its service, as the handlers of `detcd-rpc` do.
async fn serve(server: &Handle, request: Request) -> Result<Response, Error> {
    let Handle { kv, lease, maintenance, .. } = server;
    let caller = &Caller { permit: admit(server).ok_or(Error::OverLimit)?, ..Caller::anonymous() };
    if let Request::Range(range) | Request::RangeStream(range) = &request {
        validation::check_range(range)?;
    }

    Ok(match request {
        Request::RangeStream(range) if !range.count_only => {
            Response::Range(read_in_chunks(server, caller, &range).await?)
        }
        Request::Range(range) | Request::RangeStream(range) => {
            Response::Range(kv.range(caller, range).await?)
        }
        Request::Put(put) => Response::Put(kv.put(caller, put).await?),
        Request::DeleteRange(keys) => Response::DeleteRange(kv.delete_range(caller, keys).await?),
        Request::Txn(txn) => Response::Txn(kv.txn(caller, txn).await?),
        Request::Compact(compact) => Response::Compact(kv.compact(caller, compact).await?),
        Request::LeaseGrant(grant) => Response::LeaseGrant(lease.grant(caller, grant).await?),
        Request::LeaseRevoke(revoke) => Response::LeaseRevoke(lease.revoke(caller, revoke).await?),
        Request::LeaseKeepAlive(LeaseKeepAliveRequest { id }) => {
            let ttl = lease.renew(caller, id).await?;
            Response::LeaseKeepAlive(LeaseKeepAliveResponse { header: None, id, ttl })
        }
        Request::LeaseTimeToLive(asked) => {
            Response::LeaseTimeToLive(lease.time_to_live(caller, asked).await?)
        }
        Request::LeaseLeases(_) => Response::LeaseLeases(lease.list(caller).await?),
        Request::HashKV(hash) => Response::HashKV(maintenance.hash_kv(hash.revision).await?),
        Request::Defragment(_) => {
            maintenance.defragment(caller).await?;
            Response::Defragment(Default::default())
        }
        // The other requests do not concern the store.
        _ => return Err(Error::NotCapable),
    })
}

/// Reads a range as RangeStream does, two keys at a time.
async fn read_in_chunks(
    server: &Handle,
    caller: &Caller,
    range: &RangeRequest,
) -> Result<RangeResponse, Error> {
    let (mut cursor, header) = server.kv.open_range(caller, range).await?;

    let mut kvs = Vec::new();
    while let Some(chunk) = server.kv.next_chunk(caller, range, &mut cursor, 2, 1 << 10).await? {
        kvs.extend(chunk);
    }
    Ok(RangeResponse { header: Some(header), kvs, more: cursor.more, count: cursor.count })
}
