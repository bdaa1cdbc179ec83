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

/// The write with which one call got its key. A lease has only one key in a queue, so a call that
/// is repeated writes the key of the first call again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub key: Bytes,
    /// The revision in which this call wrote the key.
    pub revision: i64,
    /// The revision of the previous write of this key; `None` if this call created the key.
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
        self.claims.lock().expect("no holder of abandoned claims panics")
    }

    /// Queues a claim, and wakes the task that deletes its key.
    pub fn push(&self, claim: Claim) {
        self.lock().push(claim);
        self.wake.notify_one();
    }

    /// The number of abandoned claims that wait for the task that deletes their keys.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    /// Takes all queued claims.
    pub fn take(&self) -> Vec<Claim> {
        std::mem::take(&mut *self.lock())
    }
}
