//! The server-facing interface of a simulated disk.

use crate::disk::errors::{Errno, Syscall};
use crate::disk::faults::Operation;
use crate::disk::filesystem::{Change, FileRef, NameChange};
use crate::disk::{DiskState, OpenedFile, RemovedFile, SimDisk, device_error, machine_down};
use bytes::Bytes;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::{BlockAligner, Disk, DiskFuture, File};
use futures::future::BoxFuture;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

/// Whether the caller uses `block_on` instead of `await`. Checkers and faults do so to inspect a
/// disk instantly, but members must not.
pub(crate) fn is_caller_blocking() -> bool {
    // Entering an executor fails if this thread is already inside `block_on`.
    futures::executor::enter().is_err()
}

impl SimDisk {
    /// Waits as long as a sync takes, stalls included. `path` is the file or the directory.
    async fn wait_for_device(&self, path: &Path) {
        self.state().counters.begun_syncs += 1;
        let latency = self.state().sync_latency();
        self.wait(latency, |state| state.is_sync_stalled(path)).await;
    }

    /// Waits for `latency`, and then until the disk is neither stalled nor frozen.
    async fn wait(&self, latency: Duration, is_stalled: impl Fn(&DiskState) -> bool) {
        // Simulated time can't pass while the only thread is blocked.
        if is_caller_blocking() {
            return self.report_blocking();
        }
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }

        loop {
            let stall_ended = {
                let state = self.state();
                if !is_stalled(&state) && !state.is_frozen() {
                    return;
                }
                state.stall_ended.clone().notified_owned()
            };
            stall_ended.await;
        }
    }

    /// Performs an operation instantly, unless the disk is frozen.
    fn call<'a, T: Send>(
        &'a self,
        work: impl FnOnce() -> io::Result<T> + Send + 'a,
    ) -> DiskFuture<'a, T> {
        self.slow_call(Duration::ZERO, work)
    }

    /// Performs a disk operation that takes `latency`. In production it would run on another
    /// thread, so other tasks may run both before it takes effect and before the caller receives
    /// the result.
    fn slow_call<'a, T: Send>(
        &'a self,
        latency: Duration,
        work: impl FnOnce() -> io::Result<T> + Send + 'a,
    ) -> DiskFuture<'a, T> {
        Box::pin(async move {
            self.yield_now().await;
            self.wait(latency, |_| false).await;
            let result = work();
            self.yield_now().await;
            result
        })
    }

    async fn yield_now(&self) {
        // A disk that takes no time must work without a runtime.
        let takes_time = !self.state().faults.sync_latency.end.is_zero();
        if takes_time && !is_caller_blocking() {
            detcd_env::yield_now().await;
        }
    }

    fn report_blocking(&self) {
        let hook = self.state().on_blocked.clone();
        if let Some(hook) = hook {
            hook();
        }
    }

    fn remove_now(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.count_operation(Operation::Remove, path)?;
        let file = state.tree.cached.files.get(path).cloned().ok_or_else(|| not_found(path))?;
        let removal = NameChange::Remove(path.to_path_buf(), file);
        state.change_names(Syscall::Unlink, path, |tree| tree.change(removal))
    }

    /// Opens a handle for the current process. The disk tracks it, because an open file takes space
    /// even after its removal.
    fn handle(&self, state: &mut DiskState, path: &Path, file: FileRef) -> Arc<dyn File> {
        let token = Arc::new(());
        state.opened.retain(OpenedFile::is_open);
        state.opened.push(OpenedFile { token: Arc::downgrade(&token), file: file.clone() });

        Arc::new(SimFile {
            disk: self.clone(),
            path: path.to_path_buf(),
            file,
            process: state.process,
            blocks: Mutex::new(None),
            _open: token,
        })
    }

    /// Locks the state on behalf of `process`. Fails if that process has died.
    fn state_of(&self, process: u64) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.state();
        if state.process != process { Err(machine_down()) } else { Ok(state) }
    }
}

impl Disk for SimDisk {
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        let latency = self.state().faults.metadata_latency;
        self.slow_call(latency, move || {
            let mut state = self.state();
            state.count_operation(Operation::Create, path)?;
            state.check_call(Syscall::Open, path)?;

            let names = &state.tree.cached;
            if names.files.contains_key(path) || names.dirs.contains(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            if let Some(dir) = path.parent()
                && !names.dirs.contains(dir)
            {
                return Err(not_found(dir));
            }

            state.reserve_name()?;
            let file = FileRef::default();
            let creation = NameChange::Create(path.to_path_buf(), file.clone());
            state.change_names(Syscall::Create, path, |tree| tree.change(creation))?;
            Ok(self.handle(&mut state, path, file))
        })
    }

    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        self.call(move || {
            let mut state = self.state();
            if state.crashed {
                return Err(machine_down());
            }
            state.check_call(Syscall::Open, path)?;
            let file = state.tree.cached.files.get(path).cloned().ok_or_else(|| not_found(path))?;
            Ok(self.handle(&mut state, path, file))
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        let latency = self.state().faults.metadata_latency;
        self.slow_call(latency, move || {
            let mut state = self.state();
            state.count_operation(Operation::Rename, to)?;
            state.reserve_name()?;
            if state.tree.cached.dirs.contains(from) {
                return state.change_names(Syscall::Rename, to, |tree| tree.rename_dir(from, to));
            }

            let file = state.tree.cached.files.get(from).cloned().ok_or_else(|| not_found(from))?;
            let rename = NameChange::Rename(from.to_path_buf(), to.to_path_buf(), file);
            state.change_names(Syscall::Rename, to, |tree| tree.change(rename))
        })
    }

    fn hard_link<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        self.call(move || {
            let mut state = self.state();
            state.count_operation(Operation::Create, to)?;
            if state.tree.cached.files.contains_key(to) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }

            state.reserve_name()?;
            let file = state.tree.cached.files.get(from).cloned().ok_or_else(|| not_found(from))?;
            let link = NameChange::Create(to.to_path_buf(), file);
            state.change_names(Syscall::Create, to, |tree| tree.change(link))
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.call(move || self.remove_now(path))
    }

    fn remove_later(&self, path: &Path) {
        let exists = self.state().tree.cached.files.contains_key(path);
        if exists {
            self.remove_now(path).ok();
        }
    }

    fn remove_large<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.call(move || {
            let file = self.state().tree.cached.files.get(path).cloned();
            self.remove_now(path)?;

            // The file is unlinked immediately, but its space is freed later.
            let mut state = self.state();
            if let Some(file) = file
                && !state.faults.reclaim_delay.is_zero()
            {
                let now = Instant::now();
                let freed_at = now + state.faults.reclaim_delay;
                state.freed_later.retain(|removed| now < removed.freed_at);
                state.freed_later.push(RemovedFile { bytes: file.get().cached.len(), freed_at });
            }
            Ok(())
        })
    }

    fn await_freed<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, ()> {
        Box::pin(async move {
            let until = self.state().freed_later.iter().map(|removed| removed.freed_at).max();
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            self.wait(left.unwrap_or_default(), |_| false).await;
            Ok(())
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        self.call(move || {
            let mut state = self.state();
            if state.crashed {
                return Err(machine_down());
            }
            state.check_call(Syscall::Open, dir)?;
            let names = &state.tree.cached;
            if !names.dirs.contains(dir) {
                return Err(not_found(dir));
            }

            let paths = names.files.keys().chain(&names.dirs);
            let mut found: Vec<String> = paths
                .filter(|path| path.parent() == Some(dir))
                .filter_map(|path| path.file_name())
                .map(|name| name.to_string_lossy().into_owned())
                .collect();
            found.sort();
            Ok(found)
        })
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        self.call(move || {
            let mut state = self.state();
            let mut above: Vec<&Path> = dir.ancestors().collect();
            above.reverse();
            for dir in above {
                if !dir.as_os_str().is_empty() && !state.tree.cached.dirs.contains(dir) {
                    state.count_operation(Operation::MakeDir, dir)?;
                    let creation = NameChange::MakeDir(dir.to_path_buf());
                    state.change_names(Syscall::Create, dir, |tree| tree.change(creation))?;
                }
            }
            Ok(())
        })
    }

    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        self.call(move || {
            let state = self.state();
            if state.crashed {
                return Err(machine_down());
            }
            let names = &state.tree.cached;
            Ok(names.files.contains_key(path) || names.dirs.contains(path))
        })
    }

    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()> {
        let dir = dir.to_path_buf();
        Box::pin(async move {
            let (process, seq) = {
                let mut state = self.state();
                state.count_operation(Operation::SyncDirBegin, &dir)?;
                if !state.tree.cached.dirs.contains(&dir) {
                    return Err(not_found(&dir));
                }
                state.counters.dir_syncs += 1;
                (state.process, state.tree.seq())
            };

            self.wait_for_device(&dir).await;

            // Only the changes from before the sync began become durable.
            let mut state = self.state_of(process)?;
            if state.crashed {
                return Err(machine_down());
            }
            let state = &mut *state;
            if let Err(errno) = state.check_call(Syscall::DirectoryFsync, &dir) {
                state.tree.persist_some(&dir, seq, &mut state.rng);
                return Err(errno.into());
            }
            state.tree.persist(&dir, seq);
            state.count_operation(Operation::SyncDirEnd, &dir)
        })
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        self.call(move || {
            let mut state = self.state();
            if state.crashed {
                return Err(machine_down());
            }
            if state.locks.contains_key(path) {
                return Err(io::ErrorKind::WouldBlock.into());
            }

            state.next_lock += 1;
            let number = state.next_lock;
            state.locks.insert(path.to_path_buf(), number);
            Ok(Box::new(SimLock { disk: self.clone(), path: path.to_path_buf(), number }) as _)
        })
    }

    fn free_bytes<'a>(&'a self, _dir: &'a Path) -> DiskFuture<'a, u64> {
        self.call(move || Ok(self.state().free_bytes()))
    }
}

/// A file lock, which is released on drop. `number` tells it from later locks on the same path.
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    number: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // A killed process's lock may have been acquired by its successor.
        if state.locks.get(&self.path) == Some(&self.number) {
            state.locks.remove(&self.path);
        }
    }
}

/// An open file. It stops working once `process`, which opened it, has died.
struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    file: FileRef,
    process: u64,
    /// Pads appends to whole blocks. It is created at the first such append.
    blocks: Mutex<Option<BlockAligner>>,
    /// Tells the disk that the file is still open.
    _open: Arc<()>,
}

impl SimFile {
    /// Locks the disk's state. Fails if this handle's process has died, or an armed crash has
    /// fired.
    fn state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.state_of(self.process)?;
        if state.crashed { Err(machine_down()) } else { Ok(state) }
    }

    /// Applies a change that reaches up to byte `end`, unless a fault or a full disk prevents it.
    fn change(&self, operation: Operation, end: u64, change: Change) -> io::Result<()> {
        let mut state = self.state()?;
        state.count_operation(operation, &self.path)?;
        state.check_call(Syscall::Write, &self.path)?;

        let per_mille = state.faults.write_error_per_mille;
        if state.rng.chance(per_mille) {
            state.counters.failed_writes += 1;
            return Err(device_error());
        }

        // Copy-on-write needs space for all written bytes. Otherwise only growth needs space.
        let len = self.file.get().cached.len();
        match &change {
            Change::Data { offset, bytes } if state.faults.copy_on_write => {
                // A write past the end also needs space for the gap before it.
                if let Err(full) = state.reserve(end - len.min(*offset)) {
                    self.overwrite_what_fits(&state, *offset, bytes);
                    return Err(full);
                }
            }
            Change::Data { .. } | Change::Length(_) => state.reserve(end.saturating_sub(len))?,
        }

        if let Change::Data { bytes, .. } = &change {
            state.counters.writes += 1;
            state.counters.written_bytes += bytes.len() as u64;
        }
        self.file.get().change(change);
        Ok(())
    }

    fn write_now(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let end = offset + data.len() as u64;
        let change = Change::Data { offset, bytes: data.to_vec() };
        self.change(Operation::Write, end, change)
    }

    /// Performs a short write of the whole sectors that still fit, without growing the file.
    fn overwrite_what_fits(&self, state: &DiskState, offset: u64, bytes: &[u8]) {
        let sector_bytes = state.faults.sector_bytes;
        let space_ends_at = (offset + state.free_bytes()) / sector_bytes * sector_bytes;

        let mut inode = self.file.get();
        let fitting_bytes = space_ends_at.min(inode.cached.len()).saturating_sub(offset);
        let bytes = bytes[..bytes.len().min(fitting_bytes as usize)].to_vec();
        inode.change(Change::Data { offset, bytes });
    }

    /// Fills `buf` without taking time. Fails for a read fault, or at the end of the file.
    fn copy_out(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        // Reads still succeed after an armed crash. The simulator is about to kill the process, and
        // a read error would make it exit by itself first.
        let mut state = self.disk.state_of(self.process)?;
        state.check_call(Syscall::Read, &self.path)?;
        let per_mille = state.faults.read_error_per_mille;
        let is_temporary = state.rng.chance(per_mille)
            || state.faults.failing_reads.contains(&state.counters.reads);
        state.counters.reads += 1;
        state.counters.temporary_read_errors += u64::from(is_temporary);
        if is_temporary || self.file.get().is_unreadable(offset, buf.len() as u64) {
            state.counters.failed_reads += 1;
            return Err(device_error());
        }

        if self.file.get().cached.read(offset, buf) {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    /// Appends to a log in whole blocks, as the server does on a real disk. Returns false if the
    /// caller has to make an ordinary write instead.
    fn append_whole_blocks(&self, offset: u64, data: &[u8]) -> io::Result<bool> {
        if !self.state()?.faults.writes_whole_blocks {
            return Ok(false);
        }

        let mut blocks = self.blocks.lock();
        let blocks = blocks.get_or_insert_with(|| BlockAligner::new(self.file.get().cached.len()));
        blocks.append(
            (offset, data),
            |at, bytes| self.read_for_write(at, bytes),
            |at, bytes| self.write_now(at, bytes),
        )
    }

    /// Reads the old part of a block that is about to be rewritten. If that fails, as it does in a
    /// bad sector, the write has failed too.
    fn read_for_write(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let result = self.copy_out(offset, buf);
        let mut state = self.state()?;
        if result.is_err() {
            state.counters.failed_writes += 1;
        }
        result
    }

    /// Syncs the changes that were made before this call. A failed sync stores only some of them.
    async fn make_durable(&self) -> io::Result<()> {
        let seq = {
            let mut state = self.state()?;
            state.count_operation(Operation::SyncBegin, &self.path)?;
            self.file.get().last_change
        };

        self.disk.wait_for_device(&self.path).await;

        let mut state = self.state()?;
        let state = &mut *state;
        let mut inode = self.file.get();
        let sector_bytes = state.faults.sector_bytes;
        let result = if state.rng.chance(state.faults.sync_error_per_mille) {
            state.counters.failed_syncs += 1;
            Err(Errno::Eio)
        } else {
            state.check_call(Syscall::Fsync, &self.path)
        };
        if let Err(errno) = result {
            inode.persist_some(seq, sector_bytes, &mut state.rng);
            return Err(errno.into());
        }

        if state.rng.chance(state.faults.misdirect_per_mille) {
            state.counters.misdirected += 1;
            inode.persist_misdirected(seq, sector_bytes, &mut state.rng);
        } else {
            inode.persist(seq);
        }
        state.counters.syncs += 1;
        drop(inode);
        state.count_operation(Operation::SyncEnd, &self.path)
    }
}

impl File for SimFile {
    fn len(&self) -> DiskFuture<'_, u64> {
        self.disk.call(move || {
            let _state = self.state()?;
            Ok(self.file.get().cached.len())
        })
    }

    fn is_detached_from(&self, path: &Path) -> BoxFuture<'_, bool> {
        let path = path.to_path_buf();
        let is_detached =
            self.disk.call(move || Ok(!self.state()?.tree.cached.refers_to(&path, &self.file)));
        Box::pin(async { is_detached.await.unwrap_or(false) })
    }

    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if self.disk.state().read_latency().is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.copy_out(offset, buf)
    }

    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        Box::pin(async move {
            let latency = self.disk.state().read_latency();
            if let Some(latency) = latency {
                self.disk.wait(latency, DiskState::is_read_stalled).await;
            }
            let mut bytes = vec![0; length];
            self.copy_out(offset, &mut bytes)?;
            Ok(bytes.into())
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.disk.call(move || self.write_now(offset, &data))
    }

    fn allocate(&self, len: u64) -> DiskFuture<'_, ()> {
        self.disk.call(move || {
            let longer = self.file.get().cached.len().max(len);
            self.change(Operation::Allocate, longer, Change::Length(longer))
        })
    }

    fn set_len(&self, len: u64) -> DiskFuture<'_, ()> {
        self.disk.call(move || self.change(Operation::SetLength, len, Change::Length(len)))
    }

    fn sync(&self) -> DiskFuture<'_, ()> {
        Box::pin(self.make_durable())
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        Box::pin(async move {
            // This waits only if the disk is frozen.
            self.disk.wait(Duration::ZERO, |_| false).await;
            if !self.append_whole_blocks(offset, &data)? {
                self.write_now(offset, &data)?;
            }
            drop(data);
            self.make_durable().await
        })
    }
}
