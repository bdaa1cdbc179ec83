//! The production implementation of `Disk`.

use crate::descriptors;
use crate::disk::{Disk, DiskFuture, File};
use crate::disk_threads::{DeferredClose, DiskThreads};
use crate::large_files::Remover;
use crate::locks::Mutex;
use crate::platform;
use crate::sync_thread::{PendingSync, SyncThread};
use crate::uncached;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A disk backed by the operating system's file system.
///
/// Data in the page cache is read on the calling thread, which is faster than switching threads.
/// All other calls run on background threads. A file that uses `write_and_sync` (the WAL) gets a
/// dedicated thread.
pub struct RealDisk {
    threads: DiskThreads,
    remover: Arc<Remover>,
    skips_syncs: bool,
}

/// Only the owner may read a data directory, because it holds the keys and the hashed passwords.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// The delay before retrying to open a directory after running out of file descriptors.
const DESCRIPTORS_PAUSE: Duration = Duration::from_millis(50);

impl Default for RealDisk {
    /// Creates a disk that never blocks its caller. Requires an async runtime.
    fn default() -> RealDisk {
        RealDisk { threads: DiskThreads::start(), remover: Arc::default(), skips_syncs: false }
    }
}

impl Disk for RealDisk {
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        self.open_with(path, &options)
    }

    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.open_with(path, fs::OpenOptions::new().read(true).write(true))
    }

    fn open_to_read<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.open_with(path, fs::OpenOptions::new().read(true))
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        let to = to.to_path_buf();
        self.in_order(from, |from| fs::rename(from, to))
    }

    fn hard_link<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        let to = to.to_path_buf();
        self.in_order(from, |from| fs::hard_link(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.in_order(path, |path| fs::remove_file(path))
    }

    fn remove_later(&self, path: &Path) {
        let path = path.to_path_buf();
        self.threads.clean_up(|| drop(fs::remove_file(path)));
    }

    fn remove_large<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        let remover = self.remover.clone();
        let path = path.to_path_buf();
        Box::pin(async move {
            // Wait for pending closes first, because a file that is still open cannot be truncated
            // incrementally.
            self.threads.await_clean_up().await;
            self.threads.write(move || remover.remove(&path).map(drop)).await
        })
    }

    fn await_freed<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        let remover = self.remover.clone();
        let dir = dir.to_path_buf();
        Box::pin(async move {
            // A removed file keeps its space until it is closed.
            self.threads.await_clean_up().await;

            let freed = self.threads.write(move || {
                remover.wait();
                platform::current().commit_removals(&fs::File::open(dir)?);
                Ok(())
            });
            freed.await
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        self.in_order(dir, list)
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        self.in_order(dir, |dir| fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir))
    }

    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        self.in_order(path, Path::try_exists)
    }

    fn file_len<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, u64> {
        self.in_order(path, |path| Ok(fs::metadata(path)?.len()))
    }

    /// Retries while file descriptors are exhausted. The caller has already modified the directory
    /// and would have to treat an error as a failed fsync.
    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()> {
        if self.skips_syncs {
            return Box::pin(async { Ok(()) });
        }

        let dir = dir.to_path_buf();
        Box::pin(async move {
            let mut has_warned = false;
            loop {
                let opened = dir.clone();
                let synced = self.threads.write(move || fs::File::open(&opened)?.sync_all()).await;
                if !synced.as_ref().is_err_and(descriptors::are_exhausted) {
                    return synced;
                }

                // Warn, because this wait is otherwise indistinguishable from a hung disk.
                if !has_warned {
                    has_warned = true;
                    tracing::warn!(
                        dir = %dir.display(),
                        "cannot fsync directory: too many open files; raise the limit (ulimit -n, \
                         LimitNOFILE)"
                    );
                }
                tokio::time::sleep(DESCRIPTORS_PAUSE).await;
            }
        })
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        let threads = self.threads.clone();
        self.in_order(path, |path| {
            let mut options = fs::OpenOptions::new();
            options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
            let file = options.open(path)?;
            file.try_lock()?;

            // Closing the file releases the lock, so the file is the guard.
            Ok(Box::new(DeferredClose::new(file, threads)) as _)
        })
    }

    fn lock_directory<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        let threads = self.threads.clone();
        self.in_order(dir, |dir| {
            // Only a lock held elsewhere is an error. If locking is impossible, the guard does
            // nothing.
            let Ok(file) = fs::File::open(dir) else { return Ok(Box::new(()) as _) };
            if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            Ok(Box::new(DeferredClose::new(file, threads)) as _)
        })
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64> {
        self.in_order(dir, |dir| {
            let space = file_system(dir)?;
            // ramfs, a tmpfs without a limit and some FUSE file systems report no blocks at all.
            Ok(if space.total_bytes == 0 { u64::MAX } else { space.available_bytes })
        })
    }

    fn privileged_bytes(&self, dir: &Path) -> BoxFuture<'_, u64> {
        self.in_order(dir, privileged_bytes)
    }

    fn are_on_different_volumes(&self, one: &Path, other: &Path) -> BoxFuture<'_, bool> {
        let other = other.to_path_buf();
        self.in_order(one, |one| match (fs::metadata(one), fs::metadata(other)) {
            (Ok(one), Ok(other)) => one.dev() != other.dev(),
            _ => false,
        })
    }
}

impl RealDisk {
    /// Like the default, but skips fsyncs (`--unsafe-no-fsync`). Each write still reaches the
    /// kernel before it returns, so data is lost only if the machine crashes.
    pub fn without_syncs() -> RealDisk {
        RealDisk { skips_syncs: true, ..RealDisk::default() }
    }

    /// Creates a disk that blocks the calling thread, which is faster. Intended for tools with no
    /// concurrent work; `tests/tidy/style.rs` bans it from the server.
    pub fn blocking() -> RealDisk {
        RealDisk { threads: DiskThreads::Inline, remover: Arc::default(), skips_syncs: false }
    }

    /// The size of the file system that holds `dir`, or its nearest existing parent. `None` if the
    /// file system reports no size. It blocks, so a server calls it before its ports are open.
    pub fn volume_bytes(dir: &Path) -> Option<u64> {
        let dir = std::path::absolute(dir).ok()?;
        let bytes = dir.ancestors().find_map(|dir| file_system(dir).ok())?.total_bytes;
        if bytes > 0 { Some(bytes) } else { None }
    }

    /// Runs `call` on `path`, after all earlier ordered operations.
    fn in_order<T: Send + 'static>(
        &self,
        path: &Path,
        call: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> BoxFuture<'_, T> {
        let path = path.to_path_buf();
        Box::pin(self.threads.in_order(move || call(&path)))
    }

    fn open_with(&self, path: &Path, options: &fs::OpenOptions) -> DiskFuture<'_, Arc<dyn File>> {
        let options = options.clone();
        let threads = self.threads.clone();
        let skips_syncs = self.skips_syncs;
        self.in_order(path, move |path| {
            Ok(Arc::new(RealFile::new(options.open(path)?, threads, skips_syncs)) as _)
        })
    }
}

/// Returns the sorted entry names in a directory. Blocks.
fn list(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        // Lossy conversion is safe here: all our file names are UTF-8, and a converted non-UTF-8
        // name cannot match any of them.
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// The size of the root reserve, if this process runs as root and can use it. Blocks.
fn privileged_bytes(dir: &Path) -> u64 {
    let is_root = rustix::process::geteuid().is_root();
    let has_reserve =
        is_root && fs::File::open(dir).is_ok_and(|dir| platform::current().has_root_reserve(&dir));
    if !has_reserve {
        return 0;
    }

    let Ok(space) = file_system(dir) else { return 0 };
    space.free_bytes.saturating_sub(space.available_bytes)
}

/// A file system's capacity and free space.
struct Space {
    total_bytes: u64,
    free_bytes: u64,
    /// The free space available to unprivileged users.
    available_bytes: u64,
}

fn file_system(dir: &Path) -> io::Result<Space> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(Space {
        total_bytes: stat.f_blocks * stat.f_frsize,
        free_bytes: stat.f_bfree * stat.f_frsize,
        available_bytes: stat.f_bavail * stat.f_frsize,
    })
}

/// Whether both describe the same inode.
pub(crate) fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

/// Whether `path` no longer refers to `file`. Returns false on unrelated I/O errors. Blocks.
pub(crate) fn is_detached_from(file: &fs::File, path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(at_path) => file.metadata().is_ok_and(|open| !is_same_file(&open, &at_path)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// `read_around` fills aligned windows of this size. On cloud disks and local SSDs alike, reading
/// one takes about as long as two small reads.
const READ_AROUND_BYTES: u64 = 256 << 10;

struct RealFile {
    file: DeferredClose<Arc<fs::File>>,
    threads: DiskThreads,
    /// Started on the first call to `write_and_sync`.
    sync_thread: Mutex<Option<SyncThread>>,
    /// Set if the file system lacks non-blocking reads, so that every read is assumed to block.
    always_waits: AtomicBool,
    skips_syncs: bool,
}

impl RealFile {
    fn new(file: fs::File, threads: DiskThreads, skips_syncs: bool) -> RealFile {
        RealFile {
            file: DeferredClose::new(Arc::new(file), threads.clone()),
            threads,
            sync_thread: Mutex::new(None),
            always_waits: AtomicBool::new(false),
            skips_syncs,
        }
    }

    /// Tries the page cache first, to avoid a thread switch. On a miss, also prefetches `around`.
    async fn read_cached_first(
        &self,
        offset: u64,
        length: usize,
        around: Option<Range<u64>>,
    ) -> io::Result<Bytes> {
        let mut bytes = BytesMut::zeroed(length);
        match self.try_read_at(offset, &mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
            Ok(()) => return Ok(bytes.freeze()),
        }

        let file = self.file.clone();
        let read = move || {
            if let Some(around) = around {
                platform::current().prefetch(&file, around);
            }
            file.read_exact_at(&mut bytes, offset).map(|()| bytes.freeze())
        };
        self.threads.read(read).await
    }

    /// Passes a write to the sync thread. The returned future completes once it is durable.
    fn send_to_sync_thread(&self, offset: u64, data: Bytes) -> io::Result<PendingSync> {
        let mut slot = self.sync_thread.lock();
        let thread = match slot.take() {
            Some(thread) => thread,
            None => SyncThread::start(self.file.clone())?,
        };
        Ok(slot.insert(thread).write_and_sync(offset, data))
    }
}

impl File for RealFile {
    fn len(&self) -> DiskFuture<'_, u64> {
        let file = self.file.clone();
        Box::pin(self.threads.read(move || Ok(file.metadata()?.len())))
    }

    fn is_detached_from(&self, path: &Path) -> BoxFuture<'_, bool> {
        let file = self.file.clone();
        let path = path.to_path_buf();
        Box::pin(self.threads.in_order(move || is_detached_from(&file, &path)))
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if self.always_waits.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        match platform::current().read_cached(&self.file, offset, buf) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.always_waits.store(true, Ordering::Relaxed);
                Err(io::ErrorKind::WouldBlock.into())
            }
            outcome => outcome,
        }
    }

    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        Box::pin(self.read_cached_first(offset, length, None))
    }

    fn read_around(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        let start = offset - offset % READ_AROUND_BYTES;
        let end = (offset + length as u64).next_multiple_of(READ_AROUND_BYTES);
        Box::pin(self.read_cached_first(offset, length, Some(start..end)))
    }

    fn read_uncached(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        let file = self.file.clone();
        Box::pin(self.threads.read(move || {
            // Direct reads may be unsupported. The ordinary read below reports any real error.
            if !uncached::seems_cached(&file, offset)
                && let Ok(bytes) = uncached::read(&file, offset, length)
            {
                return Ok(bytes);
            }

            let mut bytes = BytesMut::zeroed(length);
            file.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.freeze())
        }))
    }

    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        let file = self.file.clone();
        Box::pin(self.threads.write(move || file.write_all_at(&data, offset)))
    }

    fn allocate(&self, len: u64) -> DiskFuture<'_, ()> {
        let file = self.file.clone();
        Box::pin(self.threads.write(move || platform::current().allocate(&file, len)))
    }

    fn set_len(&self, len: u64) -> DiskFuture<'_, ()> {
        let file = self.file.clone();
        Box::pin(self.threads.write(move || file.set_len(len)))
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        if self.skips_syncs {
            return Box::pin(async { Ok(()) });
        }

        let file = self.file.clone();
        Box::pin(self.threads.write(move || file.sync_data()))
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        if self.skips_syncs {
            return self.write(offset, data);
        }

        Box::pin(async move { self.send_to_sync_thread(offset, data)?.done().await })
    }
}
