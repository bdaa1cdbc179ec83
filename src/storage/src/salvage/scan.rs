//! Reads the intact parts of a damaged WAL, resuming at the next valid batch after any damage. A
//! batch header's checksum covers its position, so other bytes can't be mistaken for a header.

use crate::error::StorageError;
use crate::wal::frame::{self, BatchPosition, BatchRead, ExpectedBatch, Record};
use crate::wal::replay::classify_end;
use crate::wal::segment::{
    self, DamagedSegment, HEADER_BYTES, SegmentHeader, SegmentName, WalMetadata,
};
use detcd_env::Disk;
use std::path::{Path, PathBuf};

/// A part of a log.
#[derive(Clone)]
pub(crate) enum Part {
    Record(Record),
    /// Records are missing here. There may have been any number, of any kind.
    Gap,
}

/// The result of a scan.
pub(crate) struct Scanned {
    /// Descriptions of the damage, for the operator.
    pub(crate) damage: Vec<String>,
    /// The last segment and the end of its last intact batch, as in `Wal::end`.
    pub(crate) end: (u64, u64),
}

/// The position of a scan between two batches.
pub(crate) struct Scan<F> {
    metadata: WalMetadata,
    visit: F,
    /// The expected sequence number and checksum chain of the next batch. `None` at the start of
    /// the log.
    expected: Option<ExpectedBatch>,
    /// The segment and the offset at which the last intact batch ends.
    end: Option<(PathBuf, u64)>,
    /// Descriptions of the damage found so far, for the operator.
    damage: Vec<String>,
}

impl<F: FnMut(Part)> Scan<F> {
    /// Calls `visit` for every record and gap in this member's segments `names`, in order. A torn
    /// final batch does not count as a gap.
    pub(crate) async fn run(
        disk: &dyn Disk,
        dir: &Path,
        names: &[SegmentName],
        metadata: WalMetadata,
        visit: F,
    ) -> Result<Scanned, StorageError> {
        let files: Vec<_> = names.iter().map(|name| (*name, dir.join(name.file_name()))).collect();
        Scan::run_on_files(disk, &files, metadata, visit).await
    }

    /// Like `run`, for segments that may have been moved or renamed.
    pub(crate) async fn run_on_files(
        disk: &dyn Disk,
        files: &[(SegmentName, PathBuf)],
        metadata: WalMetadata,
        visit: F,
    ) -> Result<Scanned, StorageError> {
        let mut scan = Scan { metadata, visit, expected: None, end: None, damage: Vec::new() };
        let mut end = (0, 0);
        for (position, (name, path)) in files.iter().enumerate() {
            let segment = segment::read_damaged(disk, path).await?;
            let is_last = position + 1 == files.len();
            end = (name.sequence, scan.segment(path, *name, &segment, is_last));
        }
        Ok(Scanned { damage: scan.damage, end })
    }

    /// Scans one segment. Returns the offset at which its last intact batch ends.
    fn segment(
        &mut self,
        path: &Path,
        name: SegmentName,
        segment: &DamagedSegment,
        is_last: bool,
    ) -> u64 {
        let bytes = &segment.bytes;
        let WalMetadata { cluster_id, member_id } = self.metadata;
        let position =
            BatchPosition { cluster_id, member_id, segment: name.sequence, offset: HEADER_BYTES };
        let header = SegmentHeader::decode(bytes, path).ok().filter(|header| header.name == name);
        if let Some(header) = header {
            self.continue_at(
                ExpectedBatch { sequence: header.batch, chain: header.chain },
                path,
                0,
            );
            (self.visit)(Part::Record(Record::HardState(header.hard_state)));
        } else {
            self.damage.push(format!("invalid header in {}", path.display()));
        }

        // A segment is usable if it has an intact batch, or a header that does not require one.
        let mut is_usable = header.is_some_and(|header| !header.has_batch);
        let mut search_from = HEADER_BYTES as usize;
        let mut end = position;
        while let Some((offset, claimed)) = frame::next_batch(bytes, position, search_from) {
            let candidate = BatchPosition { offset: offset as u64, ..position };
            let BatchRead::Batch { records, end: batch_end, chain } =
                frame::read_batch(bytes, candidate, claimed)
            else {
                // Batches are aligned to 8 bytes.
                search_from = offset + 8;
                continue;
            };

            self.continue_at(claimed, path, candidate.offset);
            for record in records {
                (self.visit)(Part::Record(record));
            }

            is_usable = true;
            search_from = batch_end;
            end.offset = batch_end as u64;
            self.expected = Some(ExpectedBatch { sequence: claimed.sequence + 1, chain });
            self.end = Some((path.to_path_buf(), end.offset));
        }

        // Other gaps are detected when the next intact batch or header does not match `expected`.
        if is_last && !(is_usable && self.is_end_of_log(path, segment, end)) {
            self.report_gap("the end of the log");
        } else if !is_usable && self.expected.is_none() {
            self.report_gap(&format!("the end of {}", path.display()));
        }
        end.offset
    }

    /// Whether only zeros or a torn batch follow `end`, so that no durable batch is lost there.
    fn is_end_of_log(&self, path: &Path, segment: &DamagedSegment, end: BatchPosition) -> bool {
        // A torn write leaves zeros, not read errors, and an unreadable block may hold any batch.
        if segment.unreadable_end > end.offset {
            return false;
        }

        let bytes = &segment.bytes;
        let Some(expected) = self.expected else { return false };
        let corruption = match frame::read_batch(bytes, end, expected) {
            BatchRead::Corruption(corruption) => Some(corruption),
            BatchRead::Batch { .. } | BatchRead::Nothing => None,
        };
        classify_end(path, bytes, end, expected.sequence, corruption).is_ok()
    }

    /// Continues at an intact header. Reports a gap unless it directly follows what was read.
    fn continue_at(&mut self, next: ExpectedBatch, path: &Path, offset: u64) {
        let has_gap = match self.expected {
            Some(expected) => expected != next,
            // Nothing was read yet, so batches are lost unless this is the segment's start.
            None => offset > HEADER_BYTES,
        };
        self.expected = Some(next);
        if has_gap {
            self.report_gap(&format!("byte {offset} of {}", path.display()));
        }
    }

    /// Reports that the log is unreadable from the last intact batch to the location described by
    /// `to`.
    fn report_gap(&mut self, to: &str) {
        let from = match &self.end {
            Some((path, offset)) => format!("byte {offset} of {}", path.display()),
            None => "its beginning".to_string(),
        };
        self.damage.push(format!("the log is unreadable from {from} to {to}"));
        (self.visit)(Part::Gap);
    }
}
