//! The current lengths of a server's queues. Their limits are in the table in `mod.rs`.

use super::handle::Handle;

/// Current queue lengths. Without any requests, all are 0 except `log_entries`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Requests that wait for their outcome, and their bytes.
    pub pending_requests: usize,
    pub pending_bytes: usize,
    /// Events in the inbox of the consensus task.
    pub inbox: usize,
    /// Linearizable reads that wait for their read index.
    pub readers: usize,
    /// Lease keep-alives that wait for the leader.
    pub keep_alives: usize,
    /// Places in lock and election queues whose callers have disconnected.
    pub abandoned: usize,
    /// Entries that are committed and not yet applied.
    pub apply_lag: u64,
    pub watch_streams: usize,
    pub watchers: usize,
    /// Revisions queued in watch streams.
    pub watch_items: usize,
    /// Entries of the log that are in memory.
    pub log_entries: u64,
    /// Checkpoints that are being sent to other members.
    pub sent: usize,
    /// Backups that are being made or hashed.
    pub backups: usize,
}

impl Handle {
    /// The current queue lengths of this member.
    pub fn load(&self) -> Load {
        let (shared, queues) = (self.shared(), self.queues());
        let (pending_requests, pending_bytes) = {
            let pending = shared.pending();
            (pending.len(), pending.bytes())
        };
        let watch = shared.watchers.hub().stats();
        let view = shared.view();
        Load {
            pending_requests,
            pending_bytes,
            inbox: shared.inbox.max_capacity() - shared.inbox.capacity(),
            readers: view.readers,
            keep_alives: queues.keep_alives.count(),
            abandoned: queues.abandoned.count(),
            apply_lag: view.commit.saturating_sub(view.applied),
            watch_streams: watch.streams,
            watchers: watch.watchers,
            watch_items: watch.pending,
            log_entries: view.log_entries,
            sent: self.peers().transfers.count(),
            backups: queues.backups.get(),
        }
    }
}
