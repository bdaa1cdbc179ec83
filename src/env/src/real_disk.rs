//! The real disk of the machine.

use crate::descriptors;
use crate::disk::{Disk, File};
use crate::long_files::Remover;
use crate::platform;
use crate::sync_thread::{PendingSync, SyncThread};
use crate::uncached;
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Files and directories of the operating system.
///
/// Data in the page cache is read on the calling thread, because that is faster than a switch to
/// the blocking pool. Reads from the device and fsyncs run in the blocking pool. A file that is
/// written and synced in one step (the log) has its own thread for that.
#[derive(Default)]
pub struct RealDisk {
    remover: Arc<Remover>,
}

/// Only the owner may read a data directory, because it holds the keys and the hashed passwords.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// The pause before a directory is opened again, if too many files are open.
const DESCRIPTORS_PAUSE: Duration = Duration::from_millis(50);

/// Runs I/O in the blocking pool. Only the simulated runtime marks `spawn_blocking` as deprecated,
/// and no simulated server uses a real disk.
#[allow(deprecated)]
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(io::Error::other(format!("the blocking pool failed: {error}"))),
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        Ok(Arc::new(RealFile::new(options.open(path)?)))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(RealFile::new(fs::File::open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_long<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let remover = self.remover.clone();
        let path = path.to_path_buf();
        Box::pin(blocking(move || remover.remove(&path).map(drop)))
    }

    fn await_freed<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let remover = self.remover.clone();
        let dir = dir.to_path_buf();
        Box::pin(blocking(move || {
            remover.wait();
            platform::current().commit_removals(&fs::File::open(dir)?);
            Ok(())
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // A name that is not UTF-8 is not one of our files, and its lossy form matches none of
            // them.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    /// Retries while too many files are open. The caller has already changed the directory, and
    /// would have to treat an error as a failed sync.
    fn sync_dir(&self, dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        let dir = dir.to_path_buf();
        Box::pin(async move {
            loop {
                let dir = dir.clone();
                let synced = blocking(move || fs::File::open(&dir)?.sync_all()).await;
                if !synced.as_ref().is_err_and(descriptors::are_used_up) {
                    return synced;
                }
                tokio::time::sleep(DESCRIPTORS_PAUSE).await;
            }
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = options.open(path)?;
        match file.try_lock() {
            // Closing the file releases the lock, so the file is the guard.
            Ok(()) => Ok(Box::new(file)),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let space = file_system(dir)?;
        // ramfs, a tmpfs without a limit and some FUSE file systems report no blocks at all.
        Ok(if space.total_bytes == 0 { u64::MAX } else { space.available_bytes })
    }

    fn privileged_bytes(&self, dir: &Path) -> u64 {
        // SAFETY: `geteuid` has no arguments, and can't fail.
        let is_root = unsafe { libc::geteuid() } == 0;

        let has_reserve = is_root
            && fs::File::open(dir).is_ok_and(|dir| platform::current().has_root_reserve(&dir));
        if !has_reserve {
            return 0;
        }

        let Ok(space) = file_system(dir) else { return 0 };
        space.free_bytes.saturating_sub(space.available_bytes)
    }

    fn are_apart(&self, one: &Path, other: &Path) -> bool {
        match (fs::metadata(one), fs::metadata(other)) {
            (Ok(one), Ok(other)) => one.dev() != other.dev(),
            _ => false,
        }
    }
}

impl RealDisk {
    /// The size of the file system that holds `dir`, or its nearest existing parent. `None` if the
    /// file system reports no size.
    pub fn volume_bytes(dir: &Path) -> Option<u64> {
        let dir = std::path::absolute(dir).ok()?;
        let bytes = dir.ancestors().find_map(|dir| file_system(dir).ok())?.total_bytes;
        if bytes > 0 { Some(bytes) } else { None }
    }
}

/// The sizes of a file system.
struct Space {
    total_bytes: u64,
    free_bytes: u64,
    /// The part of the free bytes that any user may take.
    available_bytes: u64,
}

#[allow(clippy::useless_conversion, reason = "macOS counts blocks in 32 bits")]
fn file_system(dir: &Path) -> io::Result<Space> {
    let mut name = dir.as_os_str().as_bytes().to_vec();
    name.push(0);
    let mut stat = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the name ends with a zero byte, and `stat` has space for what is written.
    let code = unsafe { libc::statvfs(name.as_ptr().cast(), stat.as_mut_ptr()) };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: statvfs returned success, so it has filled the structure.
    let stat = unsafe { stat.assume_init() };

    Ok(Space {
        total_bytes: u64::from(stat.f_blocks) * stat.f_frsize,
        free_bytes: u64::from(stat.f_bfree) * stat.f_frsize,
        available_bytes: u64::from(stat.f_bavail) * stat.f_frsize,
    })
}

/// Whether both describe the same inode.
pub(crate) fn is_same_file(one: &fs::Metadata, other: &fs::Metadata) -> bool {
    one.dev() == other.dev() && one.ino() == other.ino()
}

struct RealFile {
    file: Arc<fs::File>,
    /// Started by the first write that must be synced in the same step.
    sync_thread: Mutex<Option<SyncThread>>,
    /// The file system can't say whether a read would wait, so every read is assumed to wait.
    always_waits: AtomicBool,
}

impl RealFile {
    fn new(file: fs::File) -> RealFile {
        RealFile {
            file: Arc::new(file),
            sync_thread: Mutex::new(None),
            always_waits: AtomicBool::new(false),
        }
    }

    /// Passes a write to the sync thread. The returned future completes once it is durable.
    fn send_to_sync_thread(&self, offset: u64, data: Bytes) -> io::Result<PendingSync> {
        let mut slot = self.sync_thread.lock().expect("nobody panics with the lock");
        let thread = match slot.take() {
            Some(thread) => thread,
            None => SyncThread::start(self.file.clone())?,
        };
        Ok(slot.insert(thread).write_and_sync(offset, data))
    }
}

impl File for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    fn read_at_now(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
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

    fn read(&self, offset: u64, length: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        let mut bytes = BytesMut::zeroed(length);
        Box::pin(async move {
            // Try the page cache first, which saves the switch to another thread.
            match self.read_at_now(offset, &mut bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
                Ok(()) => return Ok(bytes.freeze()),
            }

            let file = self.file.clone();
            blocking(move || file.read_exact_at(&mut bytes, offset).map(|()| bytes.freeze())).await
        })
    }

    fn read_once(&self, offset: u64, length: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            if !uncached::seems_cached(&self.file, offset) {
                let file = self.file.clone();
                // Direct reads may be unsupported. The ordinary read below reports any real error.
                if let Ok(bytes) = blocking(move || uncached::read(&file, offset, length)).await {
                    return Ok(bytes);
                }
            }
            self.read(offset, length).await
        })
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(blocking(move || file.write_all_at(&data, offset)))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        platform::current().allocate(&self.file, len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        let file = self.file.clone();
        Box::pin(blocking(move || file.sync_data()))
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { self.send_to_sync_thread(offset, data)?.done().await })
    }
}
