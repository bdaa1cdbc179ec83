//! Replays the WAL from its oldest segment. This recovers the entries and the append position, and
//! determines whether invalid data is a torn write or corruption.

use crate::directory::TEMPORARY;
use crate::discard::{DiscardReason, discard};
use crate::error::{IoContext, StorageError, is_full};
use crate::wal::frame::{self, BatchPosition, BatchRead, Corruption, ExpectedBatch, Record};
use crate::wal::segment::{self, Extent, HEADER_BYTES, Segment, SegmentName, WalMetadata};
use detcd_env::{Disk, File};
use detcd_raft::{Entry, HardState};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The position at which appends resume.
pub(crate) struct Tail {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    pub(crate) offset: u64,
    pub(crate) batch: u64,
    pub(crate) chain: u32,
    /// The last batch, which ends at `offset`. Empty if this segment has no batch.
    pub(crate) last_batch: Vec<u8>,
}

/// The contents of a log.
pub struct Replayed {
    /// The segments and their sizes in bytes, oldest first.
    pub segments: VecDeque<(SegmentName, u64)>,
    /// The durable length and the checksum of each segment.
    pub(crate) extents: VecDeque<Extent>,
    /// Obsolete files: unfinished segments, and released ones that reappeared after a power
    /// failure.
    pub(crate) leftovers: Vec<PathBuf>,
    /// The member that owns the WAL.
    pub metadata: WalMetadata,
    /// The last HardState that was written.
    pub hard_state: HardState,
    /// The entries after the checkpoint, without gaps.
    pub entries: Vec<Entry>,
    /// The last entries at or before the checkpoint; see `WalState::covered`.
    pub(crate) covered: Vec<Entry>,
    /// The index of the last entry, or of the checkpoint that replaced all entries.
    pub last_index: u64,
    pub(crate) term_at_checkpoint: Option<u64>,
    /// The position preceding the first entry.
    pub base: Base,
    pub(crate) tail: Tail,
    /// An operator message describing a torn final batch, if any.
    pub repaired: Option<String>,
}

impl Replayed {
    /// The last segment and the end of its last batch, as in `Wal::end`.
    pub(crate) fn end(&self) -> (u64, u64) {
        let (name, _) = self.segments.back().expect("a log has at least one segment");
        (name.sequence, self.tail.offset)
    }
}

/// The position preceding a log's first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    /// The index before the first entry.
    pub index: u64,
    /// The term at that index, or `None` if the earlier segments were released.
    pub term: Option<u64>,
}

/// Reads the WAL in `dir` without modifying it. `after` is the checkpoint index.
///
/// # Errors
///
/// Fails if there is no WAL, if a segment is corrupt, unreadable or in a later format, or if
/// committed entries or those directly after the checkpoint are missing.
pub async fn replay(disk: &dyn Disk, dir: &Path, after: u64) -> Result<Replayed, StorageError> {
    read(disk, dir, Some(after), 0).await
}

/// Like `replay`, for when no checkpoint is readable. Returns all entries, wherever they start.
///
/// # Errors
///
/// Fails like `replay`, except that the log may start at any index.
pub async fn replay_without_checkpoint(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Replayed, StorageError> {
    read(disk, dir, None, 0).await
}

/// Replays all segments in order. If `checkpoint` gives the checkpoint's index, the log must
/// continue from there without a gap, and up to `covered_bytes_max` of the entries before it are
/// returned too.
pub(crate) async fn read(
    disk: &dyn Disk,
    dir: &Path,
    checkpoint: Option<u64>,
    covered_bytes_max: usize,
) -> Result<Replayed, StorageError> {
    // Without a checkpoint, `u64::MAX` makes every gap between segments acceptable.
    let (names, mut leftovers) = find_segments(disk, dir, checkpoint.unwrap_or(u64::MAX)).await?;
    if checkpoint.is_none() {
        // Without a checkpoint, keep the segments before a gap, because they may hold the only copy
        // of their entries.
        leftovers.retain(|path| is_unfinished(path));
    }

    let after = checkpoint.unwrap_or(0);
    let mut reader: Option<Reader> = None;
    let mut segments = VecDeque::new();
    let mut tail = None;
    for (position, name) in names.iter().enumerate() {
        let segment = segment::read(disk, dir, *name).await?;
        segments.push_back((*name, segment.bytes.len() as u64));
        let reader = match &mut reader {
            Some(reader) => {
                reader.continue_with(&segment)?;
                reader
            }
            None => reader.insert(Reader::new(&segment, after, covered_bytes_max)),
        };
        let is_last = position + 1 == names.len();
        tail = reader.read(segment, is_last)?;
    }

    let reader = reader.ok_or_else(|| StorageError::NotInitialized { path: dir.to_path_buf() })?;
    let tail = tail.expect("the last segment of a log has a tail");
    if checkpoint.is_some() {
        reader.check_begin(dir)?;
    }
    reader.finish(dir, segments, leftovers, tail)
}

/// Returns the segments of the log, oldest first, and the leftover files that may be deleted.
/// `after` is the index of the checkpoint.
pub(crate) async fn find_segments(
    disk: &dyn Disk,
    dir: &Path,
    after: u64,
) -> Result<(Vec<SegmentName>, Vec<PathBuf>), StorageError> {
    if !disk.exists(dir).await.context(dir, "listing")? {
        return Err(StorageError::NotInitialized { path: dir.to_path_buf() });
    }
    let files = disk.list(dir).await.context(dir, "listing")?;
    let unfinished = files.iter().filter(|name| name.ends_with(TEMPORARY));
    let mut leftovers: Vec<PathBuf> = unfinished.map(|name| dir.join(name)).collect();
    let mut names: Vec<_> = files.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort();

    // Any subset of the released segments may reappear after a power failure, so a gap in the
    // sequence is harmless if the checkpoint reaches the first segment after it.
    let gap = names.windows(2).rposition(|pair| pair[0].sequence + 1 != pair[1].sequence);
    if let Some(gap) = gap {
        let first = names[gap + 1];
        if first.first_index > after.saturating_add(1) {
            let detail = format!(
                "the segment before {} is missing, and the checkpoint reaches only index {after}",
                first.file_name()
            );
            return Err(StorageError::missing(dir, detail));
        }
        leftovers.extend(names.drain(..=gap).map(|name| dir.join(name.file_name())));
    }

    if names.is_empty() {
        return Err(StorageError::NotInitialized { path: dir.to_path_buf() });
    }
    Ok((names, leftovers))
}

pub(crate) fn is_unfinished(path: &Path) -> bool {
    path.to_string_lossy().ends_with(TEMPORARY)
}

/// The most recent contiguous entries covered by the checkpoint.
struct Covered {
    entries: VecDeque<Entry>,
    bytes: usize,
    bytes_max: usize,
}

impl Covered {
    fn new(bytes_max: usize) -> Covered {
        Covered { entries: VecDeque::new(), bytes: 0, bytes_max }
    }

    fn push(&mut self, entry: Entry) {
        // Drop the entries that this one overwrites. If it follows a gap, that drops all of them.
        while let Some(removed) = self.entries.pop_back_if(|last| last.index + 1 != entry.index) {
            self.bytes -= removed.size_bytes();
        }

        // Copy the data, because a slice would keep the whole segment in memory.
        let entry = Entry { data: entry.data.to_vec().into(), ..entry };
        self.bytes += entry.size_bytes();
        self.entries.push_back(entry);
        while self.bytes > self.bytes_max
            && let Some(removed) = self.entries.pop_front()
        {
            self.bytes -= removed.size_bytes();
        }
    }
}

/// The state of a replay, which is carried from one batch to the next.
struct Reader {
    /// 0 if there is no checkpoint.
    checkpoint_index: u64,
    metadata: WalMetadata,
    hard_state: HardState,
    /// The highest commit index in any durable HardState.
    commit: u64,
    entries: Vec<Entry>,
    covered: Covered,
    last_index: u64,
    term_at_checkpoint: Option<u64>,
    base: Base,
    expected: ExpectedBatch,
    repaired: Option<String>,
    extents: VecDeque<Extent>,
}

impl Reader {
    fn new(oldest: &Segment, checkpoint_index: u64, covered_bytes_max: usize) -> Reader {
        let header = &oldest.header;
        let index = header.name.first_index - 1;
        Reader {
            checkpoint_index,
            metadata: header.metadata,
            hard_state: header.hard_state,
            commit: header.hard_state.commit,
            entries: Vec::new(),
            covered: Covered::new(covered_bytes_max),
            last_index: index,
            term_at_checkpoint: None,
            base: Base { index, term: if index == 0 { Some(0) } else { None } },
            expected: ExpectedBatch { sequence: header.batch, chain: header.chain },
            repaired: None,
            extents: VecDeque::new(),
        }
    }

    /// Checks that a segment continues where the one before it ended.
    fn continue_with(&mut self, segment: &Segment) -> Result<(), StorageError> {
        let header = &segment.header;
        let continues = header.metadata == self.metadata
            && header.batch == self.expected.sequence
            && header.chain == self.expected.chain
            && header.hard_state == self.hard_state
            && header.name.first_index == self.last_index + 1;
        if continues {
            return Ok(());
        }
        let detail = format!(
            "segment is not contiguous with the previous one, which ends at batch {} and index {}",
            self.expected.sequence, self.last_index
        );
        Err(StorageError::corrupt(&segment.path, 0, detail))
    }

    /// Reads all batches of a segment. Only the last segment may end with a torn batch: the others
    /// were completely synced before the next one began. Returns the tail only for the last
    /// segment.
    fn read(&mut self, segment: Segment, is_last: bool) -> Result<Option<Tail>, StorageError> {
        let mut position = segment.header.first_position();
        let mut last_batch = HEADER_BYTES as usize;
        let corruption = loop {
            match frame::read_batch(&segment.bytes, position, self.expected) {
                BatchRead::Batch { records, end, chain } => {
                    for record in records {
                        self.apply(record);
                    }
                    last_batch = position.offset as usize;
                    position.offset = end as u64;
                    self.expected = ExpectedBatch { sequence: self.expected.sequence + 1, chain };
                }
                BatchRead::Nothing => break None,
                BatchRead::Corruption(corruption) => break Some(corruption),
            }
        };

        if is_last {
            return self.end(segment, position, last_batch, corruption).map(Some);
        }
        if let Some(corruption) = corruption {
            let detail = format!("{}, and a later segment exists", corruption.detail);
            return Err(StorageError::corrupt(&segment.path, corruption.offset as u64, detail));
        }

        // If batches are missing here, `continue_with` sees it in the header of the next segment.
        let written = &segment.bytes[..position.offset as usize];
        self.extents.push_back(Extent::of(&segment.path, written));
        Ok(None)
    }

    /// Determines the end of the log, after the batch that begins at `last_batch`.
    fn end(
        &mut self,
        segment: Segment,
        position: BatchPosition,
        last_batch: usize,
        corruption: Option<Corruption>,
    ) -> Result<Tail, StorageError> {
        let offset = position.offset;
        let sequence = self.expected.sequence;
        // This batch was synced before the segment got its name, so it can't be a torn write.
        if segment.header.has_batch && offset == HEADER_BYTES {
            let detail = "invalid first batch";
            return Err(StorageError::corrupt(&segment.path, offset, detail));
        }

        let torn = classify_end(&segment.path, &segment.bytes, position, sequence, corruption)?;
        self.repaired = torn.map(|cause| {
            let path = segment.path.display();
            format!("{path}: truncated the torn last batch {sequence} at byte {offset} ({cause})")
        });
        self.extents.push_back(Extent::of(&segment.path, &segment.bytes[..offset as usize]));
        Ok(Tail {
            path: segment.path,
            file: segment.file,
            offset,
            batch: sequence,
            chain: self.expected.chain,
            last_batch: segment.bytes[last_batch..offset as usize].to_vec(),
        })
    }

    /// Replays one record of the log.
    fn apply(&mut self, record: Record) {
        match record {
            Record::HardState(state) => {
                // Right after a reset, the commit index may cover entries that a crash kept out of
                // this log. This member has not acknowledged them, so another member has them.
                if self.last_index > self.base.index {
                    self.commit = self.commit.max(state.commit);
                }
                self.hard_state = state;
            }
            Record::Entry(entry) => self.push(entry),
            Record::Reset { index, term } => {
                self.entries.clear();
                self.covered = Covered::new(self.covered.bytes_max);
                self.last_index = index;
                self.base = Base { index, term: Some(term) };
                self.term_at_checkpoint =
                    if index == self.checkpoint_index { Some(term) } else { None };
            }
        }
    }

    /// Replays one entry, which replaces any existing entries at or above its index.
    fn push(&mut self, entry: Entry) {
        let index = entry.index;
        if index > self.last_index + 1 {
            // The missing entries are either covered by the checkpoint, or reported as missing at
            // the end.
            self.entries.clear();
        }
        // `base` is the position just before the log's first entry. After a gap, or if this entry
        // overwrites the whole log, the log begins here, and the preceding term is unknown.
        if index > self.last_index + 1 || index <= self.base.index {
            self.base = Base { index: index - 1, term: None };
        }
        self.last_index = index;

        if index <= self.checkpoint_index {
            // This overwrites all entries at or above its index, including the one at the
            // checkpoint index.
            self.entries.clear();
            self.term_at_checkpoint =
                if index == self.checkpoint_index { Some(entry.term) } else { None };
            self.covered.push(entry);
            return;
        }

        let keep = self.entries.partition_point(|kept| kept.index < index);
        self.entries.truncate(keep);
        self.entries.push(entry);
    }

    /// Checks that the log begins right after the checkpoint or earlier.
    fn check_begin(&self, dir: &Path) -> Result<(), StorageError> {
        let first = self.entries.first().map(|entry| entry.index);
        let first = first.unwrap_or(self.last_index + 1);
        if first <= self.checkpoint_index + 1 {
            return Ok(());
        }
        let after = self.checkpoint_index;
        let detail = format!("the checkpoint reaches index {after}, but the log begins at {first}");
        Err(StorageError::missing(dir, detail))
    }

    /// Checks that terms never decrease and no committed entry is missing, and returns the result.
    fn finish(
        self,
        dir: &Path,
        segments: VecDeque<(SegmentName, u64)>,
        leftovers: Vec<PathBuf>,
        tail: Tail,
    ) -> Result<Replayed, StorageError> {
        if let Some(Entry { index: first, .. }) = self.entries.first() {
            let count = self.entries.len() as u64;
            let last = self.last_index;
            assert!(
                *first > self.checkpoint_index,
                "entry {first} is in the checkpoint at {}",
                self.checkpoint_index
            );
            assert!(first + (count - 1) == last, "{count} entries from {first} to {last}");
        }

        let entries = self.covered.entries.iter().chain(&self.entries);
        check_terms(self.base.term.unwrap_or(0), entries)
            .map_err(|error| StorageError::corrupt(dir, 0, error.to_string()))?;

        // Committed entries were durable. If one is missing, the log has lost data.
        let held = self.last_index.max(self.checkpoint_index);
        if self.commit > held {
            let detail = format!(
                "index {} is known to be committed, but the log ends at {held}{}",
                self.commit,
                self.repaired.map(|detail| format!(" ({detail})")).unwrap_or_default()
            );
            return Err(StorageError::missing(dir, detail));
        }

        Ok(Replayed {
            segments,
            extents: self.extents,
            leftovers,
            metadata: self.metadata,
            hard_state: self.hard_state,
            entries: self.entries,
            covered: self.covered.entries.into(),
            last_index: self.last_index,
            term_at_checkpoint: self.term_at_checkpoint,
            base: self.base,
            tail,
            repaired: self.repaired,
        })
    }
}

/// An entry whose term is lower than its predecessor's, which Raft never writes.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} has term {term}, but follows an entry of term {previous_term}")]
pub(crate) struct TermDecreased {
    pub(crate) index: u64,
    term: u64,
    previous_term: u64,
}

/// Checks the terms of `entries`, which follow an entry of `previous_term`.
pub(crate) fn check_terms<'a>(
    mut previous_term: u64,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Result<(), TermDecreased> {
    for &Entry { index, term, .. } in entries {
        if term < previous_term {
            return Err(TermDecreased { index, term, previous_term });
        }
        previous_term = term;
    }
    Ok(())
}

/// Classifies the data after the last valid batch. Returns `None` if the log ends cleanly, or a
/// description if it ends with a torn write. Fails if the data is corrupt, since the log may really
/// extend further.
pub(crate) fn classify_end(
    path: &Path,
    bytes: &[u8],
    position: BatchPosition,
    sequence: u64,
    corruption: Option<Corruption>,
) -> Result<Option<&'static str>, StorageError> {
    let offset = position.offset as usize;
    if let Some(corruption) = &corruption
        && !corruption.can_be_torn
    {
        let detail = format!(
            "{}, which a power failure cannot explain because no sector is missing",
            corruption.detail
        );
        return Err(StorageError::corrupt(path, corruption.offset as u64, detail));
    }

    let rest = bytes.get(offset..).unwrap_or(&[]);
    if frame::is_zero(rest) {
        return Ok(None);
    }

    // A later batch proves that this one was synced, so it can't be torn.
    if let Some(later) = frame::find_later_batch(bytes, position, offset, sequence) {
        let detail = format!("a batch that was synced later exists at byte {later}");
        return Err(StorageError::corrupt(path, position.offset, detail));
    }
    Ok(Some(corruption.map_or("missing header", |corruption| corruption.detail)))
}

/// Prepares the WAL for appending by making the last batch durable, zeroing the space after it, and
/// removing obsolete files.
///
/// The data that replay read may exist only in the page cache. After a failed fsync, the kernel
/// even marks those pages clean, so another fsync succeeds without writing them. Only the last
/// batch and the data after it can be affected, because each batch was synced before the next was
/// written.
pub(crate) async fn repair(
    disk: &dyn Disk,
    dir: &Path,
    replayed: &mut Replayed,
) -> Result<(), StorageError> {
    for path in &replayed.leftovers {
        let reason =
            if is_unfinished(path) { DiscardReason::Unfinished } else { DiscardReason::CoveredLog };
        discard(disk, path, reason).await?;
    }

    // If the process crashed after renaming the last segment but before fsyncing the directory, the
    // directory entry may not be durable. Fsync it now, or a power failure could lose the segment
    // along with any new batches.
    disk.sync_dir(dir).await.context(dir, "syncing")?;

    let Tail { path, file, offset, last_batch, .. } = &replayed.tail;
    let (_, length) = replayed.segments.back_mut().expect("a log has at least one segment");
    *length = zero_from(disk, dir, &**file, *offset..*length).await.context(path, "repairing")?;
    // Write the last batch again, so that the fsync covers it even if its pages are marked clean.
    file.write_at(*offset - last_batch.len() as u64, last_batch)
        .await
        .context(path, "repairing")?;
    file.sync().await.context(path, "repairing")
}

/// Zeroes a segment's unused tail, including regions that read as zeros from the page cache but
/// hold a torn batch on disk. Returns the segment's length.
async fn zero_from(
    disk: &dyn Disk,
    dir: &Path,
    file: &dyn File,
    unused: Range<u64>,
) -> io::Result<u64> {
    // On a nearly full disk, overwrite in place. After a truncation, a full btrfs would not let us
    // allocate the space again, and the log needs it for the deletes that free the disk.
    if disk.free_bytes(dir).await? < unused.end - unused.start {
        match write_zeros(file, unused.clone()).await {
            Ok(()) => return Ok(unused.end),
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(error),
        }
    }

    // Truncating and extending again discards the old contents without writing zeros.
    file.set_len(unused.start).await?;
    match file.allocate(unused.end).await {
        Ok(()) => Ok(unused.end),
        // The segment could not be extended again. The next batch will start a new segment once
        // there is space.
        Err(error) if is_full(&error) => Ok(unused.start),
        Err(error) => Err(error),
    }
}

async fn write_zeros(file: &dyn File, range: Range<u64>) -> io::Result<()> {
    let zeros = vec![0; 64 << 10];
    for offset in range.clone().step_by(zeros.len()) {
        let length = (range.end - offset).min(zeros.len() as u64) as usize;
        file.write_at(offset, &zeros[..length]).await?;
    }
    Ok(())
}
