//! Reclaims disk space even when there are too few writes to trigger a checkpoint.
//!
//! Compacted records occupy space in the WAL, in current data files, and in data files that only
//! the older checkpoint references. To reclaim this space, the member takes a checkpoint, rewrites
//! data files, and takes further checkpoints until both retained checkpoints reference only the new
//! files. This happens when:
//!
//! - an operator calls Defragment,
//! - the disk becomes full, or has garbage while it is full, or
//! - there is much garbage, and no checkpoint was due for a while.

use super::checkpointer::{BUSY_BURST, CONSECUTIVE_REWRITES_MAX, Checkpointer};
use super::reclaim_policy::Pressure;
use crate::data_files::hint_file;
use detcd_env::BURST;
use detcd_raft::Index;
use detcd_storage::StorageError;
use detcd_storage::checkpoint::remove_leftovers;
use detcd_storage::data_file::DataFileMeta;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time between two checks for garbage.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Normally a data file is rewritten if more than `1 / NORMAL_DIVISOR` of it is compacted records.
const NORMAL_DIVISOR: u64 = 2;
/// Replaces `NORMAL_DIVISOR` when disk space is low or an operator calls Defragment.
const THOROUGH_DIVISOR: u64 = 32;

impl Checkpointer {
    /// Reclaims space if there is enough garbage, or the disk is full. Returns whether it tried.
    pub(super) async fn reclaim_if_due(&mut self) -> Result<bool, StorageError> {
        let handles = self.handles.clone();
        let compacted = handles.state.read().store.compact_revision();
        // Wait until the last compaction's records have left memory, or a rewrite would copy them.
        if !handles.sweep_progress.is_done(compacted) {
            return Ok(false);
        }

        let pressure = if handles.space.lacks_space() {
            Pressure::Short
        } else if handles.context.clock.now() - self.last_started_at >= INTERVAL {
            Pressure::Quiet
        } else {
            Pressure::Busy
        };
        let divisor = if pressure == Pressure::Short { THOROUGH_DIVISOR } else { NORMAL_DIVISOR };
        let garbage = self.garbage_bytes(divisor);

        let is_due = self.reclaim_policy.is_due(pressure, garbage);
        if is_due {
            // The disk reserve may be used only if the checkpoint is likely to free as much space
            // as it takes.
            let may_borrow = garbage > 0 && garbage >= handles.checkpoints.unwritten_bytes() / 2;
            self.reclaim(divisor, may_borrow).await?;
        }
        Ok(is_due)
    }

    /// Whether the disk is full, and even the smallest rewrite that would free space does not fit.
    /// If so, it logs a warning.
    pub(super) async fn is_stuck(&self) -> bool {
        let dead_files = self.dead_files(THOROUGH_DIVISOR);
        let Some(smallest) = dead_files.first() else { return false };
        if !self.handles.space.is_disk_full() {
            return false;
        }

        // The last rewrite may have failed although the free space seems to be enough.
        let bytes = smallest.live_bytes;
        let is_stuck =
            self.reclaim_policy.unreclaimed_bytes > 0 || self.check_space(bytes).await.is_err();
        if is_stuck {
            tracing::warn!(
                bytes,
                "cannot reclaim disk space: not enough free space to rewrite a data file. Enlarge \
                 the volume, or remove unrelated files (docs/runbooks/space-exceeded.md)"
            );
        }
        is_stuck
    }

    /// Serves Defragment: rewrites even data files with little garbage, and may use the disk
    /// reserve.
    pub(super) async fn defragment(&mut self) -> Result<(), StorageError> {
        self.handles.context.metrics.defrag_inflight.set(1);
        let done = self.reclaim(THOROUGH_DIVISOR, true).await;
        self.handles.context.metrics.defrag_inflight.set(0);
        done
    }

    /// The bytes that `reclaim` would free.
    fn garbage_bytes(&self, divisor: u64) -> u64 {
        let files = &self.handles.files;

        let (tombstones, _) = files.tombstone_blockers(divisor);
        self.dead_bytes(divisor)
            + tombstones
            + files.dead_in_log()
            + self.reclaim_policy.superseded_bytes
    }

    /// The bytes that rewriting all `dead_files` would free.
    fn dead_bytes(&self, divisor: u64) -> u64 {
        self.dead_files(divisor).iter().map(|meta| meta.bytes - meta.live_bytes).sum()
    }

    /// The data files of which more than `1 / divisor` is compacted records. Those that need the
    /// least space for a rewrite come first.
    fn dead_files(&self, divisor: u64) -> Vec<DataFileMeta> {
        let mut metas = self.handles.files.metas();
        metas.retain(|meta| meta.bytes - meta.live_bytes > meta.bytes / divisor);
        metas.sort_by_key(|meta| meta.live_bytes);
        metas
    }

    /// Frees garbage and records how much remains, to avoid futile retries. With `may_borrow`, it
    /// may use the disk reserve.
    async fn reclaim(&mut self, divisor: u64, may_borrow: bool) -> Result<(), StorageError> {
        // On a full disk or for Defragment, work longer between pauses, to finish sooner.
        self.burst = if divisor == NORMAL_DIVISOR { BURST } else { BUSY_BURST };
        let compacted_before = self.handles.state.read().store.compact_revision();
        let was_swept = self.handles.sweep_progress.is_done(compacted_before);

        let result = self.rewrite_garbage(divisor, may_borrow).await;

        // If a compaction ran meanwhile, some garbage is new, and deserves another attempt.
        let compacted = self.handles.state.read().store.compact_revision();
        let has_tried_all = was_swept && compacted == compacted_before;
        self.reclaim_policy.unreclaimed_bytes =
            if has_tried_all { self.garbage_bytes(divisor) } else { 0 };
        result
    }

    /// Takes a checkpoint, rewrites the data files that contain garbage, and deletes the superseded
    /// files.
    async fn rewrite_garbage(
        &mut self,
        divisor: u64,
        may_borrow: bool,
    ) -> Result<(), StorageError> {
        self.checkpoint_with_reserve(may_borrow).await?;
        self.evict().await?;
        let files = self.handles.files.clone();
        let index = self.index;

        // Dropping dead puts unblocks tombstones in newer files, which the second pass then drops.
        self.rewrite_dead_files(divisor, may_borrow).await?;
        let (_, blockers) = files.tombstone_blockers(divisor);
        self.rewrite_each(blockers, may_borrow).await?;
        self.rewrite_dead_files(divisor, may_borrow).await?;

        // Merging small files frees little, so it must not use the reserve.
        for _ in 0..CONSECUTIVE_REWRITES_MAX.get() {
            let Some(range) = self.next_rewrite() else { break };
            if !self.rewrite_with_reserve(range, false).await? {
                self.merge_small_files().await?;
                break;
            }
        }

        self.free_replaced(index, may_borrow).await
    }

    /// Rewrites each of the `dead_files`, starting with those that need the least space.
    async fn rewrite_dead_files(
        &mut self,
        divisor: u64,
        may_borrow: bool,
    ) -> Result<(), StorageError> {
        let ids = self.dead_files(divisor).iter().map(|meta| meta.id).collect();
        self.rewrite_each(ids, may_borrow).await
    }

    /// Rewrites the data files with these ids, one at a time.
    async fn rewrite_each(&mut self, ids: Vec<u64>, may_borrow: bool) -> Result<(), StorageError> {
        for id in ids {
            let metas = self.handles.files.metas();
            if let Some(position) = metas.iter().position(|meta| meta.id == id) {
                self.rewrite_with_reserve(position..position + 1, may_borrow).await?;
            }
        }
        Ok(())
    }

    /// Takes a checkpoint, unless the state is quarantined. If it does not fit and `may_borrow` is
    /// set, frees the disk reserve and tries once more.
    async fn checkpoint_with_reserve(&mut self, may_borrow: bool) -> Result<(), StorageError> {
        if self.handles.lifecycle.is_quarantined() {
            return Ok(());
        }
        match self.take().await {
            Err(StorageError::NoSpace { .. }) if may_borrow => {
                self.borrow_reserve().await?;
                self.take().await
            }
            done => done,
        }
    }

    /// Rewrites the given data files, first freeing disk space if necessary. Returns `false` if the
    /// files were not rewritten.
    async fn rewrite_with_reserve(
        &mut self,
        range: Range<usize>,
        may_borrow: bool,
    ) -> Result<bool, StorageError> {
        let files = self.handles.files.clone();
        let metas = &files.metas()[range.clone()];
        let is_corrupt = metas.iter().any(|meta| files.corruption.is_corrupt(meta.id));
        if is_corrupt || self.handles.lifecycle.is_quarantined() {
            return Ok(false);
        }

        // To make space, first delete the files that earlier rewrites have replaced. The reserve is
        // the last resort.
        let bytes = metas.iter().map(|meta| meta.live_bytes).sum();
        if self.check_space(bytes).await.is_err() {
            // Index 0: take checkpoints only to free data files, not to release the WAL.
            self.free_replaced(0, may_borrow).await?;
            if may_borrow {
                self.borrow_for(bytes).await?;
            }
        }
        let is_rewritten = self.try_rewrite(range).await?;

        // A long series of rewrites must not starve regular checkpoints.
        if self.is_due() {
            self.checkpoint_with_reserve(may_borrow).await?;
            self.evict().await?;
        }
        Ok(is_rewritten)
    }

    /// Takes checkpoints until no retained checkpoint depends on a superseded data file or on the
    /// WAL up to `index`, then waits for that disk space to be freed.
    async fn free_replaced(&mut self, index: Index, may_borrow: bool) -> Result<(), StorageError> {
        // Two checkpoints are kept, so it can take two new ones to free a file.
        if self.rewritten {
            self.checkpoint_with_reserve(may_borrow).await?;
        }
        if self.reclaim_policy.superseded_bytes > 0 || self.reclaim_policy.releasable < index {
            self.checkpoint_with_reserve(may_borrow).await?;
        }

        let handles = &self.handles;
        let removed =
            hint_file::remove_others(&*handles.disk, &self.dir, &handles.files.ids(), false).await;
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove a hint file");
        }

        let oldest_needed = handles.peers.transfers.oldest_index().unwrap_or(Index::MAX);
        self.await_released(self.reclaim_policy.releasable.min(oldest_needed)).await
    }

    /// Waits until the space of the log up to this index is free, or a snapshot is offered.
    async fn await_released(&self, up_to: Index) -> Result<(), StorageError> {
        let handles = &self.handles;
        tokio::select! {
            biased;
            _ = handles.space.log_released.wait_for(|released| *released >= up_to) => {}
            // Time out in case the WAL's disk has stalled.
            () = handles.context.clock.sleep(handles.context.settings.election_timeout) => {}
        }

        // A file system may take seconds to free the space, and a member that needs a snapshot
        // serves no client meanwhile. The installer waits for the space itself if it needs it.
        let is_needed = handles.space.lacks_space();
        let offered = handles.checkpoints.has_offer.wait_for(|has_offer| *has_offer);
        tokio::select! {
            biased;
            freed = self.await_freed() => freed,
            _ = offered, if !is_needed => Ok(()),
        }
    }

    /// Waits until the file system has freed the space of deleted files.
    async fn await_freed(&self) -> Result<(), StorageError> {
        let freed = self.handles.disk.await_freed(&self.dir).await;
        freed.map_err(|error| StorageError::io(&self.dir, "opening", error))
    }

    /// Deletes the reserve file, and waits until its space is free.
    async fn borrow_reserve(&self) -> Result<(), StorageError> {
        if self.handles.space.lend_reserve().await {
            tracing::warn!("disk is full; released the disk reserve");
        }
        self.await_freed().await
    }

    /// Releases the disk reserve if doing so is both necessary and sufficient to fit `bytes`.
    async fn borrow_for(&self, bytes: u64) -> Result<(), StorageError> {
        // `rest` is what would still have to fit in the free space after the reserve is released.
        let rest = bytes.saturating_sub(self.handles.space.lendable_bytes().await);
        if self.check_space(bytes).await.is_err() && self.check_space(rest).await.is_ok() {
            self.borrow_reserve().await?;
        }
        Ok(())
    }

    /// Returns `NoSpace` if `bytes` of new files can't fit. Trying anyway would take the last free
    /// space away from the log.
    pub(super) async fn check_space(&self, bytes: u64) -> Result<(), StorageError> {
        let disk = &self.handles.disk;
        match disk.free_bytes(&self.dir).await {
            Ok(free) if free < bytes.saturating_sub(disk.privileged_bytes(&self.dir).await) => {
                Err(StorageError::NoSpace { path: self.dir.clone() })
            }
            // If the free space is unknown, attempt the writes anyway.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Removes the unused data files that a failed job or a snapshot transfer may have left.
    pub(super) async fn remove_leftovers(&self) -> Result<(), StorageError> {
        // If the manifests are damaged, every data file looks like a leftover.
        if self.handles.quarantine.reason_to_set_aside().is_some() {
            return Ok(());
        }

        if self.reclaim_policy.has_leftovers.load(Ordering::Relaxed) {
            let is_sending = self.handles.peers.transfers.count() > 0;
            self.handles.files.close_unneeded();
            remove_leftovers(&*self.disk(), &self.dir, &self.files_in_use()).await?;
            // The files of a checkpoint that is being sent were kept, so check again later.
            self.reclaim_policy.has_leftovers.store(is_sending, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Checks that a snapshot of size `bytes` fits alongside this member's data, using the reserve
    /// if necessary. The member's data is never deleted to make room.
    pub(super) async fn make_space_for(&self, bytes: u64) -> Result<(), StorageError> {
        // Remove files left by an earlier attempt, and record that this attempt may leave some too.
        self.remove_leftovers().await?;
        self.reclaim_policy.expect_leftovers();

        if self.check_space(bytes).await.is_err() {
            self.await_freed().await?;
            self.borrow_for(bytes).await?;
        }
        self.check_second_copy(bytes).await
    }

    /// Like `check_space`, but for a snapshot or repaired file. On failure, reports the required
    /// space to the operator.
    pub(super) async fn check_second_copy(&self, needed_bytes: u64) -> Result<(), StorageError> {
        let checked = self.check_space(needed_bytes).await;
        if checked.is_err() {
            let free_bytes = self.handles.disk.free_bytes(&self.dir).await.unwrap_or(0);
            tracing::warn!(
                needed_bytes,
                free_bytes,
                dir = %self.dir.display(),
                "not enough disk space for a second copy of the data; waiting for free space"
            );
        }
        checked
    }
}
