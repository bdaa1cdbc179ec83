//! Automatic compaction, by time or by number of revisions, with the same rules as in etcd
//! (`etcdserver/api/v3compactor`).
//!
//! Only the leader compacts, but every member samples the revision so that it has the earlier
//! samples if it becomes leader.

use super::sample_file::SampleFile;
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::service::{Caller, KvService};
use crate::state::State;
use detcd_config::settings::AutoCompaction;
use detcd_env::{Threshold, recorder};
use detcd_proto::Error;
use detcd_proto::etcdserverpb::CompactionRequest;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum interval between compactions, even for longer retention periods.
const INTERVAL_MAX_MS: Threshold = Threshold::new("auto-compactor/interval-max-ms", 3_600_000, 700);
/// How many times the current revision is sampled between two compactions.
const SAMPLES_PER_INTERVAL: u32 = 10;
/// How often compaction by revisions runs.
const REVISION_INTERVAL_MS: Threshold =
    Threshold::new("auto-compactor/revision-interval-ms", 300_000, 300);

fn interval_max() -> Duration {
    Duration::from_millis(INTERVAL_MAX_MS.get() as u64)
}

/// Decides when to compact, and up to which revision, if history is kept for a period.
struct Periodic {
    /// The last recorded revisions, enough to cover the period.
    samples: VecDeque<i64>,
    samples_max: usize,
    /// The time between two recorded revisions.
    pause: Duration,
    /// The interval between compactions. Until the first compaction, this is the full retention
    /// period.
    interval: Duration,
    /// The value of `interval` after the first compaction.
    later_interval: Duration,
    last_time: Duration,
    last_revision: i64,
}

impl Periodic {
    fn new(period: Duration, now: Duration) -> Periodic {
        let later_interval = period.min(interval_max());
        let pause = (later_interval / SAMPLES_PER_INTERVAL).max(Duration::from_nanos(1));
        // Spanning N pauses takes N + 1 samples.
        let samples_max = period.as_nanos() / pause.as_nanos() + 1;
        Periodic {
            samples: VecDeque::new(),
            samples_max: usize::try_from(samples_max).unwrap_or(usize::MAX),
            pause,
            interval: period,
            later_interval,
            last_time: now,
            last_revision: 0,
        }
    }

    /// Restores the samples saved before a restart. Each sample represents one full `pause` of
    /// uptime, which counts toward the first retention period.
    fn resume(&mut self, samples: impl Iterator<Item = i64>) {
        for revision in samples {
            self.sample(revision);
            self.interval = self.interval.saturating_sub(self.pause);
        }
    }

    /// Records the current revision, and forgets the oldest sample once the period is covered.
    fn sample(&mut self, revision: i64) {
        self.samples.push_back(revision);
        if self.samples.len() > self.samples_max {
            self.samples.pop_front();
        }
    }

    /// The revision to compact at, which is the oldest sample; `None` if no compaction is due.
    fn due(&self, now: Duration) -> Option<i64> {
        let oldest = *self.samples.front()?;
        let waited = now.saturating_sub(self.last_time) >= self.interval;
        (waited && oldest != self.last_revision).then_some(oldest)
    }

    fn compacted(&mut self, revision: i64, now: Duration) {
        self.interval = self.later_interval;
        self.last_revision = revision;
        self.last_time = now;
    }
}

/// The task that requests compactions.
pub(crate) struct AutoCompactor {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) kv: Arc<KvService>,
    pub(crate) sample_file: SampleFile,
}

impl AutoCompactor {
    /// Runs until shutdown, compacting according to `setting` whenever this member is the leader.
    pub(crate) async fn run(self, setting: AutoCompaction) {
        match setting {
            AutoCompaction::Off => {}
            AutoCompaction::Periodic(period) => self.by_period(period).await,
            AutoCompaction::Revisions(retained_revisions) => {
                self.by_revisions(retained_revisions).await
            }
        }
    }

    /// Samples the revision regularly, and compacts the history that is older than `period`.
    async fn by_period(&self, period: Duration) {
        // A sample taken during WAL replay would be stale, so its compaction would free less.
        self.status.wait_for_replay(&*self.context.clock).await;

        let mut periodic = Periodic::new(period, self.context.clock.now().since_start());

        // Persist samples only for long retention periods, which restarts could keep from ever
        // elapsing. All long periods use the same sampling rate, so the samples remain valid if the
        // setting changes.
        let saves_samples = period >= interval_max();
        if saves_samples && let Some(saved) = self.sample_file.load(self.state.revision()).await {
            periodic.resume(saved.into_iter());
        }

        while self.lifecycle.stop_reason().is_none() {
            let revision = self.state.revision();
            periodic.sample(revision);
            self.context.clock.sleep(periodic.pause).await;
            if let Some(revision) = periodic.due(self.context.clock.now().since_start())
                && self.compact(revision).await
            {
                periodic.compacted(revision, self.context.clock.now().since_start());
            }

            // Save only after the pause: a restart counts a full interval for every saved sample.
            if saves_samples && let Err(error) = self.sample_file.save(&periodic.samples).await {
                tracing::warn!(%error, "cannot save the progress of automatic compaction");
            }
        }
    }

    /// Compacts all but the last `retained_revisions` revisions, every `REVISION_INTERVAL_MS`.
    async fn by_revisions(&self, retained_revisions: i64) {
        let mut last = 0;
        while self.lifecycle.stop_reason().is_none() {
            self.context
                .clock
                .sleep(Duration::from_millis(REVISION_INTERVAL_MS.get() as u64))
                .await;
            let revision = self.state.read().store.revision_before(retained_revisions);
            if revision > 0 && revision != last && self.compact(revision).await {
                last = revision;
            }
        }
    }

    /// Returns whether everything up to `revision` is compacted. A member that is not the leader
    /// does nothing. A failed compaction is tried again the next time.
    async fn compact(&self, revision: i64) -> bool {
        if !self.status.view().is_leader {
            return false;
        }

        self.context.recorder.record(&recorder::Event::AutoCompaction { revision });
        let request = CompactionRequest { revision, physical: false };
        match self.kv.compact(&Caller::server(), request).await {
            Ok(_) => {
                tracing::info!(revision, "completed auto-compaction");
                true
            }
            Err(Error::Compacted) => true,
            Err(error) => {
                tracing::warn!(%error, revision, "auto-compaction failed; retrying");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Simulates the compactor, with one new revision per step. Returns the minute and the revision
    /// of each compaction.
    fn compactions(period: Duration, steps: u32) -> Vec<(u64, i64)> {
        let mut periodic = Periodic::new(period, Duration::ZERO);
        let mut done = Vec::new();
        for step in 1..=steps {
            periodic.sample(i64::from(step));
            let now = periodic.pause * step;
            if let Some(revision) = periodic.due(now) {
                done.push((now.as_secs() / 60, revision));
                periodic.compacted(revision, now);
            }
        }
        done
    }

    #[test]
    fn short_retention_compacts_once_per_period() {
        // Ten samples per period. The first compaction retains that period's revisions.
        assert_eq!(compactions(10 * MINUTE, 35), [(10, 1), (20, 10), (30, 20)]);
    }

    #[test]
    fn long_retention_compacts_hourly_after_the_first_period() {
        assert_eq!(compactions(120 * MINUTE, 45), [(120, 1), (180, 10), (240, 20)]);
    }

    #[test]
    fn only_failed_compactions_are_retried() {
        let mut periodic = Periodic::new(10 * MINUTE, Duration::ZERO);
        for step in 1..=10 {
            periodic.sample(7);
            assert_eq!(periodic.due(MINUTE * step), (step == 10).then_some(7));
        }

        periodic.sample(7);
        assert_eq!(periodic.due(11 * MINUTE), Some(7), "the compaction has not succeeded yet");
        periodic.compacted(7, 11 * MINUTE);

        // The revision has not changed since, so there is nothing more to compact.
        for step in 12..40 {
            periodic.sample(7);
            assert_eq!(periodic.due(MINUTE * step), None);
        }
    }
}
