//! Receives one stream of messages from a peer.
//!
//! The receiver also detects when the peer's connections must be replaced, because a batch is
//! corrupt or the bulk lane is silent while heartbeats arrive. It then ends the stream with an
//! error, and the side that dialed reconnects.

use super::batch::BatchReader;
use super::peer::{Peer, StreamKind};
use super::peer_log::TOO_OLD;
use super::wire::{self, DecodeError};
use crate::consensus::Event;
use bytes::Bytes;
use detcd_env::MonotonicTime;
use detcd_proto::raftpb::{Lane, PeerBatch};
use detcd_raft::Payload;
use tonic::{Code, Status};

/// The status code for errors that require reconnecting.
pub(super) const RECONNECT: Code = Code::DataLoss;

/// The state of a stream that is being received.
pub(crate) struct Incoming {
    kind: StreamKind,
    reader: BatchReader,
    /// When the first batch arrived.
    opened: Option<MonotonicTime>,
}

impl Incoming {
    pub(crate) fn new(kind: StreamKind) -> Incoming {
        Incoming { kind, reader: BatchReader::default(), opened: None }
    }

    /// Passes a batch on to the consensus task, and waits while its inbox is full.
    ///
    /// # Errors
    /// Returns `RECONNECT` if the connections must be replaced, `FailedPrecondition` if the peer is
    /// too old, or `Unavailable` if this member is shutting down.
    pub(crate) async fn receive(
        &mut self,
        peer: &Peer,
        mut batch: PeerBatch,
    ) -> Result<(), Status> {
        let lane = batch.lane();
        if batch.is_too_old || lane == Lane::NoLane {
            return Err(reject_too_old(peer));
        }

        let now = peer.handles.context.clock.now();
        let timeout_ms = batch.election_timeout_ms;
        let health = batch.health.take();
        let messages =
            self.reader.read(batch).map_err(|error| reconnect(peer, error.to_string()))?;
        peer.record_received(self.kind, lane, now);
        if let Some(health) = health {
            peer.record_health(health);
        }

        // A new bulk lane has delivered its first batch, so undo any doubling by `check_bulk_lane`.
        if self.opened.is_none() && lane == Lane::Bulk {
            peer.bulk_timeout.reset();
        }
        let opened = *self.opened.get_or_insert(now);

        if lane == Lane::Control {
            check_bulk_lane(peer, opened, now)?;
        }
        // Only the first batch of a stream announces the sender's election timeout.
        if timeout_ms > 0 {
            send(peer, Event::ElectionTimeout { peer: peer.id, timeout_ms }).await?;
        }
        deliver(peer, messages).await
    }
}

/// Fails if the bulk lane has been silent for a read timeout since `opened`. A working lane is
/// never silent for that long: it carries pings when idle and fragments when slow.
fn check_bulk_lane(peer: &Peer, opened: MonotonicTime, now: MonotonicTime) -> Result<(), Status> {
    let timeout = peer.bulk_timeout.get();
    if now < peer.activity().bulk_received_at.max(opened) + timeout {
        return Ok(());
    }

    // The handshake may be slow, so give the next bulk lane more time for its first batch.
    peer.bulk_timeout.double();
    let reason = format!("bulk lane has been silent for {timeout:?}, but heartbeats are arriving");
    Err(reconnect(peer, reason))
}

/// Logs that the peer's version is not supported, and returns the status that tells the peer.
fn reject_too_old(peer: &Peer) -> Status {
    peer.log.too_old();
    Status::failed_precondition(TOO_OLD)
}

/// Counts and logs a receive failure, and returns the status that makes the dialer reconnect.
fn reconnect(peer: &Peer, reason: String) -> Status {
    peer.count_receive_failure();
    if let Some(suppressed) = peer.reconnects.allows(peer.handles.context.clock.now()) {
        let member = peer.handles.state.describe_member(peer.id);
        tracing::warn!(member, reason, suppressed, "reconnecting to peer");
    }
    Status::new(RECONNECT, reason)
}

/// Decodes and counts messages, and gives them to the consensus task.
async fn deliver(peer: &Peer, encoded: Vec<Bytes>) -> Result<(), Status> {
    let own_id = peer.handles.context.settings.member_id;
    let mut messages = Vec::with_capacity(encoded.len());
    for message in encoded {
        let message = match wire::decode(peer.id, own_id, message) {
            Ok(message) => message,
            Err(DecodeError::TooOld) => return Err(reject_too_old(peer)),
            Err(DecodeError::Invalid) => {
                peer.count_receive_failure();
                continue;
            }
        };

        if matches!(message.payload, Payload::HeartbeatResponse { .. }) {
            peer.record_round_trip(message.term);
        }
        peer.received_bytes.inc_by(wire::size_bytes(&message) as u64);
        messages.push(message);
    }

    if messages.is_empty() {
        return Ok(());
    }
    send(peer, Event::Peer(messages)).await
}

async fn send(peer: &Peer, event: Event) -> Result<(), Status> {
    let sent = peer.handles.inbox.send(event).await;
    sent.map_err(|_| Status::unavailable("this member is stopping"))
}
