//! Makes entries, terms and votes durable, one batch at a time.
//!
//! Writes that arrive during an fsync wait and form the next batch: group commit without a timer. A
//! slow disk makes the batches larger. It never delays ticks or heartbeats, which belong to another
//! task.

use super::log_remover::LogRemover;
use crate::consensus::{Event, FileCheck};
use crate::context::Context;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::space::Space;
use crate::transport::streams::Peers;
use detcd_env::Threshold;
use detcd_env::recorder::Recorder;
use detcd_env::{Disk, RateLimiter, recorder};
use detcd_raft::{Entry, HardState, Index, Loss, Message, Payload, Term, Write};
use detcd_storage::{CorruptVote, Extent, StorageError, Vote, VoteFiles, Wal, WalBatch};
use futures::FutureExt;
use futures::future::{BoxFuture, join};
use std::collections::VecDeque;
use std::mem::take;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of writes per fsync, so that a long stall is not followed by one huge write.
const BATCH_WRITES_MAX: Threshold = Threshold::new("log-writer/batch-writes-max", 1024, 2);
/// Appends are split at about this size while the disk is full, and until the resulting backlog is
/// cleared.
const BACKLOG_BYTES: Threshold = Threshold::new("log-writer/backlog-bytes", 1 << 20, 256);

/// Reads the vote files and returns any corruption found.
pub(crate) type VoteCheck = BoxFuture<'static, Option<CorruptVote>>;

/// A job for the log writer.
pub(crate) enum LogJob {
    Write(Write),
    /// Delete the log up to this index, because checkpoints include it.
    Release {
        up_to: Index,
    },
    /// Whether this member is the only voter. The next write stores this in the vote files.
    Alone(bool),
    /// Reply with the length and checksum of each segment, and with a check of the vote files.
    Scrub(oneshot::Sender<(Vec<Extent>, VoteCheck)>),
    /// Reply with a check of the open files.
    CheckFiles(oneshot::Sender<FileCheck>),
    /// Rewrite a corrupt vote file.
    RepairVote(CorruptVote),
    /// Replace a corrupt WAL with `entries`, which follow the checkpoint at `base`.
    Rewrite {
        base: (Index, Term),
        entries: Vec<Entry>,
    },
}

/// The task that owns the log.
///
/// Invariants:
///
/// - Writes become durable in the order in which the core issued them.
/// - The durable term never decreases, and a vote never changes within its term.
/// - A message is sent only after the term, vote or entries that it promises are durable.
pub(crate) struct LogWriter {
    pub(crate) context: Arc<Context>,
    pub(crate) wal: Wal,
    pub(crate) votes: VoteFiles,
    /// The contents to store in the vote files on the next write.
    pub(crate) vote: Vote,
    /// The directories in which startup recovery may have left corrupt files.
    pub(crate) damaged_dirs: Vec<PathBuf>,
    pub(crate) jobs: mpsc::UnboundedReceiver<LogJob>,
    /// Jobs deferred while waiting for disk space, in order. They run before those in `jobs`.
    pub(crate) deferred: VecDeque<LogJob>,
    /// Whether writes that queued up during a wait for disk space are still outstanding.
    pub(crate) has_backlog: bool,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) inbox: mpsc::Sender<Event>,
    pub(crate) space: Arc<Space>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) full_warnings: RateLimiter,
}

impl LogWriter {
    /// Runs until the consensus task exits or the disk fails.
    pub(crate) async fn run(mut self) {
        let remover = LogRemover::start(self.lifecycle.clone(), self.space.clone());
        let mut has_damaged_files = true;
        while let Some(job) = self.next().await {
            let result = self.handle(job, &remover).await;

            // Damaged files are kept until this member has recovered the entries that it lost.
            if has_damaged_files && self.vote.loss == Loss::None {
                has_damaged_files = false;
                remover.remove_damaged(self.disk.clone(), self.damaged_dirs.clone());
            }

            if let Err(error) = result {
                // Never retry a failed fsync: the page cache may already have dropped the data.
                return self.lifecycle.stop(StopReason::Disk(error.to_string()));
            }
        }
    }

    /// Runs one job. An error stops the member.
    async fn handle(&mut self, job: LogJob, remover: &LogRemover) -> Result<(), StorageError> {
        match job {
            LogJob::Release { up_to } => remover.remove(Some(up_to), self.wal.detach(up_to)),
            LogJob::Write(first) => {
                self.write_batch(first).await?;
                // While these entries waited for space, a snapshot may have made them obsolete.
                // Repeating the last release frees their segments.
                if self.space.is_disk_full() {
                    remover.remove(None, self.wal.detach(self.space.log_released.get()));
                }
            }
            LogJob::Alone(is_alone) => self.vote.is_alone = is_alone,
            LogJob::Scrub(reply) => {
                // If the scrubber has exited, the server is shutting down.
                let _stopping = reply.send((self.wal.extents(), Box::pin(self.votes.check())));
                self.try_store_vote().await?;
            }
            LogJob::CheckFiles(reply) => {
                let checks = join(self.wal.find_replaced(), self.votes.find_replaced());
                let _stopping = reply.send(checks.map(|(segment, vote)| segment.or(vote)).boxed());
            }
            LogJob::RepairVote(damaged) => self.repair_vote(damaged).await?,
            LogJob::Rewrite { base, entries } => match self.wal.rewrite(base, entries).await {
                Ok(damaged) => {
                    remover.remove(None, damaged);
                    // Another program may have deleted or replaced the vote files too.
                    if self.votes.find_replaced().await.is_some() {
                        self.votes.close();
                        self.try_store_vote().await?;
                    }
                    tracing::info!("replaced damaged WAL");
                    self.context.recorder.record(&recorder::Event::LogRepaired);
                }
                // The next scrub finds the damage again, and retries.
                Err(error) if error.is_transient() => {}
                Err(error) => return Err(error),
            },
        }
        Ok(())
    }

    /// Reports and rewrites a vote file that the scrubber found corrupt.
    async fn repair_vote(&mut self, damaged: CorruptVote) -> Result<(), StorageError> {
        if let Some(damage) = self.votes.mark_damaged(damaged) {
            tracing::error!("{}; rewriting it", damage.summary());
            self.context.metrics.scrub_corruptions_total.inc();
        }

        self.try_store_vote().await
    }

    /// Updates the vote files. A temporary failure is ignored: the next write or scrub retries.
    async fn try_store_vote(&mut self) -> Result<(), StorageError> {
        temporary_error(self.votes.store(self.vote).await)?;
        Ok(())
    }

    /// The next job, taking deferred jobs first. `None` once the consensus task has exited.
    async fn next(&mut self) -> Option<LogJob> {
        match self.deferred.pop_front() {
            Some(job) => Some(job),
            None => self.jobs.recv().await,
        }
    }

    /// Collects `first` and the queued writes that can share its fsync.
    fn collect_batch(&mut self, first: Write) -> Vec<Write> {
        let mut batch = vec![first];
        while batch.len() < BATCH_WRITES_MAX.get() {
            let job = self.deferred.pop_front().or_else(|| self.jobs.try_recv().ok());
            match job {
                Some(LogJob::Write(write)) => batch.push(write),
                Some(other) => {
                    // Jobs must run in order, so any other job ends the batch.
                    self.deferred.push_front(other);
                    break;
                }
                None => break,
            }
        }
        batch
    }

    /// Makes `first` and the writes queued behind it durable, then sends their messages and tells
    /// the consensus task.
    async fn write_batch(&mut self, first: Write) -> Result<(), StorageError> {
        let started = self.context.clock.now();
        let mut batch = self.collect_batch(first);
        let seq = batch.last().expect("a batch holds at least one write").seq;
        // The core takes `seq` to mean that all writes before it are durable too.
        assert!(
            batch.is_sorted_by(|earlier, later| earlier.seq < later.seq),
            "the writes up to {seq} are reordered"
        );

        let mut messages = Vec::new();
        let mut records = Vec::with_capacity(batch.len());
        for write in &mut batch {
            messages.append(&mut write.messages);
            if let Some(state) = write.hard_state {
                self.advance_vote(state);
            }
            records.push(WalBatch {
                reset_to: write.reset_to,
                hard_state: write.hard_state,
                entries: take(&mut write.entries),
            });
        }

        // On a nearly full disk, a single large append may never fit. Splitting it lets a
        // checkpoint release completed WAL segments between the smaller appends.
        if self.has_backlog || self.space.is_disk_full() {
            let part_bytes = BACKLOG_BYTES.get().min(self.wal.next_segment_bytes() as usize / 4);
            for part in split(&records, part_bytes) {
                self.append(&part).await?;
            }
        } else {
            self.append(&records).await?;
        }

        // The vote files are written in parallel with the log, and must not clear a loss first.
        if let Some(loss) = batch.iter().rev().find_map(|write| write.loss) {
            self.vote.loss = loss;
            self.append(&[]).await?;
        }

        if self.deferred.is_empty() {
            self.has_backlog = false;
        }
        self.space.record_log_write(self.wal.next_segment_bytes());

        let took = self.context.clock.now() - started;
        self.context.metrics.wal_fsync_duration_seconds.observe(took.as_secs_f64());
        self.context.metrics.wal_write_duration_seconds.observe(took.as_secs_f64());
        let written = i64::try_from(self.wal.written_bytes()).unwrap_or(i64::MAX);
        self.context.metrics.wal_write_bytes_total.set(written);
        record_persisted(&*self.context.recorder, &records, took);

        if let Some(last_index) = records.iter().rev().find_map(last_index_after) {
            assert_eq!(self.wal.last_index(), last_index, "WAL ends at the wrong index");
        }

        // Votes and acknowledgments promise that data is on the disk, so they are sent only now.
        for message in messages {
            debug_assert!(self.is_durable(&message), "{message:?} with {:?}", self.vote);
            self.peers.send(message);
        }
        // If the consensus task has exited, the server is shutting down.
        let _stopping = self.inbox.send(Event::Persisted { seq }).await;
        Ok(())
    }

    /// Sets the term and vote that the next write stores in the vote files.
    fn advance_vote(&mut self, state: HardState) {
        // The initial values come from disk.
        let Vote { term, vote, .. } = self.vote;
        debug_assert!(
            state.term > term || (state.term == term && [None, state.vote].contains(&vote)),
            "{state:?} follows the vote for {vote:x?} in term {term}"
        );

        self.vote.term = state.term;
        self.vote.vote = state.vote;
    }

    /// Whether everything that a message promises is durable. A message from an earlier term no
    /// longer promises anything.
    fn is_durable(&self, message: &Message) -> bool {
        let is_kept = match message.payload {
            Payload::Vote { .. } => self.vote.vote == Some(message.from),
            Payload::VoteResponse { granted: true } => self.vote.vote == Some(message.to),
            Payload::AppendResponse { index, reject: None } => index <= self.wal.last_index(),
            _ => return true,
        };
        message.term < self.vote.term || (message.term == self.vote.term && is_kept)
    }

    /// Makes the records durable, waiting while the disk is full or too many files are open.
    async fn append(&mut self, mut records: &[WalBatch]) -> Result<(), StorageError> {
        loop {
            // The log and the vote files are synced in parallel, so a vote waits for only one sync.
            let (log_result, vote_result) =
                join(self.wal.append(records), self.votes.store(self.vote)).await;
            let log_error = temporary_error(log_result)?;
            let vote_error = temporary_error(vote_result)?;
            if log_error.is_none() {
                // Avoid appending the same records again on the next iteration.
                records = &[];
            }

            // The vote files record the last WAL segment, so starting a new segment requires
            // another iteration to update them.
            let (segment_before, _) = self.vote.end;
            self.vote.end = self.wal.end();
            let (segment, _) = self.vote.end;

            if let Some(error) = log_error.or(vote_error) {
                self.wait_for_space(error).await?;
            } else if segment == segment_before {
                return Ok(());
            }
        }
    }

    /// Waits until it is worth retrying after `error`. This member acknowledges no writes in the
    /// meantime. On a full disk, a checkpoint frees space by releasing part of the WAL.
    async fn wait_for_space(&mut self, error: StorageError) -> Result<(), StorageError> {
        // Find the highest requested release, including those queued behind the blocked write.
        let mut released = self.space.log_released.get();
        for job in &self.deferred {
            if let LogJob::Release { up_to } = job {
                released = released.max(*up_to);
            }
        }

        if !matches!(error, StorageError::NoSpace { .. }) {
            tracing::warn!(%error, "failed to write to the WAL; retrying");
        } else if self.wal.release(released).await? > 0 || self.space.free_reserve_for_log().await {
            // Some space was freed, so retry.
            return Ok(());
        } else if self.full_warnings.allows(self.context.clock.now()).is_some() {
            tracing::error!(
                "no space left for the WAL: free disk space, or delete keys and compact"
            );
        }

        // While waiting, handle releases immediately because they may free space. Defer all other
        // jobs.
        let mut pause = self.context.clock.sleep(self.context.settings.election_timeout / 4);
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
                    self.deferred.push_back(job);
                    self.has_backlog = true;
                }
                // The consensus task has exited because the server is shutting down.
                None => return Err(error),
            }
        }
    }
}

/// Splits records into batches of about `bytes_max`. The log is valid after each batch, so a crash
/// between batches is harmless.
fn split(records: &[WalBatch], bytes_max: usize) -> Vec<Vec<WalBatch>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for record in records {
        let mut entries = Vec::new();
        for (i, entry) in record.entries.iter().enumerate() {
            entries.push(entry.clone());
            bytes += entry.data.len();

            // A record that restarts the log after a snapshot must stay together with its entries.
            let may_cut = record.reset_to.is_none() && i + 1 < record.entries.len();
            if bytes >= bytes_max && may_cut {
                // The commit index must not point beyond the entries written so far.
                let mut hard_state = record.hard_state;
                if let Some(state) = &mut hard_state {
                    state.commit = state.commit.min(entry.index);
                }
                batch.push(WalBatch { reset_to: None, hard_state, entries: take(&mut entries) });
                batches.push(take(&mut batch));
                bytes = 0;
            }
        }

        batch.push(WalBatch { reset_to: record.reset_to, hard_state: record.hard_state, entries });
        if bytes >= bytes_max {
            batches.push(take(&mut batch));
            bytes = 0;
        }
    }

    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// Returns `Ok(None)` for a success, `Ok(Some(error))` for a temporary failure, which leaves the
/// files unchanged, and `Err` for a permanent one.
fn temporary_error(result: Result<(), StorageError>) -> Result<Option<StorageError>, StorageError> {
    match result {
        Ok(()) => Ok(None),
        Err(error) if error.is_transient() => Ok(Some(error)),
        Err(error) => Err(error),
    }
}

/// Tells the recorder which votes and entries have become durable.
fn record_persisted(sink: &dyn Recorder, records: &[WalBatch], took: std::time::Duration) {
    let mut states = records.iter().filter_map(|record| record.hard_state).peekable();
    while let Some(HardState { term, vote, commit }) = states.next() {
        // Every vote is recorded, even one that a later term in the same batch has replaced.
        if states.peek().is_none_or(|next| (next.term, next.vote) != (term, vote)) {
            sink.record(&recorder::Event::HardState { term, vote: vote.unwrap_or(0), commit });
        }
    }

    let entries: usize = records.iter().map(|record| record.entries.len()).sum();
    if let Some(last_index) = records.iter().rev().find_map(last_index_after) {
        let event = recorder::Event::Persisted { last_index, entries, took };
        sink.record(&event);
    }
}

/// The last index of the log after this record; `None` if the record does not change it.
fn last_index_after(record: &WalBatch) -> Option<Index> {
    match record.entries.last() {
        Some(entry) => Some(entry.index),
        None => record.reset_to.map(|(index, _term)| index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_raft::EntryKind;

    #[test]
    fn split_clamps_commit_index_and_keeps_restart_records_whole() {
        let entry =
            |index| Entry { term: 1, index, kind: EntryKind::Normal, data: vec![0; 10].into() };
        let record = |reset_to, indexes: std::ops::RangeInclusive<u64>| WalBatch {
            reset_to,
            hard_state: Some(HardState { term: 1, vote: Some(2), commit: *indexes.end() }),
            entries: indexes.map(entry).collect(),
        };

        // Each entry has 10 bytes, so two fit in a batch. The last record restarts the log.
        let records = [record(None, 1..=1), record(None, 2..=5), record(Some((8, 1)), 9..=12)];

        // Each batch is a list of (entry count, commit index).
        let shape = |record: &WalBatch| (record.entries.len(), record.hard_state.unwrap().commit);
        let parts = split(&records, 20);
        let shapes: Vec<Vec<_>> =
            parts.iter().map(|part| part.iter().map(shape).collect()).collect();
        assert_eq!(shapes, [vec![(1, 1), (1, 2)], vec![(2, 4)], vec![(1, 5), (4, 12)]]);
    }
}
