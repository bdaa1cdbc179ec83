//! Tracks outgoing checkpoint transfers, so that their files and the subsequent log are retained.
//!
//! The receiver needs that log after loading the state, or the transfer is wasted. However, the log
//! keeps growing, including in memory, and a receiver may hang or disappear. A transfer is
//! therefore aborted when its receiver has
//!
//! - read nothing for `TIMEOUT_ELECTIONS`, or
//! - read fewer bytes than were written to the log since the transfer began, by more than a margin,
//!   in which case it can't catch up.
//!
//! A slow receiver is fine as long as it outpaces log growth. If its stream breaks, it resumes over
//! a new one. An aborted transfer must restart from the beginning.

use detcd_env::MonotonicTime;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_raft::{Index, NodeId};
use detcd_storage::checkpoint::Checkpoint;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A receiver must read a chunk within this many election timeouts.
pub(crate) const TIMEOUT_ELECTIONS: u32 = 15;
/// After the last chunk, the receiver gets this much more time for each record. It has to remove
/// the compacted ones, and to free its old state.
const MICROS_PER_RECORD: u64 = 5;
/// The speed at which a receiver is expected to write. Up to one HTTP/2 window of chunks may wait
/// in its buffers, and it gets extra time for those.
const BYTES_PER_SEC: u64 = 2 << 20;
/// The extra time that a receiver gets to create, sync and rename one data file.
const FILE_TIME: Duration = Duration::from_millis(50);

/// The checkpoints that are being sent, at most one to each member.
#[derive(Default)]
pub(crate) struct Transfers {
    inner: Mutex<BTreeMap<NodeId, Transfer>>,
    /// The index of each [`LogHold`].
    holds: Mutex<Vec<Index>>,
}

/// A guard that retains the log after a given index while a transfer is being set up.
pub(crate) struct LogHold<'a> {
    transfers: &'a Transfers,
    index: Index,
}

impl Drop for LogHold<'_> {
    fn drop(&mut self) {
        let mut holds = self.transfers.holds();
        let position = holds.iter().position(|index| *index == self.index);
        holds.swap_remove(position.expect("hold should be registered"));
    }
}

struct Transfer {
    /// The sequence number of the receiver's current stream. Earlier streams receive no further
    /// chunks.
    stream: u64,
    checkpoint: Arc<Checkpoint>,
    taken_bytes: u64,
    taken_at: MonotonicTime,
    /// Bytes of all entries that this member had applied when the transfer began.
    applied_bytes: u64,
    /// Whether the receiver has read the last chunk.
    is_fully_sent: bool,
}

impl Transfer {
    /// The extra time that the receiver may go without reading a chunk, based on the state's size.
    fn extra_time(&self) -> Duration {
        let waiting = self.taken_bytes.min(detcd_net::MEMBER_WINDOW.into());
        let files = u32::try_from(self.checkpoint.manifest.files.len()).unwrap_or(u32::MAX);
        let to_write = Duration::from_secs(waiting / BYTES_PER_SEC) + FILE_TIME * files;
        if !self.is_fully_sent {
            return to_write;
        }
        let records: u64 = self.checkpoint.manifest.files.iter().map(|file| file.records).sum();
        to_write + Duration::from_micros(records * MICROS_PER_RECORD)
    }

    /// The reason to abort the transfer, for logging, or `None` if it may continue.
    fn abort_reason(&self, input: &ReviewInput) -> Option<&'static str> {
        let written = input.applied_bytes.saturating_sub(self.applied_bytes);
        if input.now - self.taken_at >= input.timeout + self.extra_time() {
            Some("the peer has stopped downloading: check its log and the network")
        } else if written > self.taken_bytes + input.margin_bytes {
            Some(
                "the peer is downloading more slowly than clients are writing: check its network \
                 and disk",
            )
        } else if written > input.log_bytes_max {
            Some("the writes since the download began exceed the memory limit")
        } else {
            None
        }
    }
}

/// The values against which `reap` checks a transfer.
pub(crate) struct ReviewInput {
    pub(crate) now: MonotonicTime,
    /// Bytes of all entries that this member has applied.
    pub(crate) applied_bytes: u64,
    /// How long a receiver may go without reading a chunk.
    pub(crate) timeout: Duration,
    /// How far log growth may exceed the bytes that a receiver has read.
    pub(crate) margin_bytes: u64,
    /// The maximum bytes of entries retained in memory for a transfer.
    pub(crate) log_bytes_max: u64,
}

impl Transfers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Transfer>> {
        self.inner.lock()
    }

    fn holds(&self) -> MutexGuard<'_, Vec<Index>> {
        self.holds.lock()
    }

    /// Keeps the log after `index` while the sender opens a checkpoint.
    pub(crate) fn hold_log(&self, index: Index) -> LogHold<'_> {
        self.holds().push(index);
        LogHold { transfers: self, index }
    }

    /// The data files of the checkpoints that are being sent. They must not be deleted.
    pub(crate) fn files(&self) -> BTreeSet<u64> {
        let inner = self.lock();
        let files = inner.values().flat_map(|transfer| &transfer.checkpoint.manifest.files);
        files.map(|file| file.id).collect()
    }

    /// The oldest checkpoint that is being opened or sent. The log after its index must be kept.
    pub(crate) fn oldest_index(&self) -> Option<Index> {
        // Read the holds first. A hold ends only after its transfer is registered, so this order
        // can't miss both.
        let held = self.holds().iter().copied().min();
        let sent = self.lock().values().map(|sent| sent.checkpoint.manifest.applied_index).min();
        held.into_iter().chain(sent).min()
    }

    /// The checkpoint at `index` that a member is receiving, or `None` if the transfer was aborted.
    pub(crate) fn in_progress(&self, to: NodeId, index: Index) -> Option<Arc<Checkpoint>> {
        let inner = self.lock();
        let transfer = inner.get(&to)?;
        if transfer.checkpoint.manifest.applied_index != index {
            return None;
        }
        Some(transfer.checkpoint.clone())
    }

    /// Records that a member is starting or resuming a transfer over a new stream. Returns the
    /// stream's number.
    pub(crate) fn register(
        &self,
        to: NodeId,
        checkpoint: Arc<Checkpoint>,
        now: MonotonicTime,
        applied_bytes: u64,
    ) -> u64 {
        let mut transfer = Transfer {
            stream: 0,
            checkpoint,
            taken_bytes: 0,
            taken_at: now,
            applied_bytes,
            is_fully_sent: false,
        };

        let mut inner = self.lock();
        if let Some(previous) = inner.remove(&to) {
            transfer.stream = previous.stream + 1;
            // A resumed transfer keeps its progress.
            if Arc::ptr_eq(&previous.checkpoint, &transfer.checkpoint) {
                transfer.taken_bytes = previous.taken_bytes;
                transfer.applied_bytes = previous.applied_bytes;
            }
        }

        let stream = transfer.stream;
        inner.insert(to, transfer);
        stream
    }

    /// Records that the receiver is reading the chunk at `offset`. Returns `None` if the transfer
    /// was aborted.
    pub(crate) fn take(
        &self,
        to: NodeId,
        stream: u64,
        offset: u64,
        now: MonotonicTime,
    ) -> Option<Arc<Checkpoint>> {
        let mut inner = self.lock();
        let transfer = inner.get_mut(&to).filter(|transfer| transfer.stream == stream)?;
        transfer.taken_bytes = offset;
        transfer.taken_at = now;
        Some(transfer.checkpoint.clone())
    }

    /// Records that the receiver has read the whole checkpoint and is now installing it.
    pub(crate) fn finish(&self, to: NodeId, stream: u64) {
        let mut inner = self.lock();
        if let Some(transfer) = inner.get_mut(&to).filter(|transfer| transfer.stream == stream) {
            transfer.is_fully_sent = true;
        }
    }

    /// Removes completed transfers, and aborts those whose receivers are hung or too slow. Returns
    /// the receiver and reason for each aborted transfer.
    ///
    /// `has_caught_up(receiver, checkpoint_index)` returns whether the receiver has caught up and
    /// no longer needs the log to be retained.
    pub(crate) fn reap(
        &self,
        input: &ReviewInput,
        has_caught_up: impl Fn(NodeId, Index) -> bool,
    ) -> Vec<(NodeId, &'static str)> {
        let mut aborted = Vec::new();
        self.lock().retain(|to, transfer| {
            let index = transfer.checkpoint.manifest.applied_index;
            if transfer.is_fully_sent && has_caught_up(*to, index) {
                return false;
            }
            if let Some(reason) = transfer.abort_reason(input) {
                aborted.push((*to, reason));
                return false;
            }
            true
        });
        aborted
    }

    /// The number of transfers.
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_storage::data_file::DataFileMeta;
    use detcd_storage::manifest::Manifest;

    fn checkpoint(applied_index: Index) -> Arc<Checkpoint> {
        let manifest = Manifest { applied_index, ..Manifest::default() };
        Arc::new(Checkpoint { manifest, files: Vec::new() })
    }

    fn at(secs: u64) -> MonotonicTime {
        MonotonicTime::new(Duration::from_secs(secs))
    }

    /// A review at `secs`. Transfers time out after 15 seconds without progress, and the applied
    /// bytes may grow by 100 more than the transferred bytes.
    fn input(secs: u64, applied_bytes: u64) -> ReviewInput {
        let timeout = Duration::from_secs(15);
        ReviewInput {
            now: at(secs),
            applied_bytes,
            timeout,
            margin_bytes: 100,
            log_bytes_max: u64::MAX,
        }
    }

    #[test]
    fn slow_transfer_that_outpaces_the_log_is_not_aborted() {
        let transfers = Transfers::default();
        let first_checkpoint = checkpoint(7);
        let mut stream = transfers.register(1, first_checkpoint.clone(), at(0), 1_000);

        // Every 14 seconds, just within the timeout, 10 bytes are sent and 9 bytes are applied.
        for step in 0..1_000 {
            let secs = 14 * step;
            // Every other chunk comes over a new stream.
            if step % 2 == 0 {
                let kept = transfers.in_progress(1, 7).unwrap();
                stream = transfers.register(1, kept, at(secs), 1_000 + 9 * step);
            }
            assert!(transfers.take(1, stream, 10 * step, at(secs)).is_some());
            transfers.reap(&input(secs + 13, 1_000 + 9 * step), |_, _| false);
            assert_eq!(transfers.oldest_index(), Some(7), "step {step}");
        }

        // The log is kept after the last chunk, until the receiver has caught up.
        transfers.finish(1, stream);
        transfers.reap(&input(14_000, 9_900), |_, _| false);
        assert_eq!(transfers.oldest_index(), Some(7), "receiver has not loaded it yet");
        transfers.reap(&input(14_000, 9_900), |to, index| (to, index) == (1, 7));
        assert_eq!(transfers.oldest_index(), None);
    }

    #[test]
    fn the_log_is_kept_while_a_checkpoint_is_opened() {
        let transfers = Transfers::default();
        let successful = transfers.hold_log(7);
        let failing = transfers.hold_log(7);
        drop(failing);
        assert_eq!(transfers.oldest_index(), Some(7));

        // A newer checkpoint was stored just before the sender listed the manifests.
        transfers.register(1, checkpoint(9), at(0), 0);
        drop(successful);
        assert_eq!(transfers.oldest_index(), Some(9));
    }

    #[test]
    fn timeout_after_last_chunk_scales_with_state_size() {
        let (first, last) = Default::default();
        let records = 10_000_000;
        let file =
            DataFileMeta { id: 1, first, last, records, bytes: 0, live_bytes: 0, fingerprint: 0 };
        let manifest = Manifest { files: vec![file], ..Manifest::default() };
        let large = Arc::new(Checkpoint { manifest, files: Vec::new() });
        let transfers = Transfers::default();

        // Member 1 reads nothing and gets the usual timeout. Member 2 has read everything, and gets
        // 50 more seconds to load the records.
        transfers.register(1, large.clone(), at(0), 0);
        transfers.finish(2, transfers.register(2, large, at(0), 0));
        for (secs, remaining) in [(15, 2), (16, 1), (65, 1), (66, 0)] {
            transfers.reap(&input(secs, 0), |_, _| false);
            assert_eq!(transfers.count(), remaining, "after {secs} s");
        }
    }

    #[test]
    fn transfer_timeout_allows_for_writing_one_http2_window() {
        let transfers = Transfers::default();
        let stream = transfers.register(1, checkpoint(7), at(0), 0);
        transfers.take(1, stream, 1 << 30, at(0));

        // The receiver gets up to 32 extra seconds to write the data that it has buffered.
        for (secs, remaining) in [(15 + 31, 1), (15 + 32, 0)] {
            transfers.reap(&input(secs, 0), |_, _| false);
            assert_eq!(transfers.count(), remaining, "after {secs} s");
        }
    }

    #[test]
    fn stalled_or_lagging_transfer_is_aborted_and_releases_the_log() {
        let transfers = Transfers::default();
        let review = |secs, applied_bytes| transfers.reap(&input(secs, applied_bytes), |_, _| true);
        let stalled = transfers.register(1, checkpoint(7), at(0), 0);
        let lagging = transfers.register(2, checkpoint(9), at(0), 0);

        review(14, 100);
        assert_eq!((transfers.count(), transfers.oldest_index()), (2, Some(7)));

        // Member 2 reads 50 bytes, while member 1 reads nothing for 15 seconds.
        assert!(transfers.take(2, lagging, 50, at(14)).is_some());
        review(15, 150);
        assert_eq!((transfers.count(), transfers.oldest_index()), (1, Some(9)));
        assert!(transfers.take(1, stalled, 10, at(16)).is_none());

        // The log has now grown by more than the 50 transferred bytes plus the margin.
        review(15, 151);
        assert!(transfers.take(2, lagging, 60, at(16)).is_none());
    }

    #[test]
    fn new_stream_invalidates_the_old_stream_of_the_same_receiver() {
        let transfers = Transfers::default();
        let old = transfers.register(1, checkpoint(11), at(20), 0);
        let new = transfers.register(1, checkpoint(12), at(21), 0);

        assert!(transfers.take(1, old, 0, at(21)).is_none());
        assert!(transfers.take(1, new, 0, at(21)).is_some());
    }
}
