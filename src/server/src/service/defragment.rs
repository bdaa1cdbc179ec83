//! The Defragment RPC, which reclaims the disk space of all compacted data before returning. The
//! member keeps serving other requests in the meantime.

use crate::consensus::Consensus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::pacing::CheckpointSchedule;
use crate::state::{State, SweepProgress};
use detcd_proto::{Error, Result};
use std::sync::Arc;

/// Handles Defragment requests. `checkpoints/reclaim` does the work.
pub(crate) struct Defragmenter {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) checkpoints: Arc<CheckpointSchedule>,
    pub(crate) consensus: Arc<Consensus>,
}

impl Defragmenter {
    /// Waits for the latest compaction, then reclaims the disk space of the records it removed.
    ///
    /// # Errors
    /// Returns `NoSpace` if no checkpoint fits or the disk remains full of garbage. Also fails if
    /// the member stops serving.
    pub(crate) async fn run(&self) -> Result<()> {
        let started_at = self.context.clock.now();
        let work = async {
            self.await_compaction().await;
            self.checkpoints.reclaim().await
        };
        let had_space = tokio::select! {
            biased;
            had_space = work => had_space,
            error = self.lifecycle.closing() => return Err(error),
        };

        let took = (self.context.clock.now() - started_at).as_secs_f64();
        self.context.metrics.backend_defrag_duration_seconds.observe(took);
        if had_space { Ok(()) } else { Err(Error::NoSpace) }
    }

    /// Waits until the cluster's latest compaction has removed its records from memory.
    async fn await_compaction(&self) {
        // Catch up to learn of that compaction. Without a quorum, continue with the local state.
        tokio::select! {
            biased;
            _caught_up = self.consensus.linearizable_barrier() => {}
            () = self.context.clock.sleep(self.context.settings.election_timeout) => {}
        }

        // Wait indefinitely while records are being removed. The request timeout applies only if a
        // reader or a backup blocks the removal.
        let compacted = self.state.read().store.compact_revision();
        let until = self.context.clock.now() + self.context.settings.request_timeout();
        while self.context.clock.now() < until || !self.is_sweep_blocked() {
            tokio::select! {
                biased;
                () = self.sweep_progress.wait_done(compacted) => return,
                () = self.context.clock.sleep(self.context.settings.election_timeout) => {}
            }
        }
    }

    /// Whether a reader or a backup still needs compacted records.
    fn is_sweep_blocked(&self) -> bool {
        self.sweep_progress.pins() > 0 || self.state.read().store.is_sweep_blocked()
    }
}
