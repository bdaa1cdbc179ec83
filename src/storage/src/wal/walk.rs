//! Walks the WAL record by record for inspection, including entries that were later overwritten.
//! Stops at the first corruption.

use crate::error::StorageError;
use crate::wal::frame::{self, BatchPosition, BatchRead, Corruption, ExpectedBatch, Record};
use crate::wal::replay::{classify_end, find_segments};
use crate::wal::segment::{self, Segment, SegmentHeader};
use detcd_env::Disk;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// One step of the walk.
#[derive(Debug)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum Step<'a> {
    /// The start of a segment. Its header applies to the records that follow.
    Segment(&'a SegmentHeader),
    /// A record, with the position of its batch.
    Record { segment: &'a SegmentHeader, offset: u64, batch: u64, record: Record },
}

/// The end of a valid log.
#[derive(Debug, PartialEq, Eq)]
pub struct End {
    /// The last segment.
    pub path: PathBuf,
    /// The offset at which the next batch would begin.
    pub offset: u64,
    /// Set if a power failure left a torn batch there. The member truncates it at its next startup.
    pub torn: Option<&'static str>,
}

/// Calls `visit` for every segment and record, without modifying any files. Returns the end of the
/// log, or `None` if `visit` stopped the walk.
///
/// # Errors
///
/// Fails at the first corruption, or if the WAL can't be read.
pub async fn walk(
    disk: &dyn Disk,
    dir: &Path,
    mut visit: impl FnMut(Step) -> ControlFlow<()>,
) -> Result<Option<End>, StorageError> {
    // Ignore released segments that reappeared after a power failure.
    let (names, _leftovers) = find_segments(disk, dir, u64::MAX).await?;
    let mut expected: Option<ExpectedBatch> = None;
    for (position, name) in names.iter().enumerate() {
        let segment = segment::read_only(disk, dir, *name).await?;
        let header = &segment.header;
        let begin = ExpectedBatch { sequence: header.batch, chain: header.chain };
        if let Some(expected) = expected
            && expected != begin
        {
            let sequence = expected.sequence;
            let detail =
                format!("segment does not follow batch {sequence} of the previous segment");
            return Err(StorageError::corrupt(&segment.path, 0, detail));
        }
        if visit(Step::Segment(header)).is_break() {
            return Ok(None);
        }

        let mut cursor = Cursor { position: header.first_position(), expected: begin };
        let corruption = match cursor.read(&segment, &mut visit) {
            ControlFlow::Continue(corruption) => corruption,
            ControlFlow::Break(()) => return Ok(None),
        };

        // Only the last segment may end with a torn batch.
        if position + 1 == names.len() {
            let torn = classify_end(
                &segment.path,
                &segment.bytes,
                cursor.position,
                cursor.expected.sequence,
                corruption,
            )?;
            let path = segment.path.clone();
            return Ok(Some(End { path, offset: cursor.position.offset, torn }));
        }
        if let Some(corruption) = corruption {
            let detail = format!("{}, and a later segment exists", corruption.detail);
            return Err(StorageError::corrupt(&segment.path, corruption.offset as u64, detail));
        }
        expected = Some(cursor.expected);
    }
    Err(StorageError::NotInitialized { path: dir.to_path_buf() })
}

/// The position where the next batch of a segment is expected.
struct Cursor {
    position: BatchPosition,
    expected: ExpectedBatch,
}

impl Cursor {
    /// Reads consecutive valid batches, and returns the corruption that ended them, if any.
    fn read(
        &mut self,
        segment: &Segment,
        visit: &mut impl FnMut(Step) -> ControlFlow<()>,
    ) -> ControlFlow<(), Option<Corruption>> {
        loop {
            let offset = self.position.offset;
            let batch = self.expected.sequence;
            match frame::read_batch(&segment.bytes, self.position, self.expected) {
                BatchRead::Batch { records, end, chain } => {
                    for record in records {
                        visit(Step::Record { segment: &segment.header, offset, batch, record })?;
                    }
                    self.position.offset = end as u64;
                    self.expected = ExpectedBatch { sequence: batch + 1, chain };
                }
                BatchRead::Nothing => return ControlFlow::Continue(None),
                BatchRead::Corruption(corruption) => {
                    return ControlFlow::Continue(Some(corruption));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::segment::WalMetadata;
    use crate::wal::{Wal, WalBatch, WalOptions};
    use bytes::Bytes;
    use detcd_env::MemDisk;
    use detcd_raft::{Entry, EntryKind};
    use futures::executor::block_on;
    use std::sync::Arc;

    const DIR: &str = "/wal";

    fn entry(index: u64, term: u64) -> Entry {
        Entry { term, index, kind: EntryKind::Normal, data: Bytes::from(vec![7; 700]) }
    }

    /// The index and term of each entry, in write order. Term 2 overwrites entries 2 and 3.
    const WRITTEN: [(u64, u64); 7] = [(1, 1), (2, 1), (3, 1), (2, 2), (3, 2), (4, 2), (5, 2)];

    /// Writes each entry of `WRITTEN` in its own batch. Also returns the paths of the segments.
    fn written_log() -> (MemDisk, Vec<PathBuf>) {
        let disk = MemDisk::new();
        let dir = Path::new(DIR);
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let options = WalOptions::equal(4096);
        let mut wal =
            block_on(Wal::create(Arc::new(disk.clone()), dir, metadata, options)).unwrap();
        for (index, term) in WRITTEN {
            let batch = WalBatch { entries: vec![entry(index, term)], ..WalBatch::default() };
            block_on(wal.append(&[batch])).unwrap();
        }
        drop(wal);

        let names = block_on(disk.list(dir)).unwrap();
        (disk, names.iter().map(|name| dir.join(name)).collect())
    }

    type WalkResult = Result<Option<End>, String>;

    /// The indexes and terms in the order in which they were written, and the end of the log.
    fn walked(disk: &dyn Disk) -> (Vec<(u64, u64)>, WalkResult) {
        let mut seen = Vec::new();
        let ended = block_on(walk(disk, Path::new(DIR), |step| {
            if let Step::Record { record: Record::Entry(entry), .. } = step {
                seen.push((entry.index, entry.term));
            }
            ControlFlow::Continue(())
        }));
        (seen, ended.map_err(|error| error.to_string()))
    }

    #[test]
    fn walk_yields_records_in_write_order_including_overwritten_ones() {
        let (disk, _) = written_log();

        let (seen, result) = walked(&disk);

        assert_eq!(seen, WRITTEN);
        assert_eq!(result.unwrap().unwrap().torn, None);
    }

    #[test]
    fn walk_ends_before_a_torn_last_batch() {
        let (disk, segments) = written_log();
        let (_, result) = walked(&disk);
        let end = result.unwrap().unwrap();

        // Zero one sector of the last batch.
        let last = segments.last().unwrap();
        let mut bytes = disk.contents(last).unwrap();
        let batch_bytes = frame::batch_bytes(frame::entry_bytes(700));
        let sector = (end.offset as usize - batch_bytes).next_multiple_of(512);
        bytes[sector..sector + 512].fill(0);
        disk.set_contents(last, bytes);

        let (seen, result) = walked(&disk);
        assert_eq!(seen, WRITTEN[..WRITTEN.len() - 1]);
        assert!(result.unwrap().unwrap().torn.is_some());
    }

    #[test]
    fn walk_stops_at_corruption_and_reports_its_position() {
        let (disk, segments) = written_log();

        // Flip a bit in the second batch.
        let first = &segments[0];
        let mut bytes = disk.contents(first).unwrap();
        bytes[512 + 900] ^= 1;
        disk.set_contents(first, bytes);

        let (seen, result) = walked(&disk);
        assert_eq!(seen, WRITTEN[..1]);
        let error = result.unwrap_err();
        assert!(error.contains(&*first.to_string_lossy()), "{error}");
        assert!(error.contains("at byte"), "{error}");
    }
}
