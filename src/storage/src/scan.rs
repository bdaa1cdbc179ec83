//! Reads all that is intact in a damaged log. After damage, it continues at the next batch that
//! verifies: the checksum of a batch's header covers its position, so no other bytes pass as one.

use crate::error::StorageError;
use crate::frame::{self, BatchPosition, Expected, Found, Record};
use crate::replay::classify_end;
use crate::segment::{self, HEADER_BYTES, SegmentHeader, SegmentName, WalMetadata};
use detcd_env::Disk;
use std::path::{Path, PathBuf};

/// A part of a log.
pub(crate) enum Part {
    Record(Record),
    /// Records are missing here. There may have been any number, of any kind.
    Gap,
}

/// The position of a scan between two batches.
pub(crate) struct Scan<F> {
    metadata: WalMetadata,
    each: F,
    /// What the next batch must continue. None at the beginning of the log.
    expected: Option<Expected>,
    /// The segment and the offset at which the last intact batch ends.
    end: Option<(PathBuf, u64)>,
    /// As texts for the operator.
    damage: Vec<String>,
}

impl<F: FnMut(Part)> Scan<F> {
    /// Calls `each` for all parts of the segments `names` of this member, in order. A torn last
    /// batch is no gap. Returns the damage, and where the log ends (`Wal::end`).
    pub(crate) fn run(
        disk: &dyn Disk,
        dir: &Path,
        names: &[SegmentName],
        metadata: WalMetadata,
        each: F,
    ) -> Result<(Vec<String>, (u64, u64)), StorageError> {
        let files: Vec<_> = names.iter().map(|name| (*name, dir.join(name.file_name()))).collect();
        Scan::run_on_files(disk, &files, metadata, each)
    }

    /// Like `run`, for segments that may have been moved or renamed.
    pub(crate) fn run_on_files(
        disk: &dyn Disk,
        files: &[(SegmentName, PathBuf)],
        metadata: WalMetadata,
        each: F,
    ) -> Result<(Vec<String>, (u64, u64)), StorageError> {
        let mut scan = Scan { metadata, each, expected: None, end: None, damage: Vec::new() };
        let mut end = (0, 0);
        for (position, (name, path)) in files.iter().enumerate() {
            let bytes = segment::read_damaged(disk, path)?;
            let is_last = position + 1 == files.len();
            end = (name.sequence, scan.segment(path, *name, &bytes, is_last));
        }
        Ok((scan.damage, end))
    }

    /// Returns the end of the last intact batch.
    fn segment(&mut self, path: &Path, name: SegmentName, bytes: &[u8], is_last: bool) -> u64 {
        let WalMetadata { cluster_id, member_id } = self.metadata;
        let position =
            BatchPosition { cluster_id, member_id, segment: name.sequence, offset: HEADER_BYTES };
        let header = SegmentHeader::decode(bytes, path).ok().filter(|header| header.name == name);
        let mut is_begun = header.is_some_and(|header| !header.has_batch);
        if let Some(header) = header {
            self.reach(Expected { sequence: header.batch, chain: header.chain }, path, 0);
            (self.each)(Part::Record(Record::HardState(header.hard_state)));
        } else {
            self.damage.push(format!("the header of {} does not verify", path.display()));
        }
        let (mut from, mut end) = (HEADER_BYTES as usize, position);
        while let Some((at, claimed)) = frame::next_batch(bytes, position, from) {
            let here = BatchPosition { offset: at as u64, ..position };
            from = at + 8;
            if let Found::Batch { records, end: after, chain } =
                frame::read_batch(bytes, here, claimed)
            {
                self.reach(claimed, path, here.offset);
                records.into_iter().for_each(|record| (self.each)(Part::Record(record)));
                (from, end.offset, is_begun) = (after, after as u64, true);
                self.expected = Some(Expected { sequence: claimed.sequence + 1, chain });
                self.end = Some((path.to_path_buf(), end.offset));
            }
        }
        let is_whole = |expected: Expected| {
            let corruption = match frame::read_batch(bytes, end, expected) {
                Found::Corruption(corruption) => Some(corruption),
                Found::Batch { .. } | Found::Nothing => None,
            };
            classify_end(path, bytes, end, expected.sequence, corruption).is_ok()
        };
        if is_last && !(is_begun && self.expected.is_some_and(is_whole)) {
            self.gap("the end of the log");
        } else if !is_begun && self.expected.is_none() {
            self.gap(&format!("the end of {}", path.display()));
        }
        end.offset
    }

    /// Notes that the log goes on with `next`, at this place.
    fn reach(&mut self, next: Expected, path: &Path, offset: u64) {
        if self.expected.replace(next).map_or(offset > HEADER_BYTES, |expected| expected != next) {
            self.gap(&format!("byte {offset} of {}", path.display()));
        }
    }

    fn gap(&mut self, to: &str) {
        let from = match &self.end {
            Some((path, offset)) => format!("byte {offset} of {}", path.display()),
            None => "its beginning".to_string(),
        };
        self.damage.push(format!("the log is unreadable from {from} to {to}"));
        (self.each)(Part::Gap);
    }
}
