//! `Wal`: the write-ahead log, which durably records Raft entries and state in order.
//!
//! Each [`Wal::append`] produces one batch with one write and one fsync, however many groups of
//! entries it contains (group commit). Segments are preallocated, so that an fsync writes only data
//! and no file metadata.
//!
//! For example, this is a follower's segment after a power failure, where `7/2` is the entry at
//! index 7, term 2:
//!
//! ```text
//!            batch 1       batch 2              batch 3
//! +--------+-------------+--------------------+-------------------+-------------
//! | header | 5/1 6/1 7/1 | term 2, 7/2 8/2    | 9/2 00000000 12/2 | 0000000 ...
//! +--------+-------------+--------------------+-------------------+-------------
//!            synced        synced               torn
//! ```
//!
//! A synced batch is never modified. A new leader replaced entry 7, which batch 2 records by
//! repeating that index. Only some sectors of batch 3 reached the disk. Its fsync never returned,
//! so the member acknowledged none of it and truncates it at startup. The resulting log is `5/1 6/1
//! 7/2 8/2`.
//!
//! The same zeros in batch 1 would be corruption: batch 2 proves that it had been synced.
//!
//! Invariants:
//! - A batch is written only after the previous batch's fsync has returned, so only the last batch
//!   can be torn. Any other invalid batch is corrupt.
//! - A segment contains only zeros after its last batch. Opening the WAL restores this invariant.
//! - A segment is created only after the previous segment's last batch has been synced.
//! - Every segment starts with the metadata and the HardState, so the oldest can be removed.
//!
//! The WAL is a series of `segment`s, whose batch format is defined in `frame`. `replay` reads it
//! at startup, `walk` reads it for inspection, and `location` finds its directory.

pub(crate) mod frame;
pub mod location;
pub(crate) mod replay;
pub(crate) mod segment;
pub(crate) mod walk;

use crate::directory;
use crate::discard::{DiscardReason, discard};
use crate::error::{IoContext, StorageError, is_full};
use crate::wal::frame::{BatchPosition, BatchWriter, ExpectedBatch};
use crate::wal::replay::Replayed;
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

/// The size of the first segment in a data directory created by the daemon or `detcdutl`.
pub const FIRST_SEGMENT_BYTES: u64 = 2 << 20;

/// How to open and extend a WAL. A batch too large for a segment gets one sized to fit.
#[derive(Clone, Copy, Debug)]
pub struct WalOptions {
    /// The maximum size to which segments grow by doubling.
    pub segment_bytes: u64,
    /// The size of the first segment. Each subsequent segment doubles in size, up to
    /// `segment_bytes`, so that a short log uses little disk space.
    pub first_segment_bytes: u64,
    /// The maximum size of [`WalState::covered`], the entries from before the checkpoint that
    /// opening the WAL returns.
    pub covered_bytes_max: usize,
}

impl WalOptions {
    /// Options that give every segment the same length.
    pub const fn equal(segment_bytes: u64) -> WalOptions {
        WalOptions { segment_bytes, first_segment_bytes: segment_bytes, covered_bytes_max: 0 }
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

/// The contents of a log when it is opened.
#[derive(Debug)]
pub struct WalState {
    /// The member that owns the WAL.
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
    /// An operator message describing the torn batch that was truncated, if any.
    pub repaired: Option<String>,
}

/// Data that must become durable atomically.
#[derive(Clone, Debug, Default)]
pub struct WalBatch {
    /// The index and the term of a checkpoint that replaces the whole log. The checkpoint must
    /// already be durable.
    pub reset_to: Option<(u64, u64)>,
    /// `None` if the HardState has not changed.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. If the first overwrites an existing entry, all later entries are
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
            if let Some((index, _)) = batch.reset_to {
                content.size += frame::reset_bytes();
                content.last_index = index;
            }
            if let Some(state) = batch.hard_state {
                content.size += frame::hard_state_bytes();
                content.hard_state = state;
            }
            debug_assert!(batch.entries.is_sorted_by_key(|entry| entry.term), "term regressed");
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
        expected: ExpectedBatch,
    ) -> u32 {
        if self.size == 0 {
            return expected.chain;
        }
        buffer.reserve(frame::batch_bytes(self.size));
        let mut writer = BatchWriter::new(buffer, expected.chain);
        for batch in batches {
            if let Some((index, term)) = batch.reset_to {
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
        assert_eq!(buffer.len(), frame::batch_bytes(self.size), "computed size is incorrect");
        chain
    }
}

/// Segments that no longer belong to the log and are still on disk.
#[must_use]
pub struct DetachedSegments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segments: Vec<PathBuf>,
}

impl DetachedSegments {
    /// Deletes the segments and returns their count. A crash may undo any of the deletions, which
    /// replay tolerates.
    ///
    /// # Errors
    ///
    /// Fails if a deletion or the directory fsync fails for a reason other than a full disk.
    pub async fn remove(self) -> Result<usize, StorageError> {
        for path in &self.segments {
            match discard(&*self.disk, path, DiscardReason::CoveredLog).await {
                // The segment will be found again at the next startup.
                Err(StorageError::NoSpace { .. }) => {}
                discarded => discarded?,
            }
        }
        if !self.segments.is_empty() {
            // Make sure that the space stays free after a power failure.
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
    /// The checksum chain after the last batch.
    chain: u32,
    hard_state: HardState,
    last_index: u64,
    /// The buffer for the encoded batch, which is reused across appends to avoid reallocating.
    buffer: BytesMut,
    /// Batch bytes written since the WAL was opened.
    written: u64,
    /// Set during a write. It stays set if the write fails or is abandoned.
    in_doubt: bool,
    /// A part of this batch may be on disk, so the next append must retry exactly the same batch.
    unfinished: Option<UnfinishedBatch>,
    /// The highest index up to which the log was released.
    released: u64,
    /// A full segment that another program deleted or replaced while it was being written.
    replaced: Option<PathBuf>,
}

impl Wal {
    /// Creates a new member's WAL. After a crash partway through, [`Wal::exists`] returns false.
    ///
    /// # Errors
    ///
    /// Returns `AlreadyInitialized` if `dir` already holds a WAL. Also fails if the directory or
    /// the first segment can't be created.
    pub async fn create(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        options: WalOptions,
    ) -> Result<Wal, StorageError> {
        Wal::create_with(disk, dir, metadata, options, &[]).await
    }

    /// Like `create`, but atomically includes `batches`: a crash leaves either no WAL or a complete
    /// one.
    ///
    /// # Errors
    ///
    /// See `create`.
    pub async fn create_with(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: WalMetadata,
        options: WalOptions,
        batches: &[WalBatch],
    ) -> Result<Wal, StorageError> {
        if Wal::exists(&*disk, dir).await? {
            return Err(StorageError::AlreadyInitialized { path: dir.to_path_buf() });
        }
        directory::make_durable(&*disk, dir).await?;
        let name = SegmentName { sequence: 0, first_index: FIRST_INDEX };
        Wal::create_first_segment(disk, dir, metadata, name, options, batches).await
    }

    /// Creates a log that replaces the one whose last segment is `newest`. `batch.reset_to` must be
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
        let (index, _) = batch.reset_to.expect("a replacement WAL starts with a reset");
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
            content.encode(batches, &mut buffer, position, ExpectedBatch { sequence: 0, chain: 0 });

        let used = HEADER_BYTES + buffer.len() as u64;
        // With no previous segment, `next_bytes` gives the size of the first one.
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
            replaced: None,
        })
    }

    /// Whether this directory contains a fully created WAL.
    ///
    /// # Errors
    ///
    /// Fails if the directory can't be read. A missing directory is not an error.
    pub async fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
        if !disk.exists(dir).await.context(dir, "inspecting")? {
            return Ok(false);
        }
        let names = disk.list(dir).await.context(dir, "inspecting")?;
        Ok(names.iter().any(|name| SegmentName::parse(name).is_some()))
    }

    /// The member that the WAL in `dir` belongs to, or `None` if no segment header is intact.
    ///
    /// # Errors
    ///
    /// Fails if the directory can't be listed, or a segment is in a later format.
    pub async fn owner(disk: &dyn Disk, dir: &Path) -> Result<Option<WalMetadata>, StorageError> {
        let names = segment::names(disk, dir).await?;
        Ok(segment::owners(disk, dir, &names).await?.pop())
    }

    /// Reads the WAL and prepares it for appending. `after` is the checkpoint index. Entries up to
    /// that index are not returned, and the log must start no later than `after + 1`.
    ///
    /// # Errors
    ///
    /// Fails like `replay`, or if the WAL's tail can't be repaired.
    pub async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        after: u64,
        options: WalOptions,
    ) -> Result<(Wal, WalState), StorageError> {
        let replayed = replay::read(&*disk, dir, Some(after), options.covered_bytes_max).await?;
        Wal::from_replayed(disk, dir, options, replayed).await
    }

    /// Repairs the end of a replayed log, and opens it for appending. This destroys the evidence of
    /// a lost tail, so first check that the log is as long as other files say.
    ///
    /// # Errors
    ///
    /// Fails if the WAL's tail can't be repaired.
    pub async fn from_replayed(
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
            replaced: None,
        };
        Ok((wal, state))
    }

    /// Makes all of `batches` durable with one write and one fsync.
    ///
    /// # Errors
    ///
    /// After a transient error (`is_transient`) such as `NoSpace` or `NoDescriptors`, the caller
    /// may retry with the same batches. Any other error leaves the on-disk state unknown, so all
    /// later appends fail and the process must exit.
    pub async fn append(&mut self, batches: &[WalBatch]) -> Result<(), StorageError> {
        let content = Content::of(batches, self.last_index, self.hard_state);
        if content.size == 0 {
            return Ok(());
        }

        self.rotate_if_full(frame::batch_bytes(content.size)).await?;
        let position = self.position();
        let expected = ExpectedBatch { sequence: self.batch, chain: self.chain };
        let chain = content.encode(batches, &mut self.buffer, position, expected);
        self.write(chain).await?;

        self.last_index = content.last_index;
        self.hard_state = content.hard_state;
        Ok(())
    }

    /// Records that a checkpoint at `index` has replaced the whole log. The checkpoint must already
    /// be durable.
    ///
    /// # Errors
    ///
    /// See `append`.
    pub async fn reset(
        &mut self,
        index: u64,
        term: u64,
        hard_state: HardState,
    ) -> Result<(), StorageError> {
        let batch = WalBatch {
            reset_to: Some((index, term)),
            hard_state: Some(hard_state),
            entries: Vec::new(),
        };
        self.append(&[batch]).await
    }

    /// Replaces all segments with a new one holding `entries`, which follow the checkpoint at
    /// `base` (index, term). This repairs any damage in the old segments. Returns the old segments
    /// so that the caller can delete them.
    ///
    /// # Errors
    ///
    /// See `append`.
    pub async fn rewrite(
        &mut self,
        base: (u64, u64),
        entries: Vec<Entry>,
    ) -> Result<DetachedSegments, StorageError> {
        if self.in_doubt {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }

        let (base_index, _) = base;
        // A checkpoint contains only committed entries.
        let commit = self.hard_state.commit.max(base_index);
        let hard_state = Some(HardState { commit, ..self.hard_state });
        let batch = WalBatch { reset_to: Some(base), hard_state, entries };

        let disk = self.disk.clone();
        let newest = self.position().segment;
        // The flag blocks further writes if this future is dropped, or the error is permanent.
        self.in_doubt = true;
        let created =
            Wal::create_after(disk, &self.dir, self.metadata, newest, self.options, batch).await;
        self.in_doubt = created.as_ref().is_err_and(|error| !error.is_transient());

        let old = std::mem::replace(self, Wal { written: self.written, ..created? });
        let segments = old.extents.into_iter().map(|extent| extent.path).collect();
        Ok(DetachedSegments { disk: old.disk, dir: old.dir, segments })
    }

    /// The durable length and the checksum of each segment, oldest first.
    pub fn extents(&self) -> Vec<Extent> {
        self.extents.iter().cloned().collect()
    }

    /// Finds a segment that another program deleted or replaced while it was open, which `rewrite`
    /// repairs. The future does not borrow `self`, so a stalled check blocks no write.
    pub fn find_replaced(&self) -> impl Future<Output = Option<PathBuf>> + Send + use<> {
        let file = self.file.clone();
        let path = self.path.clone();
        let earlier = self.replaced.clone();
        async move { if file.is_detached_from(&path).await { Some(path) } else { earlier } }
    }

    /// The end of the durable log, as the active segment's sequence number and an offset in it.
    pub fn end(&self) -> (u64, u64) {
        (self.position().segment, self.offset)
    }

    /// Removes the segments that have no entries above `up_to`, except the one in use. Returns how
    /// many were removed.
    ///
    /// The remaining log always starts at or before its commit index. Even if no checkpoint is
    /// readable, the log therefore shows which index a rebuilt state must reach.
    ///
    /// # Errors
    ///
    /// Fails if a deletion or the directory fsync fails for a reason other than a full disk.
    pub async fn release(&mut self, up_to: u64) -> Result<usize, StorageError> {
        self.detach(up_to).remove().await
    }

    /// Like `release`, but leaves the deletion to the caller, so that it does not delay appends.
    pub fn detach(&mut self, up_to: u64) -> DetachedSegments {
        self.released = self.released.max(up_to);

        // The oldest segment can be removed if the next one starts at or before this index. The
        // commit index limits it for the reason given on `release`.
        let first_index_max = up_to.saturating_add(1).min(self.hard_state.commit);
        let mut segments = Vec::new();
        while let [(oldest, _), (next, _), ..] = self.segments.make_contiguous()
            && next.first_index <= first_index_max
        {
            segments.push(self.dir.join(oldest.file_name()));
            self.segments.pop_front();
            self.extents.pop_front();
        }
        DetachedSegments { disk: self.disk.clone(), dir: self.dir.clone(), segments }
    }

    /// The size of the next segment, unless a batch requires a larger one.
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

    /// The position at which the next batch is written.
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
    async fn rotate_if_full(&mut self, size: usize) -> Result<(), StorageError> {
        let size = size as u64;
        // A batch that failed on a full disk may be partially written, so the only valid next write
        // to this segment is a retry of that batch.
        let abandons_batch = self.unfinished.is_some_and(|batch| batch.size != size);
        if self.in_doubt || abandons_batch {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }

        let (name, length) = *self.segments.back().expect("a log has at least one segment");
        if self.offset + size <= length {
            return Ok(());
        }

        // `find_replaced` can't examine this segment once it is closed.
        if self.file.is_detached_from(&self.path).await {
            self.replaced = Some(self.path.clone());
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

        // On a full disk, try progressively smaller segments. This consumes the last free space, so
        // do it only if all entries are released and the old segments can then be deleted.
        while matches!(created, Err(StorageError::NoSpace { .. }))
            && self.released >= self.last_index.max(1)
            && length > HEADER_BYTES + size
        {
            length = (length / 4).max(HEADER_BYTES + size);
            created = segment::create(&*self.disk, &self.dir, &header, &[], length).await;
        }
        self.in_doubt = created.as_ref().is_err_and(|error| !error.is_transient());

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
        // If the last write failed on a full disk, its partial data may be overwritten only by the
        // same batch.
        let this_batch = UnfinishedBatch { size, chain };
        if self.unfinished.take().is_some_and(|batch| batch != this_batch) {
            return Err(StorageError::Poisoned { path: self.path.clone() });
        }
        match self.file.write_and_sync(self.offset, data.clone()).await {
            Ok(()) => self.in_doubt = false,
            // A copy-on-write file system needs space even within a preallocated file. The retry
            // rewrites every byte, so its fsync does not depend on this one.
            Err(error) if is_full(&error) => {
                self.in_doubt = false;
                self.unfinished = Some(this_batch);
                return Err(StorageError::NoSpace { path: self.path.clone() });
            }
            Err(source) => {
                let path = self.path.clone();
                return Err(StorageError::Io { path, action: "writing and syncing", source });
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
