//! Checks all files of a member that is not running, and changes nothing.

use crate::data_file::{self, DataFile, DataFileMeta};
use crate::data_file_receiver::verify_file;
use crate::directory::usable_path;
use crate::error::{IoContext, StorageError};
use crate::manifest::{self, Manifest};
use crate::replay::replay;
use crate::wal_location;
use detcd_env::Disk;
use std::collections::BTreeSet;
use std::path::Path;

/// The result of checking one file, or the whole log.
#[derive(Debug)]
pub struct FileReport {
    /// Names what was checked.
    pub what: String,
    /// None if it is intact.
    pub corruption: Option<StorageError>,
}

/// Reads every block of every data file that a manifest names, and the log after the newest
/// manifest.
///
/// # Errors
/// When the directory can't be read, or a member is running in it.
pub async fn verify(disk: &dyn Disk, data_dir: &Path) -> Result<Vec<FileReport>, StorageError> {
    let lock = usable_path(disk, data_dir, "lock").await;
    let wal = wal_location::find(disk, &data_dir.join("member")).await?;
    if !disk.exists(&wal).await.context(&wal, "looking for")? {
        return Err(StorageError::NotInitialised { path: wal });
    }
    let _lock = disk.lock(&lock).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => StorageError::Locked { path: data_dir.to_path_buf() },
        _ => StorageError::io(&lock, "locking", error),
    })?;

    let checkpoint_dir = data_dir.join("member/runs");
    let mut reports = Vec::new();
    let mut checked_files = BTreeSet::new();
    let mut checkpoint_index = None;
    for sequence in Manifest::sequences(disk, &checkpoint_dir).await? {
        let loaded = Manifest::load(disk, &checkpoint_dir, sequence).await;
        let name = manifest::file_name(sequence);
        let manifest = match loaded {
            Ok(manifest) => manifest,
            Err(error) => {
                reports.push(FileReport { what: name, corruption: Some(error) });
                continue;
            }
        };
        let Manifest { applied_index: index, revision, .. } = manifest;
        let what = format!("{name}: entry {index}, revision {revision}");
        reports.push(FileReport { what, corruption: None });
        checkpoint_index.get_or_insert(index);

        for meta in &manifest.files {
            // Manifests share most of their data files.
            if !checked_files.insert(meta.id) {
                continue;
            }
            let corruption = verify_data_file(disk, &checkpoint_dir, meta).await.err();
            let what = format!("{}: {} records", data_file::file_name(meta.id), meta.records);
            reports.push(FileReport { what, corruption });
        }
    }

    reports.push(match replay(disk, &wal, checkpoint_index.unwrap_or(0)).await {
        Ok(log) => {
            let what = format!("log: {} segments, to {}", log.segments.len(), log.last_index);
            FileReport { what, corruption: None }
        }
        Err(error) => FileReport { what: "log".to_string(), corruption: Some(error) },
    });
    Ok(reports)
}

async fn verify_data_file(
    disk: &dyn Disk,
    dir: &Path,
    meta: &DataFileMeta,
) -> Result<(), StorageError> {
    let file = DataFile::open(disk, dir, meta.id).await?;
    if !file.matches(meta) {
        let what = "its manifest names another data file of this id";
        return Err(StorageError::corrupt(&dir.join(data_file::file_name(meta.id)), 0, what));
    }
    verify_file(&file).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::DataDir;
    use crate::data_file::Format;
    use crate::data_file_writer::write_file;
    use crate::record::Record;
    use crate::segment::WalMetadata;
    use crate::wal::{Wal, WalBatch, WalOptions};
    use bytes::Bytes;
    use detcd_env::MemDisk;
    use detcd_raft::HardState;
    use futures::executor::block_on;
    use std::sync::Arc;

    async fn member(disk: &Arc<dyn Disk>) {
        let data_dir = DataDir::open(disk.clone(), Path::new("/m")).await.expect("in memory");
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let hard_state = Some(HardState { term: 1, vote: 0, commit: 0 });
        let batch = WalBatch { hard_state, ..WalBatch::default() };
        let options = WalOptions::equal(4096);
        let (wal_dir, batches) = (data_dir.wal_dir(), [batch]);
        let wal = Wal::create_with(disk.clone(), &wal_dir, metadata, options, &batches).await;
        wal.expect("in memory");
        let record = Record {
            main: 2,
            sub: 0,
            tombstone: false,
            key: Bytes::from("key"),
            create_revision: 2,
            version: 1,
            lease: 0,
            value: Bytes::from(vec![7; 100]),
        };
        let (dir, file) = (data_dir.checkpoint_dir(), (9, Format::Plain));
        let file = write_file(disk, &dir, file, [record].into_iter(), |_, _| {}).await;
        let files = vec![file.expect("in memory").expect("there is a record")];
        let manifest = Manifest { sequence: 3, revision: 2, files, ..Manifest::default() };
        manifest.store(&**disk, &data_dir.checkpoint_dir()).await.expect("in memory");
    }

    #[test]
    fn a_whole_member_is_whole_and_a_corrupt_file_is_named() {
        let mem = MemDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(mem.clone());
        block_on(member(&disk));
        let look = || block_on(verify(&*disk, Path::new("/m"))).expect("nobody has the lock");
        let names: Vec<String> = look().into_iter().map(|found| found.what).collect();
        assert_eq!(names.len(), 3, "a manifest, a data file and the log: {names:?}");
        assert!(look().iter().all(|found| found.corruption.is_none()), "{:?}", look());
        for (file, number) in [("0000000000000003.manifest", 0), ("0000000000000009.run", 1)] {
            let path = Path::new("/m/member/runs").join(file);
            let bytes = mem.contents(&path).expect("it is there");
            let mut corrupt = bytes.clone();
            corrupt[90] ^= 1;
            mem.set_contents(&path, corrupt);
            assert!(look()[number].corruption.is_some(), "{file}: {:?}", look());
            mem.set_contents(&path, bytes);
        }
        let _lock = block_on(disk.lock(Path::new("/m/lock"))).expect("nobody has it");
        let locked = block_on(verify(&*disk, Path::new("/m")));
        assert!(matches!(locked, Err(StorageError::Locked { .. })), "{locked:?}");
    }
}
