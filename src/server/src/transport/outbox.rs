//! A peer's outgoing message queues, one per lane, and the streams that drain them.

use super::dialer::MESSAGE_BYTES_MAX;
use super::{batch, wire};
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::raftpb::{HealthReport, Lane, PeerBatch};
use detcd_raft::Message;
use futures::Stream;
use prometheus::IntCounter;
use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::sync::mpsc;

/// The maximum queue length per lane. Raft's in-flight limits keep the queue far shorter.
const QUEUE_MESSAGES: Threshold = Threshold::new("streams/queue-messages", 4096, 32);
/// The maximum number of messages per batch.
const BATCH_MESSAGES: Threshold = Threshold::new("outbox/batch-messages", 256, 4);
/// The size at which a batch is full and above which a message is fragmented. Even a slow link then
/// delivers batches frequently, which distinguishes it from a dead one.
const BATCH_BYTES: Threshold = Threshold::new("outbox/batch-bytes", 32 << 10, 1024);

/// The messages for one peer.
pub(super) struct Outbox {
    control: SharedQueue,
    bulk: SharedQueue,
    /// Counts the bytes of messages handed to the transport.
    sent_bytes: IntCounter,
    election_timeout: Duration,
}

#[derive(Clone, Default)]
struct SharedQueue(Arc<Mutex<Queue>>);

/// The messages of one lane.
///
/// Invariants:
///
/// - At most one stream reads them at a time, so they leave in order.
/// - No message overtakes the fragments of an earlier one.
/// - No message exceeds the peer's size limit, which would break every stream that carried it.
#[derive(Default)]
struct Queue {
    messages: VecDeque<Message>,
    /// The number of streams that were closed. The transport may keep a stream alive for a while
    /// after its call was dropped, and such a stream must not take messages from its successor.
    generation: u64,
    /// An `OpenStream` exists.
    is_open: bool,
    /// Whether an empty batch is due as a keep-alive.
    is_ping_due: bool,
    /// This member's newest report, until it is sent.
    health: Option<HealthReport>,
    /// A message was sent since the last call of `ping_if_idle`.
    has_sent: bool,
    /// Wakes the transport when there is something to send.
    transport: Option<Waker>,
}

/// A guard that keeps a stream open. Dropping it closes the stream, and any queued messages remain
/// for the next stream.
pub(super) struct OpenStream {
    queue: SharedQueue,
    /// Nothing is sent on this channel. It closes when the transport drops the `Batches`.
    reader: mpsc::Sender<()>,
}

/// The batches of one stream, each built when the transport asks for it.
pub(super) struct Batches {
    queue: SharedQueue,
    lane: Lane,
    generation: u64,
    sent_bytes: IntCounter,
    /// The election timeout to announce to the peer. Reset to 0 once it has been sent.
    election_timeout_ms: u64,
    /// The rest of a message that is being sent in fragments.
    unsent: Bytes,
    _alive: mpsc::Receiver<()>,
}

impl Outbox {
    pub(super) fn new(sent_bytes: IntCounter, election_timeout: Duration) -> Outbox {
        Outbox {
            control: SharedQueue::default(),
            bulk: SharedQueue::default(),
            sent_bytes,
            election_timeout,
        }
    }

    /// Queues a message. Returns false if it is dropped, because its queue is full.
    pub(super) fn push(&self, message: Message) -> bool {
        let queue = if wire::is_bulk(&message.payload) { &self.bulk } else { &self.control };
        let mut queue = queue.lock();
        if queue.messages.len() >= QUEUE_MESSAGES.get() {
            return false;
        }

        queue.messages.push_back(message);
        wake_transport(queue);
        true
    }

    /// Queues a health report on the control lane, replacing any unsent one. The report doubles as
    /// a keep-alive.
    pub(super) fn push_health(&self, health: HealthReport) {
        let mut queue = self.control.lock();
        queue.health = Some(health);
        queue.is_ping_due = true;
        wake_transport(queue);
    }

    /// Drops all queued messages.
    pub(super) fn clear(&self) {
        self.control.lock().messages.clear();
        self.bulk.lock().messages.clear();
    }

    /// Opens a lane's stream. The first batch is sent immediately, even if it is empty. The caller
    /// must have closed the previous stream.
    pub(super) fn open(&self, lane: Lane) -> (OpenStream, Batches) {
        let queue = if lane == Lane::Bulk { &self.bulk } else { &self.control };
        let mut locked = queue.lock();
        assert!(!locked.is_open, "lane {lane:?} already has a stream");
        locked.is_open = true;
        locked.is_ping_due = true;

        let (reader, _alive) = mpsc::channel(1);
        let batches = Batches {
            queue: queue.clone(),
            lane,
            generation: locked.generation,
            sent_bytes: self.sent_bytes.clone(),
            election_timeout_ms: self.election_timeout.as_millis() as u64,
            unsent: Bytes::new(),
            _alive,
        };
        (OpenStream { queue: queue.clone(), reader }, batches)
    }
}

impl SharedQueue {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }
}

impl OpenStream {
    /// Completes when the transport has stopped reading the stream.
    pub(super) async fn closed(&self) {
        self.reader.closed().await;
    }

    /// Sends an empty batch if no message was sent since the last call.
    pub(super) fn ping_if_idle(&self) {
        let mut queue = self.queue.lock();
        if queue.has_sent {
            queue.has_sent = false;
        } else {
            queue.is_ping_due = true;
            wake_transport(queue);
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        queue.generation += 1;
        queue.is_open = false;
        wake_transport(queue);
    }
}

impl Batches {
    /// Dequeues the contents of the next batch, which are empty for a ping. A large message is
    /// moved to `unsent` and sent in fragments after the other messages. Returns `None` once the
    /// stream is closed.
    fn poll_contents(&mut self, cx: &Context<'_>) -> Poll<Option<PeerBatch>> {
        assert!(self.unsent.is_empty(), "{} bytes would be overtaken", self.unsent.len());

        let mut queue = self.queue.lock();
        if queue.generation != self.generation {
            return Poll::Ready(None);
        }
        if queue.messages.is_empty() && !queue.is_ping_due {
            queue.transport = Some(cx.waker().clone());
            return Poll::Pending;
        }

        let mut messages = Vec::new();
        let mut bytes = 0;
        while messages.len() < BATCH_MESSAGES.get()
            && bytes < BATCH_BYTES.get()
            && let Some(message) = queue.messages.pop_front()
        {
            bytes += wire::size_bytes(&message);
            let encoded = wire::encode(message);
            debug_assert!(encoded.len() <= MESSAGE_BYTES_MAX, "a message of {}", encoded.len());
            if encoded.len() > BATCH_BYTES.get() {
                self.unsent = encoded;
                break;
            }
            messages.push(encoded);
        }

        queue.is_ping_due = false;
        queue.has_sent |= bytes > 0;
        self.sent_bytes.inc_by(bytes as u64);
        Poll::Ready(Some(PeerBatch {
            messages,
            health: queue.health.take(),
            ..PeerBatch::default()
        }))
    }
}

impl Stream for Batches {
    type Item = PeerBatch;

    fn poll_next(mut self: Pin<&mut Batches>, cx: &mut Context<'_>) -> Poll<Option<PeerBatch>> {
        let mut batch = PeerBatch::default();
        if self.unsent.is_empty() {
            let Some(taken) = ready!(self.poll_contents(cx)) else { return Poll::Ready(None) };
            batch = taken;
        }

        batch.lane = self.lane.into();
        batch.election_timeout_ms = take(&mut self.election_timeout_ms);
        // A batch carries either whole messages or one fragment. For a ping, the fragment is empty.
        if batch.messages.is_empty() {
            let length = self.unsent.len().min(BATCH_BYTES.get());
            batch.fragment = self.unsent.split_to(length);
            batch.missing_bytes = self.unsent.len() as u64;
        }

        batch.checksum = Some(batch::checksum(&batch));
        Poll::Ready(Some(batch))
    }
}

/// Unlocks the queue, and lets the transport poll its stream again.
fn wake_transport(mut queue: MutexGuard<'_, Queue>) {
    let transport = queue.transport.take();
    drop(queue);
    if let Some(transport) = transport {
        transport.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_raft::Payload;
    use futures::{FutureExt, StreamExt};

    fn outbox() -> Outbox {
        Outbox::new(IntCounter::new("sent", "for this test").unwrap(), Duration::from_secs(1))
    }

    fn commit_notice() -> Message {
        let payload = Payload::Committed { index: 1, term: 1 };
        Message { to: 2, from: 1, term: 1, payload, provenance: None }
    }

    /// The number of messages in the next batch; `None` if no batch is ready.
    fn next_count(batches: &mut Batches) -> Option<usize> {
        let batch = batches.next().now_or_never()?;
        Some(batch.expect("the stream is open").messages.len())
    }

    #[test]
    fn queued_messages_are_batched_and_idle_streams_send_pings() {
        let outbox = outbox();
        outbox.push(commit_notice());
        outbox.push(commit_notice());
        let (stream, mut batches) = outbox.open(Lane::Bulk);
        assert_eq!(next_count(&mut batches), Some(2));
        assert!(outbox.sent_bytes.get() > 0);

        stream.ping_if_idle();
        assert_eq!(next_count(&mut batches), None, "no ping right after messages");
        stream.ping_if_idle();
        assert_eq!(next_count(&mut batches), Some(0));
        assert_eq!(next_count(&mut batches), None);
    }

    #[test]
    fn large_message_is_fragmented_and_stays_in_order() {
        let entries = vec![Bytes::from(vec![7; 100_000])];
        let long = Message { payload: Payload::Propose { entries }, ..commit_notice() };
        let sent = [commit_notice(), long, commit_notice()];

        let outbox = outbox();
        for message in sent.clone() {
            outbox.push(message);
        }

        let (_stream, mut batches) = outbox.open(Lane::Bulk);
        let mut reader = batch::BatchReader::default();
        let mut received = Vec::new();
        while let Some(Some(batch)) = batches.next().now_or_never() {
            received.push(reader.read(batch).unwrap());
        }
        // One batch for each notice, and four fragments of up to 32 KiB for the large message.
        assert_eq!(received.len(), 6);
        assert_eq!(received.concat(), sent.map(wire::encode));
    }

    #[test]
    fn commit_notice_is_sent_immediately() {
        let outbox = outbox();
        let (_stream, mut batches) = outbox.open(Lane::Bulk);
        assert_eq!(next_count(&mut batches), Some(0), "the opening");

        outbox.push(commit_notice());
        assert_eq!(next_count(&mut batches), Some(1));
    }

    #[test]
    fn queued_messages_move_to_the_next_stream_after_close() {
        let outbox = outbox();
        let (old_stream, mut old_batches) = outbox.open(Lane::Bulk);
        outbox.push(commit_notice());
        drop(old_stream);

        let (_stream, mut batches) = outbox.open(Lane::Bulk);
        assert_eq!(old_batches.next().now_or_never(), Some(None));
        assert_eq!(next_count(&mut batches), Some(1));
    }
}
