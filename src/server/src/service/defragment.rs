//! Defragment: frees the disk space of everything that is compacted, before it returns. The member
//! serves all other calls meanwhile.

use crate::consensus::Consensus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::pacing::Checkpointing;
use crate::state::{Removal, State};
use detcd_proto::{Error, Result};
use std::sync::Arc;

/// Serves the call Defragment. `checkpoints/reclaim` does the work.
pub(crate) struct Defragmenter {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) removal: Arc<Removal>,
    pub(crate) checkpoints: Arc<Checkpointing>,
    pub(crate) consensus: Arc<Consensus>,
}

impl Defragmenter {
    /// Waits for the last compaction, and then frees the disk space of what it has removed.
    ///
    /// # Errors
    /// `NoSpace` if no checkpoint fits, or the disk stays full with garbage. Another one if the
    /// member stops serving.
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

    /// Waits until the records of the cluster's last compaction are out of memory.
    async fn await_compaction(&self) {
        // Catch up, to learn of that compaction. Without a quorum, go on with the local state.
        tokio::select! {
            biased;
            _caught_up = self.consensus.linearizable_barrier() => {}
            () = self.context.clock.sleep(self.context.settings.election_timeout) => {}
        }

        // Wait without a limit while records are being removed. Give up after the request timeout
        // only if a reader or a backup blocks the removal.
        let compacted = self.state.read().store.compact_revision();
        let until = self.context.clock.now() + self.context.settings.request_timeout();
        while self.context.clock.now() < until || !self.is_removal_blocked() {
            tokio::select! {
                biased;
                () = self.removal.wait_done(compacted) => return,
                () = self.context.clock.sleep(self.context.settings.election_timeout) => {}
            }
        }
    }

    /// Whether a reader or a backup still needs compacted records.
    fn is_removal_blocked(&self) -> bool {
        self.removal.pins() > 0 || self.state.read().store.is_sweep_held()
    }
}
