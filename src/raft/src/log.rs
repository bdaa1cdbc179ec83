//! The in-memory Raft log, with cursors for the entries that are written, durable, committed,
//! handed out to the driver to apply, and applied.
//!
//! For example, this follower has compacted its log up to index 3:
//!
//! ```text
//! index     3  |  4     5     6     7     8     9     10
//! term      1  |  1     1     2     2     2     2     2
//!           ^     ^     ^     ^     ^     '-----'     ^
//!           |     |     |     |     |     in flight   unwritten
//!           |     |     |     |     persisted
//!           |     |     |     commit
//!           |     |     dispatched
//!           |     applied
//!           snapshot_index
//! ```
//!
//! The next `Ready` hands out entry 6, which is both committed and persisted, and asks the driver
//! to write entry 10. When the write in flight completes, `persisted` becomes 9.
//!
//! Suppose that a term 3 leader first sends a different entry for index 9. It replaces 9 and 10,
//! which is allowed because they are uncommitted. The in-flight write still carries the old entry
//! 9, so it now advances `persisted` only to 8.

mod invariants;

use std::collections::VecDeque;
use std::ops::RangeBounds;

use crate::lineage::{Lineage, TermStart};
use crate::message::{Anchor, Entry, EntryKind, Index, Payload, Term};
use crate::stamp::{Stamp, stamps_differ};

/// The result of an append from a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Appended {
    /// The log matches the leader's up to this index.
    Matched(Index),
    /// This log lacks the entry that the leader's entries follow.
    Rejected,
}

/// A write that was handed to the driver, and is not yet reported as durable.
struct InFlight {
    seq: u64,
    /// The last entry of the write that is still part of the log, 0 if none.
    last: Index,
}

/// The log: all entries after the compaction point, in memory.
///
/// Invariants:
/// - entries are contiguous from `snapshot_index + 1`, and their terms never decrease;
/// - `snapshot_index <= applied <= dispatched <= commit <= last_index`;
/// - `dispatched <= persisted < unwritten <= last_index + 1`. The entries between `persisted` and
///   `unwritten` are in the writes in flight;
/// - nothing at or below `commit` is ever truncated.
pub(crate) struct Log {
    snapshot_index: Index,
    snapshot_term: Term,
    entries: VecDeque<Entry>,
    /// The terms and stamps up to the last entry.
    pub(crate) lineage: Lineage,
    /// The sum of the sizes of `entries`.
    size_bytes: usize,
    /// The part of `size_bytes` that belongs to the entries after `applied`.
    unapplied_bytes: usize,
    commit: Index,
    /// The last entry handed to the driver to apply.
    dispatched: Index,
    applied: Index,
    /// The in-memory log is durable up to this index.
    persisted: Index,
    /// The first entry that is not yet part of any write.
    unwritten: Index,
    in_flight: VecDeque<InFlight>,
    /// Whether the next write must reset the on-disk log to start after `snapshot_index`.
    reset_due: bool,
    /// Indexes of the ConfChange entries after `applied`, in ascending order.
    conf_changes: VecDeque<Index>,
}

impl Log {
    /// Builds the log from recovered data. `entries` may begin before the snapshot; those that the
    /// snapshot covers are dropped.
    ///
    /// A crash just after installing a snapshot can leave older entries on disk. If the entry at
    /// the snapshot index has another term or stamp, the entries after it belong to a conflicting
    /// history and are dropped too. In that case, or if the on-disk log ends before the snapshot,
    /// the first write resets the on-disk log.
    pub(crate) fn new(
        snapshot_index: Index,
        snapshot_term: Term,
        lineage: Lineage,
        entries: Vec<Entry>,
        commit: Index,
        applied: Index,
    ) -> Log {
        let stamp_on_disk = Lineage::of_entries(&entries).stamp_at(snapshot_index);
        let is_other_stamp = stamps_differ(stamp_on_disk, lineage.stamp_at(snapshot_index));
        let conflict = entries.iter().any(|entry| {
            entry.index == snapshot_index && (entry.term != snapshot_term || is_other_stamp)
        });
        let is_behind_snapshot = entries.last().map_or(0, |last| last.index) < snapshot_index;

        let mut kept = VecDeque::with_capacity(entries.len());
        for entry in entries {
            if entry.index > snapshot_index && !conflict {
                let expected = snapshot_index + 1 + kept.len() as u64;
                assert!(entry.index == expected, "gap: {} for {expected}", entry.index);
                kept.push_back(entry);
            }
        }

        let mut log = Log {
            snapshot_index,
            snapshot_term,
            size_bytes: kept.iter().map(Entry::size_bytes).sum(),
            unapplied_bytes: 0,
            entries: kept,
            lineage: Lineage::default(),
            commit: 0,
            dispatched: applied,
            applied,
            persisted: 0,
            unwritten: 0,
            in_flight: VecDeque::new(),
            reset_due: conflict || is_behind_snapshot,
            conf_changes: VecDeque::new(),
        };
        let last = log.last_index();
        assert!(applied >= snapshot_index, "applied {applied} < snapshot {snapshot_index}");
        assert!(applied <= last, "applied {applied} beyond the last durable entry {last}");

        // A torn write can store a commit index without the entries up to it.
        log.commit = commit.min(last).max(applied);
        log.persisted = last;
        log.unwritten = last + 1;
        log.unapplied_bytes = log.bytes_between(applied, last);
        log.adopt_lineage(lineage);

        for position in 0..log.entries.len() {
            let Entry { index, kind, .. } = log.entries[position];
            log.track_conf_change(index, kind);
        }
        log
    }

    /// Takes the lineage up to the snapshot from `lineage`, and the rest from the entries.
    fn adopt_lineage(&mut self, mut lineage: Lineage) {
        lineage.end_at(self.snapshot_index, self.snapshot_term);
        let mut previous_term = self.snapshot_term;
        for entry in &self.entries {
            lineage.record(previous_term, entry);
            previous_term = entry.term;
        }
        self.lineage = lineage;
    }

    /// Asserts the index ordering documented on [`Log`], which holds for any input.
    pub(crate) fn assert_invariants(&self) {
        let Log { snapshot_index, applied, dispatched, commit, persisted, unwritten, .. } = *self;
        let last = self.last_index();
        assert!(snapshot_index <= applied, "compacted {snapshot_index} > applied {applied}");
        assert!(applied <= dispatched, "applied {applied} > handed out {dispatched}");
        assert!(dispatched <= commit, "handed out {dispatched} > commit {commit}");
        assert!(commit <= last, "commit {commit} > last {last}");
        assert!(dispatched <= persisted, "handed out {dispatched} > persisted {persisted}");
        assert!(persisted < unwritten, "persisted {persisted}, unwritten {unwritten}");
        assert!(snapshot_index < unwritten, "compacted {snapshot_index}, unwritten {unwritten}");
        assert!(unwritten <= last + 1, "unwritten {unwritten} leaves a gap after {last}");

        let bytes = self.unapplied_bytes;
        assert_eq!(applied == last, bytes == 0, "{bytes} bytes between {applied} and {last}");
    }

    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot_index
    }

    pub(crate) fn first_index(&self) -> Index {
        self.snapshot_index + 1
    }

    pub(crate) fn last_index(&self) -> Index {
        self.snapshot_index + self.entries.len() as u64
    }

    pub(crate) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.snapshot_term, |entry| entry.term)
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) fn dispatched(&self) -> Index {
        self.dispatched
    }

    pub(crate) fn persisted(&self) -> Index {
        self.persisted
    }

    /// The term at `index`, or `None` if the entry is compacted or beyond the end of the log.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.snapshot_index {
            return Some(self.snapshot_term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(self.first_index())?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the in-memory entries from `low` to `high`, inclusive. The result is limited to
    /// `bytes_max`, except that the first entry is always included.
    pub(crate) fn slice(&self, low: Index, high: Index, bytes_max: usize) -> Vec<Entry> {
        let low = low.max(self.first_index());
        let high = high.min(self.last_index());
        if low > high {
            return Vec::new();
        }

        let first = (low - self.first_index()) as usize;
        let count = (high - low + 1) as usize;
        let mut bytes = 0usize;
        let fitting_count = self
            .entries
            .range(first..first + count)
            .take_while(|entry| {
                bytes = bytes.saturating_add(entry.size_bytes());
                bytes <= bytes_max
            })
            .count();
        self.entries.range(first..first + fitting_count.max(1)).cloned().collect()
    }

    /// The last index at or before `index` whose term is at most `term`, with its term if known.
    ///
    /// All entries between that index and `index` have a higher term, so they can't match a log
    /// that has `term` at `index`. Both sides may skip them (paper, end of section 5.3).
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> (Index, Option<Term>) {
        let index = index.min(self.last_index());
        if index <= self.snapshot_index {
            return (index, self.term(index));
        }

        // Terms never decrease, so a binary search finds the last entry with at most this term.
        let not_above =
            self.entries.partition_point(|entry| entry.index <= index && entry.term <= term);
        let found = self.snapshot_index + not_above as u64;
        (found, self.term(found))
    }

    /// Whether the in-memory log has this entry. An unknown stamp matches any.
    pub(crate) fn has(&self, index: Index, term: Term, stamp: Option<Stamp>) -> bool {
        self.term(index) == Some(term) && !stamps_differ(self.lineage.stamp_at(index), stamp)
    }

    /// Names the last committed entry.
    pub(crate) fn anchor(&self) -> Anchor {
        let term = self.term(self.commit).expect("the commit index is never compacted");
        self.lineage.anchor(self.commit, term)
    }

    /// Whether no log can contain both `other` and the committed entries.
    pub(crate) fn contradicts(&self, other: Anchor) -> bool {
        self.contradicts_up_to(self.anchor(), other)
    }

    /// Whether `other` is known not to be part of the log, committed or not.
    pub(crate) fn lacks(&self, other: Anchor) -> bool {
        let last = self.lineage.anchor(self.last_index(), self.last_term());
        other.index > last.index || self.contradicts_up_to(last, other)
    }

    fn contradicts_up_to(&self, own: Anchor, other: Anchor) -> bool {
        // The lineage may lack its beginning, in which case the entries still show their terms.
        let is_other_term = other.index <= own.index
            && match self.term(other.index) {
                Some(term) => term != other.term,
                None => other.term > self.snapshot_term,
            };
        is_other_term || self.lineage.contradicts(own, other)
    }

    /// Whether `anchor` is known to name a committed entry of this log.
    pub(crate) fn has_committed(&self, anchor: Anchor) -> bool {
        let is_known =
            self.term(anchor.index).is_some() || self.lineage.term_at(anchor.index).is_some();
        is_known && anchor.index <= self.commit && !self.contradicts(anchor)
    }

    /// Whether a leader's message names or carries an entry that contradicts the committed ones.
    /// `stamp` is that of the named entry.
    pub(crate) fn is_contradicted_by(&self, payload: &Payload, stamp: Option<Stamp>) -> bool {
        let (index, term, entries) = match *payload {
            Payload::Append { prev_index, prev_term, ref entries, .. } => {
                (prev_index, prev_term, &entries[..])
            }
            Payload::Heartbeat { matched: (index, Some(term)), .. }
            | Payload::Snapshot { index, term, .. } => (index, term, &[][..]),
            _ => return false,
        };

        let own = self.anchor();
        let mut named = Anchor { origin: None, index, term, stamp };
        if self.contradicts_up_to(own, named) {
            return true;
        }
        entries.iter().any(|entry| {
            named = next_name(named, entry);
            self.contradicts_up_to(own, named)
        })
    }

    /// Appends an entry, which must directly follow the last one.
    pub(crate) fn push(&mut self, entry: Entry) {
        let last = self.last_index();
        let last_term = self.last_term();
        assert!(entry.index == last + 1, "push {} after {last}", entry.index);
        assert!(entry.term >= last_term, "push term {} after {last_term}", entry.term);

        let Entry { index, kind, .. } = entry;
        self.size_bytes += entry.size_bytes();
        self.unapplied_bytes += entry.size_bytes();
        self.lineage.record(last_term, &entry);
        self.entries.push_back(entry);
        self.track_conf_change(index, kind);
    }

    /// Appends entries from a leader whose log has `prev_term` and `prev_stamp` at `prev_index`.
    ///
    /// `entries` must be contiguous from `prev_index + 1`, and contradict no committed entry. Only
    /// a conflict truncates the log, so a delayed or duplicate message removes nothing.
    pub(crate) fn try_append(
        &mut self,
        prev_index: Index,
        prev_term: Term,
        prev_stamp: Option<Stamp>,
        entries: Vec<Entry>,
    ) -> Appended {
        let last_sent = prev_index + entries.len() as u64;
        if last_sent <= self.commit {
            // Committed entries match the leader's, even those whose terms were compacted away.
            return Appended::Matched(self.commit);
        }

        // Below the commit index, `is_contradicted_by` has already checked `prev_index`, which may
        // be compacted.
        if prev_index >= self.commit && !self.has(prev_index, prev_term, prev_stamp) {
            return Appended::Rejected;
        }

        // Skip the entries we already have, and replace the tail from the first conflict.
        let commit = self.commit;
        let mut named =
            Anchor { origin: None, index: prev_index, term: prev_term, stamp: prev_stamp };
        for entry in entries {
            named = next_name(named, &entry);
            if entry.index <= commit || self.has(named.index, named.term, named.stamp) {
                continue;
            }
            if entry.index <= self.last_index() {
                self.truncate_from(entry.index);
            }
            self.push(entry);
        }
        Appended::Matched(last_sent)
    }

    /// Drops the entries from `index` onward. Their writes no longer count as persisted even if the
    /// same entries are appended again, because other entries may have overwritten them on disk in
    /// between (the ABA problem of asynchronous writes).
    fn truncate_from(&mut self, index: Index) {
        assert!(index > self.commit, "truncate {index} at or below commit {}", self.commit);
        assert!(index <= self.last_index(), "truncate {index} after {}", self.last_index());

        self.unapplied_bytes -= self.bytes_between(index - 1, self.last_index());
        self.remove((index - self.first_index()) as usize..);
        self.lineage.end_at(self.last_index(), self.last_term());
        self.unwritten = self.unwritten.min(index);
        self.invalidate_writes_after(index - 1);
        while self.conf_changes.back().is_some_and(|change| *change >= index) {
            self.conf_changes.pop_back();
        }
        self.debug_assert_entries();
    }

    /// Removes the entries at these positions from memory.
    fn remove(&mut self, positions: impl RangeBounds<usize>) {
        for entry in self.entries.drain(positions) {
            self.size_bytes -= entry.size_bytes();
        }
        assert_eq!(self.entries.is_empty(), self.size_bytes == 0, "the size of the log is wrong");
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes
    }

    /// The size of the entries after `after`, up to and including `last`.
    fn bytes_between(&self, after: Index, last: Index) -> usize {
        let start = (after - self.snapshot_index) as usize;
        let end = (last - self.snapshot_index) as usize;
        self.entries.range(start..end).map(Entry::size_bytes).sum()
    }

    /// Stops treating entries after `index` as durable, even once in-flight writes complete.
    fn invalidate_writes_after(&mut self, index: Index) {
        self.persisted = self.persisted.min(index);
        for write in &mut self.in_flight {
            write.last = write.last.min(index);
        }
    }

    /// Tracks a new entry if it is a membership change. Such an entry proves that the previous
    /// change is committed, because a leader applies one change before proposing the next.
    fn track_conf_change(&mut self, index: Index, kind: EntryKind) {
        if kind != EntryKind::ConfChange || index <= self.applied {
            return;
        }
        if let Some(&earlier) = self.conf_changes.back() {
            self.commit_to(earlier);
        }
        self.conf_changes.push_back(index);
    }

    /// Whether the log has an unapplied membership change, committed or not.
    pub(crate) fn has_conf_change(&self) -> bool {
        !self.conf_changes.is_empty()
    }

    /// Whether the log has a committed but unapplied membership change.
    pub(crate) fn has_committed_conf_change(&self) -> bool {
        self.conf_changes.front().is_some_and(|change| *change <= self.commit)
    }

    /// Advances the commit index. Returns whether it changed.
    pub(crate) fn commit_to(&mut self, index: Index) -> bool {
        if index <= self.commit {
            return false;
        }
        let last = self.last_index();
        assert!(index <= last, "commit {index} beyond the last entry {last}");
        self.commit = index;
        true
    }

    pub(crate) fn has_unwritten(&self) -> bool {
        self.unwritten <= self.last_index() || self.reset_due
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Starts write `seq`. Returns the snapshot position to reset the on-disk log to, if any, and
    /// the unwritten entries.
    pub(crate) fn start_write(&mut self, seq: u64) -> (Option<(Index, Term)>, Vec<Entry>) {
        let is_in_order = self.in_flight.back().is_none_or(|previous| previous.seq < seq);
        assert!(is_in_order, "write {seq} out of order");

        let entries = self.slice(self.unwritten, self.last_index(), usize::MAX);
        let last = entries.last().map_or(0, |entry| entry.index);
        self.unwritten = self.last_index() + 1;
        self.in_flight.push_back(InFlight { seq, last });

        let reset_to = self.reset_due.then_some((self.snapshot_index, self.snapshot_term));
        self.reset_due = false;
        (reset_to, entries)
    }

    /// Marks write `seq` and all earlier writes as durable.
    pub(crate) fn finish_writes(&mut self, seq: u64) {
        while let Some(write) = self.in_flight.pop_front_if(|write| write.seq <= seq) {
            self.persisted = self.persisted.max(write.last);
        }
    }

    /// The last entry that may be handed out: it must be both committed and locally durable.
    fn last_applicable_index(&self) -> Index {
        self.commit.min(self.persisted)
    }

    pub(crate) fn has_applicable(&self) -> bool {
        self.dispatched < self.last_applicable_index()
    }

    /// Hands out committed entries to apply, each exactly once.
    pub(crate) fn take_applicable(&mut self, bytes_max: usize) -> Vec<Entry> {
        let entries = self.slice(self.dispatched + 1, self.last_applicable_index(), bytes_max);
        if let Some(last) = entries.last() {
            self.dispatched = last.index;
        }
        entries
    }

    /// Records that the state machine has applied everything up to `index`.
    pub(crate) fn applied_to(&mut self, index: Index) {
        if index <= self.applied {
            return;
        }
        let dispatched = self.dispatched;
        assert!(index <= dispatched, "applied {index}, but only {dispatched} was handed out");
        self.unapplied_bytes -= self.bytes_between(self.applied, index);
        self.applied = index;
        self.drop_applied_conf_changes();
    }

    fn drop_applied_conf_changes(&mut self) {
        while self.conf_changes.front().is_some_and(|change| *change <= self.applied) {
            self.conf_changes.pop_front();
        }
    }

    /// Returns the index to compact to after a checkpoint at `index`, retaining up to `entries`
    /// entries and `bytes` bytes for slightly lagging followers.
    pub(crate) fn compaction_point(&self, index: Index, entries: u64, bytes: u64) -> Index {
        let lowest = index.saturating_sub(entries).max(self.snapshot_index);
        let mut point = index;
        let mut kept = 0;
        while point > lowest {
            kept += self.entry(point).map_or(0, |entry| entry.size_bytes() as u64);
            if kept > bytes {
                break;
            }
            point -= 1;
        }
        point
    }

    /// Removes the entries up to `index` from memory.
    pub(crate) fn compact(&mut self, index: Index) {
        if index <= self.snapshot_index {
            return;
        }
        assert!(index <= self.applied, "compact {index} beyond applied {}", self.applied);
        let term = self.term(index).expect("applied entry should be in the log");
        self.remove(..(index - self.snapshot_index) as usize);
        self.snapshot_index = index;
        self.snapshot_term = term;
        self.debug_assert_entries();
    }

    /// Moves the log's start to a durable snapshot at `index` that the state machine has loaded.
    pub(crate) fn install(&mut self, index: Index, term: Term, lineage: Lineage) {
        let dispatched = self.dispatched;
        assert!(index >= dispatched, "snapshot {index} is below dispatched index {dispatched}");
        let matches = self.has(index, term, lineage.stamp_at(index));
        assert!(
            matches || index > self.commit,
            "snapshot {index} of term {term} contradicts what is committed up to {}",
            self.commit
        );

        // Keep the in-memory entries after the snapshot only if the log matches it.
        if matches {
            self.remove(..(index - self.snapshot_index) as usize);
        } else {
            self.remove(..);
        }
        self.snapshot_index = index;
        self.snapshot_term = term;
        self.adopt_lineage(lineage);

        // Keep the on-disk log only if it matches and reaches the snapshot. Otherwise, reset it and
        // rewrite the remaining entries.
        if matches && self.unwritten > index {
            self.persisted = self.persisted.max(index);
        } else {
            self.reset_due = true;
            self.unwritten = index + 1;
            self.invalidate_writes_after(0);
            self.persisted = index;
        }

        self.commit = self.commit.max(index);
        self.dispatched = index;
        self.applied = index;
        self.unapplied_bytes = self.size_bytes;
        let last = self.last_index();
        self.conf_changes.retain(|change| *change > index && *change <= last);
        self.debug_assert_entries();
    }
}

/// Names `entry`, which directly follows the entry `previous` in a leader's log.
fn next_name(previous: Anchor, entry: &Entry) -> Anchor {
    let stamp = TermStart::of(previous.term, entry).map(|start| start.stamp).or(previous.stamp);
    Anchor { index: entry.index, term: entry.term, stamp, ..previous }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    fn entry(index: Index, term: Term) -> Entry {
        Entry { term, index, kind: EntryKind::Normal, data: Bytes::new() }
    }

    #[test]
    fn write_from_before_a_snapshot_does_not_make_later_entries_durable() {
        let mut log = Log::new(0, 0, Lineage::default(), Vec::new(), 0, 0);
        log.push(entry(1, 1));
        log.push(entry(2, 1));
        log.start_write(1);

        // The snapshot conflicts with the log, so the entry 2 in write 1 is obsolete.
        log.install(1, 2, Lineage::default());
        log.push(entry(2, 2));
        log.finish_writes(1);
        assert_eq!(log.persisted(), 1);
    }

    /// A reference model: a list of terms, and a disk with atomic writes.
    #[derive(Default)]
    struct Model {
        terms: Vec<Term>,
        disk: Vec<Term>,
        /// The start position and terms of each in-flight write.
        writes: VecDeque<(usize, Vec<Term>)>,
        unwritten: usize,
    }

    impl Model {
        fn append(&mut self, prev: usize, terms: &[Term]) {
            for (offset, term) in terms.iter().enumerate() {
                let position = prev + offset;
                if self.terms.get(position) != Some(term) {
                    self.terms.truncate(position);
                    self.unwritten = self.unwritten.min(position);
                    self.terms.push(*term);
                }
            }
        }

        fn write(&mut self) {
            self.writes.push_back((self.unwritten, self.terms[self.unwritten..].to_vec()));
            self.unwritten = self.terms.len();
        }

        fn sync(&mut self) {
            if let Some((from, terms)) = self.writes.pop_front()
                && !terms.is_empty()
            {
                self.disk.truncate(from);
                self.disk.extend(terms);
            }
        }

        /// The length of the common prefix of the on-disk and in-memory logs.
        fn common_prefix_len(&self) -> u64 {
            self.terms.iter().zip(&self.disk).take_while(|(a, b)| a == b).count() as u64
        }
    }

    #[derive(Clone, Debug)]
    enum Op {
        Append { prev: usize, count: usize, term_step: u64 },
        Write,
        Sync,
    }

    fn any_op() -> impl Strategy<Value = Op> {
        prop_oneof![
            3 => (0usize..8, 1usize..4, 0u64..2)
                .prop_map(|(prev, count, term_step)| Op::Append { prev, count, term_step }),
            2 => Just(Op::Write),
            2 => Just(Op::Sync),
        ]
    }

    proptest! {
        #[test]
        fn persisted_index_never_exceeds_durable_prefix(
            ops in prop::collection::vec(any_op(), 1..60),
        ) {
            let mut log = Log::new(0, 0, Lineage::default(), Vec::new(), 0, 0);
            let mut model = Model::default();
            let mut term = 1;
            let mut written = 0;
            let mut synced = 0;

            for op in ops {
                match op {
                    Op::Append { prev, count, term_step } => {
                        term += term_step;
                        let prev = prev.min(model.terms.len());
                        let prev_term = if prev == 0 { 0 } else { model.terms[prev - 1] };
                        let terms = vec![term; count];
                        let first = prev as u64 + 1;
                        let entries = (first..).take(count).map(|i| entry(i, term)).collect();
                        let appended = log.try_append(prev as u64, prev_term, None, entries);
                        prop_assert_eq!(appended, Appended::Matched((prev + count) as u64));
                        model.append(prev, &terms);
                    }
                    Op::Write => {
                        written += 1;
                        let (_, entries) = log.start_write(written);
                        model.write();
                        let (_, terms) = model.writes.back().unwrap();
                        prop_assert_eq!(&entries.iter().map(|e| e.term).collect::<Vec<_>>(), terms);
                    }
                    Op::Sync if synced < written => {
                        synced += 1;
                        log.finish_writes(synced);
                        model.sync();
                    }
                    Op::Sync => {}
                }
                prop_assert_eq!(log.last_index(), model.terms.len() as u64);
                prop_assert!(log.persisted() <= model.common_prefix_len());

                // Once everything is written and fsynced, the whole log must count as durable.
                if synced == written && log.unwritten == log.last_index() + 1 {
                    prop_assert_eq!(log.persisted(), log.last_index());
                }
            }
        }

        #[test]
        fn find_conflict_by_term_matches_linear_search(
            mut terms in prop::collection::vec(1u64..6, 0..12),
            snapshot in 0u64..3,
            index in 0u64..16,
            term in 0u64..7,
        ) {
            terms.sort_unstable();
            let first = snapshot + 1;
            let entries: Vec<Entry> =
                (first..).zip(&terms).map(|(index, term)| entry(index, *term)).collect();
            let log = Log::new(snapshot, 0, Lineage::default(), entries, 0, snapshot);
            let mut walk = index.min(log.last_index());
            while walk > snapshot && log.term(walk).is_some_and(|known| known > term) {
                walk -= 1;
            }
            prop_assert_eq!(log.find_conflict_by_term(index, term), (walk, log.term(walk)));
        }
    }
}
