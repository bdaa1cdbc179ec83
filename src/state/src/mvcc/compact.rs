//! Compaction takes effect immediately for readers, then frees memory incrementally (the sweep).
//!
//! A compaction at C keeps each key's newest version at or before C, unless that is a tombstone
//! before C. A tombstone exactly at C is kept so that a watch from C sees the delete, as in etcd
//! since 3.5.16.
//!
//! Every newly dead record was superseded since the previous compaction. The sweep therefore visits
//! only the revisions in between, and its cost scales with write volume rather than store size. It
//! is preceded by an incremental pass that hashes all records for HashKV.

use crate::mvcc::hash_cursor::HashCursor;
use crate::mvcc::log::Version;
use crate::mvcc::record::Swept;
use crate::mvcc::revision::{Point, Revision};
use crate::mvcc::store::Store;
use detcd_proto::{Error, Result};

impl Store {
    /// Compacts the store: revisions below `revision` can no longer be read. `compact_step` removes
    /// the records afterwards.
    ///
    /// # Errors
    /// Returns `Compacted` if `revision` is at or below the compact revision, or `FutureRevision`
    /// if it is above the current revision.
    pub fn compact(&mut self, revision: i64) -> Result<()> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }

        // The sweep skipped the tombstones at the previous compact revision, which are now dead.
        if self.sweep_position.main == self.compacted {
            self.sweep_position.sub = 0;
        }

        // As in etcd, the hash is skipped if the previous sweep is unfinished, so that back-to-back
        // compactions cannot starve the sweep. `HashCursor` would interpret revision 0 as the
        // current revision.
        if self.swept == self.compacted && revision > 0 {
            self.compaction_hashes.pending = HashCursor::new(self, revision).ok();
        }

        self.totals.compact(revision);
        self.compacted = revision;
        Ok(())
    }

    /// Performs one step of background compaction, processing about `max_records` records. Records
    /// are first hashed for HashKV, and the dead ones are then removed. Returns `true` if work
    /// remains, even if a reader is currently blocking it (see `is_sweep_blocked`).
    ///
    /// Responses, `live_bytes` and `state_hash` do not depend on the sweep's progress.
    pub fn compact_step(&mut self, max_records: usize) -> bool {
        if let Some(mut cursor) = self.compaction_hashes.pending.take() {
            let step = cursor.step(self, max_records);
            match step.expect("the cursor was created for this store") {
                Some(result) => self.compaction_hashes.insert(result),
                None => self.compaction_hashes.pending = Some(cursor),
            }
            return true;
        }

        let mut budget = max_records.max(1);
        while self.swept < self.compacted && budget > 0 && !self.is_sweep_blocked() {
            match self.next_revision_to_sweep() {
                Some(main) if main <= self.compacted => {
                    budget = budget.saturating_sub(self.sweep(main, budget));
                }
                _ => {
                    // The next sweep begins with this revision again, because its tombstones stay
                    // only until the next compaction.
                    self.sweep_position = Point { main: self.compacted, sub: 0 };
                    self.swept = self.compacted;
                }
            }
        }
        self.swept < self.compacted
    }

    /// The revision of the latest compaction whose obsolete records have all been removed from
    /// memory. No tombstones before this revision remain.
    pub fn swept_revision(&self) -> i64 {
        self.swept
    }

    /// Takes the records that were removed from memory since the last call, so that the caller can
    /// count them as garbage in their data files.
    pub fn take_swept(&mut self) -> Vec<Swept> {
        std::mem::take(&mut self.swept_records)
    }

    /// Whether the log has this record: it is live, or the sweep has not removed it yet.
    pub fn contains_record(&self, revision: Revision) -> bool {
        let Ok(sub) = u32::try_from(revision.sub) else { return false };
        self.log.find(revision.main, sub).is_some()
    }

    /// Whether the last compaction keeps a record.
    pub(super) fn survives_compaction(&self, record: &Version) -> bool {
        self.survives_at(record, self.compacted)
    }

    /// Whether a compaction at `compacted` keeps a record, by the rule at the top of this file.
    pub(super) fn survives_at(&self, record: &Version, compacted: i64) -> bool {
        if record.main > compacted {
            return true;
        }
        self.is_newest_at(record, compacted) && (!record.tombstone() || record.main == compacted)
    }

    /// Whether a record is the newest one of its key as of `revision`.
    pub(super) fn is_newest_at(&self, record: &Version, revision: i64) -> bool {
        let newest = self.keys.entry(record.key).at(revision);
        newest.is_some_and(|mark| (mark.main, mark.sub) == (record.main, record.sub))
    }

    /// Fails with `Compacted` if the sweep may have removed a record visible at `point`. Pins
    /// prevent this, but every read still checks, because a missing pin would otherwise silently
    /// drop keys from a response.
    pub(super) fn check_not_swept(&self, point: Point) -> Result<()> {
        if point.main <= self.sweep_position.main { Err(Error::Compacted) } else { Ok(()) }
    }

    /// Whether the sweep must wait, because a reader has pinned a revision at which the next
    /// records to remove are still visible.
    pub fn is_sweep_blocked(&self) -> bool {
        // Hashing precedes the sweep and is never blocked by readers.
        if self.compaction_hashes.pending.is_some() {
            return false;
        }

        let Some(oldest) = self.pins.oldest().filter(|oldest| *oldest < self.compacted) else {
            return false;
        };
        let next = self.next_revision_to_sweep();
        next.is_some_and(|main| oldest < main && main <= self.compacted)
    }

    /// The revision of the next record that the sweep looks at.
    fn next_revision_to_sweep(&self) -> Option<i64> {
        let Point { main, sub } = self.sweep_position;
        self.log.from(main, sub).next().map(|record| record.main)
    }

    /// Sweeps the next changes of revision `main`, at most `max`. Removes the older versions of
    /// their keys, and also their tombstones if `main` is below the compact revision. Returns the
    /// number of records visited.
    fn sweep(&mut self, main: i64, max: usize) -> usize {
        let records: Vec<_> = self
            .log
            .from(self.sweep_position.main, self.sweep_position.sub)
            .take_while(|record| record.main == main)
            .take(max)
            .map(|record| (record.sub, record.key, record.tombstone()))
            .collect();
        if let Some((sub, ..)) = records.last() {
            self.sweep_position = Point { main, sub: sub + 1 };
        }

        let mut work = records.len();
        for (sub, id, tombstone) in records {
            // Remove the versions of the key that this change has superseded.
            loop {
                let oldest = self.keys.entry(id).oldest();
                if (oldest.main, oldest.sub) >= (main, sub) {
                    break;
                }
                self.remove_record(oldest.main, oldest.sub, main);
                assert!(self.keys.entry_mut(id).pop_oldest(), "a revision after the oldest");
                work += 1;
            }

            // If the tombstone is the key's only remaining record, remove the key too.
            if tombstone && main < self.compacted {
                self.remove_record(main, sub, main);
                if !self.keys.entry_mut(id).pop_oldest() {
                    self.index.remove(&self.keys, id);
                    self.keys.remove(id);
                }
            }
        }
        work
    }

    /// Removes a record from the log, and lists it for `take_swept`.
    pub(super) fn remove_record(&mut self, main: i64, sub: u32, superseded_at: i64) {
        let record = self.log.find(main, sub).expect("every revision of a key has its record");
        self.resident_bytes -= record.value.resident_bytes();

        let bytes = self.keys.key(record.key).len() + record.value.len();
        let bytes = u32::try_from(bytes).expect("a record is shorter than 4 GiB");
        let tombstone = if record.tombstone() { Some(self.keys.bytes(record.key)) } else { None };
        let revision = Revision::new(main, i64::from(sub));
        self.swept_records.push(Swept { revision, superseded_at, tombstone, bytes });
        self.log.remove(main, sub);
    }
}
