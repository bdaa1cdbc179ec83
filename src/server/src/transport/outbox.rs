//! The queue of messages for one peer, and the stream from which the transport reads them.

use super::wire;
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::raftpb::PeerBatch;
use detcd_raft::Message;
use futures::Stream;
use prometheus::IntCounter;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::sync::mpsc;

/// The most messages that wait for one peer. Raft's in-flight limits keep the queue far shorter.
const QUEUE_MESSAGES: Threshold = Threshold::new("streams/queue-messages", 4096, 32);
/// The most messages and bytes in one batch.
const BATCH_MESSAGES: Threshold = Threshold::new("outbox/batch-messages", 256, 4);
const BATCH_BYTES: Threshold = Threshold::new("outbox/batch-bytes", 1 << 20, 1024);

/// The messages for one peer. At most one stream reads them at a time.
#[derive(Clone)]
pub(super) struct Outbox {
    queue: Arc<Mutex<Queue>>,
    /// Counts the bytes of messages handed to the transport.
    sent_bytes: IntCounter,
}

#[derive(Default)]
struct Queue {
    messages: VecDeque<Message>,
    /// The number of streams that were closed. The transport may keep a stream alive for a while
    /// after its call was dropped, and such a stream must not take messages from its successor.
    generation: u64,
    /// An empty batch is due, as a sign of life.
    is_ping_due: bool,
    /// A message was sent since the last call of `ping_if_idle`.
    has_sent: bool,
    /// Wakes the transport when there is something to send.
    transport: Option<Waker>,
}

/// Keeps a stream open. Dropping it ends the stream, and leaves the queue to the next one.
pub(super) struct OpenStream {
    outbox: Outbox,
    /// Nothing is sent on this channel. It closes when the transport drops the `Batches`.
    reader: mpsc::Sender<()>,
}

/// The batches of one stream, each built when the transport asks for it.
pub(super) struct Batches {
    outbox: Outbox,
    generation: u64,
    _alive: mpsc::Receiver<()>,
}

impl Outbox {
    pub(super) fn new(sent_bytes: IntCounter) -> Outbox {
        Outbox { queue: Arc::default(), sent_bytes }
    }

    /// Queues a message. Returns false if it is dropped, because the queue is full.
    pub(super) fn push(&self, message: Message) -> bool {
        let mut queue = self.lock();
        if queue.messages.len() >= QUEUE_MESSAGES.get() {
            return false;
        }

        queue.messages.push_back(message);
        wake_transport(queue);
        true
    }

    /// Drops all messages that wait.
    pub(super) fn clear(&self) {
        self.lock().messages.clear();
    }

    /// Opens a stream. Its first batch leaves at once, even if no message waits. The caller must
    /// have closed the previous stream.
    pub(super) fn open(&self) -> (OpenStream, Batches) {
        let mut queue = self.lock();
        queue.is_ping_due = true;

        let (reader, _alive) = mpsc::channel(1);
        let batches = Batches { outbox: self.clone(), generation: queue.generation, _alive };
        (OpenStream { outbox: self.clone(), reader }, batches)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("no holder of an outbox panics and goes on")
    }
}

impl OpenStream {
    /// Completes when the transport has stopped reading the stream.
    pub(super) async fn closed(&self) {
        self.reader.closed().await;
    }

    /// Sends an empty batch if no message was sent since the last call.
    pub(super) fn ping_if_idle(&self) {
        let mut queue = self.outbox.lock();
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
        let mut queue = self.outbox.lock();
        queue.generation += 1;
        wake_transport(queue);
    }
}

impl Stream for Batches {
    type Item = PeerBatch;

    /// Takes the next batch from the queue; it is empty for a ping. Ends once the stream is closed.
    fn poll_next(self: Pin<&mut Batches>, cx: &mut Context<'_>) -> Poll<Option<PeerBatch>> {
        let mut queue = self.outbox.lock();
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
            messages.push(wire::encode(message));
        }

        queue.is_ping_due = false;
        queue.has_sent |= !messages.is_empty();
        self.outbox.sent_bytes.inc_by(bytes as u64);
        Poll::Ready(Some(PeerBatch { messages, awaits_commit: true, ..PeerBatch::default() }))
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
        Outbox::new(IntCounter::new("sent", "for this test").expect("a good name"))
    }

    fn commit_notice() -> Message {
        Message { to: 2, from: 1, term: 1, payload: Payload::Committed { index: 1, term: 1 } }
    }

    /// The number of messages in the next batch; `None` if no batch is ready.
    fn next_count(batches: &mut Batches) -> Option<usize> {
        let batch = batches.next().now_or_never()?;
        Some(batch.expect("the stream is open").messages.len())
    }

    #[test]
    fn what_waits_leaves_as_one_batch_and_silence_as_an_empty_one() {
        let outbox = outbox();
        outbox.push(commit_notice());
        outbox.push(commit_notice());
        let (stream, mut batches) = outbox.open();
        assert_eq!(next_count(&mut batches), Some(2));
        assert!(outbox.sent_bytes.get() > 0);

        stream.ping_if_idle();
        assert_eq!(next_count(&mut batches), None, "it has just sent messages");
        stream.ping_if_idle();
        assert_eq!(next_count(&mut batches), Some(0));
        assert_eq!(next_count(&mut batches), None);
    }

    #[test]
    fn a_commit_notice_leaves_at_once() {
        let outbox = outbox();
        let (_stream, mut batches) = outbox.open();
        assert_eq!(next_count(&mut batches), Some(0), "the opening");

        outbox.push(commit_notice());
        assert_eq!(next_count(&mut batches), Some(1));
    }

    #[test]
    fn a_closed_stream_leaves_the_messages_to_its_successor() {
        let outbox = outbox();
        let (old_stream, mut old_batches) = outbox.open();
        outbox.push(commit_notice());
        drop(old_stream);

        let (_stream, mut batches) = outbox.open();
        assert_eq!(old_batches.next().now_or_never(), Some(None));
        assert_eq!(next_count(&mut batches), Some(1));
    }
}
