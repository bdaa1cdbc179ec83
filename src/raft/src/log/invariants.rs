//! Compares the state that `Log` maintains incrementally with its entries and writes.

use super::Log;
use crate::message::{Entry, EntryKind};

/// Checks that run for every `Ready` skip collections that are longer than this.
const WRITES_MAX: usize = 32;
/// Checks that visit every entry skip logs that are longer than this.
const ENTRIES_MAX: usize = 1_000;

impl Log {
    /// If debug assertions are enabled, checks the cursors without visiting the entries.
    pub(crate) fn debug_assert_cursors(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        if let Some((first, last)) = self.entries.front().zip(self.entries.back()) {
            assert_eq!((first.index, last.index), (self.first_index(), self.last_index()));
        }

        // Rule 3 in the `confchange` module: only the newest change may be uncommitted.
        let changes = &self.conf_changes;
        assert!(changes.front().is_none_or(|first| *first > self.applied), "{changes:?} applied");
        let previous = changes.iter().nth_back(1);
        assert!(previous.is_none_or(|index| *index <= self.commit), "{changes:?} uncommitted");

        if self.in_flight.len() <= WRITES_MAX {
            let ends = self.in_flight.iter().map(|write| write.last);
            let written = ends.fold(self.persisted, u64::max);
            assert_eq!(written + 1, self.unwritten, "the writes in flight end at {written}");
        }
    }

    /// If debug assertions are enabled, recomputes the sizes and the membership changes. Errors in
    /// them persist, so it is enough to call this whenever entries are removed.
    pub(super) fn debug_assert_entries(&self) {
        if !cfg!(debug_assertions) || self.entries.len() > ENTRIES_MAX {
            return;
        }

        assert_eq!(self.size_bytes, self.entries.iter().map(Entry::size_bytes).sum::<usize>());

        let unapplied = self.entries.iter().filter(|entry| entry.index > self.applied);
        assert_eq!(self.unapplied_bytes, unapplied.clone().map(Entry::size_bytes).sum::<usize>());

        let changes = unapplied.filter(|entry| entry.kind == EntryKind::ConfChange);
        assert_eq!(self.conf_changes, Vec::from_iter(changes.map(|entry| entry.index)));
    }
}
