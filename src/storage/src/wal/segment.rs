//! WAL segments: naming, headers, creation and reading.
//!
//! A segment is created at its full length under a temporary name, synced, and only then renamed. A
//! file with a segment name therefore has a valid header unless it was corrupted. The header shares
//! no sector with other data.

use crate::directory::temporary_path;
use crate::error::{IoContext, StorageError, length_in_memory};
use crate::wal::frame::{self, BatchPosition, u32_at};
use detcd_env::Threshold;
use detcd_env::{Disk, File};
use detcd_raft::HardState;
use detcd_state::counter::is_counter;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"detcdWAL";
/// The version of the segment format that this binary writes. It reads no other version.
pub(crate) const VERSION: u32 = 1;
pub(crate) const HEADER_BYTES: u64 = 512;
/// Bytes per read. Simulated reads take time, so a value much below the lower bound would make
/// startup take seconds.
const READ_BYTES: Threshold = Threshold::new("segment/read-bytes", 256 << 10, 8 << 10);
/// The smallest part of a file that a file system reports as unreadable.
const BLOCK_BYTES: usize = 4096;
const CRC_AT: usize = HEADER_BYTES as usize - 4;

/// `<sequence>-<first index>.wal`, both in 16 hexadecimal digits, so that names sort by sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The segment number, counting from 0.
    pub sequence: u64,
    /// The index after the last entry that was written before this segment began.
    pub first_index: u64,
}

impl SegmentName {
    /// The segment's file name.
    pub fn file_name(&self) -> String {
        format!("{:016x}-{:016x}.wal", self.sequence, self.first_index)
    }

    /// Parses a segment file name, or returns `None` for any other name.
    pub fn parse(name: &str) -> Option<SegmentName> {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        if sequence.len() != 16 || first_index.len() != 16 {
            return None;
        }

        let name = SegmentName {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            first_index: u64::from_str_radix(first_index, 16).ok()?,
        };
        if name.is_in_range() { Some(name) } else { None }
    }

    fn is_in_range(&self) -> bool {
        is_counter(self.sequence) && is_counter(self.first_index) && self.first_index > 0
    }
}

/// The member that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalMetadata {
    /// The cluster ID.
    pub cluster_id: u64,
    /// The member ID.
    pub member_id: u64,
}

/// The header of a segment. It has everything needed to continue when all earlier segments are
/// released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The segment name, which must match the file name.
    pub name: SegmentName,
    /// The member that the log belongs to.
    pub metadata: WalMetadata,
    /// The HardState when the segment was created.
    pub hard_state: HardState,
    /// The sequence number of the first batch in this segment.
    pub batch: u64,
    /// The checksum chain at the end of the previous segment.
    pub chain: u32,
    /// Whether the first batch was durable before the segment was renamed, and so can't be torn.
    pub has_batch: bool,
}

impl SegmentHeader {
    /// The position of the first batch in this segment.
    pub(crate) fn first_position(&self) -> BatchPosition {
        BatchPosition {
            cluster_id: self.metadata.cluster_id,
            member_id: self.metadata.member_id,
            segment: self.name.sequence,
            offset: HEADER_BYTES,
        }
    }

    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES as usize] {
        let mut bytes = [0; HEADER_BYTES as usize];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.chain.to_le_bytes());
        let numbers = [
            self.name.sequence,
            self.name.first_index,
            self.metadata.cluster_id,
            self.metadata.member_id,
            self.hard_state.term,
            self.hard_state.vote.unwrap_or(0),
            self.hard_state.commit,
            self.batch,
        ];
        for (slot, number) in bytes[16..80].as_chunks_mut::<8>().0.iter_mut().zip(numbers) {
            *slot = number.to_le_bytes();
        }
        bytes[80] = self.has_batch.into();
        let crc = crc32c::crc32c(&bytes[..CRC_AT]);
        bytes[CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Reads the header at the start of `bytes`, which came from `path`.
    pub(crate) fn decode(bytes: &[u8], path: &Path) -> Result<SegmentHeader, StorageError> {
        let Some(bytes) = bytes.first_chunk::<{ HEADER_BYTES as usize }>() else {
            return Err(StorageError::corrupt(path, 0, "the file is shorter than its header"));
        };
        if bytes[..8] != MAGIC {
            return Err(StorageError::corrupt(path, 0, "invalid magic number"));
        }

        let found = u32_at(bytes, 8);
        // Every version keeps its checksum here, so a corrupt version field is not mistaken for a
        // later version.
        let is_intact = crc32c::crc32c(&bytes[..CRC_AT]) == u32_at(bytes, CRC_AT);
        if found > VERSION && is_intact {
            let path = path.to_path_buf();
            return Err(StorageError::Newer { path, found, supported: VERSION });
        }
        if found != VERSION || !is_intact {
            let detail = "header checksum does not match";
            return Err(StorageError::corrupt(path, 0, detail));
        }

        let mut numbers = [0; 8];
        for (number, slot) in numbers.iter_mut().zip(bytes[16..80].as_chunks::<8>().0) {
            *number = u64::from_le_bytes(*slot);
        }
        let [sequence, first_index, cluster_id, member_id, term, vote, commit, batch] = numbers;
        let name = SegmentName { sequence, first_index };
        if member_id == 0
            || !name.is_in_range()
            || ![term, commit, batch].into_iter().all(is_counter)
        {
            return Err(StorageError::corrupt(path, 0, "header field is out of range"));
        }

        Ok(SegmentHeader {
            name,
            metadata: WalMetadata { cluster_id, member_id },
            hard_state: HardState { term, vote: (vote != 0).then_some(vote), commit },
            batch,
            chain: u32_at(bytes, 12),
            has_batch: bytes[80] != 0,
        })
    }
}

/// Creates a segment of `length` bytes that begins with `batch`. When this returns, the file and
/// its name are durable.
///
/// After `NoSpace` or `NoDescriptors`, no file is left behind and the WAL is unchanged.
pub(crate) async fn create(
    disk: &dyn Disk,
    dir: &Path,
    header: &SegmentHeader,
    batch: &[u8],
    length: u64,
) -> Result<(PathBuf, Arc<dyn File>), StorageError> {
    let used = HEADER_BYTES + batch.len() as u64;
    assert!(used <= length, "{used} bytes in a segment of {length}");
    assert!(header.name.first_index > 0, "{header:?} begins before the first entry");
    let path = dir.join(header.name.file_name());
    let temporary = temporary_path(disk, dir, &header.name.file_name()).await;
    let file = match prepare(disk, &temporary, header, batch, length).await {
        Ok(file) => file,
        Err(error) => {
            // Best effort, since temporary files are also removed when the WAL is next opened.
            disk.remove(&temporary).await.ok();
            return Err(StorageError::io(&temporary, "creating the WAL segment", error));
        }
    };

    disk.rename(&temporary, &path)
        .await
        .map_err(|error| StorageError::from_rename(&path, error))?;

    // The segment has been renamed, so even a full disk is not a transient error here.
    if let Err(source) = disk.sync_dir(dir).await {
        return Err(StorageError::Io { path, action: "naming", source });
    }
    Ok((path, file))
}

/// Preallocates a segment under its temporary name, writes `header` and `batch`, and syncs it.
async fn prepare(
    disk: &dyn Disk,
    temporary: &Path,
    header: &SegmentHeader,
    batch: &[u8],
    length: u64,
) -> std::io::Result<Arc<dyn File>> {
    if disk.exists(temporary).await? {
        disk.remove(temporary).await?;
    }
    let file = disk.create(temporary).await?;
    file.allocate(length).await?;
    file.write_at(0, &header.encode()).await?;
    if !batch.is_empty() {
        file.write_at(HEADER_BYTES, batch).await?;
    }
    file.sync().await?;
    Ok(file)
}

/// A segment that was read into memory.
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    pub(crate) header: SegmentHeader,
    pub(crate) bytes: Vec<u8>,
}

/// Reads a segment that may be written to later, and verifies its header and name.
pub(crate) async fn read(
    disk: &dyn Disk,
    dir: &Path,
    name: SegmentName,
) -> Result<Segment, StorageError> {
    let path = dir.join(name.file_name());
    let file = disk.open(&path).await.read_context(&path, 0)?;
    load(path, file, name).await
}

/// Like `read`, but opens the segment read-only.
pub(crate) async fn read_only(
    disk: &dyn Disk,
    dir: &Path,
    name: SegmentName,
) -> Result<Segment, StorageError> {
    let path = dir.join(name.file_name());
    let file = disk.open_to_read(&path).await.read_context(&path, 0)?;
    load(path, file, name).await
}

/// Reads a whole segment, and checks that its header matches the file's name.
async fn load(
    path: PathBuf,
    file: Arc<dyn File>,
    name: SegmentName,
) -> Result<Segment, StorageError> {
    let length = file.len().await.and_then(length_in_memory).read_context(&path, 0)?;
    let bytes = read_sparsely(&*file, length).await.read_context(&path, 0)?;
    let header = SegmentHeader::decode(&bytes, &path)?;
    if header.name != name {
        let detail = format!("header belongs to {}", header.name.file_name());
        return Err(StorageError::corrupt(&path, 0, detail));
    }
    Ok(Segment { path, file, header, bytes })
}

/// The segments in `dir`, oldest first. `Disk::list` sorts the names.
pub(crate) async fn names(disk: &dyn Disk, dir: &Path) -> Result<Vec<SegmentName>, StorageError> {
    let files = disk.list(dir).await.context(dir, "listing")?;
    Ok(files.iter().filter_map(|name| SegmentName::parse(name)).collect())
}

/// Returns the owner recorded in each intact segment header.
pub(crate) async fn owners(
    disk: &dyn Disk,
    dir: &Path,
    names: &[SegmentName],
) -> Result<Vec<WalMetadata>, StorageError> {
    let mut owners = Vec::new();
    for path in names.iter().map(|name| dir.join(name.file_name())) {
        let read = async { disk.open_to_read(&path).await?.read(0, HEADER_BYTES as usize).await };
        match read
            .await
            .read_context(&path, 0)
            .and_then(|bytes| SegmentHeader::decode(&bytes, &path))
        {
            Ok(header) => owners.push(header.metadata),
            Err(error) if error.is_corruption() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(owners)
}

/// The contents of a segment that may be damaged.
#[derive(Default)]
pub(crate) struct DamagedSegment {
    /// Blocks that can't be read are filled with ones.
    pub(crate) bytes: Vec<u8>,
    /// The end of the last such block, or 0.
    pub(crate) unreadable_end: u64,
}

/// Reads whatever is readable of a segment.
pub(crate) async fn read_damaged(
    disk: &dyn Disk,
    path: &Path,
) -> Result<DamagedSegment, StorageError> {
    let opened = async {
        let file = disk.open_to_read(path).await?;
        io::Result::Ok((length_in_memory(file.len().await?)?, file))
    };
    let (length, file) = match opened.await.read_context(path, 0) {
        Ok(opened) => opened,
        Err(error) if error.is_corruption() => return Ok(DamagedSegment::default()),
        Err(error) => return Err(error),
    };

    let mut unreadable_end = 0;
    let mut bytes = vec![0; length];
    for (i, block) in bytes.chunks_mut(BLOCK_BYTES).enumerate() {
        match file.read_at((i * BLOCK_BYTES) as u64, block).await.read_context(path, 0) {
            Ok(()) => {}
            Err(error) if error.is_corruption() => {
                block.fill(u8::MAX);
                unreadable_end = (i * BLOCK_BYTES + block.len()) as u64;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(DamagedSegment { bytes, unreadable_end })
}

/// The durable prefix of a segment. It is immutable, so a scrub can read it at any time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The segment.
    pub path: PathBuf,
    /// The end of its last batch.
    pub bytes: u64,
    /// The CRC-32C of the prefix.
    pub crc: u32,
}

impl Extent {
    pub(crate) fn of(path: &Path, bytes: &[u8]) -> Extent {
        Extent { path: path.to_path_buf(), bytes: bytes.len() as u64, crc: crc32c::crc32c(bytes) }
    }

    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, bytes);
    }
}

/// Reads a file whose end is mostly zeros, reserved for later batches. Memory allocated as zeros
/// takes no space until it is written, so chunks of zeros are not copied.
async fn read_sparsely(file: &dyn File, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];

    for (position, target) in bytes.chunks_mut(READ_BYTES.get()).enumerate() {
        let chunk = file.read((position * READ_BYTES.get()) as u64, target.len()).await?;
        if !frame::is_zero(&chunk) {
            target.copy_from_slice(&chunk);
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_sort_by_sequence() {
        let name = SegmentName { sequence: 10, first_index: 0xabc };
        assert_eq!(name.file_name(), "000000000000000a-0000000000000abc.wal");
        assert_eq!(SegmentName::parse(&name.file_name()), Some(name));
        let later = SegmentName { sequence: 0x100, first_index: 1 };
        assert!(name.file_name() < later.file_name());
        for other in ["a-b.wal", "000000000000000a-0000000000000abc.wal.tmp", "lock", ".wal"] {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn rejects_header_with_any_changed_byte() {
        let header = SegmentHeader {
            name: SegmentName { sequence: 3, first_index: 7 },
            metadata: WalMetadata { cluster_id: 1, member_id: 2 },
            hard_state: HardState { term: 4, vote: Some(5), commit: 6 },
            batch: 9,
            chain: 0xfeed,
            has_batch: true,
        };
        let bytes = header.encode();
        let path = Path::new("x.wal");
        assert_eq!(SegmentHeader::decode(&bytes, path).unwrap(), header);

        for at in 0..bytes.len() {
            let mut changed = bytes;
            changed[at] ^= 1 << (at % 8);
            assert!(SegmentHeader::decode(&changed, path).is_err(), "byte {at} changed");
        }
    }

    #[test]
    fn rejects_out_of_range_header_fields() {
        let header = |sequence, first_index, term, commit, batch| SegmentHeader {
            name: SegmentName { sequence, first_index },
            metadata: WalMetadata { cluster_id: 1, member_id: 2 },
            hard_state: HardState { term, vote: None, commit },
            batch,
            chain: 0,
            has_batch: true,
        };
        let decodes = |header: SegmentHeader| {
            SegmentHeader::decode(&header.encode(), Path::new("x.wal")).is_ok()
        };
        let max = u64::MAX;

        assert!(decodes(header(0, 1, 0, 0, 0)));
        for named in [header(max, 1, 0, 0, 0), header(0, 0, 0, 0, 0), header(0, max, 0, 0, 0)] {
            assert!(!decodes(named), "{named:?}");
            assert_eq!(SegmentName::parse(&named.name.file_name()), None);
        }
        for other in [header(0, 1, max, 0, 0), header(0, 1, 0, max, 0), header(0, 1, 0, 0, max)] {
            assert!(!decodes(other), "{other:?}");
        }
    }
}
