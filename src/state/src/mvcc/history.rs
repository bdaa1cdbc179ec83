//! Reads the changes since a revision, for watchers that are catching up.

use crate::mvcc::change::{Change, HistoryChunk};
use crate::mvcc::log::Version;
use crate::mvcc::store::Store;
use detcd_proto::Result;
use detcd_proto::mvccpb::KeyValue;

impl Store {
    /// Returns the changes starting at revision `from`, up to about `max_records` or `max_bytes`.
    /// Only complete revisions are returned, and the first one may exceed the limits.
    ///
    /// History begins at the compact revision and includes all of that revision's changes,
    /// including tombstones. It excludes older records that survived compaction. As with newly
    /// applied changes, `prev` values that are not in memory are omitted.
    ///
    /// # Errors
    /// `Unreadable` when a value of the first revision can't be read. If a value of a later
    /// revision can't be read, the result ends before that revision.
    pub fn history(&self, from: i64, max_records: usize, max_bytes: usize) -> Result<HistoryChunk> {
        let from = from.max(self.compacted).max(0);
        let mut chunk = HistoryChunk { next: from, ..HistoryChunk::default() };
        let mut bytes = 0_usize;

        let finished = self.log.from(from, 0).take_while(|record| record.main <= self.revision);
        for (count, record) in
            finished.filter(|record| self.survives_compaction(record)).enumerate()
        {
            let is_new_revision =
                chunk.revisions.last().is_none_or(|(main, _)| *main != record.main);
            if is_new_revision && count > 0 && (count >= max_records || bytes >= max_bytes) {
                chunk.next = record.main;
                return Ok(chunk);
            }

            let change = match self.change(record) {
                Ok(change) => change,
                Err(error) => {
                    // Never return a partial revision.
                    if !is_new_revision {
                        chunk.revisions.pop();
                    }
                    chunk.next = record.main;
                    return if chunk.revisions.is_empty() { Err(error) } else { Ok(chunk) };
                }
            };

            match chunk.revisions.last_mut() {
                Some((_, changes)) if !is_new_revision => changes.push(change),
                _ => chunk.revisions.push((record.main, vec![change])),
            }
            bytes = bytes.saturating_add(self.keys.key(record.key).len() + record.value.len());
        }

        chunk.next = from.max(self.revision + 1);
        chunk.done = true;
        Ok(chunk)
    }

    /// Rebuilds the change that wrote a record.
    fn change(&self, record: &Version) -> Result<Change> {
        let (prev, prev_is_cold) = self.previous_version(record);
        let kv = if record.tombstone() {
            let key = self.keys.bytes(record.key);
            KeyValue { key, mod_revision: record.main, ..KeyValue::default() }
        } else {
            self.key_value(record)?
        };
        let sub = i64::from(record.sub);
        Ok(Change { kv, prev, prev_is_cold, deleted: record.tombstone(), sub })
    }

    /// The version that a record replaced, unless it is compacted. See `as_prev` for the result.
    fn previous_version(&self, record: &Version) -> (Option<KeyValue>, bool) {
        // The previous version is visible only at compacted revisions. Hide it even if the sweep
        // has not removed it yet, so that all members respond alike.
        if record.main <= self.compacted {
            return (None, false);
        }
        let Some(mark) = self.keys.entry(record.key).before(record.main, record.sub) else {
            return (None, false);
        };
        self.as_prev(self.record(mark))
    }
}
