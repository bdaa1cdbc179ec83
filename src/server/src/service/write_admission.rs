//! Backpressure for writes. Before it is proposed, a write may wait for memory, a late checkpoint,
//! and the fair queue.
//!
//! Most writes do not wait at all, so each wait is boxed to keep the write's future small.

use super::trusted_state::TrustedState;
use super::write_memory;
use crate::admission::{Permit, QueueSlot, WRITE_COST_MIN, WorkKind};
use crate::consensus::{PendingTable, RaftStatus};
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::pacing::CheckpointSchedule;
use crate::space::Space;
use detcd_env::DiskMonitor;
use detcd_proto::{Error, Result};
use detcd_state::apply::operations;
use detcd_state::apply::request::Op;
use std::sync::Arc;

/// Delays writes until this member can accept them.
pub(crate) struct WriteAdmission {
    pub(crate) context: Arc<Context>,
    pub(crate) trusted: TrustedState,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) pending: Arc<PendingTable>,
    pub(crate) space: Arc<Space>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) disk_monitor: Option<Arc<DiskMonitor>>,
}

impl WriteAdmission {
    /// Waits until `op` may be proposed. Returns its turn in the fair queue, which must be held
    /// until `op` is applied. The caller must already be authorized, because an error may reveal
    /// the size of the keys involved.
    ///
    /// # Errors
    /// Fails like [`write_memory::reserve`], or with `NoLeader` or `Timeout` if the write has to
    /// wait and the log or the disk has stalled.
    pub(crate) async fn admit(&self, permit: &Permit, op: &Op) -> Result<QueueSlot> {
        let mut apply_bytes = 0;
        if write_memory::may_need_memory(op) && !permit.is_internal() {
            apply_bytes = Box::pin(write_memory::reserve(&self.trusted, permit, op)).await?;
        }

        // The bytes that the write adds to the store. This can exceed the request size, because a
        // small put with `ignore_value` copies a potentially large value. A deletion adds nothing.
        let quota_bytes = operations::of(op).cost.bytes() as usize;
        let added_bytes = if quota_bytes > 0 { quota_bytes + apply_bytes } else { 0 };
        let queue_bytes = op.encoded_len().max(added_bytes).max(WRITE_COST_MIN);

        loop {
            if self.is_checkpoint_late(added_bytes) {
                Box::pin(self.await_checkpoint(added_bytes)).await?;
            }

            let mut queue_slot = permit.queue(WorkKind::Write, queue_bytes);
            if queue_slot.is_ready() {
                return Ok(queue_slot);
            }
            Box::pin(self.await_slot(&mut queue_slot)).await?;

            // Earlier writes in the queue may have used up the checkpoint headroom. If so, leave
            // the queue to avoid blocking smaller writes.
            if !self.is_checkpoint_late(added_bytes) {
                return Ok(queue_slot);
            }
        }
    }

    /// Whether a write that adds this many bytes to the store must wait for a checkpoint. A member
    /// with a full disk or a corrupt state can't take one, so waiting would not help.
    #[inline]
    fn is_checkpoint_late(&self, added_bytes: usize) -> bool {
        let memory = self.context.settings.limits.memory();
        let pending_bytes = self.pending.lock().bytes();
        added_bytes > 0
            && self.checkpoints.is_late_for(added_bytes, pending_bytes, memory)
            && !self.space.is_disk_full()
            && !self.lifecycle.is_quarantined()
    }

    /// Delays a write until checkpoints have caught up.
    async fn await_checkpoint(&self, added_bytes: usize) -> Result<()> {
        while self.is_checkpoint_late(added_bytes) {
            self.lifecycle.check_running()?;
            self.check_log_advances()?;
            self.check_disk_responds()?;
            let next = self.checkpoints.wait_for(self.checkpoints.newest() + 1);
            self.context.clock.within(self.context.settings.election_timeout, next).await;
        }
        Ok(())
    }

    /// Waits until the fair queue lets a write begin. After each request timeout, it fails if there
    /// is no leader, or the log or the disk has stalled.
    async fn await_slot(&self, queue_slot: &mut QueueSlot) -> Result<()> {
        let timeout = self.context.settings.request_timeout();
        while self.context.clock.within(timeout, queue_slot.ready()).await.is_none() {
            if !self.status.has_leader() {
                return Err(Error::NoLeader);
            }
            self.check_log_advances()?;
            self.check_disk_responds()?;
        }

        // The slot may be free only because the writes ahead of this one have timed out.
        self.check_log_advances()
    }

    /// Fails if a disk operation has been pending for a whole request timeout. The other members
    /// may still commit, but this one can then neither apply entries nor finish a checkpoint.
    fn check_disk_responds(&self) -> Result<()> {
        let oldest = self.disk_monitor.as_ref().and_then(|monitor| monitor.oldest());
        let timeout = self.context.settings.request_timeout();
        if oldest.is_some_and(|operation| operation.age >= timeout) {
            return Err(Error::Timeout);
        }
        Ok(())
    }

    /// Fails if entries have been waiting for a whole request timeout and none was committed. A
    /// write may wait longer than that in a busy queue, but not in one that cannot move.
    fn check_log_advances(&self) -> Result<()> {
        let view = self.status.view();
        let stalls_at = view.committed_at + self.context.settings.request_timeout();
        if view.commit < view.last_index && self.context.clock.now() >= stalls_at {
            return Err(Error::Timeout);
        }
        Ok(())
    }
}
