//! Writes data files, from records in order or from other data files.

use crate::data_file::record::{Record, RecordRevision, ValuePosition};
use crate::data_file::{self, BlockEntry, DataFile, DataFileMeta, Format, Scan, Stored, Trailer};
use crate::directory::temporary_path;
use crate::error::{IoContext, StorageError};

use bytes::{BufMut, BytesMut};
use detcd_env::Threshold;
use detcd_env::{Disk, File, Pacer, spawn_blocking, yield_now};
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The number of bytes to encode before yielding to other tasks.
pub const CHUNK_BYTES: Threshold = Threshold::new("data-file-writer/chunk-bytes", 256 << 10, 256);
/// The fixed cost of processing one record, expressed in bytes. It counts toward `CHUNK_BYTES`, so
/// that a task also yields when it handles many tiny records.
pub const RECORD_COST_BYTES: usize = 100;
/// The number of bytes written between fsyncs, which bounds how much data a WAL fsync can be stuck
/// behind.
pub(crate) const SYNC_BYTES: Threshold =
    Threshold::new("data-file-writer/sync-bytes", 1 << 20, 512);
/// After this many consecutive incompressible blocks, the rest of the chunk is stored uncompressed,
/// since the values are probably encrypted.
const FAILURES_MAX: u32 = 3;

/// A data file that is being written, under a temporary name.
pub struct DataFileWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    path: PathBuf,
    file: Arc<dyn File>,
    id: u64,
    format: Format,
    /// The blocks that are not written yet.
    chunk: Chunk,
    /// The offset in the file at which the chunk begins, and the offset up to which the file is
    /// synced.
    offset: u64,
    synced: u64,
    /// The uncompressed offset of the next record, if it joins the current block.
    plain_offset: u64,
    index: Vec<BlockEntry>,
    first: RecordRevision,
    last: Option<RecordRevision>,
    records: u64,
    /// Whether the file must survive a power failure. If false, it is never fsynced.
    pub durable: bool,
    /// Whether to compress blocks on another thread. This requires a runtime, which the tools don't
    /// have.
    pub compresses_in_pool: bool,
    /// The file was renamed to its final name, or was removed.
    finished: bool,
}

impl Drop for DataFileWriter {
    /// Removes an unfinished data file promptly, because other writes may need the space on a full
    /// disk.
    fn drop(&mut self) {
        if !self.finished {
            // Best effort, since temporary files are also removed at startup.
            self.disk.remove_later(&self.path);
        }
    }
}

impl DataFileWriter {
    /// Creates data file `id` in `dir` under a temporary name.
    ///
    /// # Errors
    ///
    /// Fails if the temporary file can't be created.
    pub async fn new(
        disk: Arc<dyn Disk>,
        dir: &Path,
        id: u64,
        format: Format,
    ) -> Result<DataFileWriter, StorageError> {
        let path = temporary_path(&*disk, dir, &data_file::file_name(id)).await;
        let file = create_or_replace(&*disk, &path).await?;
        let mut chunk = Chunk::default();
        chunk.plain.reserve(CHUNK_BYTES.get() + 2 * format.block_bytes());
        chunk.sealed.put_slice(&data_file::encode_header(id, format));
        Ok(DataFileWriter {
            disk,
            dir: dir.to_path_buf(),
            path,
            file,
            id,
            format,
            chunk,
            offset: 0,
            synced: 0,
            plain_offset: data_file::HEADER_BYTES,
            index: Vec::new(),
            first: RecordRevision::default(),
            last: None,
            records: 0,
            durable: true,
            compresses_in_pool: false,
            finished: false,
        })
    }

    /// Appends a record and returns the position of its value. Revisions must be strictly
    /// increasing.
    ///
    /// # Errors
    ///
    /// Fails if a full chunk can't be written or synced.
    pub async fn push(&mut self, record: &Record) -> Result<ValuePosition, StorageError> {
        let revision = record.revision();
        if let Some(last) = self.last {
            assert!(revision > last, "{revision:?} follows {last:?} in data file {}", self.id);
        } else {
            self.first = revision;
        }

        // Revisions are delta-encoded within a block.
        let mut previous_main = self.last.map_or(0, |last| last.main);
        if self.needs_new_block(record) {
            self.begin_block(revision).await?;
            previous_main = 0;
        }

        let Chunk { plain, blocks, .. } = &mut self.chunk;
        let start = plain.len();
        let value_start = record.encode(plain, previous_main);
        let offset = self.plain_offset + (value_start - start) as u64;

        let block = blocks.last_mut().expect("a block is open");
        block.plain_length += length_u32(plain.len() - start);
        block.records += 1;
        self.plain_offset = block.plain_end();
        self.records += 1;
        self.last = Some(revision);
        Ok(ValuePosition { file: self.id, offset, length: length_u32(record.value.len()) })
    }

    /// A large record gets a block of its own, because reading any value reads its whole block.
    fn needs_new_block(&self, record: &Record) -> bool {
        let Some(block) = self.chunk.blocks.last() else { return true };
        let block_bytes = self.format.block_bytes();
        block.plain_length as usize + data_file::BLOCK_HEADER_BYTES >= block_bytes
            || record.key.len() + record.value.len() >= block_bytes
    }

    /// Begins a block whose first record has revision `first`. Writes the chunk if it is full.
    async fn begin_block(&mut self, first: RecordRevision) -> Result<(), StorageError> {
        if self.chunk.plain.len() >= CHUNK_BYTES.get() {
            self.seal().await;
            self.flush().await?;
        }
        let plain_offset = self.plain_offset;
        self.chunk.blocks.push(BlockEntry { plain_offset, first, ..BlockEntry::default() });
        self.plain_offset += data_file::BLOCK_HEADER_BYTES as u64;
        Ok(())
    }

    /// Compresses and checksums the blocks of the chunk, and adds them to the index.
    async fn seal(&mut self) {
        let chunk = take(&mut self.chunk);
        let DataFileWriter { id, format, offset, .. } = *self;
        self.chunk = if self.compresses_in_pool {
            spawn_blocking(move || chunk.seal(id, format, offset)).await
        } else {
            chunk.seal(id, format, offset)
        };
        self.index.append(&mut self.chunk.blocks);
    }

    /// Writes the encoded blocks to the file. A durable file is synced after every `SYNC_BYTES`.
    async fn flush(&mut self) -> Result<(), StorageError> {
        let data = self.chunk.sealed.split().freeze();
        let length = data.len() as u64;
        self.file.write(self.offset, data).await.context(&self.path, "writing")?;
        self.offset += length;
        if self.durable && self.offset - self.synced >= SYNC_BYTES.get() as u64 {
            self.file.sync().await.context(&self.path, "writing")?;
            self.synced = self.offset;
        }

        // Yield to other tasks. This is unnecessary when compressing on the blocking pool, because
        // `seal` has already yielded.
        if !self.compresses_in_pool {
            yield_now().await;
        }
        Ok(())
    }

    /// Completes the data file. If `durable` is set, the file and its directory entry are durable
    /// on return. Returns `None` and leaves no file if there were no records.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be written, synced or renamed.
    pub async fn finish(mut self) -> Result<Option<DataFileMeta>, StorageError> {
        // Without records, dropping the writer removes the temporary file.
        let Some(last) = self.last else { return Ok(None) };
        self.seal().await;

        let index = data_file::encode_index(&self.index, self.format);
        let trailer = Trailer {
            index_offset: self.offset + self.chunk.sealed.len() as u64,
            index_length: index.len() as u64,
            records: self.records,
            first: self.first,
            last,
            index_crc: crc32c::crc32c(&index),
        };
        let (trailer, fingerprint) = trailer.encode();
        self.chunk.sealed.put_slice(&index);
        self.chunk.sealed.put_slice(&trailer);
        self.flush().await?;

        if self.durable {
            publish(&*self.disk, &self.dir, &self.path, &*self.file, self.id).await?;
        } else {
            let renamed =
                self.disk.rename(&self.path, &self.dir.join(data_file::file_name(self.id))).await;
            renamed.map_err(|error| StorageError::from_rename(&self.path, error))?;
        }
        self.finished = true;
        Ok(Some(DataFileMeta {
            id: self.id,
            first: self.first,
            last,
            records: self.records,
            bytes: self.offset,
            live_bytes: self.offset,
            fingerprint,
        }))
    }
}

/// Blocks buffered for a single write.
#[derive(Default)]
struct Chunk {
    /// `seal` sets their offsets, lengths and checksums.
    blocks: Vec<BlockEntry>,
    /// The records of the blocks.
    plain: BytesMut,
    /// The encoded blocks with their headers, ready to be written.
    sealed: BytesMut,
    /// The output of the compressor. It is reused, because a fresh buffer for each large value
    /// would have to be faulted in and zeroed.
    compressed: Vec<u8>,
}

impl Chunk {
    /// Compresses the blocks and adds their headers. `sealed` will be written at `offset`.
    fn seal(mut self, id: u64, format: Format, offset: u64) -> Chunk {
        self.sealed.reserve(self.plain.len() + self.blocks.len() * data_file::BLOCK_HEADER_BYTES);
        let mut rest = &self.plain[..];
        // Count consecutive blocks that did not shrink, to stop trying on incompressible data.
        let mut failures = 0;
        for block in &mut self.blocks {
            let plain =
                rest.split_off(..block.plain_length as usize).expect("the block was encoded");
            let tries = format == Format::Compressed && failures < FAILURES_MAX;
            let compressed = if tries { compress(plain, &mut self.compressed) } else { None };
            failures = if compressed.is_some() { 0 } else { failures + 1 };

            let stored = compressed.unwrap_or(plain);
            block.offset = offset + self.sealed.len() as u64;
            block.length = length_u32(stored.len());
            block.crc = data_file::block_crc(id, block.offset, stored);
            self.sealed.put_u32_le(block.crc);
            self.sealed.put_u32_le(block.length);
            self.sealed.put_slice(stored);
        }
        self.plain.clear();
        self
    }
}

/// Compresses a block into `buffer`, if that saves at least an eighth.
fn compress<'a>(plain: &[u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let needed = lz4_flex::block::get_maximum_output_size(plain.len());
    buffer.resize(needed.max(buffer.len()), 0);
    let length = lz4_flex::block::compress_into(plain, buffer).expect("the buffer is large enough");
    if length <= plain.len() / 8 * 7 { Some(&buffer[..length]) } else { None }
}

fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("a block is shorter than 4 GiB")
}

/// Creates an empty file, replacing any left by an earlier attempt.
pub(crate) async fn create_or_replace(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Arc<dyn File>, StorageError> {
    if disk.exists(path).await.context(path, "making")? {
        disk.remove(path).await.context(path, "making")?;
    }
    disk.create(path).await.context(path, "making")
}

/// Makes a complete file durable and renames it to its final name.
///
/// # Errors
///
/// Fails if an fsync or the rename fails, with `CorruptOnWrite` if the file has disappeared.
pub async fn publish(
    disk: &dyn Disk,
    dir: &Path,
    path: &Path,
    file: &dyn File,
    id: u64,
) -> Result<(), StorageError> {
    file.sync().await.context(path, "making durable")?;
    let renamed = disk.rename(path, &dir.join(data_file::file_name(id))).await;
    renamed.map_err(|error| StorageError::from_rename(path, error))?;
    disk.sync_dir(dir).await.context(path, "making durable")
}

/// Writes records, which must be in revision order, to data file `id`, and calls `on_written` with
/// each value's position. Returns `None` if there are no records.
///
/// # Errors
///
/// Fails if the file can't be created, written, synced or renamed.
pub async fn write_file(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    (id, format): (u64, Format),
    records: impl Iterator<Item = Record>,
    mut on_written: impl FnMut(&Record, ValuePosition),
) -> Result<Option<DataFileMeta>, StorageError> {
    let mut writer = DataFileWriter::new(disk.clone(), dir, id, format).await?;
    for record in records {
        let position = writer.push(&record).await?;
        on_written(&record, position);
    }
    writer.finish().await
}

/// Merges several data files into one in revision order, retaining the records that `keep` accepts.
///
/// The input files must have no revision in common. `keep` may drop a tombstone only if no older
/// data file has a record for its key, which only the caller can know. Client writes don't wait for
/// a rewrite, so it is throttled by `pacer`.
///
/// # Errors
///
/// Fails if an input file is corrupt or can't be read, or the output can't be written.
pub async fn rewrite(
    mut writer: DataFileWriter,
    files: &[&DataFile],
    mut keep: impl FnMut(&Record) -> bool,
    pacer: &mut Pacer,
) -> Result<Option<DataFileMeta>, StorageError> {
    let mut heads = Vec::with_capacity(files.len());
    for file in files {
        let mut scan = file.scan();
        let next = scan.next().await?;
        heads.push(Head { scan, next });
    }

    let mut read = 0;
    while let Some(record) = next_of(&mut heads).await? {
        read += record.key.len() + record.value.len() + RECORD_COST_BYTES;
        if keep(&record) {
            writer.push(&record).await?;
        }
        if read >= CHUNK_BYTES.get() {
            // Throttle on bytes read rather than bytes written, so that a rewrite yields even if it
            // drops every record.
            read = 0;
            pacer.pause().await;
        }
    }
    writer.finish().await
}

/// A data file that is being read, with its next record.
struct Head<'a> {
    scan: Scan<'a>,
    next: Option<Stored>,
}

/// Takes the record with the lowest revision across all inputs.
async fn next_of(heads: &mut [Head<'_>]) -> Result<Option<Record>, StorageError> {
    let unfinished = heads.iter_mut().filter(|head| head.next.is_some());
    let earliest =
        unfinished.min_by_key(|head| head.next.as_ref().map(|next| next.record.revision()));
    let Some(earliest) = earliest else { return Ok(None) };

    let next = earliest.scan.next().await?;
    Ok(std::mem::replace(&mut earliest.next, next).map(|stored| stored.record))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::receiver::verify_file;
    use crate::data_file::{Format, ReadAhead, file_name};
    use bytes::Bytes;
    use detcd_env::{ManualClock, MemDisk};
    use futures::executor::block_on;
    use proptest::prelude::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    fn dir() -> &'static Path {
        Path::new("/runs")
    }

    fn disk() -> (MemDisk, Arc<dyn Disk>) {
        let disk = MemDisk::new();
        block_on(disk.create_dir_all(dir())).unwrap();
        (disk.clone(), Arc::new(disk))
    }

    /// Records with values of about `size` bytes. Every fifth is a tombstone.
    fn records(range: std::ops::Range<i64>, size: usize) -> Vec<Record> {
        let record = |main: i64| {
            let tombstone = main % 5 == 0;
            let value = vec![main as u8; if tombstone { 0 } else { size + main as usize % 7 }];
            let or_zero = |number| if tombstone { 0 } else { number };
            Record {
                main,
                sub: main % 3,
                tombstone,
                key: Bytes::from(format!("key {}", main % 11)),
                create_revision: or_zero(main / 2),
                version: or_zero(main % 4 + 1),
                lease: or_zero(main % 2 * -7),
                value: Bytes::from(value),
            }
        };
        range.map(record).collect()
    }

    fn open(disk: &Arc<dyn Disk>, id: u64) -> DataFile {
        block_on(DataFile::open(&**disk, dir(), id)).unwrap()
    }

    fn scanned(file: &DataFile) -> Vec<Stored> {
        let mut scan = file.scan();
        std::iter::from_fn(|| block_on(scan.next()).unwrap()).collect()
    }

    fn all(file: &DataFile) -> Vec<Record> {
        scanned(file).into_iter().map(|stored| stored.record).collect()
    }

    #[test]
    fn records_and_values_round_trip() {
        for format in [Format::Plain, Format::Compressed] {
            gives_back_records_and_values(format);
        }
    }

    fn gives_back_records_and_values(format: Format) {
        let (_, disk) = disk();
        let written = records(1..3000, 300);
        let mut positions = Vec::new();
        let on_written =
            |record: &Record, position| positions.push((record.value.clone(), position));
        let file = write_file(&disk, dir(), (4, format), written.iter().cloned(), on_written);
        let meta = block_on(file).unwrap().unwrap();

        // The metadata matches, and only the compressed format is much smaller than its contents.
        assert_eq!(meta.records, 2999);
        let file = open(&disk, 4);
        assert_eq!((*file.meta(), file.format()), (meta, format));
        assert_eq!(meta.bytes < file.plain_bytes() / 4, format == Format::Compressed);
        assert_eq!(all(&file), written);

        // Each value can be read from the position that the writer and the scan report.
        for ((value, position), scanned) in positions.iter().zip(scanned(&file)) {
            assert_eq!(block_on(file.value(*position)).unwrap(), *value);
            assert_eq!(*position, scanned.position);
        }

        // A borrowing scan returns the same records.
        let mut scan = file.scan();
        for (record, (_, position)) in written.iter().zip(&positions) {
            let view = block_on(scan.next_view()).unwrap();
            let (view, at) = view.unwrap();
            assert_eq!(
                (view.main, view.sub, view.tombstone),
                (record.main, record.sub, record.tombstone)
            );
            assert_eq!((view.key, view.value), (&record.key[..], &record.value[..]));
            assert_eq!(
                (view.create_revision, view.version, view.lease),
                (record.create_revision, record.version, record.lease)
            );
            assert_eq!(at, *position);
        }
        assert_eq!(block_on(scan.next_view()).unwrap(), None);
    }

    #[test]
    fn incompressible_blocks_are_stored_uncompressed() {
        let (_, disk) = disk();
        let mut noise = SmallRng::seed_from_u64(1);
        let mut written = records(1..300, 0);
        for record in written.iter_mut().filter(|record| !record.tombstone) {
            record.value = (0..300).map(|_| noise.random::<u8>()).collect();
        }
        let records = written.iter().cloned();
        block_on(write_file(&disk, dir(), (1, Format::Compressed), records, |_, _| {})).unwrap();
        let file = open(&disk, 1);

        // Without compression, the index and the trailer make the file larger than its contents.
        assert!(file.meta().bytes > file.plain_bytes());
        assert_eq!(all(&file), written);
    }

    #[test]
    fn compression_resumes_after_incompressible_values() {
        let (_, disk) = disk();
        let mut noise = SmallRng::seed_from_u64(1);
        let mut written = records(1..3000, 1000);
        for record in &mut written[..100] {
            record.value = record.value.iter().map(|_| noise.random::<u8>()).collect();
        }
        let records = written.iter().cloned();
        block_on(write_file(&disk, dir(), (1, Format::Compressed), records, |_, _| {})).unwrap();
        let file = open(&disk, 1);

        assert!(file.meta().bytes < file.plain_bytes() / 4);
        assert_eq!(all(&file), written);
    }

    #[test]
    fn sequential_reads_lose_only_values_in_corrupt_block() {
        let (_, disk) = disk();
        let written = records(1..3000, 300);
        let data_file =
            write_file(&disk, dir(), (4, Format::Compressed), written.iter().cloned(), |_, _| {});
        block_on(data_file).unwrap().unwrap();
        let data_file = open(&disk, 4);
        let positions: Vec<ValuePosition> =
            scanned(&data_file).iter().map(|stored| stored.position).collect();

        // Flip a bit in the middle of the file.
        let file = block_on(disk.open(&dir().join(file_name(4)))).unwrap();
        let middle = data_file.meta().bytes / 2;
        let mut byte = [0];
        block_on(file.read_at(middle, &mut byte)).unwrap();
        block_on(file.write_at(middle, &[byte[0] ^ 1])).unwrap();
        let mut read_ahead = ReadAhead::default();
        let mut unread = 0;

        // Read-ahead must fail for exactly the values that a single read fails for.
        for (position, record) in positions.iter().zip(&written) {
            let alone = block_on(data_file.value(*position)).ok();
            assert_eq!(
                block_on(data_file.value_in_sequence(*position, &mut read_ahead)).ok(),
                alone
            );
            match alone {
                Some(value) => assert_eq!(value, record.value),
                None => unread += 1,
            }
        }

        assert!((1..100).contains(&unread), "{unread} values");

        // A transfer finds the corruption too, even if the block is longer than a piece.
        let pieces =
            (0..data_file.meta().bytes).step_by(100).map(|at| block_on(data_file.piece(at, 100)));
        assert_eq!(pieces.filter(Result::is_err).count(), 1);

        // Reads in any order work too.
        let with_gaps = [7, 30, 500].into_iter().flat_map(|gap| positions.iter().step_by(gap));
        for position in positions.iter().step_by(7).rev().chain(with_gaps) {
            let value = block_on(data_file.value_in_sequence(*position, &mut read_ahead));
            assert_eq!(value.ok(), block_on(data_file.value(*position)).ok());
        }
    }

    #[test]
    fn empty_input_creates_no_file() {
        let (_, disk) = disk();
        let none = block_on(write_file(
            &disk,
            dir(),
            (1, Format::Compressed),
            std::iter::empty(),
            |_, _| {},
        ));

        assert_eq!(none.unwrap(), None);
        assert_eq!(block_on(disk.list(dir())).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn decompressed_part_size_is_bounded() {
        let (_, disk) = disk();
        // Each value fills a block of 1 MiB that compresses to almost nothing.
        let large = records(1..20, 1 << 20).into_iter();
        let written = write_file(&disk, dir(), (1, Format::Compressed), large, |_, _| {});
        block_on(written).unwrap();

        let file = open(&disk, 1);
        let longest = file.parts_from(RecordRevision::default()).map(|part| part.len()).max();
        assert!(longest.is_some_and(|blocks| blocks <= 4), "{longest:?}");
    }

    #[test]
    fn rewrite_merges_files_and_drops_filtered_records() {
        let (_, disk) = disk();
        let (odd, even): (Vec<_>, Vec<_>) =
            records(1..500, 100).into_iter().partition(|record| record.main % 2 == 1);

        // One input uses the older format.
        for (file, part) in [((1, Format::Plain), odd), ((2, Format::Compressed), even)] {
            let written = write_file(&disk, dir(), file, part.into_iter(), |_, _| {});
            block_on(written).unwrap();
        }
        let first = open(&disk, 1);
        let second = open(&disk, 2);
        let both = [&first, &second];
        let keep = |record: &Record| record.main % 3 != 0;
        let mut pacer = Pacer::new(Arc::new(ManualClock::new()));
        let writer = |id| {
            block_on(DataFileWriter::new(disk.clone(), dir(), id, Format::Compressed)).unwrap()
        };
        let merged = rewrite(writer(3), &both, keep, &mut pacer);
        let meta = block_on(merged).unwrap().unwrap();
        let expected: Vec<_> = records(1..500, 100).into_iter().filter(keep).collect();

        assert_eq!(all(&open(&disk, 3)), expected);
        assert_eq!(meta.records, expected.len() as u64);

        // If all records are dropped, no file is created.
        let nothing = rewrite(writer(9), &both, |_| false, &mut pacer);
        assert_eq!(block_on(nothing).unwrap(), None);
    }

    #[test]
    fn detects_any_changed_byte() {
        for format in [Format::Plain, Format::Compressed] {
            finds_any_changed_byte(format);
        }
    }

    fn finds_any_changed_byte(format: Format) {
        let (mem, disk) = disk();
        let written = records(1..40, 30);
        let file = write_file(&disk, dir(), (1, format), written.iter().cloned(), |_, _| {});
        block_on(file).unwrap();
        let path = dir().join(data_file::file_name(1));
        let bytes = mem.contents(&path).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1 << (at % 8);
            mem.set_contents(&path, changed);
            let read =
                block_on(async { verify_file(&DataFile::open(&*disk, dir(), 1).await?).await });
            assert!(read.is_err(), "byte {at} of {} changed", bytes.len());
        }
    }

    /// Replaces the index and the trailer of data file 1, with checksums that match.
    fn forge_index(mem: &MemDisk, file: &DataFile, edit: fn(&mut BlockEntry)) {
        let mut index = file.index.clone();
        edit(&mut index[0]);
        let encoded = data_file::encode_index(&index, file.format);
        let trailer = Trailer {
            index_offset: file.index[file.index.len() - 1].end(),
            index_length: encoded.len() as u64,
            records: index.iter().map(|block| u64::from(block.records)).sum(),
            first: file.meta.first,
            last: file.meta.last,
            index_crc: crc32c::crc32c(&encoded),
        };

        let mut bytes = mem.contents(&file.path).unwrap();
        bytes.truncate(trailer.index_offset as usize);
        mem.set_contents(&file.path, [&bytes[..], &encoded, &trailer.encode().0].concat());
    }

    #[test]
    fn rejects_index_that_exceeds_file_contents() {
        let (mem, disk) = disk();
        let written = records(1..40, 30).into_iter();
        block_on(write_file(&disk, dir(), (1, Format::Compressed), written, |_, _| {})).unwrap();
        let file = open(&disk, 1);
        let opens = |edit| {
            forge_index(&mem, &file, edit);
            block_on(DataFile::open(&*disk, dir(), 1)).is_ok()
        };

        assert!(opens(|_| {}));
        assert!(!opens(|block| block.offset = u64::MAX));
        assert!(!opens(|block| block.length = u32::MAX));
        assert!(!opens(|block| block.plain_length = u32::MAX));
        assert!(!opens(|block| block.records = u32::MAX));
        assert!(!opens(|block| block.first.main = i64::MIN));
    }

    #[test]
    fn out_of_range_record_is_corruption() {
        let edits: [fn(&mut Record); 4] = [
            |record| record.sub = i64::MAX,
            |record| record.version = 0,
            |record| record.version = i64::MAX,
            |record| record.create_revision = i64::MIN,
        ];
        for edit in edits {
            let (_, disk) = disk();
            let mut written = records(1..4, 30);
            // Only the second record is invalid, so the scan returns the first and then fails.
            edit(&mut written[1]);
            let written = written.into_iter();
            block_on(write_file(&disk, dir(), (1, Format::Compressed), written, |_, _| {}))
                .unwrap();

            let file = open(&disk, 1);
            assert!(block_on(verify_file(&file)).is_err_and(|error| error.is_corruption()));
            let mut scan = file.scan();
            block_on(scan.next()).unwrap();
            assert!(block_on(scan.next()).is_err());
        }
    }

    #[test]
    fn contains_rejects_positions_outside_a_block() {
        let (_, disk) = disk();
        let written = records(1..4, 30).into_iter();
        block_on(write_file(&disk, dir(), (1, Format::Compressed), written, |_, _| {})).unwrap();
        let file = open(&disk, 1);

        for Stored { position, .. } in scanned(&file) {
            assert!(file.contains(position));
            assert!(!file.contains(ValuePosition { length: u32::MAX, ..position }));
            for offset in [0, data_file::HEADER_BYTES, u64::MAX] {
                assert!(!file.contains(ValuePosition { offset, ..position }), "{offset}");
            }
        }
    }

    #[test]
    fn partial_file_is_removed_when_disk_is_full() {
        let (mem, disk) = disk();
        let created = DataFileWriter::new(disk.clone(), dir(), 1, Format::Compressed);
        let mut writer = block_on(created).unwrap();
        let file_count = || block_on(disk.list(dir())).unwrap().len();

        mem.fail_after(1, std::io::ErrorKind::StorageFull);
        let records = records(1..9000, 300);
        let error = records.iter().find_map(|record| block_on(writer.push(record)).err());
        assert!(matches!(error, Some(StorageError::NoSpace { .. })), "{error:?}");
        assert_eq!(file_count(), 1);

        // Unlike a real full disk, this one would also fail the removal.
        mem.heal();
        drop(writer);

        assert_eq!(file_count(), 0);
    }

    proptest! {
            #[test]
            fn any_record_round_trips(
                main: i64, sub: i64, before: i64, key: Vec<u8>, value: Vec<u8>,
                numbers: (i64, i64, i64), tombstone: bool,
            ) {
                let (create_revision, version, lease) = if tombstone { (0, 0, 0) } else { numbers };
                let value = if tombstone { Bytes::new() } else { Bytes::from(value) };
                let key = Bytes::from(key);
                let record =
                    Record { main, sub, tombstone, key, create_revision, version, lease, value };
                let mut block = BytesMut::new();
                let at = record.encode(&mut block, before);
                let block = block.freeze();
                let end = block.len();
    let decoded = crate::data_file::record::Decoded { record, value_offset: at, next_offset: end };
                prop_assert_eq!(Record::decode(&block, 0, before), Some(decoded));

                for cut in 0..end {
                    prop_assert_eq!(Record::decode(&block.slice(..cut), 0, before), None);
                }
            }

            #[test]
            fn decoder_does_not_panic_on_arbitrary_input(bytes: Vec<u8>, before: i64) {
                let block = Bytes::from(bytes);
                if let Some(decoded) = Record::decode(&block, 0, before) {
                    prop_assert!(decoded.value_offset <= decoded.next_offset);
    prop_assert!(decoded.next_offset <= block.len());
                }
            }
        }
}
