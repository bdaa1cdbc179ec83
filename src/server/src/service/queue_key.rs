//! The keys in a queue (for locks and elections), and the claims that callers abandoned.

use bytes::Bytes;
use detcd_env::locks::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// A key in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueKey {
    pub key: Bytes,
    /// The creation revision of the key.
    pub revision: i64,
}

/// The write with which a request claimed its key. A lease has only one key per queue, so a retried
/// request rewrites the original request's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub key: Bytes,
    /// The revision at which this request wrote the key.
    pub revision: i64,
    /// The revision of the key's previous write, or `None` if this request created it.
    pub(crate) before: Option<i64>,
}

/// The claims of callers that disconnected while they waited.
#[derive(Default)]
pub struct Abandoned {
    claims: Mutex<Vec<Claim>>,
    /// Wakes the task that deletes their keys.
    pub wake: Notify,
}

impl Abandoned {
    fn lock(&self) -> MutexGuard<'_, Vec<Claim>> {
        self.claims.lock()
    }

    /// Queues a claim, and wakes the task that deletes its key.
    pub fn push(&self, claim: Claim) {
        self.lock().push(claim);
        self.wake.notify_one();
    }

    /// The number of abandoned claims awaiting deletion.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    /// Takes all queued claims.
    pub fn take(&self) -> Vec<Claim> {
        std::mem::take(&mut *self.lock())
    }
}
