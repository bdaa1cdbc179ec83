//! Data files: immutable files of records in revision order.
//!
//! ```text
//! header    magic 8 | version u32 | crc u32 | file id u64 | zeros to 64 bytes
//! block     crc u32 | length u32 | records ...
//! index     for each block: offset u64 | crc u32 | length u32 | [length of the records u32] |
//!           records u32 | main i64 | sub i64
//! trailer   index offset u64 | index length u64 | records u64 | first, last revision 4 x i64 |
//!           index crc u32 | magic u32 | crc u32 | zeros u32     72 bytes, the end of the file
//! ```
//!
//! There are two format versions. Version 1 uses blocks of about 4 KiB. Version 2 uses blocks of
//! about 16 KiB, which are LZ4-compressed unless that saves too little. Its index stores both the
//! compressed and the uncompressed length of each block, and equal lengths mean no compression.
//!
//! A value's position is the offset that it would have in an uncompressed file, so a single number
//! identifies both its block and its offset within the decompressed records.
//!
//! A block's checksum also covers the file ID and the block's offset, so a misplaced block fails
//! verification. The index stores every block checksum and the trailer stores the index checksum.
//! The trailer's own checksum therefore identifies the whole file, and is recorded in the manifest.
//!
//! This module reads data files. [`writer`] writes them, and [`record`] encodes their contents.

pub(crate) mod intact_records;
pub(crate) mod receiver;
pub mod record;
pub mod writer;

use crate::data_file::record::{Decoded, Record, RecordRevision, RecordView, ValuePosition};
use crate::error::{IoContext, StorageError, read_with_retry};
use crate::varint::Reader;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use detcd_env::Threshold;
use detcd_env::{Disk, File};
use detcd_state::counter::is_counter;
use futures::FutureExt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The subdirectory of the data file directory that holds hint files.
pub const HINT_DIR: &str = "outlines";
pub(crate) const MAGIC: [u8; 8] = *b"detcdRUN";
pub(crate) const HEADER_BYTES: u64 = 64;
/// Bytes per read when a whole data file is read. (Small in tests, so that some data files need
/// several reads.)
const SCAN_BYTES: Threshold =
    Threshold::new("data-file/scan-bytes", if cfg!(test) { 20 << 10 } else { 256 << 10 }, 20480);
/// See [`Format::block_bytes`].
const COMPRESSED_BLOCK_BYTES: Threshold = Threshold::new("data-file/block-bytes", 16 << 10, 128);
pub(crate) const BLOCK_HEADER_BYTES: usize = 8;
pub(crate) const TRAILER_BYTES: usize = 72;
pub(crate) const TRAILER_MAGIC: u32 = 0x4e55_5244;
/// LZ4's maximum compression ratio. There is no point in allocating for a larger claimed size.
pub const LZ4_RATIO_MAX: u64 = 255;
/// The limit on a data file's bytes and records, which keeps totals over all files from
/// overflowing.
const FILE_BYTES_MAX: u64 = 1 << 44;

/// The block format of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Uncompressed. No longer written, but a file that was never rewritten keeps this format.
    Plain,
    /// LZ4-compressed. This version always writes this format.
    Compressed,
}

impl Format {
    const NEWEST: Format = Format::Compressed;

    const fn version(self) -> u32 {
        match self {
            Format::Plain => 1,
            Format::Compressed => 2,
        }
    }

    /// The target uncompressed block size. A read verifies a whole block, so larger blocks slow
    /// down point reads. Smaller blocks enlarge the index and compress worse: Kubernetes objects
    /// shrink to half their size with 4 KiB blocks, and to a quarter with 16 KiB.
    pub fn block_bytes(self) -> usize {
        match self {
            Format::Plain => 4 << 10,
            Format::Compressed => COMPRESSED_BLOCK_BYTES.get(),
        }
    }

    const fn index_entry_bytes(self) -> usize {
        match self {
            Format::Plain => 36,
            Format::Compressed => 40,
        }
    }
}

/// The description of a data file in a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataFileMeta {
    /// Determines the file's name.
    pub id: u64,
    /// The revision of the first record.
    pub first: RecordRevision,
    /// The revision of the last record.
    pub last: RecordRevision,
    /// The number of records.
    pub records: u64,
    /// The length of the file.
    pub bytes: u64,
    /// The best known estimate of the bytes that a rewrite would keep. The manifest's owner updates
    /// it after compactions.
    pub live_bytes: u64,
    /// The checksum of the trailer, which identifies the contents.
    pub fingerprint: u32,
}

impl DataFileMeta {
    /// Whether all fields are within their valid ranges.
    pub(crate) fn is_in_range(&self) -> bool {
        self.first.is_in_range()
            && self.last.is_in_range()
            && [self.records, self.bytes, self.live_bytes]
                .iter()
                .all(|size| *size <= FILE_BYTES_MAX)
    }

    /// Whether a decoded record can belong to this file. The store relies on these bounds.
    fn admits(&self, record: &RecordView) -> bool {
        let revision = RecordRevision { main: record.main, sub: record.sub };
        revision.is_in_range()
            && (self.first..=self.last).contains(&revision)
            && is_counter(record.create_revision)
            && is_counter(record.version)
            && (record.tombstone || record.version > 0)
    }
}

/// The position of one block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockEntry {
    /// Bytes from the start of the file.
    pub offset: u64,
    /// The block's offset in an uncompressed file.
    pub(crate) plain_offset: u64,
    /// The block's CRC-32C.
    pub crc: u32,
    /// The length in the file, without the block's header.
    pub length: u32,
    /// The length of the records, which is larger if the block is compressed.
    pub(crate) plain_length: u32,
    /// The number of records.
    pub records: u32,
    /// The revision of the first record.
    pub first: RecordRevision,
}

impl BlockEntry {
    /// The offset of the next block.
    fn end(&self) -> u64 {
        self.offset + self.length() as u64
    }

    /// The length of the block in the file, including its header.
    fn length(&self) -> usize {
        BLOCK_HEADER_BYTES + self.length as usize
    }

    /// The next block's offset in an uncompressed file.
    pub(crate) fn plain_end(&self) -> u64 {
        self.plain_offset + BLOCK_HEADER_BYTES as u64 + u64::from(self.plain_length)
    }
}

/// The name of the data file with this ID.
pub fn file_name(id: u64) -> String {
    format!("{id:016x}.run")
}

/// Parses the ID from a data file name.
pub fn parse_name(name: &str) -> Option<u64> {
    let id = name.strip_suffix(".run").filter(|id| id.len() == 16)?;
    u64::from_str_radix(id, 16).ok()
}

pub(crate) fn encode_header(id: u64, format: Format) -> [u8; HEADER_BYTES as usize] {
    let mut header = [0; HEADER_BYTES as usize];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&format.version().to_le_bytes());
    header[16..24].copy_from_slice(&id.to_le_bytes());
    let crc = header_crc(&header);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    header
}

/// The checksum of all bytes of a header, except the four that hold it.
fn header_crc(header: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[..12]), &header[16..])
}

/// Reads `length` bytes at `offset` of the data file at `path`.
async fn read_part(
    file: &dyn File,
    path: &Path,
    offset: u64,
    length: usize,
) -> Result<Bytes, StorageError> {
    read_with_retry(|| file.read(offset, length)).await.read_context(path, offset)
}

/// Verifies that this is the header of data file `id`, and returns the file's format.
fn decode_header(header: &[u8], id: u64, path: &Path) -> Result<Format, StorageError> {
    // Trust a higher version only if the checksum matches, and otherwise report corruption. Later
    // versions keep the checksum in the same place.
    let version = u32::from_le_bytes(header[8..12].try_into().expect("four bytes"));
    let is_intact = header[..8] == MAGIC && header[12..16] == header_crc(header).to_le_bytes();
    let supported = Format::NEWEST.version();
    if is_intact && version > supported {
        return Err(StorageError::Newer { path: path.to_path_buf(), found: version, supported });
    }

    for format in [Format::Plain, Format::Compressed] {
        if header == encode_header(id, format) {
            return Ok(format);
        }
    }
    Err(StorageError::corrupt(path, 0, format!("header does not match data file {id}")))
}

/// The checksum of a block, which is only valid at this offset of this data file.
pub(crate) fn block_crc(file: u64, offset: u64, block: &[u8]) -> u32 {
    let crc = crc32c::crc32c_append(crc32c::crc32c(&file.to_le_bytes()), &offset.to_le_bytes());
    crc32c::crc32c_append(crc, block)
}

pub(crate) fn encode_index(index: &[BlockEntry], format: Format) -> BytesMut {
    let mut out = BytesMut::with_capacity(index.len() * format.index_entry_bytes());
    for block in index {
        out.put_u64_le(block.offset);
        out.put_u32_le(block.crc);
        out.put_u32_le(block.length);
        if format == Format::Compressed {
            out.put_u32_le(block.plain_length);
        }
        out.put_u32_le(block.records);
        out.put_i64_le(block.first.main);
        out.put_i64_le(block.first.sub);
    }
    out
}

/// Decodes the index that `trailer` describes, or returns `None` if it is invalid.
///
/// Readers allocate and slice based on these numbers, so the blocks must exactly fill the space
/// between the header and the index, and must not claim more than they can hold.
fn decode_index(bytes: &[u8], format: Format, trailer: &Trailer) -> Option<Vec<BlockEntry>> {
    if crc32c::crc32c(bytes) != trailer.index_crc {
        return None;
    }

    let mut reader = Reader::new(bytes);
    let mut index = Vec::with_capacity(bytes.len() / format.index_entry_bytes());
    let mut end = HEADER_BYTES;
    let mut plain_offset = HEADER_BYTES;
    while !reader.is_at_end() {
        let offset = reader.u64()?;
        let crc = reader.u32()?;
        let length = reader.u32()?;
        let plain_length = if format == Format::Compressed { reader.u32()? } else { length };
        let records = reader.u32()?;
        let first = RecordRevision { main: reader.i64()?, sub: reader.i64()? };
        let block = BlockEntry { offset, plain_offset, crc, length, plain_length, records, first };

        let fits =
            u64::from(plain_length) <= LZ4_RATIO_MAX * u64::from(length) && records <= plain_length;
        if offset != end || !fits || !first.is_in_range() {
            return None;
        }
        end = block.end();
        plain_offset = block.plain_end();
        index.push(block);
    }

    let record_count: u64 = index.iter().map(|block| u64::from(block.records)).sum();
    if end == trailer.index_offset && record_count == trailer.records { Some(index) } else { None }
}

/// The trailer: the last bytes of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trailer {
    pub(crate) index_offset: u64,
    pub(crate) index_length: u64,
    /// The number of records in the file.
    pub records: u64,
    /// The revision of the first record.
    pub first: RecordRevision,
    /// The revision of the last record.
    pub last: RecordRevision,
    pub(crate) index_crc: u32,
}

impl Trailer {
    /// Returns the encoded trailer and its checksum, which is the file's fingerprint.
    pub fn encode(&self) -> ([u8; TRAILER_BYTES], u32) {
        let mut out = BytesMut::with_capacity(TRAILER_BYTES);
        out.put_u64_le(self.index_offset);
        out.put_u64_le(self.index_length);
        out.put_u64_le(self.records);
        for revision in [self.first, self.last] {
            out.put_i64_le(revision.main);
            out.put_i64_le(revision.sub);
        }
        out.put_u32_le(self.index_crc);
        out.put_u32_le(TRAILER_MAGIC);
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.put_u32_le(0);
        (out[..].try_into().expect("a trailer has a fixed length"), crc)
    }

    /// The inverse of `encode`. `None` if the bytes do not verify.
    fn decode(bytes: &[u8]) -> Option<(Trailer, u32)> {
        let mut reader = Reader::new(bytes);
        let trailer = Trailer {
            index_offset: reader.u64()?,
            index_length: reader.u64()?,
            records: reader.u64()?,
            first: RecordRevision { main: reader.i64()?, sub: reader.i64()? },
            last: RecordRevision { main: reader.i64()?, sub: reader.i64()? },
            index_crc: reader.u32()?,
        };
        let magic = reader.u32()?;
        let checksummed = &bytes[..reader.position()];
        let crc = reader.u32()?;
        let padding = reader.u32()?;

        let verifies = magic == TRAILER_MAGIC
            && padding == 0
            && reader.is_at_end()
            && crc == crc32c::crc32c(checksummed)
            && trailer.first.is_in_range()
            && trailer.last.is_in_range();
        if verifies { Some((trailer, crc)) } else { None }
    }
}

/// An open data file. Its index is in memory.
pub struct DataFile {
    path: PathBuf,
    file: Arc<dyn File>,
    format: Format,
    meta: DataFileMeta,
    index: Vec<BlockEntry>,
    /// The `plain_offset` of each block. Every value read searches them, and packing them saves
    /// most of its CPU cache misses.
    plain_offsets: Vec<u64>,
}

impl DataFile {
    /// Opens a data file and verifies its header, trailer and index. Blocks are verified when they
    /// are read.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be opened (a missing file is `Corrupt`), or with any error from
    /// `read`.
    pub async fn open(disk: &dyn Disk, dir: &Path, id: u64) -> Result<DataFile, StorageError> {
        let path = dir.join(file_name(id));
        let file = disk.open_to_read(&path).await.read_context(&path, 0)?;
        DataFile::read(path, file, id).await
    }

    /// Reads and verifies the header, trailer and index of a file that should be the data file
    /// `id`.
    ///
    /// # Errors
    ///
    /// Returns `Corrupt` if verification fails, `Newer` if the file has a later format version, or
    /// an I/O error.
    pub async fn read(
        path: PathBuf,
        file: Arc<dyn File>,
        id: u64,
    ) -> Result<DataFile, StorageError> {
        let bytes = file.len().await.read_context(&path, 0)?;
        if bytes < HEADER_BYTES + TRAILER_BYTES as u64 {
            return Err(StorageError::corrupt(&path, bytes, "data file is too short"));
        }
        let header = read_part(&*file, &path, 0, HEADER_BYTES as usize).await?;
        let format = decode_header(&header, id, &path)?;

        let trailer_at = bytes - TRAILER_BYTES as u64;
        let trailer = read_part(&*file, &path, trailer_at, TRAILER_BYTES).await?;
        let Some((trailer, fingerprint)) = Trailer::decode(&trailer) else {
            return Err(StorageError::corrupt(&path, trailer_at, "invalid trailer"));
        };
        if trailer.index_offset.checked_add(trailer.index_length) != Some(trailer_at) {
            let detail = "the index does not end where the trailer begins";
            return Err(StorageError::corrupt(&path, trailer_at, detail));
        }

        let length = usize::try_from(trailer.index_length).expect("an index fits in memory");
        let index = read_part(&*file, &path, trailer.index_offset, length).await?;
        let Some(index) = decode_index(&index, format, &trailer) else {
            let detail = "invalid index";
            return Err(StorageError::corrupt(&path, trailer.index_offset, detail));
        };

        let meta = DataFileMeta {
            id,
            first: trailer.first,
            last: trailer.last,
            records: trailer.records,
            bytes,
            live_bytes: bytes,
            fingerprint,
        };
        let plain_offsets = index.iter().map(|block| block.plain_offset).collect();
        Ok(DataFile { path, file, format, meta, index, plain_offsets })
    }

    /// The description of this file for a manifest.
    pub fn meta(&self) -> &DataFileMeta {
        &self.meta
    }

    /// Whether this is the file that a manifest describes. `live_bytes` is not stored in the file,
    /// and is ignored.
    pub(crate) fn matches(&self, expected: &DataFileMeta) -> bool {
        *expected == DataFileMeta { live_bytes: expected.live_bytes, ..self.meta }
    }

    /// The file's block format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The approximate uncompressed size of the file.
    pub fn plain_bytes(&self) -> u64 {
        self.index.last().map_or(HEADER_BYTES, BlockEntry::plain_end)
    }

    /// Reads a value and verifies its block.
    ///
    /// # Errors
    ///
    /// Fails if the block is corrupt or can't be read.
    pub async fn value(&self, position: ValuePosition) -> Result<Bytes, StorageError> {
        self.value_in_sequence(position, &mut ReadAhead::default()).await
    }

    /// Like `value`, but optimized for ascending positions. Reads each block only once, with
    /// read-ahead.
    ///
    /// # Errors
    ///
    /// Fails if the block is corrupt or can't be read.
    pub async fn value_in_sequence(
        &self,
        position: ValuePosition,
        read_ahead: &mut ReadAhead,
    ) -> Result<Bytes, StorageError> {
        let Some(number) = self.block_of(position) else { return Ok(Bytes::new()) };
        let records = self.block_in_sequence(number, read_ahead).await?;
        Ok(self.value_in(position, number, &records))
    }

    /// Returns the records of block `number`. `read_ahead` caches it and the following blocks.
    async fn block_in_sequence(
        &self,
        number: usize,
        read_ahead: &mut ReadAhead,
    ) -> Result<Bytes, StorageError> {
        let ReadAhead { file, number: previous, records: cached, mut ahead } =
            std::mem::take(read_ahead);
        let is_same_file = file == self.meta.id;

        let records = match cached {
            Some(records) if is_same_file && previous == number => records,
            // The requested block is only slightly ahead, which suggests sequential access, so read
            // ahead.
            Some(_)
                if is_same_file && previous < number && number <= self.end_of_read(previous) =>
            {
                // Drop the read-ahead of the blocks in between.
                let skipped = self.index[number].offset - self.index[previous].end();
                ahead.advance(ahead.len().min(skipped as usize));
                if ahead.is_empty() {
                    // If the read-ahead fails, the requested block may still be readable on its
                    // own.
                    ahead = self.read_ahead(number).await.unwrap_or_default();
                }

                let block = ahead.split_to(ahead.len().min(self.index[number].length()));
                if block.is_empty() {
                    self.block_uncached(number).await?
                } else {
                    self.verify_block(number, block)?
                }
            }
            // Random access: discard the read-ahead, and read only this block.
            _ => {
                ahead = Bytes::new();
                self.block_uncached(number).await?
            }
        };

        *read_ahead =
            ReadAhead { file: self.meta.id, number, records: Some(records.clone()), ahead };
        Ok(records)
    }

    /// Returns the number of the block that contains a value, or `None` if the value is empty. An
    /// empty value requires no read, and its offset may point just past the end of its block.
    pub fn block_of(&self, position: ValuePosition) -> Option<usize> {
        assert_eq!(position.file, self.meta.id, "value belongs to data file {}", position.file);
        if position.length == 0 {
            return None;
        }
        let after = self.plain_offsets.partition_point(|offset| *offset <= position.offset);
        Some(after.checked_sub(1).unwrap_or_else(|| panic!("{position:?} is not in any block")))
    }

    /// Whether a non-empty value lies within a single block's records. Check this before using a
    /// position from another file, such as a hint file.
    pub fn contains(&self, position: ValuePosition) -> bool {
        let after = self.plain_offsets.partition_point(|offset| *offset <= position.offset);
        self.index[..after].last().is_some_and(|block| {
            let end = position.offset.saturating_add(position.length.into());
            position.offset >= block.plain_offset + BLOCK_HEADER_BYTES as u64
                && end <= block.plain_end()
        })
    }

    /// Extracts the value at `position` from its block's records.
    pub fn value_in(&self, position: ValuePosition, number: usize, records: &Bytes) -> Bytes {
        let entry = self.index[number];
        let start = (position.offset - entry.plain_offset) as usize - BLOCK_HEADER_BYTES;
        let end = start + position.length as usize;
        assert!(end <= records.len(), "{position:?} reaches beyond its block of {entry:?}");
        records.slice(start..end)
    }

    /// The number of blocks.
    pub fn blocks(&self) -> usize {
        self.index.len()
    }

    /// Reads and verifies a batch of blocks starting at `first`. Returns the next block number and
    /// the number of bytes read.
    ///
    /// # Errors
    ///
    /// Fails if any of these blocks is corrupt or can't be read.
    pub async fn verify_blocks(&self, first: usize) -> Result<(usize, u64), StorageError> {
        let end = self.end_of_read(first);
        let bytes = self.read_ahead(first).await?;
        self.verify_within(first..end, self.index[first].offset, &bytes)?;
        Ok((end, bytes.len() as u64))
    }

    /// Reads a byte range to send to a peer, and verifies the blocks that start within it.
    ///
    /// # Errors
    ///
    /// Fails if the range can't be read or one of those blocks is corrupt.
    pub async fn piece(&self, offset: u64, length: usize) -> Result<Bytes, StorageError> {
        // The range is cut off at the end of the file.
        let end = self.meta.bytes.clamp(offset, offset + length as u64);
        let first_block = self.index.partition_point(|block| block.offset < offset);
        let end_block = self.index.partition_point(|block| block.offset < end);
        let blocks = first_block..end_block;

        // The last block may extend past the range, but must be read in full to be verified.
        let read_end = self.index[blocks.clone()].last().map_or(end, |last| last.end().max(end));
        let bytes = self.read_uncached(offset, (read_end - offset) as usize).await?;
        self.verify_within(blocks, offset, &bytes)?;
        Ok(bytes.slice(..(end - offset) as usize))
    }

    /// Verifies the blocks in `bytes`, which was read starting at `offset`.
    fn verify_within(
        &self,
        blocks: Range<usize>,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<(), StorageError> {
        for number in blocks {
            let block = &self.index[number];
            let start = (block.offset - offset) as usize;
            self.verify_block(number, bytes.slice(start..start + block.length()))?;
        }
        Ok(())
    }

    /// Reopens this file by path, as a restart would.
    ///
    /// # Errors
    ///
    /// Fails like `open`. In particular, returns `Corrupt` if the file was deleted or replaced,
    /// which reads through the open descriptor would not detect.
    pub async fn reopen(&self, disk: &dyn Disk) -> Result<DataFile, StorageError> {
        let dir = self.path.parent().expect("a file is in a directory");
        let found = DataFile::open(disk, dir, self.meta.id).await?;
        if found.meta != self.meta {
            let detail = "data file was replaced";
            return Err(StorageError::corrupt(&self.path, 0, detail));
        }
        Ok(found)
    }

    /// The combined size of the header, index and trailer.
    pub fn metadata_bytes(&self) -> u64 {
        HEADER_BYTES + (TRAILER_BYTES + self.index.len() * self.format.index_entry_bytes()) as u64
    }

    /// Reads adjacent blocks for a client, without verifying them. With `reads_around`, a miss also
    /// brings the surrounding blocks into the page cache.
    ///
    /// # Errors
    ///
    /// Fails if the range can't be read.
    pub async fn read_blocks_of(
        self: Arc<DataFile>,
        blocks: Range<usize>,
        reads_around: bool,
    ) -> Result<Part, StorageError> {
        if !reads_around {
            return self.part(blocks).await;
        }
        let (offset, length) = self.extent(blocks.clone());
        let read = read_with_retry(|| self.file.read_around(offset, length)).await;
        let bytes = read.read_context(&self.path, offset)?;
        Ok(Part { file: self, blocks, bytes })
    }

    /// Reads and verifies a block that will not be needed again soon (see `File::read_uncached`).
    async fn block_uncached(&self, number: usize) -> Result<Bytes, StorageError> {
        let (offset, length) = self.extent(number..number + 1);
        self.verify_block(number, self.read_uncached(offset, length).await?)
    }

    /// Reads and verifies a block, or returns `None` if it can't be read from the page cache.
    ///
    /// # Errors
    ///
    /// Fails if the block is corrupt.
    pub fn try_cached_block(&self, number: usize) -> Result<Option<Bytes>, StorageError> {
        let block = &self.index[number];
        let mut bytes = BytesMut::zeroed(block.length());
        match self.file.try_read_at(block.offset, &mut bytes) {
            Ok(()) => self.verify_block(number, bytes.freeze()).map(Some),
            // After an error too, the caller repeats the read with `read_blocks_of`.
            Err(_) => Ok(None),
        }
    }

    /// Reads adjacent blocks in one operation, without verifying them.
    async fn read_blocks(&self, blocks: Range<usize>) -> Result<Bytes, StorageError> {
        let (offset, length) = self.extent(blocks);
        read_part(&*self.file, &self.path, offset, length).await
    }

    async fn read_uncached(&self, offset: u64, length: usize) -> Result<Bytes, StorageError> {
        let read = read_with_retry(|| self.file.read_uncached(offset, length)).await;
        read.read_context(&self.path, offset)
    }

    /// The offset and length of a range of blocks.
    pub fn extent(&self, blocks: Range<usize>) -> (u64, usize) {
        let offset = self.index[blocks.start].offset;
        let end = self.index[blocks.end - 1].end();
        (offset, usize::try_from(end - offset).expect("blocks fit in memory"))
    }

    /// Verifies a block and returns its records.
    fn verify_block(&self, number: usize, mut bytes: Bytes) -> Result<Bytes, StorageError> {
        let block = &self.index[number];

        // This consumes the block's header, and leaves its contents in `bytes`.
        let crc = bytes.get_u32_le();
        let length = bytes.get_u32_le();
        if crc != block.crc
            || length != block.length
            || crc != block_crc(self.meta.id, block.offset, &bytes)
        {
            let detail = "block checksum does not match";
            return Err(StorageError::corrupt(&self.path, block.offset, detail));
        }

        let is_compressed = block.length != block.plain_length;
        if !is_compressed {
            return Ok(bytes);
        }
        match lz4_flex::block::decompress(&bytes, block.plain_length as usize) {
            Ok(records) if records.len() == block.plain_length as usize => Ok(records.into()),
            _ => Err(StorageError::corrupt(
                &self.path,
                block.offset,
                "a block can't be decompressed",
            )),
        }
    }

    /// Reads all records in order. Only a few blocks are in memory at a time.
    pub fn scan(&self) -> Scan<'_> {
        self.scan_from(RecordRevision::default())
    }

    /// Scans records starting at `revision`, possibly including some earlier ones.
    pub fn scan_from(&self, revision: RecordRevision) -> Scan<'_> {
        // The revision is in the last block that starts at or before it.
        let after = self.index.partition_point(|block| block.first <= revision);
        Scan {
            file: self,
            next_block: after.saturating_sub(1),
            end: self.index.len(),
            ahead: Bytes::new(),
            block: Bytes::new(),
            offset: 0,
            record_offset: 0,
            previous_main: 0,
            records_left: 0,
        }
    }

    /// Splits the blocks from `revision` onward (and possibly some earlier ones) into ranges that
    /// each fit in one read.
    pub fn parts_from(&self, revision: RecordRevision) -> impl Iterator<Item = Range<usize>> {
        let first = self.scan_from(revision).next_block;
        std::iter::successors(self.part_at(first), |part| self.part_at(part.end))
    }

    /// The blocks starting at `first` that fit in one read, or `None` at the end of the file.
    fn part_at(&self, first: usize) -> Option<Range<usize>> {
        if first < self.index.len() { Some(first..self.end_of_read(first)) } else { None }
    }

    /// Reads a block range returned by `parts_from`, without verifying it.
    ///
    /// # Errors
    ///
    /// Fails if the range can't be read.
    pub async fn part(self: Arc<DataFile>, blocks: Range<usize>) -> Result<Part, StorageError> {
        let bytes = self.read_blocks(blocks.clone()).await?;
        Ok(Part { file: self, blocks, bytes })
    }

    /// Reads several blocks starting at `first`, without verifying them.
    async fn read_ahead(&self, first: usize) -> Result<Bytes, StorageError> {
        let (offset, length) = self.extent(first..self.end_of_read(first));
        self.read_uncached(offset, length).await
    }

    /// The exclusive end of the block range that starts at `first` and fits in one read. The range
    /// always includes at least one block.
    pub fn end_of_read(&self, first: usize) -> usize {
        let end_max = self.index[first].offset + SCAN_BYTES.get() as u64;
        // Limit the uncompressed size too, because the whole range is decompressed at once and a
        // block can expand 250-fold.
        let plain_end_max = self.index[first].plain_offset + 4 * SCAN_BYTES.get() as u64;

        let within = self.index[first..]
            .partition_point(|block| block.end() <= end_max && block.plain_end() <= plain_end_max);
        first + within.max(1)
    }

    fn position(&self, offset: u64, length: usize) -> ValuePosition {
        ValuePosition { file: self.meta.id, offset, length: length as u32 }
    }
}

/// A cache for sequential reads: the block of the last value, and the blocks read ahead of it.
#[derive(Default)]
pub struct ReadAhead {
    file: u64,
    number: usize,
    /// `None` before the first value, and after an error.
    records: Option<Bytes>,
    /// Unverified complete blocks, starting with the next one.
    ahead: Bytes,
}

/// A record with the position of its value in the data file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The decoded record.
    pub record: Record,
    /// The location of the record's value.
    pub position: ValuePosition,
}

/// Adjacent blocks that have been read but not yet verified, so that verification can run on
/// another thread.
pub struct Part {
    file: Arc<DataFile>,
    blocks: Range<usize>,
    bytes: Bytes,
}

impl Part {
    /// Verifies one of the blocks, and returns its records. They share no memory with other blocks.
    ///
    /// # Errors
    ///
    /// Returns `Corrupt` if the block fails verification.
    pub fn block(&self, number: usize) -> Result<Bytes, StorageError> {
        let entry = &self.file.index[number];
        let start = (entry.offset - self.file.index[self.blocks.start].offset) as usize;
        let bytes = self.bytes.slice(start..start + entry.length());
        let records = self.file.verify_block(number, bytes)?;

        let is_slice = entry.length == entry.plain_length && self.blocks.len() > 1;
        Ok(if is_slice { Bytes::copy_from_slice(&records) } else { records })
    }

    /// Verifies the blocks, and returns their records.
    ///
    /// # Errors
    ///
    /// Returns `Corrupt` if a block fails verification or its records are invalid.
    pub fn records(self) -> Result<Vec<Stored>, StorageError> {
        // Give the scan the bytes that were already read, so that it never waits for the disk.
        let mut scan = self.file.scan();
        scan.next_block = self.blocks.start;
        scan.end = self.blocks.end;
        scan.ahead = self.bytes;

        let mut records = Vec::new();
        while let Some(stored) = scan.next().now_or_never().expect("all blocks are in memory")? {
            records.push(stored);
        }
        Ok(records)
    }
}

/// Reads the records of a data file one by one. Ends at the first error.
pub struct Scan<'a> {
    file: &'a DataFile,
    next_block: usize,
    /// The block number at which the scan ends (exclusive).
    end: usize,
    /// Unverified read-ahead, starting with the next block.
    ahead: Bytes,
    block: Bytes,
    /// The position at which the records of the block begin.
    offset: u64,
    /// The offset of the next record in `block`.
    record_offset: usize,
    /// The main revision of the previous record in the block. Revisions are delta-encoded.
    previous_main: i64,
    /// The number of records that are left in the block, according to the index.
    records_left: u32,
}

impl Scan<'_> {
    /// Returns the next record, borrowed from its block. Suits callers that retain little of the
    /// data.
    pub(crate) async fn next_view(
        &mut self,
    ) -> Result<Option<(RecordView<'_>, ValuePosition)>, StorageError> {
        if !self.fill().await? {
            return Ok(None);
        }

        let decoded = RecordView::decode(&self.block, self.record_offset, self.previous_main);
        if let Some(Decoded { record, value_offset, next_offset }) = decoded
            && self.records_left > 0
            && self.file.meta.admits(&record)
        {
            let position =
                self.file.position(self.offset + value_offset as u64, record.value.len());
            self.record_offset = next_offset;
            self.previous_main = record.main;
            self.records_left -= 1;
            return Ok(Some((record, position)));
        }

        // This duplicates `end`, which cannot be called here because the return value borrows the
        // block.
        let error = self.no_record();
        self.next_block = self.file.index.len();
        self.records_left = 0;
        self.record_offset = self.block.len();
        Err(error)
    }

    /// Returns the next record, which shares its block's memory.
    ///
    /// # Errors
    ///
    /// Fails if a block is corrupt or can't be read, which also ends the scan.
    pub async fn next(&mut self) -> Result<Option<Stored>, StorageError> {
        if !self.fill().await? {
            return Ok(None);
        }

        let decoded = Record::decode(&self.block, self.record_offset, self.previous_main);
        if let Some(Decoded { record, value_offset, next_offset }) = decoded
            && self.records_left > 0
            && self.file.meta.admits(&record.view())
        {
            let position =
                self.file.position(self.offset + value_offset as u64, record.value.len());
            self.record_offset = next_offset;
            self.previous_main = record.main;
            self.records_left -= 1;
            return Ok(Some(Stored { record, position }));
        }

        let error = self.no_record();
        self.end();
        Err(error)
    }

    /// Reads blocks until there is a next record. Returns false at the end of the data file.
    async fn fill(&mut self) -> Result<bool, StorageError> {
        while self.record_offset == self.block.len() {
            match self.next_block().await {
                Ok(true) => {}
                Ok(false) => return Ok(false),
                Err(error) => {
                    self.end();
                    return Err(error);
                }
            }
        }
        Ok(true)
    }

    /// Loads and verifies the next block. Returns false if there is none.
    async fn next_block(&mut self) -> Result<bool, StorageError> {
        // The current block has been consumed, so all of its records must have been seen.
        if self.records_left > 0 {
            return Err(self.corrupt("block has fewer records than its index entry"));
        }
        let Some(entry) = self.file.index[..self.end].get(self.next_block) else {
            return Ok(false);
        };

        if self.ahead.is_empty() {
            self.ahead = self.file.read_ahead(self.next_block).await?;
        }
        let bytes = self.ahead.split_to(entry.length());
        self.block = self.file.verify_block(self.next_block, bytes)?;
        self.offset = entry.plain_offset + BLOCK_HEADER_BYTES as u64;
        self.record_offset = 0;
        self.previous_main = 0;
        self.records_left = entry.records;
        self.next_block += 1;
        Ok(true)
    }

    /// Terminates the scan after an error.
    fn end(&mut self) {
        self.next_block = self.file.index.len();
        self.records_left = 0;
        self.record_offset = self.block.len();
    }

    fn no_record(&self) -> StorageError {
        self.corrupt("a block has a valid checksum, but its records can't be decoded")
    }

    /// A corruption error at the block that was loaded last.
    fn corrupt(&self, detail: &str) -> StorageError {
        let block = self.file.index[..self.next_block].last();
        StorageError::corrupt(&self.file.path, block.map_or(0, |block| block.offset), detail)
    }
}
