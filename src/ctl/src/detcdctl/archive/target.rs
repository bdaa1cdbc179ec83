//! Opens the archive specified on the command line.

use super::errors::CONFLICT;
use super::reporter::Reporter;
use super::s3::S3;
use crate::detcdctl::failure::{Failure, Result};
use clap::Args;
use detcd_archive::{Archive, Directory, Error, Store};
use detcd_env::RealDisk;
use detcd_storage::BackupFile;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory for large temporary files. It is backed by disk even on systems that keep `/tmp`
/// in memory.
const LARGE_TEMPORARY_DIR: &str = "/var/tmp";

/// The flag for temporary files.
#[derive(Args, Default)]
pub(super) struct Scratch {
    /// Directory for temporary snapshot files.
    #[arg(long, value_name = "DIR")]
    scratch_dir: Option<PathBuf>,
}

impl Scratch {
    /// Uses `dir`, unless the flag was given.
    pub(super) fn or(self, dir: &Path) -> Scratch {
        Scratch { scratch_dir: self.scratch_dir.or_else(|| Some(dir.to_path_buf())) }
    }

    fn dir(&self) -> PathBuf {
        if let Some(dir) = &self.scratch_dir {
            dir.clone()
        } else if std::env::var_os("TMPDIR").is_none() && Path::new(LARGE_TEMPORARY_DIR).is_dir() {
            PathBuf::from(LARGE_TEMPORARY_DIR)
        } else {
            std::env::temp_dir()
        }
    }
}

/// Whether `target` is a URL. A mistyped `s3:/bucket` counts too, so that it is rejected instead of
/// becoming a directory.
pub(crate) fn is_url(target: &str) -> bool {
    target.contains("://") || target.to_ascii_lowercase().starts_with("s3:")
}

/// Opens a directory or an `s3://` URL for reading.
pub(super) fn open(target: &str, scratch: &Scratch) -> Result<Archive> {
    if is_url(target) {
        return Ok(with_store(S3::open(target)?, scratch));
    }
    if is_backup_file(target) {
        let text = format!(
            "{target} is a file, not an archive: only `archive get`, `archive diff` and `undo` \
             accept a backup file"
        );
        return Err(Failure::of(text).explained());
    }
    Ok(with_store(Directory::read_only(Arc::new(RealDisk::default()), Path::new(target)), scratch))
}

/// Whether `target` is a backup file rather than an archive.
pub(super) fn is_backup_file(target: &str) -> bool {
    Path::new(target).is_file()
}

/// Opens a backup file, and verifies its checksum.
pub(super) async fn open_backup(target: &str) -> Result<BackupFile> {
    let disk = RealDisk::blocking();
    let backup = BackupFile::open(&disk, Path::new(target), /* skip_hash */ false).await;
    Ok(backup.map_err(Error::from)?)
}

/// Opens a target for the archiver. A directory is created and locked.
pub(super) async fn open_to_write(target: &str, scratch: Scratch) -> Result<Archive> {
    if is_url(target) {
        return open(target, &scratch);
    }

    let path = Path::new(target);
    match Directory::writable(Arc::new(RealDisk::default()), path).await {
        Ok(directory) => Ok(with_store(directory, &scratch.or(path))),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(Failure::new(CONFLICT, format!("another archiver is writing to {target}"))
                .explained())
        }
        Err(error) => Err(Error::Store { action: format!("open {target}"), error }.into()),
    }
}

fn with_store(store: impl Store + 'static, scratch: &Scratch) -> Archive {
    let reporter = Reporter::default();
    Archive {
        store: Arc::new(store),
        disk: Arc::new(RealDisk::blocking()),
        scratch_dir: scratch.dir(),
        observer: Arc::new(move |event| reporter.report(event)),
    }
}
