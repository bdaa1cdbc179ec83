//! Reads the changes since a revision, for watchers that are catching up.

use crate::mvcc::change::{Change, ColdValue, HistoryChunk};
use crate::mvcc::log::Version;
use crate::mvcc::store::Store;
use detcd_env::Threshold;
use detcd_proto::mvccpb::KeyValue;

/// Skipping this many changes counts as returning one.
const SKIPPED_PER_CHANGE: Threshold = Threshold::new("history/skipped-per-change", 16, 1);
/// A read ends once it has skipped this many changes, however many it may return. Each one costs a
/// key lookup, during which the member's other tasks wait.
const SKIPPED_MAX: Threshold = Threshold::new("history/skipped-max", 4096, 1024);

/// The parts of a change that a reader of the history needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Selection {
    /// The change is skipped, and its value is not read.
    Nothing,
    /// The change, with `prev` set to `None`.
    Change,
    /// The change and the version that it replaced.
    ChangeAndPrev,
}

/// A read of the history.
#[derive(Clone, Copy)]
pub struct HistoryQuery<'a> {
    /// The first revision.
    pub from: i64,
    /// The last revision.
    pub to: i64,
    /// The read ends after the revision in which it reaches this many changes.
    pub max_changes: usize,
    /// Selects a change by its key, and by whether it is a delete.
    pub select: &'a dyn Fn(&[u8], bool) -> Selection,
}

impl HistoryQuery<'_> {
    /// Selects all changes from a revision on, with their previous versions.
    #[cfg(test)]
    pub(super) fn all(from: i64, max_changes: usize) -> HistoryQuery<'static> {
        HistoryQuery { from, to: i64::MAX, max_changes, select: &|_, _| Selection::ChangeAndPrev }
    }
}

impl Store {
    /// Returns about `query.max_changes` selected changes. Only complete revisions are read, and
    /// the first one may exceed the limit. Values that are not in memory are left empty.
    ///
    /// History begins at the compact revision and includes all of that revision's changes,
    /// including tombstones. It excludes older records that survived compaction.
    pub fn history(&self, query: HistoryQuery) -> HistoryChunk {
        let from = query.from.max(self.compacted).max(0);
        let to = query.to.min(self.revision);
        let mut chunk = HistoryChunk { next: from, ..HistoryChunk::default() };
        let mut selected = 0;
        let mut skipped = 0;

        for record in self.log.from(from, 0).take_while(|record| record.main <= to) {
            // From here on, `chunk.next` is the revision that is being read.
            if record.main > chunk.next {
                chunk.next = record.main;
                let work = selected + skipped / SKIPPED_PER_CHANGE.get();
                if (work > 0 && work >= query.max_changes) || skipped >= SKIPPED_MAX.get() {
                    return chunk;
                }
            }

            let key = self.keys.key(record.key);
            let selection = (query.select)(key, record.tombstone());
            if selection == Selection::Nothing || !self.survives_compaction(record) {
                skipped += 1;
                continue;
            }

            let change = self.change(record, selection);
            match chunk.revisions.last_mut() {
                Some((main, changes)) if *main == record.main => changes.push(change),
                _ => chunk.revisions.push((record.main, vec![change])),
            }
            selected += 1;
        }

        chunk.next = from.max(to + 1);
        chunk.done = true;
        chunk
    }

    /// Rebuilds the change that wrote a record.
    fn change(&self, record: &Version, selection: Selection) -> Change {
        let needs_prev = selection == Selection::ChangeAndPrev;
        let (prev, cold_prev) =
            if needs_prev { self.previous_version(record) } else { (None, None) };
        let (kv, cold_value) = if record.tombstone() {
            let key = self.keys.bytes(record.key);
            (KeyValue { key, mod_revision: record.main, ..KeyValue::default() }, None)
        } else {
            self.with_resident_value(record)
        };
        let sub = i64::from(record.sub);
        Change { kv, cold_value, prev, cold_prev, deleted: record.tombstone(), sub }
    }

    /// The version that a record replaced, unless it is compacted. See `as_prev` for the result.
    fn previous_version(&self, record: &Version) -> (Option<KeyValue>, Option<ColdValue>) {
        // The previous version is visible only at compacted revisions. Hide it even if the sweep
        // has not removed it yet, so that all members respond alike.
        if record.main <= self.compacted {
            return (None, None);
        }
        let Some(mark) = self.keys.entry(record.key).before(record.main, record.sub) else {
            return (None, None);
        };
        self.as_prev(self.record(mark))
    }
}
