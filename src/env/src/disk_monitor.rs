//! Tracks the oldest pending disk operation.
//!
//! A latency histogram records operations only on completion, so it cannot reveal a hung disk.

use crate::clock::{Clock, MonotonicTime};
use crate::disk::{Disk, DiskFuture, File};
use crate::locks::{Mutex, MutexGuard};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::task::AtomicWaker;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// Tracks the pending operations of the disks it wraps.
pub struct DiskMonitor {
    clock: Arc<dyn Clock>,
    /// The pending operations, oldest first. The references are weak because each operation is
    /// owned by its future.
    operations: Mutex<Vec<Weak<Operation>>>,
}

/// A pending disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingOperation {
    /// The operation's name, such as `sync` or `read`.
    pub operation: &'static str,
    /// How long the operation has been pending.
    pub age: Duration,
}

struct Operation {
    name: &'static str,
    began: MonotonicTime,
    wakeup: Arc<Wakeup>,
}

/// Records that the disk has responded. The task may poll for the result much later, as in a backup
/// to a slow client, and that delay must not be attributed to the disk.
#[derive(Default)]
struct Wakeup {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

impl DiskMonitor {
    /// Creates a monitor that measures ages on `clock`.
    pub fn new(clock: Arc<dyn Clock>) -> Arc<DiskMonitor> {
        Arc::new(DiskMonitor { clock, operations: Mutex::default() })
    }

    /// Wraps `disk` so that its operations are tracked.
    pub fn wrap(self: &Arc<Self>, disk: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(MonitoredDisk { disk, monitor: self.clone() })
    }

    /// Returns the oldest operation that a task is waiting for, if any.
    pub fn oldest(&self) -> Option<PendingOperation> {
        let oldest = self
            .operations()
            .iter()
            .filter_map(Weak::upgrade)
            .find(|operation| !operation.wakeup.is_woken.load(Ordering::SeqCst))?;
        Some(PendingOperation { operation: oldest.name, age: self.clock.now() - oldest.began })
    }

    /// Wraps `work`, so that it counts as pending from the first time it has to wait until it is
    /// woken, completes or is dropped.
    fn track<'a, T: 'a>(
        &'a self,
        name: &'static str,
        mut work: BoxFuture<'a, T>,
    ) -> BoxFuture<'a, T> {
        Box::pin(async move {
            let wakeup = Arc::<Wakeup>::default();
            let waker = Waker::from(wakeup.clone());
            let mut operation = None;

            poll_fn(|context| {
                wakeup.task.register(context.waker());
                wakeup.is_woken.store(false, Ordering::SeqCst);
                let result = work.as_mut().poll(&mut Context::from_waker(&waker));
                if result.is_pending() && operation.is_none() {
                    operation = Some(self.register(name, wakeup.clone()));
                }
                result
            })
            .await
        })
    }

    /// Adds a pending operation, which is listed for as long as the caller keeps the result.
    fn register(&self, name: &'static str, wakeup: Arc<Wakeup>) -> Arc<Operation> {
        let operation = Arc::new(Operation { name, began: self.clock.now(), wakeup });
        let mut operations = self.operations();
        operations.retain(|operation| operation.strong_count() > 0);
        operations.push(Arc::downgrade(&operation));
        operation
    }

    fn operations(&self) -> MutexGuard<'_, Vec<Weak<Operation>>> {
        self.operations.lock()
    }
}

impl fmt::Debug for DiskMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskMonitor").field("oldest", &self.oldest()).finish_non_exhaustive()
    }
}

struct MonitoredDisk {
    disk: Arc<dyn Disk>,
    monitor: Arc<DiskMonitor>,
}

impl MonitoredDisk {
    /// Tracks the opening of a file, and wraps the file so that its operations are tracked too.
    fn track_open<'a>(
        &'a self,
        open: DiskFuture<'a, Arc<dyn File>>,
    ) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move {
            let file = self.monitor.track("open", open).await?;
            Ok(Arc::new(MonitoredFile { file, monitor: self.monitor.clone() }) as _)
        })
    }
}

// Every method must be forwarded explicitly, because a default trait method would bypass the
// wrapped disk's implementation.
#[deny(clippy::missing_trait_methods)]
impl Disk for MonitoredDisk {
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.track_open(self.disk.create(path))
    }

    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.track_open(self.disk.open(path))
    }

    fn open_to_read<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.track_open(self.disk.open_to_read(path))
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        self.monitor.track("rename", self.disk.rename(from, to))
    }

    fn hard_link<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        self.monitor.track("link", self.disk.hard_link(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.monitor.track("remove", self.disk.remove(path))
    }

    fn remove_large<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.monitor.track("remove", self.disk.remove_large(path))
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        self.monitor.track("list", self.disk.list(dir))
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        self.monitor.track("mkdir", self.disk.create_dir_all(dir))
    }

    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        self.monitor.track("stat", self.disk.exists(path))
    }

    fn file_len<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, u64> {
        self.monitor.track("stat", self.disk.file_len(path))
    }

    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()> {
        self.monitor.track("sync", self.disk.sync_dir(dir))
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        self.monitor.track("lock", self.disk.lock(path))
    }

    fn lock_directory<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        self.monitor.track("lock", self.disk.lock_directory(dir))
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64> {
        self.monitor.track("stat", self.disk.free_bytes(dir))
    }

    fn privileged_bytes(&self, dir: &Path) -> BoxFuture<'_, u64> {
        self.monitor.track("stat", self.disk.privileged_bytes(dir))
    }

    fn are_on_different_volumes(&self, one: &Path, other: &Path) -> BoxFuture<'_, bool> {
        self.monitor.track("stat", self.disk.are_on_different_volumes(one, other))
    }

    fn remove_later(&self, path: &Path) {
        self.disk.remove_later(path);
    }

    /// This wait is not tracked, because freeing space is deliberately throttled and does not
    /// indicate a slow disk.
    fn await_freed<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        self.disk.await_freed(dir)
    }
}

struct MonitoredFile {
    file: Arc<dyn File>,
    monitor: Arc<DiskMonitor>,
}

#[deny(clippy::missing_trait_methods)]
impl File for MonitoredFile {
    fn len(&self) -> DiskFuture<'_, u64> {
        self.monitor.track("stat", self.file.len())
    }

    fn is_detached_from(&self, path: &Path) -> BoxFuture<'_, bool> {
        self.monitor.track("stat", self.file.is_detached_from(path))
    }

    fn read_at<'a>(&'a self, offset: u64, buf: &'a mut [u8]) -> DiskFuture<'a, ()> {
        self.monitor.track("read", self.file.read_at(offset, buf))
    }

    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.monitor.track("read", self.file.read(offset, length))
    }

    fn read_around(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.monitor.track("read", self.file.read_around(offset, length))
    }

    fn read_uncached(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.monitor.track("read", self.file.read_uncached(offset, length))
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> DiskFuture<'_, ()> {
        self.monitor.track("write", self.file.write_at(offset, data))
    }

    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.monitor.track("write", self.file.write(offset, data))
    }

    fn allocate(&self, len: u64) -> DiskFuture<'_, ()> {
        self.monitor.track("allocate", self.file.allocate(len))
    }

    fn set_len(&self, len: u64) -> DiskFuture<'_, ()> {
        self.monitor.track("truncate", self.file.set_len(len))
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        self.monitor.track("sync", self.file.sync())
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.monitor.track("sync", self.file.write_and_sync(offset, data))
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.try_read_at(offset, buf)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use futures::FutureExt;
    use futures::channel::oneshot;

    #[test]
    fn operation_is_tracked_until_completed_or_canceled() {
        let second = Duration::from_secs(1);
        let clock = ManualClock::new();
        let monitor = DiskMonitor::new(Arc::new(clock.clone()));
        let (finish_sync, synced) = oneshot::channel();
        let mut sync = monitor.track("sync", synced.boxed());
        let mut read = monitor.track("read", std::future::pending::<()>().boxed());

        assert!((&mut sync).now_or_never().is_none());
        clock.advance(second);
        assert!((&mut read).now_or_never().is_none());
        clock.advance(second);
        assert_eq!(monitor.oldest(), Some(PendingOperation { operation: "sync", age: 2 * second }));

        // Complete the operation without polling for its result.
        finish_sync.send(()).unwrap();
        assert_eq!(monitor.oldest(), Some(PendingOperation { operation: "read", age: second }));

        drop(read);
        assert_eq!(monitor.oldest(), None);
    }
}
