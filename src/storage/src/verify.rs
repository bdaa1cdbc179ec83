//! Verifies all files of a stopped member without modifying them.

use crate::checkpoint::manifest::{self, Manifest};
use crate::checkpoint::open_listed;
use crate::data_dir::{DataDir, check_no_restore};
use crate::data_file::receiver::verify_file;
use crate::data_file::{self, DataFileMeta};
use crate::error::{IoContext, StorageError};
use crate::salvage::Salvage;
use crate::vote::VoteFiles;
use crate::wal::location;
use crate::wal::replay::{Replayed, replay};
use detcd_env::Disk;
use detcd_state::apply::{Position, StateMachine};
use detcd_state::mvcc::Store;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The result of checking one file, or the whole log.
#[derive(Debug)]
pub struct FileReport {
    /// A description of what was checked.
    pub detail: String,
    /// The corruption found, if any.
    pub corruption: Option<StorageError>,
}

/// Verifies every block of every data file referenced by a manifest, the WAL after the newest
/// manifest, and the vote files.
///
/// # Errors
///
/// Fails if the directory can't be read, is in use by a running member, or requires a different
/// version of detcd.
pub async fn verify(disk: Arc<dyn Disk>, root: &Path) -> Result<Vec<FileReport>, StorageError> {
    let wal = location::find(&*disk, &root.join("member")).await?;
    verify_with_wal(disk, root, wal).await
}

/// Like [`verify`], with the WAL in the directory `wal` regardless of `wal.location`.
///
/// # Errors
///
/// Fails like [`verify`].
pub async fn verify_with_wal(
    disk: Arc<dyn Disk>,
    root: &Path,
    wal: PathBuf,
) -> Result<Vec<FileReport>, StorageError> {
    check_no_restore(&*disk, root).await?;
    if !disk.exists(&wal).await.context(&wal, "looking for")? {
        return Err(StorageError::NotInitialized { path: wal });
    }
    let dir = DataDir::open_to_read_with_wal(disk, root, wal).await?;
    let disk = &**dir.disk();

    let checkpoint_dir = dir.checkpoint_dir();
    let mut reports = Vec::new();
    let mut checked_files = BTreeSet::new();
    let mut newest = None;
    for sequence in Manifest::sequences(disk, &checkpoint_dir).await? {
        let loaded = Manifest::load(disk, &checkpoint_dir, sequence).await;
        let name = manifest::file_name(sequence);
        let manifest = match loaded {
            Ok(manifest) => manifest,
            Err(error) => {
                reports.push(FileReport { detail: name, corruption: Some(error) });
                continue;
            }
        };
        let Manifest { applied_index: index, revision, .. } = manifest;
        let detail = format!("{name}: entry {index}, revision {revision}");
        let corruption = verify_sections(&manifest, &checkpoint_dir.join(name)).err();
        reports.push(FileReport { detail, corruption });

        for meta in &manifest.files {
            // Manifests share most of their data files.
            if !checked_files.insert(meta.id) {
                continue;
            }
            let corruption = verify_data_file(disk, &checkpoint_dir, meta).await.err();
            let detail = format!("{}: {} records", data_file::file_name(meta.id), meta.records);
            reports.push(FileReport { detail, corruption });
        }
        // Manifests are listed newest first, so this keeps the newest readable one.
        newest.get_or_insert(manifest);
    }

    let votes = VoteFiles::open(dir.disk().clone(), &dir.vote_dir()).await?;
    if let Some(error) = votes.corruption() {
        reports.push(FileReport { detail: "vote files".to_string(), corruption: Some(error) });
    }

    reports.push(match verify_log(&dir, &votes, &newest.unwrap_or_default()).await {
        Ok(log) => {
            let detail = format!("log: {} segments, to {}", log.segments.len(), log.last_index);
            FileReport { detail, corruption: None }
        }
        Err(error) => {
            // Replay stops at the first damage, whereas a repair also checks the rest of the WAL.
            let unsupported =
                Salvage::read(&dir, &votes).await.err().filter(StorageError::is_unsupported);
            FileReport { detail: "log".to_string(), corruption: unsupported.or(Some(error)) }
        }
    });

    // Reporting a newer file as corrupt would lead the operator to replace intact data.
    for report in &mut reports {
        if let Some(error) = report.corruption.take_if(|error| error.is_unsupported()) {
            return Err(error);
        }
    }
    Ok(reports)
}

/// Decodes the sections of the manifest at `path`, as a starting member does.
fn verify_sections(manifest: &Manifest, path: &Path) -> Result<(), StorageError> {
    let state = StateMachine::from_image(Store::new(), Position::default(), &manifest.sections, 1);
    state.map(drop).map_err(|error| StorageError::corrupt(path, 0, error.to_string()))
}

/// Reads the log after a checkpoint. A log that has lost its last segments looks complete, so it
/// is also compared with the vote files and with the checkpoint, as a starting member does.
async fn verify_log(
    dir: &DataDir,
    votes: &VoteFiles,
    checkpoint: &Manifest,
) -> Result<Replayed, StorageError> {
    let index = checkpoint.applied_index;
    let log = replay(&**dir.disk(), &dir.wal_dir(), index).await?;
    dir.check_supported(&log.entries)?;

    dir.check_log(votes).await?;
    votes.check_end(&log)?;

    if log.last_index < index && !checkpoint.installed {
        let detail =
            format!("the checkpoint reaches index {index}, but the log ends at {}", log.last_index);
        return Err(StorageError::missing(&dir.wal_dir(), detail));
    }
    Ok(log)
}

async fn verify_data_file(
    disk: &dyn Disk,
    dir: &Path,
    meta: &DataFileMeta,
) -> Result<(), StorageError> {
    verify_file(&open_listed(disk, dir, meta).await?).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::Format;
    use crate::data_file::record::Record;
    use crate::data_file::writer::write_file;
    use crate::wal::segment::WalMetadata;
    use crate::wal::{Wal, WalBatch, WalOptions};
    use bytes::Bytes;
    use detcd_env::MemDisk;
    use detcd_raft::HardState;
    use detcd_state::lease::Lessor;
    use futures::executor::block_on;

    /// Creates a data directory at `/m` with a WAL, one manifest and one data file.
    async fn create_member(disk: &Arc<dyn Disk>) {
        let data_dir = DataDir::open(disk.clone(), Path::new("/m")).await.unwrap();
        let metadata = WalMetadata { cluster_id: 1, member_id: 2 };
        let hard_state = Some(HardState { term: 1, vote: None, commit: 0 });
        let batch = WalBatch { hard_state, ..WalBatch::default() };
        let options = WalOptions::equal(4096);
        let wal_dir = data_dir.wal_dir();
        let batches = [batch];
        let wal = Wal::create_with(disk.clone(), &wal_dir, metadata, options, &batches).await;
        wal.unwrap();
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
        let dir = data_dir.checkpoint_dir();
        let file = (9, Format::Compressed);
        let file = write_file(disk, &dir, file, [record].into_iter(), |_, _| {}).await;
        let files = vec![file.unwrap().unwrap()];
        let state =
            StateMachine::new(Store::new(), Lessor::new(1), Default::default(), Default::default());
        let sections = state.image().sections;
        let manifest =
            Manifest { sequence: 3, revision: 2, files, sections, ..Manifest::default() };
        manifest.store(&**disk, &data_dir.checkpoint_dir()).await.unwrap();
    }

    #[test]
    fn verifies_intact_member_and_reports_corrupt_file() {
        let mem = MemDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(mem.clone());
        block_on(create_member(&disk));
        let reports = || block_on(verify(disk.clone(), Path::new("/m"))).unwrap();
        let names: Vec<String> = reports().into_iter().map(|found| found.detail).collect();
        assert_eq!(names.len(), 3, "a manifest, a data file and the log: {names:?}");
        assert!(reports().iter().all(|found| found.corruption.is_none()), "{:?}", reports());

        // A flipped bit is reported for the file that has it.
        for (file, number) in [("0000000000000003.manifest", 0), ("0000000000000009.run", 1)] {
            let path = Path::new("/m/member/runs").join(file);
            let bytes = mem.contents(&path).unwrap();
            let mut corrupt = bytes.clone();
            corrupt[90] ^= 1;
            mem.set_contents(&path, corrupt);
            assert!(reports()[number].corruption.is_some(), "{file}: {:?}", reports());
            mem.set_contents(&path, bytes);
        }
    }

    #[test]
    fn directory_of_a_running_member_is_not_verified() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        block_on(create_member(&disk));
        let _lock = block_on(disk.lock(Path::new("/m/lock"))).unwrap();
        let locked = block_on(verify(disk.clone(), Path::new("/m")));
        assert!(matches!(locked, Err(StorageError::Locked { .. })), "{locked:?}");
    }

    #[test]
    fn reports_log_that_ends_before_checkpoint() {
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        block_on(create_member(&disk));
        let ahead = Manifest { sequence: 4, applied_index: 7, ..Manifest::default() };
        block_on(ahead.store(&*disk, Path::new("/m/member/runs"))).unwrap();

        let mut reports = block_on(verify(disk, Path::new("/m"))).unwrap();

        let error = reports.pop().and_then(|log| log.corruption).unwrap();
        assert!(error.to_string().contains("reaches index 7"), "{error}");
    }
}
