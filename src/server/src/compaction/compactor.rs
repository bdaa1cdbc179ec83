//! Removes compacted records from memory.

use crate::context::Context;
use crate::data_files::table::DataFileTable;
use crate::state::{Records, SweepProgress, Writer};
use detcd_env::Threshold;
use detcd_env::{MonotonicTime, Pacer};
use std::sync::Arc;
use std::time::Duration;

/// The maximum records removed per acquisition of the state lock, which takes a few tenths of a
/// millisecond.
const STEP_RECORDS: Threshold = Threshold::new("compactor/step-records", 250, 1);
/// The work time between pauses. A compaction hashes every record, and even with ten million it
/// must finish well before Kubernetes requests the next one.
const BURST: Duration = Duration::from_millis(1);
/// How long to wait before the next try while a reader still needs an earlier revision.
const READER_PAUSE: Duration = Duration::from_millis(10);

/// The result of removing one batch of compacted records.
struct SweptBatch {
    has_more: bool,
    /// Whether a reader has pinned the next records to be removed.
    is_blocked: bool,
    compact_revision: i64,
}

/// The task that removes compacted records.
pub(crate) struct Compactor {
    pub(crate) context: Arc<Context>,
    pub(crate) records: Writer<Records>,
    pub(crate) sweep_progress: Arc<SweepProgress>,
    pub(crate) files: Arc<DataFileTable>,
}

impl Compactor {
    /// Removes the compacted records after each compaction; runs until the server stops.
    pub(crate) async fn run(self) {
        loop {
            self.sweep_progress.notified().await;
            let started_at = self.context.clock.now();
            let revision = self.sweep().await;

            // Installing a snapshot also wakes this task, but is not a compaction.
            if !self.sweep_progress.is_done(revision) {
                self.report_finished(revision, started_at);
            }
            self.sweep_progress.mark_done(revision);
        }
    }

    fn report_finished(&self, revision: i64, started_at: MonotonicTime) {
        // etcd logs the same message.
        tracing::info!("compact-revision" = revision, "finished scheduled compaction");

        let metrics = &self.context.metrics;
        metrics.mvcc_db_compaction_total_duration_milliseconds.observe(self.ms_since(started_at));
        let wall_secs = self.context.clock.wall().as_secs();
        metrics.mvcc_db_compaction_last.set(i64::try_from(wall_secs).unwrap_or(i64::MAX));
    }

    /// Removes all compacted records in bounded steps, between which the other tasks run. Returns
    /// the compact revision that it has reached.
    async fn sweep(&self) -> i64 {
        let mut pacer = Pacer::with_bursts(self.context.clock.clone(), BURST);
        loop {
            self.sweep_progress.unpinned().await;
            let Some(step) = self.step() else { continue };
            if !step.has_more {
                return step.compact_revision;
            }

            if step.is_blocked {
                self.context.clock.sleep(READER_PAUSE).await;
            }
            pacer.pause().await;
        }
    }

    /// Removes some records under the state lock. Returns `None` if a reader on another thread has
    /// pinned the records first.
    fn step(&self) -> Option<SweptBatch> {
        let started_at = self.context.clock.now();
        let mut state = self.records.write();
        if self.sweep_progress.pins() > 0 {
            return None;
        }

        let (has_more, swept) = state.compact_step(STEP_RECORDS.get());
        let count = swept.len() as u64;
        self.files.count_swept(swept, state.store.swept_revision());

        self.context.metrics.mvcc_db_compaction_keys_total.inc_by(count);
        let took_ms = self.ms_since(started_at);
        self.context.metrics.mvcc_db_compaction_pause_duration_milliseconds.observe(took_ms);
        Some(SweptBatch {
            has_more,
            is_blocked: state.store.is_sweep_blocked(),
            compact_revision: state.store.compact_revision(),
        })
    }

    fn ms_since(&self, start: MonotonicTime) -> f64 {
        (self.context.clock.now() - start).as_secs_f64() * 1000.0
    }
}
