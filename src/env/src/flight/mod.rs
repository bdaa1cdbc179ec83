//! The flight recorder: a small ring of files holding a member's recent events. It can be read both
//! while the server is running and after it has been killed.
//!
//! ```text
//! the server's tasks -- record() --> a bounded queue -- write() --> <data-dir>/flight/*.jsonl
//! ```
//!
//! `record` counts an event or queues a line, and never blocks. The `write` task wakes once per
//! second and whenever a line is queued, and appends the lines to the ring. If the disk cannot
//! accept them, the queue fills up and further lines are counted and dropped. Once the disk
//! recovers, the recording notes how long writes failed and how many lines were lost.
//!
//! The last few minutes are also kept in memory, so [`FlightReader`] works even if the disk hangs.

pub mod line;
mod reader;
pub(crate) mod ring;

pub use reader::FlightReader;

use crate::clock::{Clock, MonotonicTime};
use crate::disk::Disk;
use crate::disk_monitor::{DiskMonitor, PendingOperation};
use crate::locks::{Mutex, MutexGuard};
use crate::recorder::{Event, Recorder};
use bytes::Bytes;
use line::{
    DiskWait, FORMAT, Line, LineKind, Membership, RoundTrips, Summary, Vitals, Writer, id_text,
    integrity_text, role_text,
};
use ring::Ring;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// The maximum number of lines that are queued for the disk.
const QUEUE_LINES: usize = 4096;
/// The size of the in-memory history: about ten minutes for a three-member cluster.
const RECENT_BYTES: usize = 256 << 10;
/// How often a summary is written.
const PERIOD: Duration = Duration::from_secs(1);
/// An fsync that takes longer than this gets its own line.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The minimum drift between the wall and monotonic clocks within one `PERIOD` that is reported as
/// a clock jump.
const JUMP_MIN: Duration = Duration::from_millis(100);
/// A wakeup at least this late indicates that the process was not running.
const LATE_MIN: Duration = Duration::from_millis(500);
/// A write that takes longer than this is reported.
const SLOW_WRITE: Duration = Duration::from_millis(500);

/// Server status that the recorder samples once per second and whenever a client reads it.
pub trait Observe: Send + Sync {
    /// Returns the server's current status.
    fn vitals(&self) -> Vitals;

    /// Returns the server's member list.
    fn membership(&self) -> Membership;
}

/// A recorder and the task that writes its lines.
pub struct Recording {
    /// Receives the member's events.
    pub recorder: Arc<FlightRecorder>,
    /// Serves the recording to clients.
    pub reader: Arc<FlightReader>,
    writing: JoinHandle<()>,
}

impl Recording {
    /// Starts a recording of about `bytes` in `dir`; `writer` describes this member.
    pub fn start(
        disk: Arc<dyn Disk>,
        monitor: Arc<DiskMonitor>,
        clock: Arc<dyn Clock>,
        writer: Writer,
        dir: PathBuf,
        bytes: u64,
    ) -> Recording {
        let recorder = FlightRecorder::new(clock, monitor, writer);
        let reader = Arc::new(FlightReader::new(recorder.clone(), disk.clone(), dir.clone()));
        let output = recorder.clone();
        let writing = tokio::spawn(async move { output.write(disk, &dir, bytes).await });
        Recording { recorder, reader, writing }
    }

    /// Waits for the remaining lines to be written, for at most `limit` in case the disk is stuck.
    pub async fn finish(self, failure: Option<&String>, limit: Duration) {
        if let Some(reason) = failure {
            self.recorder.record(&Event::Stopped { reason: reason.clone() });
        }
        self.recorder.finish();
        tokio::select! {
            biased;
            _written = self.writing => {}
            () = self.recorder.clock.sleep(limit) => {}
        }
    }
}

/// Receives the events of a member and records them.
pub struct FlightRecorder {
    clock: Arc<dyn Clock>,
    writer: Writer,
    monitor: Arc<DiskMonitor>,
    state: Mutex<RecorderState>,
    queued: Notify,
}

#[derive(Default)]
struct RecorderState {
    /// Weak, because the server holds this recorder.
    server: Option<Weak<dyn Observe>>,
    /// Lines waiting to be written to disk.
    queue: VecDeque<String>,
    /// The most recent lines, redacted for clients, each with its monotonic time in microseconds.
    recent: VecDeque<(u64, String)>,
    recent_bytes: usize,
    /// The concatenation of `recent`, shared between responses. Built on demand and invalidated by
    /// each new line.
    recent_text: Option<Bytes>,
    /// The last recorded member list.
    membership: Option<Membership>,
    /// The number of lines dropped because the queue was full or a write failed.
    lost: u64,
    counts: Counts,
    /// The last recorded term and vote.
    vote: (u64, u64),
    /// Whether the outstanding fsync has already been reported.
    stalled: bool,
    /// Whether to stop after writing the queued lines.
    finishing: bool,
}

impl RecorderState {
    /// Returns the in-memory lines since a monotonic time. Only the first call after a new line
    /// copies them, so clients cannot monopolize the lock.
    fn lines_since(&mut self, since_us: u64) -> Bytes {
        let older = self.recent.iter().take_while(|(at_us, _)| *at_us < since_us);
        let older_bytes: usize = older.map(|(_, line)| line.len()).sum();

        let text = self.recent_text.get_or_insert_with(|| {
            let mut text = String::with_capacity(self.recent_bytes);
            text.extend(self.recent.iter().map(|(_, line)| line.as_str()));
            text.into()
        });
        text.slice(older_bytes..)
    }
}

/// The data for the next summary.
#[derive(Default)]
struct Counts {
    summary: Summary,
    sync_us: u64,
    /// Round-trip totals by peer ID.
    round_trips: BTreeMap<u64, RoundTripTotals>,
}

#[derive(Default)]
struct RoundTripTotals {
    count: u64,
    sum_us: u64,
    max_us: u64,
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

impl FlightRecorder {
    /// Creates a recorder; `writer` describes this member.
    pub fn new(
        clock: Arc<dyn Clock>,
        monitor: Arc<DiskMonitor>,
        writer: Writer,
    ) -> Arc<FlightRecorder> {
        let writer = Writer { format: FORMAT, started_us: micros(clock.wall()), ..writer };
        Arc::new(FlightRecorder {
            clock,
            writer,
            monitor,
            state: Mutex::default(),
            queued: Notify::new(),
        })
    }

    /// Includes the status of `server` in each summary for as long as the caller keeps it alive.
    pub fn observe(&self, server: &Arc<dyn Observe>) {
        self.state().server = Some(Arc::downgrade(server));
    }

    /// See [`FlightReader::recent`].
    fn recent(&self, period: Duration) -> [Bytes; 3] {
        let present = self.line(LineKind::Summary(self.sample()));
        let since_us = present.mono_us.saturating_sub(micros(period));

        let header = self.header();
        let lines = self.state().lines_since(since_us);
        [header.into(), lines, present.to_text().into()]
    }

    /// Returns the header lines for a new file.
    fn header(&self) -> String {
        let mut text = self.line(LineKind::Segment(self.writer.clone())).to_text();
        if let Some(membership) = self.state().membership.clone() {
            text += &self.line(LineKind::Members(membership)).to_text();
        }
        text
    }

    /// Returns a summary of the current status, without counters. Also records the member list if
    /// it has changed.
    fn sample(&self) -> Summary {
        let Summary { commit, applied, revision, .. } = self.state().counts.summary;
        let mut summary = Summary { commit, applied, revision, ..Summary::default() };
        if let Some(PendingOperation { operation, age }) = self.monitor.oldest()
            && age >= SLOW_SYNC
        {
            summary.disk_wait = Some(DiskWait { operation: operation.into(), for_us: micros(age) });
        }

        // The server records events while holding its own locks, so call it without holding ours.
        let server = self.state().server.as_ref().and_then(Weak::upgrade);
        if let Some(server) = server {
            summary.vitals = Some(Box::new(server.vitals()));
            let membership = server.membership();

            let mut state = self.state();
            if state.membership.as_ref() != Some(&membership) {
                state.membership = Some(membership.clone());
                self.queue(&mut state, LineKind::Members(membership));
            }
        }
        summary
    }

    fn state(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock()
    }

    /// Stamps an event with the current time.
    fn line(&self, kind: LineKind) -> Line {
        let wall_us = micros(self.clock.wall());
        let mono_us = micros(self.clock.now().since_start());
        Line { wall_us, mono_us, kind }
    }

    /// Keeps a line in memory, and queues it for the disk unless that queue is full.
    fn queue(&self, state: &mut RecorderState, kind: LineKind) {
        let line = self.line(kind);
        let text = line.to_text();

        let mut public = String::new();
        reader::push_public(&mut public, &text);
        state.recent_text = None;
        state.recent_bytes += public.len();
        state.recent.push_back((line.mono_us, public));
        while state.recent_bytes > RECENT_BYTES
            && let Some((_, oldest)) = state.recent.pop_front()
        {
            state.recent_bytes -= oldest.len();
        }

        if state.queue.len() >= QUEUE_LINES {
            state.lost += 1;
            return;
        }
        state.queue.push_back(text);
        self.queued.notify_one();
    }

    /// Tells `write` to return once it has written the queued lines.
    pub fn finish(&self) {
        self.state().finishing = true;
        self.queued.notify_one();
    }

    /// Writes the recorded lines into a ring of about `bytes` in `dir`, until `finish` is called.
    pub async fn write(self: Arc<Self>, disk: Arc<dyn Disk>, dir: &Path, bytes: u64) {
        // Keep producing summaries while a write hangs, which is when they matter most.
        let output = Output { ring: Ring::new(disk, dir, bytes), failed: None };
        tokio::select! {
            biased;
            never = self.summarize_periodically() => match never {},
            () = output.run(&self) => {}
        }
    }

    async fn summarize_periodically(&self) -> Infallible {
        let mut offset = self.wall_offset();

        // Each round also checks whether the wall clock has jumped or the process was paused.
        loop {
            let due = self.clock.now() + PERIOD;
            self.clock.sleep_until(due).await;
            self.watch_clocks(self.clock.now(), due, &mut offset);
            self.summarize();
        }
    }

    /// The wall clock minus the monotonic clock, in microseconds.
    fn wall_offset(&self) -> i64 {
        let wall_us = micros(self.clock.wall());
        let mono_us = micros(self.clock.now().since_start());
        i64::try_from(wall_us).unwrap_or(i64::MAX) - i64::try_from(mono_us).unwrap_or(i64::MAX)
    }

    /// Records whether the wall clock has jumped, and whether this task woke much later than it was
    /// `due`. `offset` holds the previous `wall_offset`, and is updated.
    fn watch_clocks(&self, now: MonotonicTime, due: MonotonicTime, offset: &mut i64) {
        let new_offset = self.wall_offset();
        let jump_us = new_offset - *offset;
        *offset = new_offset;

        let mut state = self.state();
        if jump_us.unsigned_abs() >= micros(JUMP_MIN) {
            self.queue(&mut state, LineKind::ClockJump { by_us: jump_us });
        }

        let delay = now - due;
        if delay >= LATE_MIN {
            self.queue(&mut state, LineKind::NotRunning { for_us: micros(delay) });
        }
    }

    /// Queues a summary of the elapsed period and resets the counters.
    fn summarize(&self) {
        let Summary { disk_wait, vitals, .. } = self.sample();
        let mut state = self.state();
        let Counts { mut summary, sync_us, round_trips } = std::mem::take(&mut state.counts);
        summary.sync_mean_us = sync_us / summary.syncs.max(1);
        for (peer, RoundTripTotals { count, sum_us, max_us }) in round_trips {
            let mean_us = sum_us / count.max(1);
            summary.round_trips.insert(id_text(peer), RoundTrips { count, mean_us, max_us });
        }

        // Indexes and the revision are not counts, so they carry over into the next period.
        let Summary { commit, applied, revision, .. } = summary;
        state.counts.summary = Summary { commit, applied, revision, ..Summary::default() };
        self.queue(&mut state, LineKind::Summary(Summary { disk_wait, vitals, ..summary }));
    }
}

/// Writes lines to the ring and tracks write failures.
struct Output {
    ring: Ring,
    failed: Option<WriteFailure>,
}

/// The first in a series of consecutive write failures.
struct WriteFailure {
    since: MonotonicTime,
    reason: String,
}

impl Output {
    async fn run(mut self, recorder: &FlightRecorder) {
        loop {
            recorder.queued.notified().await;

            // Read the flag before draining the queue, so that the final write includes every line
            // queued before `finish` was called.
            let is_last = recorder.state().finishing;
            self.write(recorder).await;
            if is_last {
                return;
            }
        }
    }

    /// Writes the queued lines. Slow or failed writes are reported in a later line.
    async fn write(&mut self, recorder: &FlightRecorder) {
        let (lines, lost) = {
            let mut state = recorder.state();
            (std::mem::take(&mut state.queue), std::mem::take(&mut state.lost))
        };
        let started_at = recorder.clock.now();
        let count = lines.len() as u64;

        // After failed writes or an overflow, begin with a line that explains the gap.
        let mut text = String::new();
        if let Some(WriteFailure { since, reason }) = &self.failed {
            let for_us = micros(started_at - *since);
            let kind = LineKind::LinesDropped { for_us, lines: lost, reason: reason.clone() };
            text.push_str(&recorder.line(kind).to_text());
        } else if lost > 0 {
            let reason = "the event queue overflowed".to_string();
            let kind = LineKind::LinesDropped { for_us: 0, lines: lost, reason };
            text.push_str(&recorder.line(kind).to_text());
        }
        text.extend(lines);

        let written = self.ring.append(text.as_bytes(), || recorder.header().into_bytes()).await;
        let took = recorder.clock.now() - started_at;

        if let Err(error) = written {
            self.failed
                .get_or_insert(WriteFailure { since: started_at, reason: error.to_string() });
            recorder.state().lost += lost + count;
            return;
        }
        self.failed = None;

        // The queue may have overflowed during a slow write.
        if took >= SLOW_WRITE {
            let lines = std::mem::take(&mut recorder.state().lost);
            let reason = "the disk was too slow".to_string();
            let kind = LineKind::LinesDropped { for_us: micros(took), lines, reason };
            let mut state = recorder.state();
            recorder.queue(&mut state, kind);
        }
    }
}

impl Recorder for FlightRecorder {
    fn record(&self, event: &Event) {
        let mut state = self.state();
        let counts = &mut state.counts;

        // Frequent events are aggregated into the next summary, while rare ones get their own line.
        match event {
            Event::Proposed { count } => counts.summary.proposals += *count as u64,
            Event::WriteFailed => counts.summary.failed_writes += 1,
            Event::RoundTrip { peer, took } => {
                let took_us = micros(*took);
                let totals = counts.round_trips.entry(*peer).or_default();
                totals.count += 1;
                totals.sum_us = totals.sum_us.saturating_add(took_us);
                totals.max_us = totals.max_us.max(took_us);
            }
            Event::Committed { index, .. } => counts.summary.commit = *index,
            Event::Applied { index, revision, .. } => {
                counts.summary.applied = *index;
                counts.summary.revision = *revision;
            }
            Event::Persisted { took, .. } => {
                let took_us = micros(*took);
                counts.summary.syncs += 1;
                counts.sync_us = counts.sync_us.saturating_add(took_us);
                counts.summary.sync_max_us = counts.summary.sync_max_us.max(took_us);

                state.stalled = false;
                if *took >= SLOW_SYNC {
                    self.queue(&mut state, LineKind::SlowSync { took_us });
                }
            }
            Event::SyncStalled { outstanding } => {
                if !state.stalled {
                    state.stalled = true;
                    self.queue(
                        &mut state,
                        LineKind::SyncOutstanding { for_us: micros(*outstanding) },
                    );
                }
            }
            Event::HardState { term, vote, .. } => {
                if state.vote != (*term, *vote) {
                    state.vote = (*term, *vote);
                    self.queue(&mut state, LineKind::Vote { term: *term, vote: id_text(*vote) });
                }
            }
            other => {
                if let Some(kind) = to_line(other) {
                    self.queue(&mut state, kind);
                }
            }
        }
    }
}

/// Converts an event to a line, if it is recorded individually.
fn to_line(event: &Event) -> Option<LineKind> {
    Some(match event {
        Event::Recovered { member, term, last_index, commit, applied, .. } => LineKind::Start {
            member: id_text(*member),
            term: *term,
            last_index: *last_index,
            commit: *commit,
            applied: *applied,
        },
        Event::RoleChanged { role, term, leader } => {
            let role = role_text(*role).to_string();
            LineKind::Role { role, term: *term, leader: id_text(*leader) }
        }
        Event::LeaderTransfer { to, reason } => {
            LineKind::LeaderTransfer { to: id_text(*to), reason: reason.clone() }
        }
        Event::PeerLost { peer } => LineKind::PeerLost { peer: id_text(*peer) },
        Event::PeerDown { peer } => LineKind::PeerDown { peer: id_text(*peer) },
        Event::PeerBack { peer } => LineKind::PeerBack { peer: id_text(*peer) },
        Event::Alarm { member, alarm, raised } => {
            LineKind::Alarm { member: id_text(*member), alarm: alarm.to_string(), raised: *raised }
        }
        Event::DiskFull { full } => LineKind::DiskFull { full: *full },
        Event::Checkpointed { index, took, .. } => {
            LineKind::Checkpoint { index: *index, took_us: micros(*took) }
        }
        Event::Installed { index, term, .. } => LineKind::Installed { index: *index, term: *term },
        Event::Integrity { integrity, index } => {
            LineKind::Integrity { status: integrity_text(*integrity).to_string(), index: *index }
        }
        Event::Corrupt { file } => LineKind::FileCorrupt { file: id_text(*file) },
        Event::FileRepaired { file } => LineKind::FileRepaired { file: id_text(*file) },
        Event::Stopped { reason } => LineKind::Stop { reason: reason.clone() },
        Event::Proposed { .. }
        | Event::WriteFailed
        | Event::RoundTrip { .. }
        | Event::Committed { .. }
        | Event::Applied { .. }
        | Event::Persisted { .. }
        | Event::SyncStalled { .. }
        | Event::HardState { .. }
        | Event::Rewritten { .. }
        | Event::Transfer(_)
        | Event::CheckpointFallback
        | Event::LogRepaired
        | Event::Recovering { .. }
        | Event::ScrubFoundCorruption
        | Event::ValuesRepaired { .. }
        // Only the resulting cluster-wide alarm is recorded.
        | Event::OwnAlarm { .. }
        | Event::AutoCompaction { .. }
        | Event::MembersChanged { .. }
        | Event::LeaseGranted { .. }
        | Event::LeasesReset { .. }
        | Event::LeaseEnded { .. }
        | Event::ChangeProposed { .. } => return None,
    })
}

#[cfg(test)]
mod tests;
