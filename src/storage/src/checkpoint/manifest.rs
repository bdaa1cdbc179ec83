//! The checkpoint manifest, which records a checkpoint's log index, its data files, and the state
//! that is not stored in data files.
//!
//! ```text
//! magic 8 | version u32 | installed u32 | body length u64 | body | crc u32 over all before
//! ```
//!
//! The newest valid manifest defines the current checkpoint. The previous one is retained, along
//! with its data files, as a fallback in case of corruption.

use crate::data_file::DataFileMeta;
use crate::data_file::record::RecordRevision;
use crate::data_file::writer::create_or_replace;
use crate::directory::temporary_path;
use crate::error::{IoContext, StorageError, length_in_memory, read_with_retry};

use crate::varint::Reader;
use bytes::{BufMut, Bytes, BytesMut};
use detcd_env::Disk;
use detcd_raft::ConfState;
use detcd_state::apply::compatibility::check_sections;
use detcd_state::apply::operations::FEATURE_VERSION;
use detcd_state::counter::{COUNTER_MAX, is_counter};
use std::collections::BTreeSet;
use std::path::Path;

const MAGIC: [u8; 8] = *b"detcdMAN";
/// The version of the format that this binary writes.
pub const VERSION: u32 = 1;
const HEADER_BYTES: usize = 24;
/// The number of manifests that are kept.
pub const KEPT: usize = 2;

/// One checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Increases with each manifest that this member writes.
    pub sequence: u64,
    /// The cluster that it belongs to.
    pub cluster_id: u64,
    /// The member that wrote it.
    pub member_id: u64,
    /// Whether the checkpoint was installed from another member or from a backup. Only such a
    /// checkpoint may be ahead of the WAL, which happens if the process crashes before resetting
    /// the WAL.
    pub installed: bool,
    /// The index of the last entry that the state includes.
    pub applied_index: u64,
    /// The term of that entry.
    pub applied_term: u64,
    /// The configuration at that entry.
    pub conf_state: ConfState,
    /// The store's revision at that entry.
    pub revision: i64,
    /// The revision of the last compaction, or -1 before the first.
    pub compact_revision: i64,
    /// The lowest ID that this member's next data file may have.
    pub next_file: u64,
    /// The data files, in the order of their revisions.
    pub files: Vec<DataFileMeta>,
    /// The rest of the state by name (leases, auth, members, alarms), each in its own encoding.
    pub sections: Vec<(String, Bytes)>,
}

/// The name of the manifest with this sequence number.
pub fn file_name(sequence: u64) -> String {
    format!("{sequence:016x}.manifest")
}

/// The sequence number in the file name of a manifest.
pub fn parse_name(name: &str) -> Option<u64> {
    let sequence = name.strip_suffix(".manifest").filter(|number| number.len() == 16)?;
    u64::from_str_radix(sequence, 16).ok().filter(|sequence| is_counter(*sequence))
}

fn put_ids(out: &mut BytesMut, ids: &BTreeSet<u64>) {
    out.put_u32_le(u32::try_from(ids.len()).expect("a cluster has few members"));
    for id in ids {
        out.put_u64_le(*id);
    }
}

fn read_ids(reader: &mut Reader<'_>) -> Option<BTreeSet<u64>> {
    let count = reader.u32()?;
    (0..count).map(|_| reader.u64()).collect()
}

fn put_file(out: &mut BytesMut, file: &DataFileMeta) {
    out.put_u64_le(file.id);
    for revision in [file.first, file.last] {
        out.put_i64_le(revision.main);
        out.put_i64_le(revision.sub);
    }
    out.put_u64_le(file.records);
    out.put_u64_le(file.bytes);
    out.put_u64_le(file.live_bytes);
    out.put_u32_le(file.fingerprint);
}

fn read_file(reader: &mut Reader<'_>) -> Option<DataFileMeta> {
    Some(DataFileMeta {
        id: reader.u64()?,
        first: RecordRevision { main: reader.i64()?, sub: reader.i64()? },
        last: RecordRevision { main: reader.i64()?, sub: reader.i64()? },
        records: reader.u64()?,
        bytes: reader.u64()?,
        live_bytes: reader.u64()?,
        fingerprint: reader.u32()?,
    })
}

impl Manifest {
    /// Returns the named section, or `None` if that part of the state was empty.
    pub fn section(&self, name: &str) -> Option<&Bytes> {
        self.sections.iter().find(|(known, _)| known == name).map(|(_, bytes)| bytes)
    }

    /// Whether the data files are in revision order and end within the checkpoint. This is asserted
    /// on write and validated on read.
    fn has_ordered_files(&self) -> bool {
        self.files.is_sorted_by(|earlier, later| earlier.last < later.first)
            && self.files.iter().all(|file| file.first <= file.last)
            && self.files.last().is_none_or(|file| file.last.main <= self.revision)
    }

    /// Whether all counters can safely be incremented further.
    fn is_in_range(&self) -> bool {
        // `NextNumbers::allocate_file` wraps around early enough to leave this headroom.
        let has_file_ids_left = self.next_file.checked_add(1 << 31).is_some();
        [self.sequence, self.applied_index, self.applied_term].into_iter().all(is_counter)
            && is_counter(self.revision)
            && (-1..=COUNTER_MAX).contains(&self.compact_revision)
            && has_file_ids_left
            && self.files.iter().all(DataFileMeta::is_in_range)
    }

    /// Encodes the manifest. The same encoding is used on disk and in snapshot transfers.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(u32::from(self.installed));
        // The length of the body, which is filled in at the end.
        out.put_u64_le(0);

        let numbers =
            [self.sequence, self.cluster_id, self.member_id, self.applied_index, self.applied_term];
        for number in numbers {
            out.put_u64_le(number);
        }
        put_ids(&mut out, &self.conf_state.voters);
        put_ids(&mut out, &self.conf_state.learners);
        out.put_i64_le(self.revision);
        out.put_i64_le(self.compact_revision);
        out.put_u64_le(self.next_file);

        out.put_u32_le(
            u32::try_from(self.files.len()).expect("merging bounds the data file count"),
        );
        for file in &self.files {
            put_file(&mut out, file);
        }

        out.put_u32_le(u32::try_from(self.sections.len()).expect("there are few sections"));
        for (name, bytes) in &self.sections {
            out.put_u32_le(u32::try_from(name.len()).expect("names are short"));
            out.put_slice(name.as_bytes());
            out.put_u64_le(bytes.len() as u64);
            out.put_slice(bytes);
        }

        let body = (out.len() - HEADER_BYTES) as u64;
        out[16..24].copy_from_slice(&body.to_le_bytes());
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }

    /// Decodes the output of `encode`. `path` is only used in errors.
    ///
    /// # Errors
    /// Returns `Corrupt` if the checksum or contents are invalid, or `Newer` if the format version
    /// is unsupported.
    pub fn decode(bytes: &[u8], path: &Path) -> Result<Manifest, StorageError> {
        let mut header = Reader::new(bytes);
        if header.slice(8) != Some(&MAGIC[..]) {
            let detail = "invalid manifest magic number";
            return Err(StorageError::corrupt(path, 0, detail));
        }
        let version =
            header.u32().ok_or_else(|| StorageError::corrupt(path, 0, "manifest is too short"))?;

        // Verify the checksum first, so that a corrupt version field is not mistaken for a newer
        // format. Future formats keep the checksum in the same position.
        let (covered, crc) = bytes.split_at(bytes.len() - 4);
        if crc != crc32c::crc32c(covered).to_le_bytes() {
            return Err(StorageError::corrupt(path, 0, "manifest checksum does not match"));
        }
        if version > VERSION {
            let path = path.to_path_buf();
            return Err(StorageError::Newer { path, found: version, supported: VERSION });
        }

        let installed = header.u32();
        let body_length = header.u64();
        let body = covered.get(HEADER_BYTES..).unwrap_or(&[]);
        if matches!(installed, Some(0 | 1))
            && body_length == Some(body.len() as u64)
            && let Some(manifest) = Manifest::decode_body(body)
            && manifest.is_in_range()
            && manifest.has_ordered_files()
        {
            return Ok(Manifest { installed: installed == Some(1), ..manifest });
        }
        Err(StorageError::corrupt(path, 0, "manifest has a valid checksum but invalid fields"))
    }

    fn decode_body(body: &[u8]) -> Option<Manifest> {
        let mut reader = Reader::new(body);
        let mut manifest = Manifest {
            sequence: reader.u64()?,
            cluster_id: reader.u64()?,
            member_id: reader.u64()?,
            applied_index: reader.u64()?,
            applied_term: reader.u64()?,
            ..Manifest::default()
        };
        manifest.conf_state.voters = read_ids(&mut reader)?;
        manifest.conf_state.learners = read_ids(&mut reader)?;
        manifest.revision = reader.i64()?;
        manifest.compact_revision = reader.i64()?;
        manifest.next_file = reader.u64()?;

        let file_count = reader.u32()?;
        manifest.files = (0..file_count).map(|_| read_file(&mut reader)).collect::<Option<_>>()?;

        let section_count = reader.u32()?;
        for _ in 0..section_count {
            let length = reader.u32()? as usize;
            let name = String::from_utf8(reader.slice(length)?.to_vec()).ok()?;
            let length = usize::try_from(reader.u64()?).ok()?;
            let bytes = Bytes::copy_from_slice(reader.slice(length)?);
            manifest.sections.push((name, bytes));
        }
        if reader.is_at_end() { Some(manifest) } else { None }
    }

    /// Durably stores this manifest as the newest checkpoint. All its data files must already be
    /// durable.
    ///
    /// # Errors
    /// Fails if the disk is full or an I/O operation fails.
    pub async fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StorageError> {
        let path = dir.join(file_name(self.sequence));
        let temporary = temporary_path(disk, dir, &file_name(self.sequence)).await;
        assert!(
            !disk.exists(&path).await.context(&path, "writing")?,
            "manifest {} already exists",
            self.sequence
        );
        debug_assert!(self.has_ordered_files(), "{self:?}");

        let file = create_or_replace(disk, &temporary).await?;
        let stored = match file.write_and_sync(0, self.encode()).await {
            Ok(()) => disk
                .rename(&temporary, &path)
                .await
                .map_err(|error| StorageError::from_rename(&path, error)),
            Err(error) => Err(StorageError::io(&path, "writing", error)),
        };
        if stored.is_err() {
            // Try to remove the temporary file, because other writes need its space if the disk is
            // full.
            disk.remove(&temporary).await.ok();
        }
        stored?;
        disk.sync_dir(dir).await.context(&path, "writing")
    }

    /// Reads the manifest with the given sequence number.
    ///
    /// # Errors
    /// Fails if the file cannot be read or decoded, or contains a different sequence number.
    /// Returns `Unsupported` if its sections require a different version of detcd.
    pub async fn load(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
    ) -> Result<Manifest, StorageError> {
        let manifest = Manifest::load_unchecked(disk, dir, sequence).await?;
        let path = dir.join(file_name(sequence));
        check_sections(&manifest.sections, FEATURE_VERSION)
            .map_err(|reason| StorageError::Unsupported { path, reason })?;
        Ok(manifest)
    }

    /// Like `load`, but the caller must check that the sections are supported.
    pub(crate) async fn load_unchecked(
        disk: &dyn Disk,
        dir: &Path,
        sequence: u64,
    ) -> Result<Manifest, StorageError> {
        let path = dir.join(file_name(sequence));
        let file = disk.open_to_read(&path).await.read_context(&path, 0)?;
        let length = file.len().await.and_then(length_in_memory).read_context(&path, 0)?;
        let bytes = read_with_retry(|| file.read(0, length)).await.read_context(&path, 0)?;
        let manifest = Manifest::decode(&bytes, &path)?;
        if manifest.sequence != sequence {
            let detail = format!("file name does not match manifest {}", manifest.sequence);
            return Err(StorageError::corrupt(&path, 0, detail));
        }
        Ok(manifest)
    }

    /// Lists the sequence numbers of the manifests on disk, newest first.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub async fn sequences(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, StorageError> {
        let names = disk.list(dir).await.context(dir, "listing")?;
        Ok(names.iter().rev().filter_map(|name| parse_name(name)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::MemDisk;
    use futures::executor::block_on;

    fn example() -> Manifest {
        let file = |id: u64| DataFileMeta {
            id,
            first: RecordRevision { main: id as i64 * 10, sub: 0 },
            last: RecordRevision { main: id as i64 * 10 + 9, sub: 3 },
            records: 40,
            bytes: 4096,
            live_bytes: 4000,
            fingerprint: 77,
        };
        Manifest {
            sequence: 3,
            cluster_id: 0xc1,
            member_id: 0xa1,
            installed: true,
            applied_index: 500,
            applied_term: 4,
            conf_state: ConfState { voters: [1, 2, 3].into(), learners: [9].into() },
            revision: 80,
            compact_revision: 20,
            next_file: 6,
            files: vec![file(1), file(5)],
            sections: vec![
                ("leases".to_string(), Bytes::from_static(b"some leases")),
                ("auth".to_string(), Bytes::new()),
            ],
        }
    }

    #[test]
    fn manifest_round_trips() {
        let disk = MemDisk::new();
        let dir = Path::new("/runs");
        block_on(disk.create_dir_all(dir)).unwrap();
        let manifest = example();
        block_on(manifest.store(&disk, dir)).unwrap();
        assert_eq!(block_on(Manifest::sequences(&disk, dir)).unwrap(), vec![3]);

        let loaded = block_on(Manifest::load(&disk, dir, 3)).unwrap();
        assert_eq!(loaded, manifest);
        assert_eq!(loaded.section("auth"), Some(&Bytes::new()));
        assert_eq!(loaded.section("alarms"), None);
    }

    #[test]
    fn out_of_range_numbers_are_rejected_despite_a_valid_checksum() {
        let edits: [fn(&mut Manifest); 12] = [
            |manifest| manifest.sequence = u64::MAX,
            |manifest| manifest.applied_index = u64::MAX,
            |manifest| manifest.applied_term = u64::MAX,
            |manifest| manifest.revision = i64::MAX,
            |manifest| manifest.compact_revision = i64::MAX,
            |manifest| manifest.compact_revision = i64::MIN,
            |manifest| manifest.next_file = u64::MAX,
            |manifest| manifest.files[0].first.main = i64::MIN,
            |manifest| manifest.files[0].records = u64::MAX,
            |manifest| manifest.files[0].bytes = u64::MAX,
            |manifest| manifest.files[0].live_bytes = u64::MAX,
            |manifest| manifest.files.reverse(),
        ];

        for edit in edits {
            let mut manifest = example();
            edit(&mut manifest);
            let decoded = Manifest::decode(&manifest.encode(), Path::new("x.manifest"));
            assert!(decoded.is_err_and(|error| error.is_corruption()), "{manifest:?}");
        }
        assert_eq!(parse_name(&file_name(u64::MAX)), None);
    }

    #[test]
    fn any_changed_or_missing_byte_is_rejected() {
        let bytes = example().encode();
        let path = Path::new("x.manifest");
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1 << (at % 8);
            assert!(Manifest::decode(&changed, path).is_err(), "byte {at} changed");
            assert!(Manifest::decode(&bytes[..at], path).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn newer_format_version_is_reported() {
        let mut bytes = example().encode().to_vec();
        // Byte 8 is the version. Without a matching checksum, the change is just corruption.
        bytes[8] = 7;
        let rotten = Manifest::decode(&bytes, Path::new("x.manifest")).expect_err("its checksum");
        assert!(matches!(rotten, StorageError::Corrupt { .. }), "{rotten}");

        // With a matching checksum, it is a newer format.
        let covered = bytes.len() - 4;
        let crc = crc32c::crc32c(&bytes[..covered]);
        bytes[covered..].copy_from_slice(&crc.to_le_bytes());
        let error = Manifest::decode(&bytes, Path::new("x.manifest")).expect_err("version 7");
        assert!(matches!(error, StorageError::Newer { found: 7, supported: 1, .. }), "{error}");
    }
}
