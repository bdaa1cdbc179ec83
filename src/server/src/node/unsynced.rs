//! Tracks writes that were passed to the log writer but are not yet durable.

use super::leader_transfer::FASTER_FACTOR;
use detcd_env::MonotonicTime;
use detcd_raft::{Entry, Index};
use detcd_state::apply::lineage::is_no_op;
use std::collections::VecDeque;
use std::time::Duration;

struct UnsyncedWrite {
    seq: u64,
    started_at: MonotonicTime,
    /// `None` if the write has no entries.
    last_index: Option<Index>,
    /// Whether any of its entries is more than a no-op.
    has_request: bool,
}

/// The unsynced writes of this member, oldest first.
#[derive(Default)]
pub(super) struct UnsyncedWrites {
    writes: VecDeque<UnsyncedWrite>,
    /// When the disk last completed a write.
    persisted_at: MonotonicTime,
}

impl UnsyncedWrites {
    pub(super) fn push(&mut self, seq: u64, entries: &[Entry], now: MonotonicTime) {
        debug_assert!(self.writes.back().is_none_or(|last| last.seq < seq), "write {seq} is old");

        let last_index = entries.last().map(|entry| entry.index);
        let has_request = entries.iter().any(|entry| !is_no_op(entry));
        self.writes.push_back(UnsyncedWrite { seq, started_at: now, last_index, has_request });
    }

    /// Whether any unsynced entry holds a request, as opposed to a new leader's no-op.
    pub(super) fn has_request(&self) -> bool {
        self.writes.iter().any(|write| write.has_request)
    }

    /// Records that all writes up to `seq` are durable.
    pub(super) fn persisted(&mut self, seq: u64, now: MonotonicTime) {
        let oldest = self.writes.front().map(|write| write.seq);
        assert!(oldest.is_some_and(|oldest| oldest <= seq), "{seq} synced, not {oldest:?}");

        while self.writes.front().is_some_and(|write| write.seq <= seq) {
            self.writes.pop_front();
        }
        self.persisted_at = now;
    }

    /// How long the current fsync has taken so far, or zero if there is none.
    pub(super) fn sync_time(&self, now: MonotonicTime) -> Duration {
        match self.writes.front() {
            Some(oldest) => now - oldest.started_at.max(self.persisted_at),
            None => Duration::ZERO,
        }
    }

    /// Returns the age of the oldest write if the WAL is stalled, meaning that the write has waited
    /// for an election timeout. A backlog is not a stall as long as the disk keeps completing
    /// writes.
    pub(super) fn stall(&self, now: MonotonicTime, election_timeout: Duration) -> Option<Duration> {
        let age = now - self.writes.front()?.started_at;
        let is_stalled = age >= election_timeout && self.sync_time(now) >= election_timeout / 4;
        if is_stalled { Some(age) } else { None }
    }

    /// Whether the followers' disks are demonstrably much faster than this leader's: they have
    /// committed an entry that was appended during the last fifth of its current fsync.
    ///
    /// An older entry proves nothing. Equally slow disks start their fsyncs at different times, and
    /// when all disks stall together, the followers may have finished one more fsync just before.
    pub(super) fn is_overtaken(&self, now: MonotonicTime, commit: Index) -> bool {
        let window = self.sync_time(now) / FASTER_FACTOR;
        let mut recent = self.writes.iter().rev().take_while(|it| now - it.started_at <= window);
        recent.any(|write| write.last_index.is_some_and(|index| index <= commit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use detcd_raft::EntryKind;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::new(Duration::from_millis(millis))
    }

    fn empty_entry(index: Index) -> Entry {
        Entry { term: 1, index, kind: EntryKind::Normal, data: Bytes::new() }
    }

    #[test]
    fn draining_backlog_is_not_a_stall() {
        let mut writes = UnsyncedWrites::default();
        writes.push(1, &[empty_entry(1)], at(0));
        writes.push(2, &[empty_entry(2)], at(0));
        assert_eq!(writes.stall(at(999), TIMEOUT), None);
        assert_eq!(writes.stall(at(1000), TIMEOUT), Some(TIMEOUT));

        // Write 2 is just as old, but stalls only once its own fsync has taken a quarter timeout.
        writes.persisted(1, at(1000));
        assert_eq!(writes.stall(at(1200), TIMEOUT), None);
        assert!(writes.stall(at(1250), TIMEOUT).is_some());
    }

    #[test]
    fn only_a_recent_commit_proves_that_followers_are_faster() {
        let mut writes = UnsyncedWrites::default();
        writes.push(1, &[empty_entry(7)], at(0));
        assert!(!writes.is_overtaken(at(1000), 7), "followers may have stalled after entry 7");

        // Entry 8 is appended while the leader's first fsync is still running.
        writes.push(2, &[], at(1000));
        writes.push(3, &[empty_entry(8)], at(1000));
        assert!(!writes.is_overtaken(at(1025), 7));
        assert!(writes.is_overtaken(at(1025), 8));
        assert!(!writes.is_overtaken(at(1900), 8), "followers took 0.9 s to commit entry 8");
    }
}
