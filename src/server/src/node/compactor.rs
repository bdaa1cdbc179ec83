//! Removes compacted records from memory.

use crate::data_files::table::DataFileTable;
use crate::member::{Records, Removal, Writer};
use crate::metrics::Metrics;
use detcd_env::Threshold;
use detcd_env::{Clock, Pace};
use std::sync::Arc;
use std::time::Duration;

/// The task that removes compacted records.
pub(crate) struct Compactor {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) records: Writer<Records>,
    pub(crate) removal: Arc<Removal>,
    pub(crate) files: Arc<DataFileTable>,
}

impl Compactor {
    /// Removes compacted records in bounded steps, between which the other tasks run.
    pub(crate) async fn run(self) {
        /// Takes a few tenths of a millisecond.
        const STEP_RECORDS: Threshold = Threshold::new("compactor/step-records", 250, 1);
        /// How long to wait before the next try while a reader still needs an earlier revision.
        const READER_PAUSE: Duration = Duration::from_millis(10);
        let metrics = &self.metrics;
        let ms_since = |begin| (self.clock.now() - begin).as_secs_f64() * 1000.0;
        loop {
            self.removal.woken().await;
            let begun = self.clock.now();
            let mut pace = Pace::new(self.clock.clone());
            loop {
                let (more, is_held, revision) = {
                    self.removal.unpinned().await;
                    let held = self.clock.now();
                    let mut state = self.records.write();
                    // A reader on another thread may have come first.
                    if self.removal.pins() > 0 {
                        continue;
                    }
                    let (more, swept) = state.compact_step(STEP_RECORDS.get());
                    let count = swept.len() as u64;
                    self.files.count_swept(swept, state.store.swept_revision());
                    metrics.mvcc_db_compaction_keys_total.inc_by(count);
                    metrics.mvcc_db_compaction_pause_duration_milliseconds.observe(ms_since(held));
                    (more, state.store.is_sweep_held(), state.store.compact_revision())
                };
                if !more {
                    if !self.removal.is_done(revision) {
                        // The text is etcd's.
                        let text = "finished scheduled compaction";
                        tracing::info!("compact-revision" = revision, "{text}");
                    }
                    self.removal.done(revision);
                    let took = ms_since(begun);
                    metrics.mvcc_db_compaction_total_duration_milliseconds.observe(took);
                    let wall = self.clock.wall().as_secs();
                    metrics.mvcc_db_compaction_last.set(i64::try_from(wall).unwrap_or(i64::MAX));
                    break;
                }
                if is_held {
                    self.clock.sleep(READER_PAUSE).await;
                }
                pace.rest().await;
            }
        }
    }
}
