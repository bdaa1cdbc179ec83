//! `ReadOnlyDisk`: the real disk for commands that promise to change nothing.
//!
//! It also works on a file system that the kernel has made read-only after an error.

use detcd_env::{Disk, File, RealDisk};
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

/// Opens files only for reading, and refuses every change.
#[derive(Default)]
pub(crate) struct ReadOnlyDisk(RealDisk);

impl Disk for ReadOnlyDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.0.open_to_read(path)
    }

    /// A missing directory is empty, as it is for a member, which creates it at its start.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        if self.0.exists(dir)? { self.0.list(dir) } else { Ok(Vec::new()) }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    /// Does not create the file: if it is missing, no member holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        if !self.0.exists(path)? {
            return Ok(Box::new(()));
        }

        let file = fs::File::open(path)?;
        file.try_lock_shared()?;
        Ok(Box::new(file))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.0.free_bytes(dir)
    }

    fn create(&self, _path: &Path) -> io::Result<Arc<dyn File>> {
        refuse()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        refuse()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        refuse()
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        refuse()
    }

    fn sync_dir(&self, _dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { refuse() })
    }
}

fn refuse<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}
