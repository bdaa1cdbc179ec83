//! Connection resets: in-flight requests are lost, and both ends are notified.
//!
//! madsim's tonic has no resets, so calls to a member's peer port go through this service, which
//! drops them when the member's connections are reset. It also injects bit flips, failed calls and
//! snapshot transfer faults. TCP connections, which all clients use, are reset by `sockets::reset`.

use crate::event_log::SharedEventLog;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::raftpb as pb;
use detcd_proto::raftpb::peer_server::Peer;
use detcd_proto::raftpb::raft_message::Payload;
use detcd_server::{BatchReader, Internals, PeerService, Server};
use detcd_storage::data_file;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::errors::Moment;
use sim_check::observation::Observation;
use sim_machine::random::SimRng;
use sim_machine::time::Nanos;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Request, Response, Status, Streaming};

/// How long a request to a blackholed port hangs before failing. The caller times out first.
const BLACKHOLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter messages cannot contain a client request.
const ENTRY_BYTES_MIN: usize = 40;

/// The service of a member's peer port, over connections that may be reset.
#[derive(Clone)]
pub struct ResettablePeer {
    service: PeerService,
    event_log: SharedEventLog,
    member: usize,
    traffic_faults: TrafficFaults,
    internals: Arc<Internals>,
    /// The time from which the port drops all data.
    blackhole_at: Option<Duration>,
}

/// Faults queued until matching traffic arrives.
#[derive(Clone, Default)]
pub struct TrafficFaults(Arc<Mutex<QueuedFaults>>);

#[derive(Default)]
struct QueuedFaults {
    /// Queued snapshot transfer faults. Each new transfer consumes one.
    transfers: VecDeque<TransferFault>,
    /// The bit to flip in the next message that carries log entries.
    flip: Option<usize>,
    /// The share of unary calls that fail, per mille, and the random stream that picks them.
    failing_calls: Option<(u64, SimRng)>,
}

/// A fault of one snapshot transfer.
struct TransferFault {
    /// The number of chunks after which the transfer stalls or is reset.
    after_chunks: u64,
    /// How long the transfer stalls; `None` if its connection is reset instead.
    stall: Option<Duration>,
}

impl TrafficFaults {
    /// Queues the same fault for `times` transfers.
    pub fn add(&self, after_chunks: u64, times: u64, stall: Option<Duration>) {
        self.lock().transfers.extend((0..times).map(|_| TransferFault { after_chunks, stall }));
    }

    /// Queues a bit flip for the next message that carries log entries. `bit` counts from the end
    /// of the message.
    pub fn add_flip(&self, bit: usize) {
        self.lock().flip = Some(bit);
    }

    /// Makes a share of the unary calls fail, or with `None` no call.
    pub fn fail_calls(&self, failing_calls: Option<(u64, SimRng)>) {
        self.lock().failing_calls = failing_calls;
    }

    /// When the next unary call fails, if it does.
    fn next_failure(&self) -> Option<Moment> {
        let mut faults = self.lock();
        let (per_mille, rng) = faults.failing_calls.as_mut()?;
        rng.chance(*per_mille).then(|| *rng.pick(&[Moment::BeforeEffect, Moment::AfterEffect]))
    }

    /// Drops all queued faults.
    pub fn clear(&self) {
        *self.lock() = QueuedFaults::default();
    }

    fn take(&self) -> Option<TransferFault> {
        self.lock().transfers.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, QueuedFaults> {
        self.0.lock()
    }
}

/// The messages that a batch contains or completes.
fn messages_of(reader: &mut BatchReader, batch: &pb::PeerBatch) -> Vec<pb::RaftMessage> {
    // The first batch of a stream only identifies the sender.
    if batch.header.is_some() {
        return Vec::new();
    }

    let encoded = reader.read(batch.clone()).expect("a member sends intact batches");
    encoded
        .into_iter()
        .map(|bytes| Message::decode(bytes).expect("message should decode"))
        .collect()
}

type Chunks = BoxStream<'static, Result<pb::SnapshotChunk, Status>>;
type RpcResult<T> = Result<Response<T>, Status>;

fn reset() -> Status {
    Status::unavailable("connection reset by peer")
}

impl ResettablePeer {
    pub fn new(
        server: &Server,
        event_log: SharedEventLog,
        member: usize,
        traffic_faults: TrafficFaults,
    ) -> ResettablePeer {
        ResettablePeer {
            service: server.peer_service(),
            event_log,
            member,
            traffic_faults,
            internals: server.handle().internals,
            blackhole_at: None,
        }
    }

    /// The same service, on a port that drops all data from this time of the run on.
    pub(crate) fn blackholed_from(self, ms: u64) -> ResettablePeer {
        ResettablePeer { blackhole_at: Some(Duration::from_millis(ms)), ..self }
    }

    /// Wraps an incoming stream to inspect, and possibly corrupt, each message as it is read.
    fn observed(&self, batches: Streaming<pb::PeerBatch>) -> Streaming<pb::PeerBatch> {
        let port = self.clone();
        let mut reader = BatchReader::default();
        let mut sender = None;
        let observed = batches.map_ok(move |mut batch| {
            // Only the first batch has a header.
            sender = sender.or(batch.header.as_ref().map(|header| header.from));
            if let Some(sender_id) = sender {
                port.event_log.observe(Observation::Delivered { sender_id, receiver: port.member });
            }

            for message in messages_of(&mut reader, &batch) {
                port.record_leader_term(&message);
            }
            port.flip_if_due(&mut batch);
            batch
        });
        Streaming::from_stream(observed.boxed())
    }

    /// Corrupts the last message of a batch if a bit flip is queued and the message is long enough
    /// to contain an entry.
    fn flip_if_due(&self, batch: &mut pb::PeerBatch) {
        let message = batch.messages.last_mut().unwrap_or(&mut batch.fragment);
        if message.len() < ENTRY_BYTES_MIN {
            return;
        }
        let Some(bit) = self.traffic_faults.lock().flip.take() else { return };

        let mut damaged = message.to_vec();
        // `bit` counts from the end of the message, and wraps around if the message is too short.
        damaged[message.len() - 1 - bit / 8 % message.len()] ^= 1 << (bit % 8);
        *message = damaged.into();

        self.event_log.line(format_args!("m{} receives a flipped bit", self.member));
        self.event_log.add_cause(Cause::BrokenConnections, ALL);
    }

    /// Records the term of a message that only a leader sends.
    fn record_leader_term(&self, message: &pb::RaftMessage) {
        let is_from_leader = matches!(
            message.payload,
            Some(Payload::Append(_) | Payload::Heartbeat(_) | Payload::Snapshot(_))
        );
        if is_from_leader {
            let term = message.term;
            self.event_log.observe(Observation::LeaderMessage { receiver: self.member, term });
        }
    }

    /// Tells the oracle if the member does not send a snapshot because its files are corrupt.
    fn observe_rejection(&self, status: &Status, requested_at: Nanos) {
        if status.code() != Code::DataLoss {
            return;
        }

        let corruption = &self.internals.files.corruption;
        let is_pending = corruption.files() > 0 || corruption.wants_checkpoint();
        let words = status.message().split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
        let files = &Vec::from_iter(words.filter_map(data_file::parse_name));
        let member = self.member;
        self.event_log.observe(Observation::SnapshotWithheld {
            member,
            requested_at,
            files,
            is_pending,
        });
    }

    /// Makes a snapshot transfer stall or fail partway.
    fn break_transfer(&self, chunks: Chunks, fault: TransferFault) -> Chunks {
        let TransferFault { after_chunks, stall } = fault;
        let member = self.member;

        // Tell the checkers that each member which is receiving a snapshot may now fall behind.
        let views = self.event_log.view().members.clone();
        for (receiver, view) in views.iter().enumerate() {
            if view.is_receiving_snapshot {
                self.event_log.add_cause_for(
                    Cause::Behind,
                    1 << receiver,
                    stall.unwrap_or_default(),
                );
            }
        }

        let Some(stall) = stall else {
            self.event_log
                .line(format_args!("m{member} will break off behind piece {after_chunks}"));
            let delivered = chunks.take(usize::try_from(after_chunks).unwrap_or(usize::MAX));
            return delivered.chain(futures::stream::once(async { Err(reset()) })).boxed();
        };

        self.event_log.line(format_args!("m{member} is not read behind piece {after_chunks}"));
        let mut taken = 0;
        let stalling = chunks.then(move |chunk| {
            taken += 1;
            let pause = if taken == after_chunks { stall } else { Duration::ZERO };
            async move {
                tokio::time::sleep(pause).await;
                chunk
            }
        });
        stalling.boxed()
    }

    /// Like `serve`, but a fault may lose the request or the response of the RPC `name`.
    async fn serve_unary<T>(
        &self,
        name: &'static str,
        call: impl Future<Output = RpcResult<T>>,
    ) -> RpcResult<T> {
        let Some(moment) = self.traffic_faults.next_failure() else {
            return self.serve(call).await;
        };
        if moment == Moment::AfterEffect {
            self.serve(call).await?;
        }

        let member = self.member;
        self.event_log.line(format_args!("a call of {name} on m{member} fails {moment}"));
        self.event_log.observe(Observation::PeerCallFailed { name, moment });
        Err(reset())
    }

    /// Serves a call, unless its connection is reset or the port goes silent first.
    async fn serve<T>(&self, call: impl Future<Output = RpcResult<T>>) -> RpcResult<T> {
        let mut call = std::pin::pin!(self.event_log.unless_reset(self.member, call));
        let Some(blackhole_at) = self.blackhole_at else {
            return call.await.unwrap_or_else(|| Err(reset()));
        };

        let until_silent = blackhole_at.saturating_sub(Duration::from_nanos(self.event_log.now()));
        if until_silent.is_zero() {
            tokio::time::sleep(BLACKHOLE_TIMEOUT).await;
            return Err(Status::deadline_exceeded("connection timed out"));
        }

        tokio::select! {
            biased;
            () = tokio::time::sleep(until_silent) => {}
            served = &mut call => return served.unwrap_or_else(|| Err(reset())),
        }
        // The port has gone silent. The call hangs without an error, as if its packets were lost.
        std::future::pending().await
    }
}

#[tonic::async_trait]
impl Peer for ResettablePeer {
    async fn messages(
        &self,
        request: Request<Streaming<pb::PeerBatch>>,
    ) -> RpcResult<pb::PeerClosed> {
        self.serve(self.service.messages(request.map(|batches| self.observed(batches)))).await
    }

    type PullMessagesStream = BoxStream<'static, Result<pb::PeerBatch, Status>>;

    async fn pull_messages(
        &self,
        request: Request<pb::PullMessagesRequest>,
    ) -> RpcResult<Self::PullMessagesStream> {
        let batches = self.serve(self.service.pull_messages(request)).await?.into_inner();

        // Each batch is served like a call, so resets and a silent port hit it too.
        let start = (self.clone(), batches);
        let served_batches = futures::stream::unfold(start, |(port, mut batches)| async move {
            let served = port.serve(async { Ok(Response::new(batches.next().await)) }).await;
            let batch = match served {
                Ok(response) => response.into_inner()?,
                Err(status) => Err(status),
            };
            Some((batch, (port, batches)))
        });
        Ok(Response::new(served_batches.boxed()))
    }

    async fn lease_renew(
        &self,
        request: Request<pb::LeaseRenewRequest>,
    ) -> RpcResult<pb::LeaseRenewResponse> {
        self.serve_unary("LeaseRenew", self.service.lease_renew(request)).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::PeerLeaseTimeToLiveRequest>,
    ) -> RpcResult<pb::PeerLeaseTimeToLiveResponse> {
        self.serve_unary("LeaseTimeToLive", self.service.lease_time_to_live(request)).await
    }

    async fn change_members(
        &self,
        request: Request<pb::ChangeMembersRequest>,
    ) -> RpcResult<pb::ChangeMembersResponse> {
        self.serve_unary("ChangeMembers", self.service.change_members(request)).await
    }

    async fn info(&self, request: Request<pb::InfoRequest>) -> RpcResult<pb::InfoResponse> {
        self.serve_unary("Info", self.service.info(request)).await
    }

    type FetchSnapshotStream = Chunks;

    /// Serves a snapshot, and injects the next queued transfer fault into it, if there is one.
    async fn fetch_snapshot(
        &self,
        request: Request<pb::FetchSnapshotRequest>,
    ) -> RpcResult<Self::FetchSnapshotStream> {
        let port = self.clone();
        let requested_at = self.event_log.now();
        let observe_rejection = move |status: &Status| port.observe_rejection(status, requested_at);

        let opened = self.serve(self.service.fetch_snapshot(request)).await;
        let chunks = opened.inspect_err(&observe_rejection)?.into_inner();
        let chunks = chunks.inspect_err(observe_rejection);

        // The transfer fails if the member's connections are reset while it runs.
        let event_log = self.event_log.clone();
        let member = self.member;
        let resets_before = event_log.resets(member);
        let chunks = chunks
            .map(
                move |chunk| {
                    if event_log.resets(member) == resets_before { chunk } else { Err(reset()) }
                },
            )
            .boxed();

        match self.traffic_faults.take() {
            Some(fault) => Ok(Response::new(self.break_transfer(chunks, fault))),
            None => Ok(Response::new(chunks)),
        }
    }

    type PushSnapshotStream = BoxStream<'static, Result<pb::FetchSnapshotRequest, Status>>;

    async fn push_snapshot(
        &self,
        request: Request<Streaming<pb::PushedChunk>>,
    ) -> RpcResult<Self::PushSnapshotStream> {
        // The transfer fails if the member's connections are reset while it runs.
        let event_log = self.event_log.clone();
        let member = self.member;
        let resets_before = event_log.resets(member);
        let unless_reset = move |chunk| {
            if event_log.resets(member) == resets_before { chunk } else { Err(reset()) }
        };

        let request =
            request.map(|chunks| Streaming::from_stream(chunks.map(unless_reset).boxed()));
        self.serve(self.service.push_snapshot(request)).await
    }

    async fn state_hash(
        &self,
        request: Request<pb::StateHashRequest>,
    ) -> RpcResult<pb::StateHashResponse> {
        self.serve_unary("StateHash", self.service.state_hash(request)).await
    }

    async fn fetch_values(
        &self,
        request: Request<pb::FetchValuesRequest>,
    ) -> RpcResult<pb::FetchValuesResponse> {
        self.serve_unary("FetchValues", self.service.fetch_values(request)).await
    }
}
