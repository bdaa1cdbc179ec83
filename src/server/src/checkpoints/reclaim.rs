//! Frees disk space without waiting for writes to make a checkpoint due.
//!
//! Compacted records take space in the log, in data files, and in the data files that only the
//! older checkpoint names. To reclaim it, the member takes a checkpoint, rewrites data files, and
//! takes checkpoints until both kept ones name only the new files. It does that when
//!
//! - an operator calls Defragment,
//! - the disk becomes full, or has garbage while it is full,
//! - only the garbage keeps its checkpoint from fitting on another member, or
//! - there is much garbage, and no checkpoint was due for a while.

use super::checkpointer::{BUSY_BURST, Checkpointer, REWRITES_IN_A_ROW};
use crate::data_files::hint_file;
use crate::member::Event;
use detcd_env::{BURST, Threshold};
use detcd_proto::raftpb::{InfoResponse, Member};
use detcd_raft::{Index, NodeId, majority};
use detcd_storage::StorageError;
use detcd_storage::checkpoint::{remove_data_files, remove_leftovers};
use detcd_storage::data_file::DataFileMeta;
use futures::future::join_all;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time between two looks at the garbage.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Less garbage waits for the next checkpoint that is due. Until then the log can still replace a
/// corrupt newest data file.
const GARBAGE_BYTES_MIN: Threshold = Threshold::new("reclaim/garbage-bytes-min", 4 << 20, 256);
/// A data file is rewritten if more than one part in so many is dead: as a rule, and if space is
/// short or was asked for.
const USUAL_PART: u64 = 2;
const THOROUGH_PART: u64 = 32;
/// After so many snapshots that did not fit, the member's own state makes way. The log and
/// the vote stay, as when its checkpoints are corrupt.
const REFUSALS_MAX: u32 = 2;

impl Checkpointer {
    /// Reclaims space if the garbage or the disk calls for it. Returns whether it tried.
    pub(super) async fn reclaim_if_due(&mut self) -> Result<bool, StorageError> {
        let handles = self.handles.clone();
        let compacted = handles.state.read().store.compact_revision();
        if !handles.removal.is_done(compacted) {
            return Ok(false);
        }
        let (wanted, metas) = (handles.checkpoints.take_wanted_bytes(), handles.files.metas());
        let bytes: u64 = metas.iter().map(|meta| meta.bytes).sum();
        if wanted > 0 && (bytes - self.dead_bytes(THOROUGH_PART)..bytes).contains(&wanted) {
            return self.reclaim(THOROUGH_PART, false).await.map(|()| true);
        }
        let is_short = handles.space.is_disk_full() || self.reclaiming.lacks_space;
        let was_short = std::mem::replace(&mut self.reclaiming.was_short, is_short);
        let part = if is_short { THOROUGH_PART } else { USUAL_PART };
        let garbage = self.garbage_bytes(part);
        let new = garbage.saturating_sub(self.reclaiming.left_bytes);
        let is_due = match is_short {
            true => new > 0 || !was_short,
            false => {
                let is_quiet = handles.clock.now() - self.begun.0 >= INTERVAL;
                is_quiet
                    && (if was_short { garbage } else { new }) >= GARBAGE_BYTES_MIN.get() as u64
            }
        };
        if is_due {
            // The reserve is not for a checkpoint that takes more space than it frees.
            let frees = garbage > 0 && garbage >= handles.checkpoints.unwritten_bytes() / 2;
            self.reclaim(part, frees).await?;
        }
        Ok(is_due)
    }

    /// Whether the disk stays full with garbage whose rewrite does not fit. That is logged.
    pub(super) fn is_stuck(&self) -> bool {
        let smallest = self.dead_files(THOROUGH_PART).first().map(|meta| meta.live_bytes);
        // A rewrite may fail although the free space seems to be enough.
        let fails = |bytes| self.reclaiming.left_bytes > 0 || self.check_space(bytes).is_err();
        let needed = smallest.filter(|bytes| self.handles.space.is_disk_full() && fails(*bytes));
        needed
            .inspect(|bytes| {
                tracing::warn!(bytes, "a rewrite that would free space needs so much first")
            })
            .is_some()
    }

    /// Whether the disk stays full unless another member sends a smaller state.
    pub(super) fn needs_smaller_state(&self) -> bool {
        let space = &self.handles.space;
        let keeps_garbage = self.reclaiming.left_bytes > self.file_bytes() / 8;
        space.has_write_failed() || (space.is_disk_full() && keeps_garbage)
    }

    /// Reclaims all that is worth a rewrite, for an operator.
    pub(super) async fn defragment(&mut self) -> Result<(), StorageError> {
        self.handles.metrics.defrag_inflight.set(1);
        let done = self.reclaim(THOROUGH_PART, true).await;
        self.handles.metrics.defrag_inflight.set(0);
        done
    }

    /// The bytes that `reclaim` would free.
    fn garbage_bytes(&self, part: u64) -> u64 {
        let files = &self.handles.files;

        let tombstones = files.behind_tombstones(part).map_or(0, |(_, bytes)| bytes);
        self.dead_bytes(part) + tombstones + files.dead_in_log() + self.reclaiming.superseded_bytes
    }

    fn dead_bytes(&self, part: u64) -> u64 {
        self.dead_files(part).iter().map(|meta| meta.bytes - meta.live_bytes).sum()
    }

    /// The data files of which more than `1 / part` is dead. Those that need the least space for a
    /// rewrite come first.
    fn dead_files(&self, part: u64) -> Vec<DataFileMeta> {
        let mut metas = self.handles.files.metas();
        metas.retain(|meta| meta.bytes - meta.live_bytes > meta.bytes / part);
        metas.sort_by_key(|meta| meta.live_bytes);
        metas
    }

    async fn reclaim(&mut self, part: u64, may_borrow: bool) -> Result<(), StorageError> {
        self.burst = if part == USUAL_PART { BURST } else { BUSY_BURST };
        let handles = self.handles.clone();
        let compacted = || handles.state.read().store.compact_revision();
        let swept = Some(compacted()).filter(|revision| handles.removal.is_done(*revision));
        let done = self.rewrite_garbage(part, may_borrow).await;
        // The garbage of a compaction that came meanwhile has not been tried.
        self.reclaiming.left_bytes =
            if swept == Some(compacted()) { self.garbage_bytes(part) } else { 0 };
        done
    }

    async fn rewrite_garbage(&mut self, part: u64, may_borrow: bool) -> Result<(), StorageError> {
        self.take_borrowing(may_borrow).await?;
        let evicted = self.evict().await;
        self.is_whole(evicted)?;
        let (files, index) = (self.handles.files.clone(), self.index);
        for dead in self.dead_files(part) {
            if let Some(at) = files.metas().iter().position(|meta| meta.id == dead.id) {
                self.rewrite_borrowing(at..at + 1, may_borrow).await?;
            }
        }
        if let Some((range, _)) = files.behind_tombstones(part) {
            self.rewrite_borrowing(range, may_borrow).await?;
        }
        for _ in 0..REWRITES_IN_A_ROW.get() {
            let Some(range) = self.next_rewrite() else { break };
            if !self.rewrite_borrowing(range, false).await? {
                break;
            }
        }
        self.free_replaced(index, may_borrow).await
    }

    /// Takes a checkpoint, with the reserve if it does not fit otherwise.
    async fn take_borrowing(&mut self, may_borrow: bool) -> Result<(), StorageError> {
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

    /// Rewrites data files, with the space of earlier rewrites and then with the reserve if they do
    /// not fit otherwise. Returns false if they are left as they are.
    async fn rewrite_borrowing(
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
        let bytes = metas.iter().map(|meta| meta.live_bytes).sum();
        if self.check_space(bytes).is_err() {
            self.free_replaced(0, may_borrow).await?;
            if may_borrow {
                self.borrow_for(bytes).await?;
            }
        }
        let rewritten = self.rewrite(range).await;
        let is_rewritten = self.is_rewritten(rewritten)?;
        if self.is_due() {
            self.take_borrowing(may_borrow).await?;
            let evicted = self.evict().await;
            self.is_whole(evicted)?;
        }
        Ok(is_rewritten)
    }

    /// Takes checkpoints until no kept one needs a replaced data file or the log up to `index`, and
    /// waits until their space is free.
    async fn free_replaced(&mut self, index: Index, may_borrow: bool) -> Result<(), StorageError> {
        if self.rewritten {
            self.take_borrowing(may_borrow).await?;
        }
        if self.reclaiming.superseded_bytes > 0 || self.reclaiming.releasable < index {
            self.take_borrowing(may_borrow).await?;
        }
        let handles = &self.handles;
        let hints =
            hint_file::remove_others(&*handles.disk, &self.dir, &handles.files.ids(), false).await;
        hints.unwrap_or_else(|error| tracing::warn!(%error, "cannot remove a hint file"));
        let needed = handles.peers.transfers.oldest_index().unwrap_or(Index::MAX);
        self.await_released(self.reclaiming.releasable.min(needed)).await
    }

    /// Waits until the space of the log up to this index is free.
    async fn await_released(&self, up_to: Index) -> Result<(), StorageError> {
        let handles = &self.handles;
        tokio::select! {
            biased;
            _ = handles.space.log_released.wait_for(|released| *released >= up_to) => {}
            // The disk of the log may stall.
            () = handles.clock.sleep(handles.settings.election_timeout) => {}
        }
        self.await_freed().await
    }

    async fn await_freed(&self) -> Result<(), StorageError> {
        let freed = self.handles.disk.await_freed(&self.dir).await;
        freed.map_err(|error| StorageError::io(&self.dir, "opening", error))
    }

    async fn borrow_reserve(&self) -> Result<(), StorageError> {
        if self.handles.space.lend_reserve() {
            tracing::warn!("the disk is full: freed the reserve to make space");
        }
        self.await_freed().await
    }

    /// Borrows the reserve if `bytes` fit only with it.
    async fn borrow_for(&self, bytes: u64) -> Result<(), StorageError> {
        let rest = bytes.saturating_sub(self.handles.space.lendable_bytes());
        if self.check_space(bytes).is_err() && self.check_space(rest).is_ok() {
            self.borrow_reserve().await?;
        }
        Ok(())
    }

    /// Refuses to begin files of so many bytes if they can't fit. They would only take the last
    /// space from the log.
    pub(super) fn check_space(&self, bytes: u64) -> Result<(), StorageError> {
        let disk = &self.handles.disk;
        match disk.free_bytes(&self.dir) {
            Ok(free) if free < bytes.saturating_sub(disk.privileged_bytes(&self.dir)) => {
                Err(StorageError::NoSpace { path: self.dir.clone() })
            }
            // If the free space is unknown, the writes will tell.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Removes the data files that nothing needs, if there may be any.
    pub(super) async fn remove_leftovers(&self) -> Result<(), StorageError> {
        if self.reclaiming.has_leftovers.load(Ordering::Relaxed) {
            let is_sending = self.handles.peers.transfers.count() > 0;
            self.handles.files.close_others();
            remove_leftovers(&*self.disk(), &self.dir, &self.in_use()).await?;
            self.reclaiming.has_leftovers.store(is_sending, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Makes space for a snapshot of so many bytes, whose transfer begins. Apply stops at
    /// `index_min`, if it is held.
    pub(super) async fn make_space_for(
        &self,
        bytes: u64,
        index_min: Index,
    ) -> Result<(), StorageError> {
        self.reclaiming.expect_leftovers();
        self.remove_leftovers().await?;
        self.reclaiming.expect_leftovers();
        let handles = &self.handles;
        handles.space.hold_log(false);
        let free = handles.disk.free_bytes(&self.dir).unwrap_or(0);
        let refused = self.reclaiming.snapshot_bytes.swap(bytes, Ordering::Relaxed);
        let before = self.reclaiming.free_bytes.swap(free, Ordering::Relaxed);
        // If there is more space or less data than at the last refusal, that is tried first.
        let has_eased = free.saturating_sub(before).max(refused.saturating_sub(bytes)) > bytes / 8;
        if self.reclaiming.refusals >= REFUSALS_MAX && !has_eased && self.fits_instead(bytes) {
            self.give_up_state(bytes, index_min).await;
        }
        let must_free = self.must_free();
        handles.space.hold_log(must_free);
        if !must_free && self.check_space(bytes).is_ok() {
            return Ok(());
        }
        // The checkpoints of a member without a state are useless, and another member has one.
        if handles.state.read().is_lost() {
            remove_data_files(&*self.disk(), &self.dir, &[], &self.in_use()).await?;
        }
        self.await_freed().await?;
        self.borrow_for(bytes).await?;
        self.check_space(bytes)
    }

    /// Whether all that this member has must make way for a snapshot. Until one is refused, even
    /// corrupt files stay: they may have to be salvaged.
    fn must_free(&self) -> bool {
        self.handles.state.read().is_lost() && self.reclaiming.refusals > 0
    }

    /// Releases the log of a member without a state, if the last snapshot would fit then. Such a
    /// member takes no checkpoint, so the space that its log takes would never come back. Otherwise
    /// the log stays, because only a full log limits the entries that it keeps in memory.
    ///
    /// Only committed entries go that a majority has applied without this member. Its last entry
    /// stays, so it votes as before.
    pub(super) async fn release_log_for_snapshot(&mut self) -> Result<(), StorageError> {
        let bytes = self.reclaiming.snapshot_bytes.load(Ordering::Relaxed);
        if !self.must_free() || self.handles.space.releasable_bytes() == 0 || !self.could_fit(bytes)
        {
            return Ok(());
        }
        let Some(kept) = self.kept_by_majority().await else { return Ok(()) };
        // A start must not find a checkpoint that the log does not continue.
        remove_data_files(&*self.disk(), &self.dir, &[], &self.in_use()).await?;
        let releasable = kept.min(self.handles.status.view().commit);
        self.reclaiming.index_min = self.reclaiming.index_min.max(releasable);
        let released = Event::Checkpointed { index: self.index, releasable };
        let _stopping = self.handles.inbox.send(released).await;
        self.await_released(releasable).await
    }

    /// The most bytes of a snapshot that this member could make space for. `None` if that is not
    /// known, or none was refused.
    pub(super) fn space_for_snapshot(&self) -> Option<u64> {
        let free = self.handles.disk.free_bytes(&self.dir).ok();
        let own = self.handles.space.lendable_bytes() + self.own_bytes();
        free.filter(|_| self.reclaiming.refusals > 0).map(|free| free.saturating_add(own))
    }

    /// The space that giving up the state would free: that of the data files and the log.
    fn own_bytes(&self) -> u64 {
        self.file_bytes() + self.handles.space.releasable_bytes()
    }

    /// Whether the free space, the reserve and `own_bytes` together hold so many bytes.
    fn could_fit(&self, bytes: u64) -> bool {
        let rest = bytes.saturating_sub(self.handles.space.lendable_bytes() + self.own_bytes());
        self.check_space(rest).is_ok()
    }

    /// Whether this member has a state, and so many bytes would fit in its place.
    fn fits_instead(&self, bytes: u64) -> bool {
        let own = self.own_bytes();
        // With a quota, or on btrfs, writes fail although the disk reports free space.
        let is_short = self.check_space(2 * bytes).is_err();
        let has_state = own > 0 && !self.handles.state.read().is_lost();
        has_state && (own >= bytes || (is_short && self.could_fit(bytes)))
    }

    /// Stops using this member's state, if a majority keeps what its data files hold.
    ///
    /// Disks of one size become full together. Each member shows its intention before it asks the
    /// others, so of two that ask at once, at least one sees that of the other.
    async fn give_up_state(&self, bytes: u64, index_min: Index) {
        let handles = &self.handles;
        handles.checkpoints.may_give_up.set(true);
        let kept = self.kept_by_majority().await;
        if kept.is_some_and(|kept| kept >= handles.status.view().applied.max(index_min)) {
            tracing::warn!(
                bytes,
                "a snapshot fits only in the place of this member's state: quarantined until it \
                 is installed"
            );
            handles.quarantine.give_up_for_space();
            handles.files.give_up();
        } else {
            tracing::warn!(
                bytes,
                "this member keeps its state in the way of a snapshot, because no majority has \
                 it without this member: start the others, or free some space"
            );
        }
        handles.checkpoints.may_give_up.set(false);
    }

    /// The last entry that the states of a majority of the voters hold, without this member's.
    /// `None` if too few of them tell of an intact state, which is always so with two voters.
    async fn kept_by_majority(&self) -> Option<Index> {
        let handles = &self.handles;
        let known = handles.state.read().members.voters();
        let mut infos = self.intact_states(known.clone()).await;
        // A member that lacks space may have missed changes of the membership.
        let mut voters = infos.iter().max_by_key(|info| info.applied)?.members.clone();
        voters.retain(|member| !member.is_learner);
        let mut unknown = Vec::new();
        for Member { id, peer_urls, .. } in &voters {
            if !known.contains(id) && !handles.state.read().members.is_removed(*id) {
                handles.peers.set(*id, peer_urls);
                unknown.push(*id);
            }
        }
        infos.extend(self.intact_states(unknown).await);
        infos.retain(|info| voters.iter().any(|voter| voter.id == info.member_id));
        infos.sort_by_key(|info| info.applied);
        infos.iter().nth_back(majority(voters.len()) - 1).map(|info| info.applied)
    }

    /// The responses of those other members among `ids` that have an intact state.
    async fn intact_states(&self, ids: Vec<NodeId>) -> Vec<InfoResponse> {
        let others = ids.into_iter().filter(|id| *id != self.handles.settings.member_id);
        let infos = join_all(others.map(|id| self.handles.peers.info(id))).await;
        infos.into_iter().flatten().flatten().filter(|info| !info.is_state_in_doubt).collect()
    }

    /// The length of the data files of both checkpoints.
    pub(super) fn file_bytes(&self) -> u64 {
        let current: u64 = self.handles.files.metas().iter().map(|meta| meta.bytes).sum();
        if current == 0 { 0 } else { current + self.reclaiming.superseded_bytes }
    }
}
