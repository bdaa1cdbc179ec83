//! `Wal`: the write-ahead log, with everything that this member has promised, in order.
//!
//! One [`Wal::append`] is one batch with one write and one sync, however many groups of entries it
//! contains. Segments are preallocated, so that a sync writes only data and no file metadata.
//!
//! For example, this is a follower's segment after a power cut. `7/2` is the entry at index 7, of
//! term 2:
//!
//! ```text
//!            batch 1       batch 2              batch 3
//! +--------+-------------+--------------------+-------------------+-------------
//! | header | 5/1 6/1 7/1 | term 2, 7/2 8/2    | 9/2 00000000 12/2 | 0000000 ...
//! +--------+-------------+--------------------+-------------------+-------------
//!            synced        synced               torn
//! ```
//!
//! A synced batch is never changed. A new leader has replaced entry 7, and batch 2 says so by
//! having that index again. Only some sectors of batch 3 reached the disk. Its sync never returned,
//! so the member has acknowledged none of it, and a start cuts it off. The log is then
//! `5/1 6/1 7/2 8/2`.
//!
//! The same zeros in batch 1 would be corruption: batch 2 proves that it had been synced.
//!
//! Invariants:
//! - A batch is written only after the sync of the batch before it returned. So only the last batch
//!   can be torn. Any other batch that does not verify was corrupted.
//! - After its last batch, a segment contains zeros. Opening a log restores this before it returns.
//! - A segment is begun only after the last batch of the one before it was synced.
//! - Every segment begins with the metadata and the HardState, so the oldest may be removed.
//!
//! A log is a series of `segment`s, whose batches have the format of `frame`. `replay` reads it at
//! a start, and `walk` for people. `location` finds its directory.

pub(crate) mod frame;
pub mod location;
pub(crate) mod replay;
pub(crate) mod segment;
pub(crate) mod walk;

use crate::directory;
use crate::discard::{Expendable, discard};
use crate::error::{IoContext, StorageError, is_full};
use crate::wal::frame::{BatchPosition, BatchWriter, Expected};
use crate::wal::replay::{Base, Replayed};
use crate::wal::segment::{Extent, HEADER_BYTES, SegmentHeader, SegmentName, WalMetadata};
use bytes::BytesMut;
use detcd_env::Threshold;
use detcd_env::{Disk, File};
use detcd_raft::{Entry, HardState};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A buffer that has grown larger than this for a single batch is freed afterwards.
const KEPT_BUFFER_BYTES: Threshold = Threshold::new("wal/kept-buffer-bytes", 2 << 20, 512);
/// The first index of a log that was never reset to a checkpoint.
const FIRST_INDEX: u64 = 1;

/// The length of the first segment in a new data directory of the daemon or of `detcdutl`.
pub const FIRST_SEGMENT_BYTES: u64 = 2 << 20;

/// The lengths of segments. A batch that does not fit gets a segment of its own size.
#[derive(Clone, Copy, Debug)]
pub struct WalOptions {
    /// The length at which new segments stop doubling.
    pub segment_bytes: u64,
    /// The length of the first segment. Each further one is twice as long as the one before, up to
    /// `segment_bytes`, so that a log with few entries takes little of the disk.
    pub first_segment_bytes: u64,
}

impl WalOptions {
    /// Options that give every segment the same length.
    pub const fn equal(segment_bytes: u64) -> WalOptions {
        WalOptions { segment_bytes, first_segment_bytes: segment_bytes }
    }

    /// The length of the segment after one of `length` bytes. A segment can be shorter than the
    /// first one if the disk was full.
    fn next_bytes(&self, length: u64) -> u64 {
        length.saturating_mul(2).max(self.first_segment_bytes).min(self.segment_bytes)
    }
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions::equal(64 << 20)
    }
}

/// The content of a log when it is opened.
#[derive(Debug)]
pub struct WalState {
    /// The member that it belongs to.
    pub metadata: WalMetadata,
    /// The last durable HardState.
    pub hard_state: HardState,
    /// The entries after the checkpoint, without gaps and without overwritten entries.
    pub entries: Vec<Entry>,
    /// The last few MiB of entries at or before the checkpoint, without gaps. They are only valid
    /// if the last one has the checkpoint's index and term: otherwise a snapshot replaced them.
    pub covered: Vec<Entry>,
    /// The log's term at the index of the checkpoint, if the log still has it. If it differs from
    /// the checkpoint's term, the entries do not continue the checkpoint.
    pub term_at_checkpoint: Option<u64>,
    /// A text for the operator about a torn batch that was cut off.
    pub repaired: Option<String>,
}

/// Data that must become durable together.
#[derive(Clone, Debug, Default)]
pub struct WalBatch {
    /// The index and the term of a checkpoint that replaces the whole log. The checkpoint must
    /// already be durable.
    pub restart: Option<(u64, u64)>,
    /// `None` if the HardState has not changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. The first may overwrite an earlier entry; then all entries above it are
    /// removed too.
    pub entries: Vec<Entry>,
}

/// The combined size and effect of several batches.
struct Content {
    /// The size of the records in bytes.
    size: usize,
    /// The last index of the log after these batches.
    last_index: u64,
    hard_state: HardState,
}

impl Content {
    /// Computes the encoded size of `batches`, and the log's last index and HardState after them.
    fn of(batches: &[WalBatch], last_index: u64, hard_state: HardState) -> Content {
        let mut content = Content { size: 0, last_index, hard_state };
        for batch in batches {
            if let Some((index, _)) = batch.restart {
                content.size += frame::reset_bytes();
                content.last_index = index;
            }
            if let Some(state) = batch.hard_state {
                content.size += frame::hard_state_bytes();
                content.hard_state = state;
            }
            debug_assert!(batch.entries.is_sorted_by_key(|entry| entry.term), "a term goes back");
            for entry in &batch.entries {
                assert!(
                    entry.index <= content.last_index + 1 && entry.index > 0,
                    "entry {} does not continue a log that ends at {}",
                    entry.index,
                    content.last_index
                );
                content.size += frame::entry_bytes(entry.data.len());
                content.last_index = entry.index;
            }
        }
        content
    }

    /// Encodes `batches` into `buffer` as one batch of the log, or writes nothing if they are
    /// empty. Returns the checksum chain after it.
    fn encode(
        &self,
        batches: &[WalBatch],
        buffer: &mut BytesMut,
        position: BatchPosition,
        expected: Expected,
    ) -> u32 {
        if self.size == 0 {
            return expected.chain;
        }
        buffer.reserve(frame::batch_bytes(self.size));
        let mut writer = BatchWriter::new(buffer, expected.chain);
        for batch in batches {
            if let Some((index, term)) = batch.restart {
                writer.reset(index, term);
            }
            for entry in &batch.entries {
                writer.entry(entry);
            }
            if let Some(state) = &batch.hard_state {
                writer.hard_state(state);
            }
        }
        let chain = writer.finish(position, expected.sequence);
        assert_eq!(buffer.len(), frame::batch_bytes(self.size), "the size was worked out wrongly");
        chain
    }
}

/// Segments that no longer belong to the log and are still on disk.
#[must_use]
pub struct Detached {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segments: Vec<PathBuf>,
}

impl Detached {
    /// Deletes the segments, and returns their number. A crash may undo any of the deletions, which
    /// replay tolerates.
    pub async fn remove(self) -> Result<usize, StorageError> {
        for path in &self.segments {
            match discard(&*self.disk, path, Expendable::CoveredLog).await {
                // The next start finds the segment again.
                Err(StorageError::NoSpace { .. }) => {}
                discarded => discarded?,
            }
        }
        if !self.segments.is_empty() {
            // Make sure that the space stays free after a power cut.
            if let Err(error) = self.disk.sync_dir(&self.dir).await
                && !is_full(&error)
            {
                return Err(StorageError::io(&self.dir, "syncing", error));
            }
        }
        Ok(self.segments.len())
    }
}

/// Identifies a batch whose write failed because the disk was full.
#[derive(Clone, Copy, PartialEq, Eq)]
struct UnfinishedBatch {
    size: u64,
    chain: u32,
}

/// An open log, ready to append after its last batch.
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: WalOptions,
    metadata: WalMetadata,
    /// All segments, oldest first, with their lengths; the last one is `file`.
    segments: VecDeque<(SegmentName, u64)>,
    /// The durable length and the checksum of each segment.
    extents: VecDeque<Extent>,
    path: PathBuf,
    file: Arc<dyn File>,
    /// The offset of the next batch.
    offset: u64,
    /// The sequence number of the next batch.
    batch: u64,
    chain: u32,
    hard_state: HardState,
    last_index: u64,
    /// The encoded batch; kept between appends for its capacity.
    buffer: BytesMut,
    /// Bytes of batches since the log was opened.
    written: u64,
    /// Set during a write. It stays set if the write fails or is abandoned.
    in_doubt: bool,
    /// A part of this batch may be on disk, so the next append must retry exactly the same batch.
    unfinished: Option<UnfinishedBatch>,
    /// The highest index up to which the log was released.
    released: u64,
}

impl Wal {
    /// Creates the log of a new member. After a crash on the way, [`Wal::exists`] returns false.
    pub async fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        options: WalOptions,
    ) -> Result<Wal, StorageError> {
        Wal::create_with(disk, dir, metadata, options, &[]).await
    }

    /// Like `create`, with a log that contains `batches` from the beginning: a crash leaves either
    /// no log or the complete one.
    pub async fn create_with(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        options: WalOptions,
        batches: &[WalBatch],
    ) -> Result<Wal, StorageError> {
        if Wal::exists(&*disk, dir).await? {
            return Err(StorageError::AlreadyInitialised { path: dir.to_path_buf() });
        }
        directory::make_durable(&*disk, dir).await?;
        let name = SegmentName { sequence: 0, first_index: FIRST_INDEX };
        Wal::create_first_segment(disk, dir, metadata, name, options, batches).await
    }

    /// Creates a log that replaces the one whose last segment is `newest`. `batch.restart` must be
    /// set. The new segment skips a sequence number, because replay treats all segments before a
    /// gap as released.
    pub(crate) async fn create_after(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        newest: u64,
        options: WalOptions,
        batch: WalBatch,
    ) -> Result<Wal, StorageError> {
        let (index, _) = batch.restart.expect("a new log says what it follows");
        let name = SegmentName { sequence: newest + 2, first_index: index + 1 };
        Wal::create_first_segment(disk, dir, metadata, name, options, &[batch]).await
    }

    /// Creates a log whose only segment is `name` and already contains `batches`.
    async fn create_first_segment(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        name: SegmentName,
        options: WalOptions,
        batches: &[WalBatch],
    ) -> Result<Wal, StorageError> {
        let content = Content::of(batches, name.first_index - 1, HardState::default());
        let has_batch = content.size > 0;
        let hard_state = HardState::default();
        let header = SegmentHeader { name, metadata, hard_state, batch: 0, chain: 0, has_batch };

        let position = header.first_position();
        let mut buffer = BytesMut::new();
        let chain =
            content.encode(batches, &mut buffer, position, Expected { sequence: 0, chain: 0 });

        let used = HEADER_BYTES + buffer.len() as u64;
        let length = options.next_bytes(0).max(used);
        let (path, file) = segment::create(&*disk, dir, &header, &buffer, length).await?;
        let mut extent = Extent::of(&path, &header.encode());
        extent.extend(&buffer);

        Ok(Wal {
            disk,
            dir: dir.to_path_buf(),
            options,
            metadata,
            segments: VecDeque::from([(header.name, length)]),
            extents: VecDeque::from([extent]),
            path,
            file,
            offset: used,
            batch: u64::from(has_batch),
            chain,
            hard_state: content.hard_state,
            last_index: content.last_index,
            buffer: BytesMut::new(),
            written: 0,
            in_doubt: false,
            unfinished: None,
            released: 0,
        })
    }

    /// Whether this directory contains a log that was completely created.
    pub async fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        if !disk.exists(dir).await.context(dir, "looking into")? {
            return Ok(false);
        }
        let names = disk.list(dir).await.context(dir, "looking into")?;
        Ok(names.iter().any(|name| SegmentName::parse(name).is_some()))
    }

    /// Reads the log and prepares it for appending. `after` is the index of the checkpoint. Entries
    /// up to it are not returned, and the log may not begin later than right after it.
    pub async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        after: u64,
        options: WalOptions,
    ) -> Result<(Wal, WalState), StorageError> {
        let replayed = replay::replay(&*disk, dir, after).await?;
        Wal::from_replayed(disk, dir, options, replayed).await
    }

    /// Like `open`, when no checkpoint can be read. Returns all entries, and the position that they
    /// follow.
    pub async fn open_rest(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<(Wal, WalState, Base), StorageError> {
        let replayed = replay::replay_rest(&*disk, dir).await?;
        let base = replayed.base;
        let (wal, state) = Wal::from_replayed(disk, dir, options, replayed).await?;
        Ok((wal, state, base))
    }

    /// Repairs the end of a replayed log, and opens it for appending.
    async fn from_replayed(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: WalOptions,
        mut replayed: Replayed,
    ) -> Result<(Wal, WalState), StorageError> {
        replay::repair(&*disk, dir, &mut replayed).await?;

        let Replayed { segments, metadata, hard_state, entries, tail, .. } = replayed;
        let state = WalState {
            metadata,
            hard_state,
            entries,
            covered: replayed.covered,
            term_at_checkpoint: replayed.term_at_checkpoint,
            repaired: replayed.repaired,
        };
        let wal = Wal {
            disk,
            dir: dir.to_path_buf(),
            options,
            metadata,
            segments,
            extents: replayed.extents,
            path: tail.path,
            file: tail.file,
            offset: tail.offset,
            batch: tail.batch,
            chain: tail.chain,
            hard_state,
            last_index: replayed.last_index,
            buffer: BytesMut::new(),
            written: 0,
            in_doubt: false,
            unfinished: None,
            released: 0,
        };
        Ok((wal, state))
    }

    /// Makes all of `batches` durable with one write and one sync.
    ///
    /// After `NoSpace` or `NoDescriptors` the caller may append the same batches again.
    /// After any other error it is unknown what the disk contains, so every later append is refused
    /// and the process must end.
    pub async fn append(&mut self, batches: &[WalBatch]) -> Result<(), StorageError> {
        let content = Content::of(batches, self.last_index, self.hard_state);
        if content.size == 0 {
            return Ok(());
        }

        self.make_space(frame::batch_bytes(content.size)).await?;
        let position = self.position();
        let expected = Expected { sequence: self.batch, chain: self.chain };
        let chain = content.encode(batches, &mut self.buffer, position, expected);
        self.write(chain).await?;

        self.last_index = content.last_index;
        self.hard_state = content.hard_state;
        Ok(())
    }

    /// Records that a checkpoint at `index` has replaced the whole log. The checkpoint must already
    /// be durable.
    pub async fn reset(
        &mut self,
        index: u64,
        term: u64,
        hard_state: HardState,
    ) -> Result<(), StorageError> {
        let batch = WalBatch {
            restart: Some((index, term)),
            hard_state: Some(hard_state),
            entries: Vec::new(),
        };
        self.append(&[batch]).await
    }

    /// Replaces all segments by a new one with `entries`, which follow the checkpoint at `base`
    /// (index, term). Returns the old segments. This repairs any damage that they have.
    ///
    /// # Errors
    /// Like `append`.
    pub async fn rewrite(
        &mut self,
        base: (u64, u64),
        entries: Vec<Entry>,
    ) -> Result<Detached, StorageError> {
        if self.in_doubt {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }

        let (base_index, _) = base;
        let commit = self.hard_state.commit.max(base_index);
        let hard_state = Some(HardState { commit, ..self.hard_state });
        let batch = WalBatch { restart: Some(base), hard_state, entries };

        let disk = self.disk.clone();
        let newest = self.position().segment;
        // The flag blocks further writes if this future is dropped, or the error is permanent.
        self.in_doubt = true;
        let created =
            Wal::create_after(disk, &self.dir, self.metadata, newest, self.options, batch).await;
        self.in_doubt = created.as_ref().is_err_and(|error| !error.may_pass());

        let old = std::mem::replace(self, Wal { written: self.written, ..created? });
        let segments = old.extents.into_iter().map(|extent| extent.path).collect();
        Ok(Detached { disk: old.disk, dir: old.dir, segments })
    }

    /// The durable length and the checksum of each segment, oldest first.
    pub fn extents(&self) -> Vec<Extent> {
        self.extents.iter().cloned().collect()
    }

    /// Where the durable log ends: the sequence number of the segment in use, and the offset in it.
    pub fn end(&self) -> (u64, u64) {
        (self.position().segment, self.offset)
    }

    /// Removes the segments that have no entries above `up_to`, except the one in use. Returns how
    /// many were removed.
    ///
    /// The remaining log begins at or before its own commit index. So even if no checkpoint can be
    /// read any more, the log shows which index a new state must reach.
    pub async fn release(&mut self, up_to: u64) -> Result<usize, StorageError> {
        self.detach(up_to).remove().await
    }

    /// Like `release`, but leaves the deletion to the caller, so that it does not delay appends.
    pub fn detach(&mut self, up_to: u64) -> Detached {
        self.released = self.released.max(up_to);

        // The oldest segment can go if the log still begins early enough without it.
        let first_index_max = up_to.saturating_add(1).min(self.hard_state.commit);
        let mut segments = Vec::new();
        while let [(oldest, _), (next, _), ..] = self.segments.make_contiguous()
            && next.first_index <= first_index_max
        {
            segments.push(self.dir.join(oldest.file_name()));
            self.segments.pop_front();
            self.extents.pop_front();
        }
        Detached { disk: self.disk.clone(), dir: self.dir.clone(), segments }
    }

    /// The length of the next segment, if no larger batch needs it.
    pub fn next_segment_bytes(&self) -> u64 {
        self.options.next_bytes(self.segments.back().map_or(0, |(_, length)| *length))
    }

    /// The size of the log on disk.
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|(_, length)| length).sum()
    }

    /// The size of all batches written since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written
    }

    /// The sequence number of the oldest segment that is not released.
    pub fn first_segment(&self) -> u64 {
        self.segments.front().map_or(0, |(name, _)| name.sequence)
    }

    /// The number of segments that are not released.
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The member that the log belongs to.
    pub fn metadata(&self) -> WalMetadata {
        self.metadata
    }

    /// The last durable HardState.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The index of the last entry, or of the checkpoint that replaced all entries.
    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    fn position(&self) -> BatchPosition {
        let (name, _) = self.segments.back().expect("a log has at least one segment");
        BatchPosition {
            cluster_id: self.metadata.cluster_id,
            member_id: self.metadata.member_id,
            segment: name.sequence,
            offset: self.offset,
        }
    }

    /// Begins a new segment if a batch of `size` bytes does not fit into this one.
    async fn make_space(&mut self, size: usize) -> Result<(), StorageError> {
        let size = size as u64;
        // A batch that failed on a full disk may be partly written, so only its retry may follow.
        let abandons_batch = self.unfinished.is_some_and(|batch| batch.size != size);
        if self.in_doubt || abandons_batch {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }

        let (name, length) = *self.segments.back().expect("a log has at least one segment");
        if self.offset + size <= length {
            return Ok(());
        }

        let header = SegmentHeader {
            name: SegmentName { sequence: name.sequence + 1, first_index: self.last_index + 1 },
            metadata: self.metadata,
            hard_state: self.hard_state,
            batch: self.batch,
            chain: self.chain,
            has_batch: false,
        };
        let mut length = self.next_segment_bytes().max(HEADER_BYTES + size);
        self.in_doubt = true;
        let mut created = segment::create(&*self.disk, &self.dir, &header, &[], length).await;

        // On a full disk, try ever smaller segments. That uses up the last free space, so it is
        // only done if all entries are released: the old segments can then be deleted.
        while matches!(created, Err(StorageError::NoSpace { .. }))
            && self.released >= self.last_index.max(1)
            && length > HEADER_BYTES + size
        {
            length = (length / 4).max(HEADER_BYTES + size);
            created = segment::create(&*self.disk, &self.dir, &header, &[], length).await;
        }
        self.in_doubt = created.as_ref().is_err_and(|error| !error.may_pass());

        (self.path, self.file) = created?;
        self.segments.push_back((header.name, length));
        self.extents.push_back(Extent::of(&self.path, &header.encode()));
        self.offset = HEADER_BYTES;
        Ok(())
    }

    /// Writes and syncs the batch in `buffer`. `chain` is the checksum chain after that batch.
    async fn write(&mut self, chain: u32) -> Result<(), StorageError> {
        let offset = self.offset;
        let size = self.buffer.len() as u64;
        let (_, length) = *self.segments.back().expect("a log has at least one segment");
        assert!(!self.in_doubt, "batch {} follows one that may not be synced", self.batch);
        assert!(offset >= HEADER_BYTES, "a batch at byte {offset} overwrites the header");
        assert!(offset + size <= length, "{size} bytes at {offset} in a segment of {length}");
        let data = self.buffer.split().freeze();

        self.in_doubt = true;
        // If the last write failed on a full disk, only the same batch may overwrite its remains.
        let this_batch = UnfinishedBatch { size, chain };
        if self.unfinished.take().is_some_and(|batch| batch != this_batch) {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }
        match self.file.write_and_sync(self.offset, data.clone()).await {
            Ok(()) => self.in_doubt = false,
            // A file system that copies on write needs space even within a preallocated file. The
            // next attempt writes every byte again, so its sync does not depend on this one.
            Err(error) if is_full(&error) => {
                self.in_doubt = false;
                self.unfinished = Some(this_batch);
                return Err(StorageError::NoSpace { path: self.path.clone() });
            }
            Err(source) => {
                let path = self.path.clone();
                return Err(StorageError::Io { path, doing: "writing and syncing", source });
            }
        }

        if size > KEPT_BUFFER_BYTES.get() as u64 {
            self.buffer = BytesMut::new();
        }
        self.extents.back_mut().expect("a log has at least one segment").extend(&data);
        self.offset += size;
        self.written += size;
        self.batch += 1;
        self.chain = chain;
        Ok(())
    }
}
