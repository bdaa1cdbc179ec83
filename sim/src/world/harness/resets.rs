//! Resets connections: the calls under way are lost, and both ends know it.
//!
//! The simulated network delays and cuts messages, but has no resets. So calls to a member's peer
//! port go through this service, which drops them when the member's connections are reset. Clients
//! drop their calls themselves (`SharedEventLog::unless_reset`). The service also checks the order
//! of the messages between members.

use crate::causes::Cause;
use crate::checker::peer_streams::{LeaderMessage, PeerStream};
use crate::checker::{Guarantee, containment};
use crate::world::event_log::SharedEventLog;
use detcd_proto::raftpb as pb;
use detcd_proto::raftpb::peer_server::Peer;
use detcd_proto::raftpb::raft_message::Payload;
use detcd_server::{Internals, PeerService, Server};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::{Code, Request, Response, Status, Streaming};

/// How long a new call to a silent port is kept. Its caller has given up by then.
const SILENT_CALL: Duration = Duration::from_secs(3);

/// The service of a member's peer port, over connections that may be reset.
#[derive(Clone)]
pub(crate) struct ResettablePeer {
    service: PeerService,
    event_log: SharedEventLog,
    member: usize,
    breaks: Breaks,
    /// The index of the last entry that any member has sent to this process.
    received: Arc<AtomicU64>,
    internals: Arc<Internals>,
    /// From this time of the run on, the port drops all data.
    silent_at: Option<Duration>,
}

/// The transfers of states that are to break off, in order.
#[derive(Clone, Default)]
pub(crate) struct Breaks(Arc<Mutex<VecDeque<Break>>>);

/// After how many pieces a transfer breaks off or, with a duration, pauses.
type Break = (u64, Option<Duration>);

impl Breaks {
    pub(crate) fn add(&self, pieces: u64, times: u64, stall: Option<Duration>) {
        let mut waiting = self.0.lock().expect("no holder of this lock panics");
        waiting.extend((0..times).map(|_| (pieces, stall)));
    }

    /// Drops all breaks that have not happened yet.
    pub(crate) fn clear(&self) {
        self.0.lock().expect("no holder of this lock panics").clear();
    }

    fn take(&self) -> Option<Break> {
        self.0.lock().expect("no holder of this lock panics").pop_front()
    }
}

type RpcResult<T> = Result<Response<T>, Status>;

fn reset() -> Status {
    Status::unavailable("connection reset by peer")
}

impl ResettablePeer {
    pub(crate) fn new(
        server: &Server,
        event_log: SharedEventLog,
        member: usize,
        breaks: Breaks,
    ) -> ResettablePeer {
        let (service, internals) = (server.peer_service(), server.handle().internals);
        let (received, silent_at) = Default::default();
        ResettablePeer { service, event_log, member, breaks, received, internals, silent_at }
    }

    /// The same service, on a port that drops all data from this time of the run on.
    pub(crate) fn silent_from(self, ms: u64) -> ResettablePeer {
        ResettablePeer { silent_at: Some(Duration::from_millis(ms)), ..self }
    }

    /// Checks the order of the messages on a stream.
    fn listen(&self, batches: Streaming<pb::PeerBatch>) -> Streaming<pb::PeerBatch> {
        let (listener, mut stream) = (self.clone(), PeerStream::default());
        let heard = move |batch: Result<pb::PeerBatch, Status>| {
            for message in batch.iter().flat_map(|batch| &batch.messages) {
                listener.check(&mut stream, message);
            }
            batch
        };
        Streaming::from_stream(batches.map(heard).boxed())
    }

    fn check(&self, stream: &mut PeerStream, message: &pb::RaftMessage) {
        let checked = match &message.payload {
            Some(Payload::Append(append)) => {
                let last = append.prev_index + append.entries.len() as u64;
                LeaderMessage::Append { prev: append.prev_index, last, commit: append.commit }
            }
            Some(Payload::Heartbeat(beat)) => {
                LeaderMessage::Heartbeat { commit: beat.commit, read_seq: beat.read_seq }
            }
            Some(Payload::Snapshot(offer)) => LeaderMessage::Offer { index: offer.index },
            Some(Payload::RecoverResponse(it)) if it.index > 0 => {
                LeaderMessage::Forgets { index: it.index }
            }
            Some(_) | None => return,
        };
        let now = self.event_log.now();
        let view = {
            let mut event_log = self.event_log.lock();
            event_log.coverage.judge(Guarantee::PeerStreams);
            event_log.members[self.member].heard = (message.term, now);
            event_log.members[self.member].clone()
        };
        let received = self.received.load(Ordering::SeqCst).max(view.pulled);
        let held = received.max(view.persisted).max(view.applied);
        if let Err(violation) = stream.check(now, (message.term, checked), held) {
            self.event_log.violated(violation);
        }
        if let LeaderMessage::Append { last, .. } = checked {
            self.received.fetch_max(last, Ordering::SeqCst);
        }
    }

    /// Records the entries that go to a member through its pull. The check of its next stream must
    /// know that it may have them.
    fn record_pulled(&self, receiver: u64, batch: &pb::PeerBatch) {
        let mut event_log = self.event_log.lock();
        let Some(receiver) = event_log.ids.get(&receiver).copied() else { return };
        for message in &batch.messages {
            if let Some(Payload::Append(append)) = &message.payload {
                let last = append.prev_index + append.entries.len() as u64;
                let view = &mut event_log.members[receiver];
                view.pulled = view.pulled.max(last);
            }
        }
    }

    /// If a member does not send its state because of corruption, checks that its repair knows the
    /// corruption.
    fn refuses(&self, status: &Status) {
        let corruption = &self.internals.files.corruption;
        let is_known = corruption.files() > 0 || corruption.wants_checkpoint();
        if status.code() == Code::DataLoss
            && let Err(violation) = containment::told(self.event_log.now(), self.member, is_known)
        {
            self.event_log.violated(violation);
        }
    }

    async fn serve<T>(&self, call: impl Future<Output = RpcResult<T>>) -> RpcResult<T> {
        let mut call = std::pin::pin!(self.event_log.unless_reset(self.member, call));
        let Some(silent_at) = self.silent_at else {
            return call.await.unwrap_or_else(|| Err(reset()));
        };
        let left = silent_at.saturating_sub(Duration::from_nanos(self.event_log.now()));
        if left.is_zero() {
            tokio::time::sleep(SILENT_CALL).await;
            return Err(Status::deadline_exceeded("connection timed out"));
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep(left) => {}
            served = &mut call => return served.unwrap_or_else(|| Err(reset())),
        }
        // The call is kept, so that its sender notices nothing.
        std::future::pending().await
    }
}

#[tonic::async_trait]
impl Peer for ResettablePeer {
    async fn messages(&self, r: Request<Streaming<pb::PeerBatch>>) -> RpcResult<pb::PeerClosed> {
        self.serve(self.service.messages(r.map(|batches| self.listen(batches)))).await
    }

    type PullMessagesStream = BoxStream<'static, Result<pb::PeerBatch, Status>>;

    async fn pull_messages(
        &self,
        r: Request<pb::PullMessagesRequest>,
    ) -> RpcResult<Self::PullMessagesStream> {
        let caller = r.get_ref().header.as_ref().map_or(0, |header| header.from);
        let batches = self.serve(self.service.pull_messages(r)).await?.into_inner();

        // Each batch is served like a call, so resets and a silent port hit it too.
        let next = move |(port, mut batches): (Self, Self::PullMessagesStream)| async move {
            let served = port.serve(async { Ok(Response::new(batches.next().await)) }).await;
            let batch = match served {
                Ok(response) => response.into_inner()?,
                Err(status) => Err(status),
            };
            if let Ok(batch) = &batch {
                port.record_pulled(caller, batch);
            }
            Some((batch, (port, batches)))
        };
        Ok(Response::new(futures::stream::unfold((self.clone(), batches), next).boxed()))
    }

    async fn lease_renew(
        &self,
        r: Request<pb::LeaseRenewRequest>,
    ) -> RpcResult<pb::LeaseRenewResponse> {
        self.serve(self.service.lease_renew(r)).await
    }

    async fn lease_time_to_live(
        &self,
        r: Request<pb::PeerLeaseTimeToLiveRequest>,
    ) -> RpcResult<pb::PeerLeaseTimeToLiveResponse> {
        self.serve(self.service.lease_time_to_live(r)).await
    }

    async fn change_members(
        &self,
        r: Request<pb::ChangeMembersRequest>,
    ) -> RpcResult<pb::ChangeMembersResponse> {
        self.serve(self.service.change_members(r)).await
    }

    async fn info(&self, r: Request<pb::InfoRequest>) -> RpcResult<pb::InfoResponse> {
        self.serve(self.service.info(r)).await
    }

    type FetchSnapshotStream = BoxStream<'static, Result<pb::SnapshotChunk, Status>>;

    async fn fetch_snapshot(
        &self,
        r: Request<pb::FetchSnapshotRequest>,
    ) -> RpcResult<Self::FetchSnapshotStream> {
        let opened = self.serve(self.service.fetch_snapshot(r)).await;
        let pieces = opened.inspect_err(|status| self.refuses(status))?.into_inner();
        let (event_log, member, listener) = (self.event_log.clone(), self.member, self.clone());
        let pieces = pieces.inspect_err(move |status| listener.refuses(status));
        let before = event_log.resets(member);
        let unless_reset =
            move |piece| if event_log.resets(member) == before { piece } else { Err(reset()) };
        let pieces = pieces.map(unless_reset);
        let fault = self.breaks.take();
        if let Some((_, stall)) = fault {
            let views = self.event_log.lock().members.clone();
            for receiver in (0..views.len()).filter(|it| views[*it].receives) {
                self.event_log.strike_for(Cause::Behind, 1 << receiver, stall.unwrap_or_default());
            }
        }

        Ok(Response::new(match fault {
            Some((count, Some(stall))) => {
                self.event_log.line(format_args!("m{member} is not read behind piece {count}"));
                let mut taken = 0;
                let stalls = move |piece| {
                    taken += 1;
                    let pause = if taken == count { stall } else { Duration::ZERO };
                    async move {
                        tokio::time::sleep(pause).await;
                        piece
                    }
                };
                pieces.then(stalls).boxed()
            }
            Some((count, None)) => {
                self.event_log.line(format_args!("m{member} will break off behind piece {count}"));
                let breaks_off = futures::stream::once(async { Err(reset()) });
                pieces.take(usize::try_from(count).unwrap_or(usize::MAX)).chain(breaks_off).boxed()
            }
            None => pieces.boxed(),
        }))
    }

    async fn state_hash(
        &self,
        r: Request<pb::StateHashRequest>,
    ) -> RpcResult<pb::StateHashResponse> {
        self.serve(self.service.state_hash(r)).await
    }

    async fn fetch_values(
        &self,
        r: Request<pb::FetchValuesRequest>,
    ) -> RpcResult<pb::FetchValuesResponse> {
        self.serve(self.service.fetch_values(r)).await
    }
}
