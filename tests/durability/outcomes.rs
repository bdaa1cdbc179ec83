//! Tests each cell of the table "Disk errors" in `docs/internals/storage-format.md`, on a member
//! that runs.

use bytes::Bytes;
use detcd_env::recorder::NoRecorder;
use detcd_env::{Disk, DiskFuture, Env, File, MemDisk, RealClock, SystemSecrets};
use detcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_server::{Caller, CheckpointOptions, Handle, Server, ServerConfig, StopReason};
use futures::future::join_all;
use harness::eventually_async;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The errors of the columns: ENOSPC, EMFILE, ENOENT and EIO.
const ERRORS: [i32; 4] = [28, 24, 2, 5];
const LIMIT: Duration = Duration::from_secs(120);

/// For each row, the operations that it stands for, each with a part of its path.
const ROWS: [(&str, &[(&str, &str)]); 16] = [
    ("WAL: create a segment", &[("create", ".wal")]),
    (
        "WAL: allocate, write or sync it",
        &[("allocate", ".wal"), ("write", ".wal"), ("sync", ".wal")],
    ),
    ("WAL: rename it", &[("rename", ".wal")]),
    ("WAL: sync its name", &[("sync_dir", "/wal")]),
    ("WAL: append a batch", &[("append", ".wal")]),
    ("WAL: remove a segment", &[("remove_long", ".wal")]),
    ("checkpoint: create a file", &[("create", "runs/"), ("create", ".manifest")]),
    ("checkpoint: write or sync it", &[("write", "runs/"), ("sync", "runs/"), ("append", "runs/")]),
    ("checkpoint: rename it", &[("rename", "runs/"), ("rename", ".manifest")]),
    ("checkpoint: sync the directory", &[("sync_dir", "/runs")]),
    (
        "checkpoint: open or read a file",
        &[("open", "runs/"), ("read", ".run"), ("read", ".manifest")],
    ),
    ("checkpoint: list the directory", &[("list", "/runs")]),
    ("checkpoint: remove a file", &[("remove_long", ".run"), ("remove_long", ".manifest")]),
    ("hint file: anything", &[("create", "hints"), ("write", "hints"), ("remove_long", "hints")]),
    ("reserve: create it", &[("create", "reserve"), ("allocate", "reserve")]),
    ("ask for the free space", &[("free_bytes", "/")]),
];

/// An operation that fails, and how often it has.
#[derive(Default)]
struct Fault {
    failing: Mutex<Option<(&'static str, &'static str, i32)>>,
    hits: AtomicU64,
}

impl Fault {
    fn check(&self, operation: &str, path: &Path) -> io::Result<()> {
        let path = path.to_string_lossy();
        let path = if path.contains("outlines") { "hints" } else { &path };
        match *self.failing.lock().expect("nobody panics") {
            Some((failing, part, code)) if failing == operation && path.contains(part) => {
                self.hits.fetch_add(1, Ordering::Relaxed);
                Err(io::Error::from_raw_os_error(code))
            }
            _ => Ok(()),
        }
    }
}

/// A disk or a file with a `Fault`.
struct Faulty<T> {
    inner: T,
    fault: Arc<Fault>,
    path: PathBuf,
}

impl<T> Faulty<T> {
    fn file(&self, path: &Path, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(Faulty { inner, fault: self.fault.clone(), path: path.to_path_buf() })
    }

    fn unless<'a, R: 'a>(
        &self,
        (operation, path): (&str, &Path),
        work: impl FnOnce() -> DiskFuture<'a, R>,
    ) -> DiskFuture<'a, R> {
        match self.fault.check(operation, path) {
            Ok(()) => work(),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }
}

impl Disk for Faulty<MemDisk> {
    fn create<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move {
            self.fault.check("create", path)?;
            Ok(self.file(path, self.inner.create(path).await?))
        })
    }
    fn open<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Arc<dyn File>> {
        Box::pin(async move {
            self.fault.check("open", path)?;
            Ok(self.file(path, self.inner.open(path).await?))
        })
    }
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFuture<'a, ()> {
        self.unless(("rename", to), || self.inner.rename(from, to))
    }
    fn remove<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.inner.remove(path)
    }
    fn remove_later(&self, path: &Path) {
        self.inner.remove_later(path);
    }
    fn remove_long<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, ()> {
        self.unless(("remove_long", path), || self.inner.remove_long(path))
    }
    fn list<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, Vec<String>> {
        self.unless(("list", dir), || self.inner.list(dir))
    }
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, ()> {
        self.inner.create_dir_all(dir)
    }
    fn exists<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, bool> {
        self.inner.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> DiskFuture<'_, ()> {
        self.unless(("sync_dir", dir), || self.inner.sync_dir(dir))
    }
    fn lock<'a>(&'a self, path: &'a Path) -> DiskFuture<'a, Box<dyn Send + Sync>> {
        self.inner.lock(path)
    }
    fn free_bytes<'a>(&'a self, dir: &'a Path) -> DiskFuture<'a, u64> {
        self.unless(("free_bytes", dir), || self.inner.free_bytes(dir))
    }
}

impl File for Faulty<Arc<dyn File>> {
    fn len(&self) -> DiskFuture<'_, u64> {
        self.inner.len()
    }
    fn read_at_now(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.fault.check("read", &self.path).and_then(|()| self.inner.read_at_now(offset, buf))
    }
    fn read(&self, offset: u64, length: usize) -> DiskFuture<'_, Bytes> {
        self.unless(("read", &self.path), || self.inner.read(offset, length))
    }
    fn write(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.unless(("write", &self.path), || self.inner.write(offset, data))
    }
    fn allocate(&self, len: u64) -> DiskFuture<'_, ()> {
        self.unless(("allocate", &self.path), || self.inner.allocate(len))
    }
    fn set_len(&self, len: u64) -> DiskFuture<'_, ()> {
        self.inner.set_len(len)
    }
    fn sync(&self) -> DiskFuture<'_, ()> {
        self.unless(("sync", &self.path), || self.inner.sync())
    }
    fn write_and_sync(&self, offset: u64, data: Bytes) -> DiskFuture<'_, ()> {
        self.unless(("append", &self.path), || self.inner.write_and_sync(offset, data))
    }
}

async fn start(disk: &MemDisk, fault: &Arc<Fault>) -> Server {
    let checkpoints = CheckpointOptions { resident_bytes: 0, ..CheckpointOptions::default() };
    let config = ServerConfig {
        data_dir: "/m".into(),
        segment_bytes: 8 << 10,
        reserve_bytes: 1,
        reserve_bytes_min: 1,
        checkpoints,
        ..ServerConfig::default()
    };
    let disk = Faulty { inner: disk.clone(), fault: fault.clone(), path: PathBuf::new() };
    let env = Env {
        clock: Arc::new(RealClock::new()),
        disk: Arc::new(disk),
        seed: 1,
        secrets: Arc::new(SystemSecrets),
        recorder: Arc::new(NoRecorder),
    };
    let server = Server::start(config, env).await.expect("it starts");
    server.ready().await;
    server
}

fn value(number: u64) -> Bytes {
    (0..300)
        .flat_map(|at| (number + at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes())
        .collect()
}

/// Puts one key after the other, with checkpoints. Counts the puts whose checkpoint is done.
async fn work(server: Handle, done: Arc<AtomicU64>) {
    let caller = Caller::anonymous();
    loop {
        let number = done.load(Ordering::Relaxed);
        let (key, value) = (number.to_string().into(), value(number));
        let put = server.kv.put(&caller, PutRequest { key, value, ..Default::default() }).await;
        if server.maintenance.defragment(&caller).await.is_ok() && put.is_ok() {
            done.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn check(failing: (&'static str, &'static str, i32), outcome: &str) {
    let (disk, fault) = (MemDisk::new(), Arc::<Fault>::default());
    let server = start(&disk, &fault).await;
    let (handle, done) = (server.handle(), Arc::new(AtomicU64::new(0)));
    let what = |step| format!("{failing:?} should {outcome}: {step}");
    let reserve = Path::new("/m/member/reserve");
    eventually_async(LIMIT, &what("a reserve"), async || {
        disk.exists(reserve).await.expect("in memory")
    })
    .await;
    *fault.failing.lock().expect("nobody panics") = Some(failing);
    disk.remove(reserve).await.expect("it is there");
    let worker = tokio::spawn(work(handle.clone(), done.clone()));
    let is_stopped = || matches!(handle.lifecycle.stop_reason(), Some(StopReason::Disk(_)));
    let errors = || handle.maintenance.status(&Caller::anonymous()).expect("a status").errors;
    let is_shown = || match outcome {
        "stop" => is_stopped(),
        "refuse writes" => errors().iter().any(|error| error.contains("is full")),
        "retry" | "repair" | "ignore" => true,
        other => panic!("{other:?} is no outcome"),
    };
    eventually_async(LIMIT, &what("it shows"), async || {
        fault.hits.load(Ordering::Relaxed) > 0 && is_shown()
    })
    .await;
    if outcome != "ignore" {
        *fault.failing.lock().expect("nobody panics") = None;
    }
    let before = done.load(Ordering::Relaxed);
    let is_whole = || handle.internals.files.corruption.files() == 0;
    let goes_on = || done.load(Ordering::Relaxed) > before + 1 && is_whole();
    eventually_async(LIMIT, &what("it goes on"), async || goes_on() || is_stopped()).await;
    assert_eq!(is_stopped(), outcome == "stop", "{}", what("the end"));
    worker.abort();
    server.stop();

    let server = start(&disk, &Arc::default()).await;
    for number in 0..done.load(Ordering::Relaxed) {
        let range = RangeRequest { key: number.to_string().into(), ..Default::default() };
        let read = server.handle().kv.range(&Caller::anonymous(), range).await.expect("a read");
        assert_eq!(read.kvs[0].value, value(number), "{}", what("a value"));
    }
    server.stop();
}

#[tokio::test]
async fn every_error_has_the_outcome_that_the_table_names() {
    let page = include_str!("../../docs/internals/storage-format.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| operation | full")).skip(2);
    let rows: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();
    assert_eq!(rows.len(), ROWS.len(), "each row has a test");
    let mut checks = Vec::new();
    for (row, (name, operations)) in rows.into_iter().zip(ROWS) {
        let mut cells = row.split('|').map(str::trim).skip(1);
        assert_eq!(cells.next(), Some(name));
        for (outcome, code) in cells.zip(ERRORS).filter(|(outcome, _)| !outcome.is_empty()) {
            let check = |(operation, part): &(_, _)| check((*operation, *part, code), outcome);
            checks.extend(operations.iter().map(check));
        }
    }
    join_all(checks).await;
}
