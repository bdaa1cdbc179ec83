//! Makes entries, terms and votes durable, one batch at a time.
//!
//! Writes that arrive during an fsync wait and form the next batch: group commit without a timer. A
//! slow disk makes the batches larger. It never delays ticks or heartbeats, which belong to another
//! task.

use super::log_remover::LogRemover;
use crate::member::{Event, Lifecycle, Settings, StopReason};
use crate::metrics::Metrics;
use crate::space::Space;
use crate::transport::streams::Peers;
use detcd_env::Threshold;
use detcd_env::recorder::Recorder;
use detcd_env::{Clock, Disk, RateLimiter, recorder};
use detcd_raft::{Entry, HardState, Index, Loss, Term, Write};
use detcd_storage::{DamagedVote, Extent, StorageError, Vote, VoteFiles, Wal, WalBatch};
use futures::future::{BoxFuture, join};
use std::collections::VecDeque;
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The most writes in one fsync, so that a long stall is not followed by one giant write.
const BATCH_WRITES_MAX: Threshold = Threshold::new("log-writer/batch-writes-max", 1024, 2);
/// The bytes in a batch on a full disk.
const BACKLOG_BYTES: Threshold = Threshold::new("log-writer/backlog-bytes", 1 << 20, 256);

pub(crate) type VoteCheck = BoxFuture<'static, Option<DamagedVote>>;

/// A job for the log.
pub(crate) enum LogJob {
    Write(Write),
    /// Delete the log up to this index, because checkpoints include it.
    Release {
        up_to: Index,
    },
    /// This member has become the only voter, or ceases to be it with the next write.
    Alone(bool),
    /// Say what the segments must hold, and how to check the vote files.
    Scrub(oneshot::Sender<(Vec<Extent>, VoteCheck)>),
    RepairVote(DamagedVote),
    /// Replace a damaged log by `entries`, which follow the checkpoint at `base`.
    Rewrite {
        base: (Index, Term),
        entries: Vec<Entry>,
    },
}

/// The task that owns the log.
pub(crate) struct LogWriter {
    pub(crate) wal: Wal,
    pub(crate) votes: VoteFiles,
    /// What the vote files must hold after the next write.
    pub(crate) vote: Vote,
    /// The directories in which a start may have set damaged files aside.
    pub(crate) damaged_dirs: Vec<PathBuf>,
    pub(crate) jobs: mpsc::UnboundedReceiver<LogJob>,
    /// Jobs that arrived while the log waited for space, in order. They come before those in
    /// `jobs`.
    pub(crate) put_off: VecDeque<LogJob>,
    /// Not all of these jobs are done yet.
    pub(crate) has_backlog: bool,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) recorder: Arc<dyn Recorder>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) full_warnings: RateLimiter,
}

impl LogWriter {
    /// Runs until the consensus task has ended or the disk has failed.
    pub(crate) async fn run(mut self) {
        let remover = LogRemover::start(self.lifecycle.clone(), self.space.clone());
        let mut has_damaged_files = true;
        while let Some(job) = self.next().await {
            let done = match job {
                LogJob::Release { up_to } => {
                    remover.remove(Some(up_to), self.wal.detach(up_to));
                    Ok(())
                }
                LogJob::Write(first) => {
                    let written = self.write_batch(first).await;
                    // A snapshot may have overtaken the entries that waited for space.
                    if written.is_ok() && self.space.is_disk_full() {
                        remover.remove(None, self.wal.detach(self.space.log_released.get()));
                    }
                    written
                }
                LogJob::Alone(is_alone) => {
                    self.vote.is_alone = is_alone;
                    Ok(())
                }
                LogJob::Scrub(reply) => {
                    // If the scrub has ended, the server is stopping.
                    let _stopping = reply.send((self.wal.extents(), Box::pin(self.votes.check())));
                    // After a temporary failure, the next write or scrub tries again.
                    passing(self.votes.store(self.vote).await).map(drop)
                }
                LogJob::RepairVote(damaged) => self.repair_vote(damaged).await,
                LogJob::Rewrite { base, entries } => match self.wal.rewrite(base, entries).await {
                    Ok(damaged) => {
                        remover.remove(None, damaged);
                        tracing::info!("the damaged log was replaced");
                        self.recorder.record(&recorder::Event::LogRepaired);
                        Ok(())
                    }
                    // The next scrub finds the damage again.
                    Err(error) => passing(Err(error)).map(drop),
                },
            };
            if self.vote.loss == Loss::None && take(&mut has_damaged_files) {
                remover.remove_damaged(self.disk.clone(), self.damaged_dirs.clone());
            }
            if let Err(error) = done {
                // A failed fsync is never repeated: the page cache may already have dropped the
                // data.
                return self.lifecycle.stop(StopReason::Disk(error.to_string()));
            }
        }
    }

    async fn repair_vote(&mut self, damaged: DamagedVote) -> Result<(), StorageError> {
        if let Some(damage) = self.votes.distrust(damaged) {
            tracing::error!("{}; it is written again", damage.summary());
            self.metrics.scrub_damage_total.inc();
        }

        passing(self.votes.store(self.vote).await).map(drop)
    }

    async fn next(&mut self) -> Option<LogJob> {
        match self.put_off.pop_front() {
            Some(job) => Some(job),
            None => self.jobs.recv().await,
        }
    }

    /// The writes that wait behind `first` and can share its fsync.
    fn gather(&mut self, first: Write) -> Vec<Write> {
        let mut batch = vec![first];
        while batch.len() < BATCH_WRITES_MAX.get() {
            let job = self.put_off.pop_front().or_else(|| self.jobs.try_recv().ok());
            match job {
                Some(LogJob::Write(write)) => batch.push(write),
                Some(other) => {
                    self.put_off.push_front(other);
                    break;
                }
                None => break,
            }
        }
        batch
    }

    async fn write_batch(&mut self, first: Write) -> Result<(), StorageError> {
        let started = self.clock.now();
        let mut batch = self.gather(first);
        let seq = batch.last().expect("a batch holds at least one write").seq;
        // The core takes `seq` to mean that all writes before it are durable too.
        assert!(batch.is_sorted_by(|a, b| a.seq < b.seq), "the writes up to {seq} are reordered");
        let mut after = Vec::new();
        let mut records = Vec::with_capacity(batch.len());
        for write in &mut batch {
            after.append(&mut write.messages);
            if let Some(state) = write.hard_state {
                (self.vote.term, self.vote.vote) = (state.term, state.vote);
            }
            self.vote.loss = write.loss.unwrap_or(self.vote.loss);
            records.push(WalBatch {
                restart: write.restart,
                hard_state: write.hard_state,
                entries: take(&mut write.entries),
            });
        }
        // All at once may never fit, and only whole segments can be released in between.
        if self.has_backlog || self.space.is_disk_full() {
            let most = BACKLOG_BYTES.get().min(self.wal.next_segment_bytes() as usize / 4);
            for part in split(&records, most) {
                self.append(&part).await?;
            }
        } else {
            self.append(&records).await?;
        }
        self.has_backlog &= !self.put_off.is_empty();
        self.space.log_grew(self.wal.next_segment_bytes());
        let took = self.clock.now() - started;
        self.metrics.wal_fsync_duration_seconds.observe(took.as_secs_f64());
        self.metrics.wal_write_duration_seconds.observe(took.as_secs_f64());
        let written = i64::try_from(self.wal.written_bytes()).unwrap_or(i64::MAX);
        self.metrics.wal_write_bytes_total.set(written);
        record(&*self.recorder, &records, took);
        // Votes and acknowledgements promise that data is on the disk, so they are sent only now.
        for message in after {
            self.peers.send(message);
        }
        // If the consensus task has ended, the server is stopping.
        let _stopping = self.inbox.send(Event::Persisted { seq }).await;
        Ok(())
    }

    /// Makes the records durable. While the disk is full or too many files are open, it waits.
    async fn append(&mut self, records: &[WalBatch]) -> Result<(), StorageError> {
        let mut records = records;
        loop {
            // At the same time, so that a vote takes no longer than one sync.
            let (logged, stored) =
                join(self.wal.append(records), self.votes.store(self.vote)).await;
            let (logged, stored) = (passing(logged)?, passing(stored)?);
            if logged.is_none() {
                records = &[];
            }
            let (segment, _) = std::mem::replace(&mut self.vote.end, self.wal.end());
            match logged.or(stored) {
                Some(obstacle) => self.wait_for_space(obstacle).await?,
                None if segment == self.vote.end.0 => return Ok(()),
                None => {}
            }
        }
    }

    /// Waits until another attempt makes sense after `obstacle`. Until then this member
    /// acknowledges no writes. On a full disk, a checkpoint makes space when it releases part of
    /// the log.
    async fn wait_for_space(&mut self, obstacle: StorageError) -> Result<(), StorageError> {
        let put_off = self.put_off.iter().filter_map(|job| match job {
            LogJob::Release { up_to } => Some(*up_to),
            _ => None,
        });
        let released = put_off.fold(self.space.log_released.get(), Index::max);
        if !matches!(obstacle, StorageError::NoSpace { .. }) {
            tracing::warn!(%obstacle, "cannot write to the log now; trying again");
        } else if self.wal.release(released).await? > 0 || self.space.free_reserve_for_log() {
            // There is space for another try.
            return Ok(());
        } else if self.full_warnings.allows(self.clock.now()).is_some() {
            tracing::error!("the log has no space left. Free some, or delete keys and compact");
        }
        let mut pause = self.clock.sleep(self.settings.election_timeout / 4);
        loop {
            let job = tokio::select! {
                biased;
                job = self.jobs.recv() => job,
                () = &mut pause => return Ok(()),
            };
            match job {
                Some(LogJob::Release { up_to }) => {
                    let removed = self.wal.release(up_to).await?;
                    self.space.log_released.set(up_to);
                    if removed > 0 {
                        return Ok(());
                    }
                }
                Some(job) => {
                    self.put_off.push_back(job);
                    self.has_backlog = true;
                }
                // The consensus task has ended, because the server is stopping.
                None => return Err(obstacle),
            }
        }
    }
}

/// Cuts records into batches of about `bytes_max`. After each batch the log is a valid one: its
/// commit index is within it, and a restart comes together with its entries.
fn split(records: &[WalBatch], bytes_max: usize) -> Vec<Vec<WalBatch>> {
    let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for record in records {
        let mut entries = Vec::new();
        for (number, entry) in record.entries.iter().enumerate() {
            entries.push(entry.clone());
            bytes += entry.data.len();
            if bytes >= bytes_max && record.restart.is_none() && number + 1 < record.entries.len() {
                let within =
                    |state: HardState| HardState { commit: state.commit.min(entry.index), ..state };
                let (hard_state, entries) = (record.hard_state.map(within), take(&mut entries));
                batch.push(WalBatch { restart: None, hard_state, entries });
                batches.push(take(&mut batch));
                bytes = 0;
            }
        }
        batch.push(WalBatch { restart: record.restart, hard_state: record.hard_state, entries });
        if bytes >= bytes_max {
            batches.push(take(&mut batch));
            bytes = 0;
        }
    }
    batches.extend(Some(batch).filter(|batch| !batch.is_empty()));
    batches
}

/// Separates a temporary failure, which leaves the log unchanged, from success and failure.
fn passing(done: Result<(), StorageError>) -> Result<Option<StorageError>, StorageError> {
    match done {
        Ok(()) => Ok(None),
        Err(error) if error.may_pass() => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

fn record(sink: &dyn Recorder, records: &[WalBatch], took: std::time::Duration) {
    let mut states = records.iter().filter_map(|r| r.hard_state).peekable();
    while let Some(HardState { term, vote, commit }) = states.next() {
        // Every vote is recorded, even one that a later term in the same batch has replaced.
        if states.peek().is_none_or(|next| (next.term, next.vote) != (term, vote)) {
            sink.record(&recorder::Event::HardState { term, vote, commit });
        }
    }
    let entries: usize = records.iter().map(|r| r.entries.len()).sum();
    let end =
        |r: &WalBatch| r.entries.last().map(|e| e.index).or(r.restart.map(|(index, _)| index));
    if let Some(last_index) = records.iter().rev().find_map(end) {
        let event = recorder::Event::Persisted { last_index, entries, took };
        sink.record(&event);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_raft::EntryKind;

    #[test]
    fn no_part_of_a_batch_commits_beyond_itself_or_cuts_a_restart() {
        let entry =
            |index| Entry { term: 1, index, kind: EntryKind::Normal, data: vec![0; 10].into() };
        let record = |restart, indexes: std::ops::RangeInclusive<u64>| WalBatch {
            restart,
            hard_state: Some(HardState { term: 1, vote: 2, commit: *indexes.end() }),
            entries: indexes.map(entry).collect(),
        };
        let records = [record(None, 1..=1), record(None, 2..=5), record(Some((8, 1)), 9..=12)];
        let shape = |record: &WalBatch| (record.entries.len(), record.hard_state.unwrap().commit);
        let parts = split(&records, 20);
        let shapes: Vec<Vec<_>> =
            parts.iter().map(|part| part.iter().map(shape).collect()).collect();
        assert_eq!(shapes, [vec![(1, 1), (1, 2)], vec![(2, 4)], vec![(1, 5), (4, 12)]]);
    }
}
