//! This member's queue of lease keep-alives.

use crate::admission::QueueSlot;
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_proto::{Error, Result};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// The maximum number of queued keep-alives. Further ones are rejected.
const WAITING_MAX: Threshold = Threshold::new("keep-alive-queue/waiting-max", 200_000, 2);

/// The maximum number of keep-alives handled per acquisition of the state lock.
const BATCH_MAX: Threshold = Threshold::new("keep-alive-queue/batch-max", 2_000, 1);

/// A request to renew a lease.
pub(crate) struct KeepAlive {
    pub(crate) lease: i64,
    /// Receives the new TTL in seconds.
    pub(crate) reply: oneshot::Sender<Result<i64>>,
}

/// The keep-alives waiting to be processed.
pub(crate) struct KeepAlives {
    /// `None` once the server has stopped.
    waiting: Mutex<Option<Vec<(KeepAlive, QueueSlot)>>>,
    /// Wakes the task that renews them.
    pub(crate) wake: Notify,
}

impl Default for KeepAlives {
    fn default() -> KeepAlives {
        let waiting = Mutex::new(Some(Vec::new()));
        KeepAlives { waiting, wake: Notify::new() }
    }
}

impl KeepAlives {
    fn waiting(&self) -> MutexGuard<'_, Option<Vec<(KeepAlive, QueueSlot)>>> {
        self.waiting.lock()
    }

    /// Queues a keep-alive for lease `id`, once its place in the fair queue (`queue_slot`) is
    /// reached. The receiver gets the new TTL, or fails if the server stops.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        id: i64,
        mut queue_slot: QueueSlot,
    ) -> oneshot::Receiver<Result<i64>> {
        let (reply, response) = oneshot::channel();
        let keep_alive = KeepAlive { lease: id, reply };

        if queue_slot.is_ready() {
            self.push(keep_alive, queue_slot);
        } else {
            // Wait in a separate task. The caller's stream is not polled while its client reads
            // nothing, so it could sit on the turn and block other clients.
            let queue = self.clone();
            tokio::spawn(async move {
                queue_slot.ready().await;
                queue.push(keep_alive, queue_slot);
            });
        }
        response
    }

    /// Queues a keep-alive. It is rejected if the queue is full, and dropped after shutdown.
    fn push(&self, keep_alive: KeepAlive, queue_slot: QueueSlot) {
        match &mut *self.waiting() {
            None => {}
            Some(waiting) if waiting.len() >= WAITING_MAX.get() => {
                let _gone = keep_alive.reply.send(Err(Error::TooManyRequests));
            }
            Some(waiting) => waiting.push((keep_alive, queue_slot)),
        }
        self.wake.notify_one();
    }

    /// The number of waiting keep-alives.
    pub(crate) fn count(&self) -> usize {
        self.waiting().as_ref().map_or(0, Vec::len)
    }

    /// Takes the oldest keep-alives, up to `BATCH_MAX`, and frees their places in the fair queue.
    pub(crate) fn take_batch(&self) -> Vec<KeepAlive> {
        let mut waiting = self.waiting();
        let Some(waiting) = &mut *waiting else { return Vec::new() };
        let count = waiting.len().min(BATCH_MAX.get());
        waiting.drain(..count).map(|(keep_alive, _queue_slot)| keep_alive).collect()
    }

    /// Fails all queued and future keep-alives at shutdown.
    pub(crate) fn stop(&self) {
        *self.waiting() = None;
    }
}
