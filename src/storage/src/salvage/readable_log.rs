//! `ReadableLog`: every readable entry after a checkpoint, including those after holes in the log.
//!
//! Raft can't use a log with holes, so a member resumes from only the entries before the first one.
//! For a backup, however, an operator who lost entry 11 of 3,000 wants the other 2,999.

use super::Salvage;
use crate::checkpoint::manifest::Manifest;
use crate::data_dir::DataDir;
use crate::directory::DAMAGED;
use crate::error::{IoContext, StorageError};
use crate::salvage::scan::{Part, Scan};
use crate::wal::frame::Record;
use crate::wal::segment::{self, SegmentName};
use detcd_raft::{Entry, Index, Loss, Term};
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// A log that may have holes.
///
/// Invariant: entry indexes strictly increase, and terms never decrease.
pub struct ReadableLog {
    /// The term and index of the checkpoint.
    base: (Term, Index),
    pub(super) entries: Vec<Entry>,
}

impl ReadableLog {
    /// An empty log that follows `checkpoint`.
    pub(super) fn after(checkpoint: Option<&Manifest>) -> ReadableLog {
        let base =
            checkpoint.map_or((0, 0), |manifest| (manifest.applied_term, manifest.applied_index));
        ReadableLog { base, entries: Vec::new() }
    }

    /// Reads the entries after `salvage`'s checkpoint, without modifying any files.
    ///
    /// # Errors
    ///
    /// Fails if a file requires another version, or can't be read for a reason other than damage.
    pub async fn read(dir: &DataDir, salvage: &Salvage) -> Result<ReadableLog, StorageError> {
        let disk = &**dir.disk();
        let mut log = ReadableLog::after(salvage.checkpoint.as_ref());

        if salvage.loss == Loss::None {
            log.entries.clone_from(&salvage.entries);
        } else {
            let names = segment::names(disk, &dir.wal_dir()).await?;
            Scan::run(disk, &dir.wal_dir(), &names, salvage.metadata, |part| log.add(part)).await?;
        }

        // A recovering member has already replaced its log by the part before the first hole.
        if salvage.earlier_loss != Loss::None {
            let mut parts = Vec::new();
            let segments = replaced_segments(dir).await?;
            Scan::run_on_files(disk, &segments, salvage.metadata, |part| parts.push(part)).await?;
            log.continue_with_replaced(parts);
        }

        debug_assert!(
            log.entries.is_sorted_by(|one, next| one.index < next.index && one.term <= next.term),
            "the salvaged entries are out of order"
        );
        dir.check_supported(&log.entries)?;
        Ok(log)
    }

    /// The entries after the checkpoint. The caller must not change their terms or indexes.
    pub fn entries_mut(&mut self) -> &mut [Entry] {
        &mut self.entries
    }

    /// The term and index of the last entry, or else of the checkpoint.
    pub fn last(&self) -> (Term, Index) {
        self.entries.last().map_or(self.base, |entry| (entry.term, entry.index))
    }

    /// The number of entries, including those that the checkpoint covers.
    pub fn entry_count(&self) -> u64 {
        let (_, base_index) = self.base;
        base_index + self.entries.len() as u64
    }

    /// The indexes that are missing before the last entry.
    pub fn holes(&self) -> Vec<RangeInclusive<Index>> {
        let mut holes = Vec::new();
        let (_, base_index) = self.base;
        let mut next = base_index + 1;
        for entry in &self.entries {
            if entry.index > next {
                holes.push(next..=entry.index - 1);
            }
            next = entry.index + 1;
        }
        holes
    }

    /// Replays one scanned record. A gap is skipped, so that the entries after it are kept too.
    pub(super) fn add(&mut self, part: Part) {
        match part {
            Part::Gap | Part::Record(Record::HardState(_)) => {}
            Part::Record(Record::Reset { index, term }) => self.truncate(term, index + 1),
            Part::Record(Record::Entry(entry)) => {
                self.truncate(entry.term, entry.index);
                self.append_if_later(entry);
            }
        }
    }

    /// Drops entries that can't precede this term and index, and so were overwritten by a leader.
    fn truncate(&mut self, term: Term, index: Index) {
        let kept = self.entries.partition_point(|entry| entry.index < index && entry.term <= term);
        self.entries.truncate(kept);
    }

    /// Extends this log with later entries from the WALs that earlier repairs replaced, starting
    /// with the newest WAL.
    fn continue_with_replaced(&mut self, mut parts: Vec<Part>) {
        while !parts.is_empty() {
            // There may have been several repairs. Each began its log with a reset.
            let reset =
                parts.iter().rposition(|part| matches!(part, Part::Record(Record::Reset { .. })));
            let mut replaced = ReadableLog { base: self.base, entries: Vec::new() };
            for part in parts.split_off(reset.unwrap_or(0)) {
                replaced.add(part);
            }

            for entry in replaced.entries {
                self.append_if_later(entry);
            }
        }
    }

    fn append_if_later(&mut self, entry: Entry) {
        let (term, index) = self.last();
        if entry.index > index && entry.term >= term {
            self.entries.push(entry);
        }
    }
}

/// The segments that `Salvage::write` has replaced, oldest first.
async fn replaced_segments(dir: &DataDir) -> Result<Vec<(SegmentName, PathBuf)>, StorageError> {
    let wal_dir = dir.wal_dir();
    let files = dir.disk().list(&wal_dir).await.context(&wal_dir, "listing")?;

    let mut segments = Vec::new();
    for file in files {
        if let Some(name) = file.strip_suffix(DAMAGED).and_then(SegmentName::parse) {
            segments.push((name, wal_dir.join(&file)));
        }
    }
    Ok(segments)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use detcd_raft::EntryKind;

    fn entry(term: Term, index: Index) -> Part {
        let entry = Entry { term, index, kind: EntryKind::Normal, data: Bytes::new() };
        Part::Record(Record::Entry(entry))
    }

    /// Builds a log from (term, index) pairs in write order, after a checkpoint at index 2, term 1.
    fn log(written: &[(Term, Index)]) -> ReadableLog {
        let mut log = ReadableLog { base: (1, 2), entries: Vec::new() };
        for &(term, index) in written {
            log.add(entry(term, index));
        }
        log
    }

    #[test]
    fn holes_are_found_and_overwritten_entries_are_dropped() {
        // Entry 1 is in the checkpoint, and entry 8 of term 2 overwrites entries 8 and 9.
        let log = log(&[(1, 1), (1, 4), (1, 7), (1, 8), (1, 9), (2, 8)]);
        assert_eq!(log.holes(), [3..=3, 5..=6]);
        assert_eq!(log.last(), (2, 8));
        // The checkpoint's two entries, and entries 4, 7 and 8.
        assert_eq!(log.entry_count(), 5);
    }

    #[test]
    fn replaced_logs_add_their_entries_unless_a_later_leader_has_written() {
        // The replaced log has entry 5 of term 1, which can follow entry 3 only if that is of term
        // 1.
        for (term, last) in [(1, (1, 5)), (2, (2, 3))] {
            let mut current = log(&[(term, 3)]);
            let repair = Part::Record(Record::Reset { index: 2, term: 1 });
            current.continue_with_replaced(vec![entry(1, 3), entry(1, 5), repair, entry(1, 3)]);
            assert_eq!(current.last(), last);
        }
    }
}
