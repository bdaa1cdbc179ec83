//! This member's watchers, and the signal that wakes the catch-up task for lagging ones.

use crate::lock_order::{Lock, Ordered};
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_state::apply::RevisionChanges;
use detcd_state::watch::Hub;
use tokio::sync::Notify;

pub struct Watchers {
    hub: Mutex<Hub>,
    behind: Notify,
}

impl Watchers {
    pub fn new(hub: Hub) -> Watchers {
        Watchers { hub: Mutex::new(hub), behind: Notify::new() }
    }

    pub fn hub(&self) -> Ordered<MutexGuard<'_, Hub>> {
        Ordered::take(Lock::Hub, || self.hub.lock())
    }

    /// Wakes the task that sends events from history to watchers that lag behind
    /// (`service/watch`).
    pub fn wake(&self) {
        self.behind.notify_one();
    }

    /// Completes when watchers may lag behind.
    pub(crate) async fn woken(&self) {
        self.behind.notified().await;
    }

    /// Sends newly applied revisions to the watchers, in order. The caller holds the state lock, so
    /// that no events from history are sent in between.
    pub fn publish(&self, revisions: &[RevisionChanges]) {
        if revisions.is_empty() {
            return;
        }
        let mut hub = self.hub();
        for revision in revisions {
            hub.publish(revision.revision, &revision.changes);
        }
        if hub.is_behind() {
            self.wake();
        }
    }
}
