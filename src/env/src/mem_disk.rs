//! An in-memory disk for tests. Writes are immediately durable, and errors and delays occur only
//! when injected.

use crate::disk::{Disk, DiskFuture, File};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

type Contents = Arc<Mutex<Vec<u8>>>;

/// An in-memory file system. Clones share the files, so a test can close and reopen everything.
#[derive(Clone, Default)]
pub struct MemDisk {
    state: Arc<Mutex<MemState>>,
}

#[derive(Default)]
struct MemState {
    files: BTreeMap<PathBuf, Contents>,
    dirs: BTreeSet<PathBuf>,
    locked: BTreeSet<PathBuf>,
    /// The number of mutations left before they start failing, and the error to return.
    fail_after: Option<(u64, io::ErrorKind)>,
    /// How long each read takes.
    read_delay: Duration,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("lock poisoned")
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

impl MemDisk {
    /// Creates an empty disk.
    pub fn new() -> MemDisk {
        MemDisk::default()
    }

    /// Lets `operations` more mutations succeed, then fails all with `kind` until `heal` is called.
    pub fn fail_after(&self, operations: u64, kind: io::ErrorKind) {
        lock(&self.state).fail_after = Some((operations, kind));
    }

    /// Stops injecting failures.
    pub fn heal(&self) {
        lock(&self.state).fail_after = None;
    }

    /// Makes every read take this long, as if the page cache were empty.
    pub fn delay_reads(&self, delay: Duration) {
        lock(&self.state).read_delay = delay;
    }

    fn read_delay(&self) -> Duration {
        lock(&self.state).read_delay
    }

    /// Returns a file's contents, for test assertions.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let contents = lock(&self.state).files.get(path).cloned()?;
        let bytes = lock(&contents).clone();
        Some(bytes)
    }

    /// Replaces the contents of a file, for example to corrupt it.
    pub fn set_contents(&self, path: &Path, bytes: Vec<u8>) {
        let mut state = lock(&self.state);
        *lock(state.files.entry(path.to_path_buf()).or_default()) = bytes;
    }

    /// Counts a mutation, returning the injected error if one is due.
    fn change(&self) -> io::Result<MutexGuard<'_, MemState>> {
        let mut state = lock(&self.state);
        match &mut state.fail_after {
            Some((0, kind)) => Err((*kind).into()),
            Some((left, _)) => {
                *left -= 1;
                Ok(state)
            }
            None => Ok(state),
        }
    }
}

impl Disk for MemDisk {
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move {
            let mut state = self.change()?;
            if state.files.contains_key(path) || state.dirs.contains(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            if let Some(parent) = path.parent()
                && !state.dirs.contains(parent)
            {
                return Err(not_found(parent));
            }

            let contents = Contents::default();
            state.files.insert(path.to_path_buf(), contents.clone());
            Ok(Arc::new(MemFile { disk: self.clone(), contents }) as _)
        })
    }

    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move {
            let contents = lock(&self.state).files.get(path).cloned();
            let contents = contents.ok_or_else(|| not_found(path))?;
            Ok(Arc::new(MemFile { disk: self.clone(), contents }) as _)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.change()?;
            if !state.dirs.contains(from) {
                let contents = state.files.remove(from).ok_or_else(|| not_found(from))?;
                state.files.insert(to.to_path_buf(), contents);
                return Ok(());
            }

            // A directory moves with everything below it.
            let moved = |path: PathBuf| match path.strip_prefix(from) {
                Ok(rest) => to.iter().chain(rest).collect(),
                Err(_) => path,
            };
            let files = std::mem::take(&mut state.files).into_iter();
            state.files = files.map(|(path, contents)| (moved(path), contents)).collect();
            state.dirs = std::mem::take(&mut state.dirs).into_iter().map(moved).collect();
            Ok(())
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.change()?;
            state.files.remove(path).map(drop).ok_or_else(|| not_found(path))
        })
    }

    fn remove_later(&self, path: &Path) {
        if let Ok(mut state) = self.change() {
            state.files.remove(path);
        }
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        Box::pin(async move {
            let state = lock(&self.state);
            if !state.dirs.contains(dir) {
                return Err(not_found(dir));
            }
            let names = state.files.keys().chain(state.dirs.iter());
            let mut names: Vec<String> = names
                .filter(|path| path.parent() == Some(dir))
                .filter_map(|path| path.file_name())
                .map(|name| name.to_string_lossy().into_owned())
                .collect();
            names.sort();
            Ok(names)
        })
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let mut state = self.change()?;
            for above in dir.ancestors() {
                state.dirs.insert(above.to_path_buf());
            }
            Ok(())
        })
    }

    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        Box::pin(async move {
            let state = lock(&self.state);
            Ok(state.files.contains_key(path) || state.dirs.contains(path))
        })
    }

    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()> {
        let result = match self.change() {
            Ok(state) if !state.dirs.contains(dir) => Err(not_found(dir)),
            Ok(_) => Ok(()),
            Err(error) => Err(error),
        };
        Box::pin(std::future::ready(result))
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        Box::pin(async move {
            let mut state = lock(&self.state);
            if !state.locked.insert(path.to_path_buf()) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(Box::new(MemLock { disk: self.clone(), path: path.to_path_buf() }) as _)
        })
    }

    fn free_bytes<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, u64> {
        Box::pin(async move { Ok(u64::MAX) })
    }
}

struct MemLock {
    disk: MemDisk,
    path: PathBuf,
}

impl Drop for MemLock {
    fn drop(&mut self) {
        lock(&self.disk.state).locked.remove(&self.path);
    }
}

struct MemFile {
    disk: MemDisk,
    contents: Contents,
}

impl MemFile {
    fn copy_out(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let contents = lock(&self.contents);
        let start = memory_offset(offset);
        let bytes = contents.get(start..start + buf.len()).ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(bytes);
        Ok(())
    }
}

fn memory_offset(offset: u64) -> usize {
    usize::try_from(offset).expect("in-memory file offset should fit in usize")
}

impl File for MemFile {
    fn len(&self) -> DiskFuture<'_, u64> {
        Box::pin(async move { Ok(lock(&self.contents).len() as u64) })
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if !self.disk.read_delay().is_zero() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.copy_out(offset, buf)
    }

    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        Box::pin(async move {
            let delay = self.disk.read_delay();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let mut bytes = vec![0; length];
            self.copy_out(offset, &mut bytes)?;
            Ok(Bytes::from(bytes))
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let _state = self.disk.change()?;
            let mut contents = lock(&self.contents);
            let start = memory_offset(offset);
            let end = start + data.len();
            if contents.len() < end {
                contents.resize(end, 0);
            }
            contents[start..end].copy_from_slice(&data);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let _state = self.disk.change()?;
            let mut contents = lock(&self.contents);
            let longer = memory_offset(len).max(contents.len());
            contents.resize(longer, 0);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            let _state = self.disk.change()?;
            lock(&self.contents).resize(memory_offset(len), 0);
            Ok(())
        })
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        let result = self.disk.change().map(drop);
        Box::pin(std::future::ready(result))
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.write(offset, data)
    }
}
