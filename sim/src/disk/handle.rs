//! A simulated disk as a server sees it.

use crate::disk::faults::Operation;
use crate::disk::filesystem::{Change, FileRef, NameChange};
use crate::disk::{SimDisk, State, broken, dead};
use bytes::Bytes;
use detcd_env::{Disk, File, WholeBlocks};
use futures::future::BoxFuture;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

impl SimDisk {
    /// Waits as long as a sync takes, stalls included.
    async fn wait_for_device(&self) {
        let latency = self.state().sync_latency();
        self.wait(latency, |state| state.stalled_until).await;
    }

    async fn wait(&self, latency: Duration, stalled_until: impl Fn(&State) -> Option<Instant>) {
        let mut until = if latency.is_zero() { None } else { Some(Instant::now() + latency) };
        loop {
            until = until.max(stalled_until(&self.state()));
            let Some(at) = until else { return };
            let left = at.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Makes the process stand still for `latency` after its earlier waits, and at least until
    /// `stalled_until`.
    fn block_process(&self, latency: Duration, stalled_until: Option<Instant>) {
        let mut state = self.state();
        let begin = state.held_until.max(Some(Instant::now())).expect("now is a moment");
        let until = (begin + latency).max(stalled_until.unwrap_or(begin));
        state.held_until = Some(until);
        let hook = state.on_hold.clone();
        drop(state);
        if let Some(hook) = hook {
            hook(until);
        }
    }

    /// Lets the time pass that creating or renaming a file takes.
    fn take_naming_time(&self) {
        let naming = self.state().faults.naming;
        if !naming.is_zero() {
            self.block_process(naming, None);
        }
    }

    fn handle(&self, state: &mut State, path: &Path, file: FileRef) -> Arc<dyn File> {
        let _open = Arc::new(());
        state.opened.retain(|(handle, _)| handle.strong_count() > 0);
        state.opened.push((Arc::downgrade(&_open), file.clone()));
        let (disk, path, process) = (self.clone(), path.to_path_buf(), state.process);
        Arc::new(SimFile { disk, path, file, process, blocks: Mutex::new(None), _open })
    }

    /// The state of the disk after a wait, for the process that began to wait.
    fn state_of(&self, process: u64) -> io::Result<MutexGuard<'_, State>> {
        let state = self.state();
        if state.process != process { Err(dead()) } else { Ok(state) }
    }
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.take_naming_time();
        let mut state = self.state();
        state.step(Operation::Create, path)?;
        let names = &state.tree.cached;
        if names.files.contains_key(path) || names.dirs.contains(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        match path.parent() {
            Some(dir) if !names.dirs.contains(dir) => return Err(not_found(dir)),
            Some(_) | None => {}
        }
        state.reserve_name()?;
        let file = FileRef::default();
        state.tree.change(NameChange::Create(path.to_path_buf(), file.clone()));
        Ok(self.handle(&mut state, path, file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut state = self.state();
        if state.crashed {
            return Err(dead());
        }
        let file = state.tree.cached.files.get(path).cloned().ok_or_else(|| not_found(path))?;
        Ok(self.handle(&mut state, path, file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.take_naming_time();
        let mut state = self.state();
        state.step(Operation::Rename, to)?;
        state.reserve_name()?;
        let file = state.tree.cached.files.get(from).cloned().ok_or_else(|| not_found(from))?;
        state.tree.change(NameChange::Rename(from.to_path_buf(), to.to_path_buf(), file));
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.step(Operation::Create, to)?;
        if state.tree.cached.files.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }

        state.reserve_name()?;
        let file = state.tree.cached.files.get(from).cloned().ok_or_else(|| not_found(from))?;
        state.tree.change(NameChange::Create(to.to_path_buf(), file));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.step(Operation::Remove, path)?;
        let file = state.tree.cached.files.get(path).cloned().ok_or_else(|| not_found(path))?;
        state.tree.change(NameChange::Remove(path.to_path_buf(), file));
        Ok(())
    }

    fn remove_long<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let file = self.state().tree.cached.files.get(path).cloned();
            self.remove(path)?;
            let mut state = self.state();
            if let Some(file) = file.filter(|_| !state.faults.freeing.is_zero()) {
                let (now, freeing) = (Instant::now(), state.faults.freeing);
                state.freed_later.retain(|(_, until)| now < *until);
                state.freed_later.push((file.get().cached.len(), now + freeing));
            }
            Ok(())
        })
    }

    fn await_freed<'a>(&'a self, _dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let until = self.state().freed_later.iter().map(|(_, until)| *until).max();
            self.wait(Duration::ZERO, |_| until).await;
            Ok(())
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let state = self.state();
        if state.crashed {
            return Err(dead());
        }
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
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        let mut above: Vec<&Path> = dir.ancestors().collect();
        above.reverse();
        for dir in above {
            if !dir.as_os_str().is_empty() && !state.tree.cached.dirs.contains(dir) {
                state.step(Operation::MakeDir, dir)?;
                state.tree.change(NameChange::MakeDir(dir.to_path_buf()));
            }
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state();
        if state.crashed {
            return Err(dead());
        }
        let names = &state.tree.cached;
        Ok(names.files.contains_key(path) || names.dirs.contains(path))
    }

    fn sync_dir(&self, dir: &Path) -> BoxFuture<'_, io::Result<()>> {
        let dir = dir.to_path_buf();
        Box::pin(async move {
            let (process, seq) = {
                let mut state = self.state();
                state.step(Operation::SyncDirBegin, &dir)?;
                if !state.tree.cached.dirs.contains(&dir) {
                    return Err(not_found(&dir));
                }
                state.counters.dir_syncs += 1;
                (state.process, state.tree.seq())
            };
            self.wait_for_device().await;
            let mut state = self.state_of(process)?;
            if state.crashed {
                return Err(dead());
            }
            state.tree.persist(&dir, seq);
            state.step(Operation::SyncDirEnd, &dir)
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut state = self.state();
        if state.crashed {
            return Err(dead());
        }
        if state.locks.contains_key(path) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.next_lock += 1;
        let number = state.next_lock;
        state.locks.insert(path.to_path_buf(), number);
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_path_buf(), number }))
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        Ok(self.state().free_bytes())
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    number: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        // The lock of a process that was killed may belong to its successor by now.
        if state.locks.get(&self.path) == Some(&self.number) {
            state.locks.remove(&self.path);
        }
    }
}

struct SimFile {
    disk: SimDisk,
    path: PathBuf,
    file: FileRef,
    process: u64,
    blocks: Mutex<Option<WholeBlocks>>,
    /// Tells the disk that the file is still open.
    _open: Arc<()>,
}

impl SimFile {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state_of(self.process)?;
        if state.crashed { Err(dead()) } else { Ok(state) }
    }

    fn change(&self, operation: Operation, end: u64, change: Change) -> io::Result<()> {
        let mut state = self.state()?;
        state.step(operation, &self.path)?;
        let per_mille = state.faults.write_error_per_mille;
        if state.rng.chance(per_mille) {
            state.counters.failed_writes += 1;
            return Err(broken());
        }
        let len = self.file.get().cached.len();
        match &change {
            Change::Data { offset, bytes } if state.faults.copies_on_write => {
                if let Err(full) = state.reserve(end - len.min(*offset)) {
                    let (free, sector) = (state.free_bytes(), state.faults.sector_bytes);
                    let fits = ((offset + free) / sector * sector).min(len).saturating_sub(*offset);
                    let bytes = bytes[..bytes.len().min(fits as usize)].to_vec();
                    self.file.get().change(Change::Data { offset: *offset, bytes });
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

    fn copy_out(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        // This also works on a machine that an armed crash has stopped. The process is about to be
        // killed, so its reads have no effect, but an error would end it in another way.
        let mut state = self.disk.state_of(self.process)?;
        let per_mille = state.faults.read_error_per_mille;
        if state.rng.chance(per_mille) || self.file.get().is_unreadable(offset, buf.len() as u64) {
            state.counters.failed_reads += 1;
            return Err(broken());
        }
        if self.file.get().cached.read(offset, buf) {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
        }
    }

    /// Appends to a log as a real disk does. Returns false if it takes an ordinary write.
    fn append_whole_blocks(&self, offset: u64, data: &[u8]) -> io::Result<bool> {
        if !self.state()?.faults.writes_whole_blocks {
            return Ok(false);
        }
        let mut blocks = self.blocks.lock().expect("no holder of this lock panics");
        let blocks = blocks.get_or_insert_with(|| WholeBlocks::new(self.file.get().cached.len()));
        // A part of a bad sector can't be written, on any path.
        let read = |at, bytes: &mut [u8]| {
            let read = self.copy_out(at, bytes);
            self.state()?.counters.failed_writes += u64::from(read.is_err());
            read
        };
        blocks.append((offset, data), read, |at, bytes| self.write_at(at, bytes))
    }

    async fn make_durable(&self) -> io::Result<()> {
        let seq = {
            let mut state = self.state()?;
            state.step(Operation::SyncBegin, &self.path)?;
            self.file.get().next_change
        };
        self.disk.wait_for_device().await;
        let mut state = self.state()?;
        let state = &mut *state;
        let mut inode = self.file.get();
        let sector = state.faults.sector_bytes;
        if state.rng.chance(state.faults.sync_error_per_mille) {
            state.counters.failed_syncs += 1;
            inode.persist_some(seq, sector, &mut state.rng);
            return Err(broken());
        }
        if state.rng.chance(state.faults.misdirect_per_mille) {
            state.counters.misdirected += 1;
            inode.persist_misdirected(seq, sector, &mut state.rng);
        } else {
            inode.persist(seq);
        }
        state.counters.syncs += 1;
        drop(inode);
        state.step(Operation::SyncEnd, &self.path)
    }
}

impl File for SimFile {
    fn len(&self) -> io::Result<u64> {
        let _state = self.state()?;
        Ok(self.file.get().cached.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        let latency = self.disk.state().read_latency();
        if let Some(latency) = latency {
            let State { stalled_until, reads_stalled_until, .. } = *self.disk.state();
            self.disk.block_process(latency, stalled_until.max(reads_stalled_until));
        }
        self.copy_out(offset, buf)
    }

    fn read_at_now(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        if self.disk.state().read_latency().is_some() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.copy_out(offset, buf)
    }

    fn read(&self, offset: u64, length: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        Box::pin(async move {
            let latency = self.disk.state().read_latency();
            if let Some(latency) = latency {
                let stalled = |state: &State| state.stalled_until.max(state.reads_stalled_until);
                self.disk.wait(latency, stalled).await;
            }
            let mut bytes = vec![0; length];
            self.copy_out(offset, &mut bytes)?;
            Ok(bytes.into())
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { self.write_at(offset, &data) })
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let end = offset + data.len() as u64;
        let change = Change::Data { offset, bytes: data.to_vec() };
        self.change(Operation::Write, end, change)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let longer = self.len()?.max(len);
        self.change(Operation::Allocate, longer, Change::Length(longer))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Operation::SetLength, len, Change::Length(len))
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.make_durable())
    }

    fn write_and_sync(&self, offset: u64, data: Bytes) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            if !self.append_whole_blocks(offset, &data)? {
                self.write_at(offset, &data)?;
            }
            drop(data);
            self.make_durable().await
        })
    }
}
