//! A text file to which lines are appended by a thread of its own, so that a slow disk delays
//! nobody.
//!
//! The file may be renamed or removed at any time, for example by `logrotate`. The next lines then
//! go into a new one under the old name.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

/// The most lines that wait for the disk, and the most bytes of them. Further ones are lost.
const QUEUE_LINES: usize = 16_384;
const QUEUE_BYTES: usize = 16 << 20;
/// The bytes that are written at once, if so many wait.
const BATCH_BYTES: usize = 256 << 10;
/// How long the writer of a log waits for a line. It is well below a heartbeat.
const LOG_LINE_TIMEOUT: Duration = Duration::from_millis(20);

enum Job {
    Line(String),
    /// Tell when all lines before this are written.
    Finish(SyncSender<()>),
}

/// Appends lines on a thread of its own. If its bounded queue is full, lines are lost.
pub struct LineFile {
    jobs: SyncSender<Job>,
    /// Bytes of the lines that wait.
    waiting: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    /// The last line of a log took too long.
    is_stalled: AtomicBool,
}

impl LineFile {
    /// Opens the file, or makes it, readable by its owner only. `tell_lost` makes the line that
    /// says how many were lost.
    pub fn open(path: &Path, tell_lost: fn(u64) -> String) -> io::Result<LineFile> {
        LineFile::start(Some(path.to_path_buf()), append_to(path)?, tell_lost)
    }

    /// Writes to the standard error of this process.
    pub fn stderr(tell_lost: fn(u64) -> String) -> io::Result<LineFile> {
        LineFile::start(None, io::stderr().as_fd().try_clone_to_owned()?.into(), tell_lost)
    }

    fn start(path: Option<PathBuf>, file: File, tell_lost: fn(u64) -> String) -> io::Result<Self> {
        let (jobs, inbox) = sync_channel(QUEUE_LINES);
        let (lost, waiting) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicUsize::new(0)));
        let (counted, read) = (lost.clone(), waiting.clone());
        let output = Output {
            path,
            file,
            waiting: read,
            lost: counted,
            reported: 0,
            torn: false,
            tell_lost,
        };
        thread::Builder::new().name("lines".to_string()).spawn(move || output.write(&inbox))?;
        Ok(LineFile { jobs, waiting, lost, is_stalled: AtomicBool::new(false) })
    }

    /// Queues a line, without the character that ends it.
    pub fn write(&self, line: String) {
        let bytes = line.len();
        let before = self.waiting.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > QUEUE_BYTES || self.jobs.try_send(Job::Line(line)).is_err() {
            self.waiting.fetch_sub(bytes, Ordering::Relaxed);
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// How many lines were lost since the file was opened, because the disk was too slow or full.
    pub fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits until all lines are written, but not longer than `limit`. Returns whether they are.
    pub fn finish(&self, limit: Duration) -> bool {
        let (done, finished) = sync_channel(1);
        self.jobs.try_send(Job::Finish(done)).is_ok() && finished.recv_timeout(limit).is_ok()
    }
}

/// The output of a log, which never fails. Each call takes one whole line.
impl Write for &LineFile {
    /// Waits a moment for the line, so that it is there if the process dies next. While earlier
    /// lines are stuck, it does not wait at all.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_stuck =
            self.is_stalled.load(Ordering::Relaxed) && self.waiting.load(Ordering::Relaxed) > 0;
        LineFile::write(self, String::from_utf8_lossy(line).trim_end().to_string());
        if !is_stuck {
            self.is_stalled.store(!self.finish(LOG_LINE_TIMEOUT), Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The part that the thread owns.
struct Output {
    /// `None` for the standard error.
    path: Option<PathBuf>,
    file: File,
    waiting: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    /// How many lost lines the file tells of.
    reported: u64,
    /// The last write failed, perhaps in the middle of a line.
    torn: bool,
    tell_lost: fn(u64) -> String,
}

impl Output {
    fn write(mut self, jobs: &Receiver<Job>) {
        while let Ok(first) = jobs.recv() {
            let (mut text, mut lines, mut waiting) = (String::new(), 0, Vec::new());
            for job in std::iter::once(first).chain(jobs.try_iter()) {
                match job {
                    Job::Line(line) => {
                        text.push_str(&line);
                        text.push('\n');
                        lines += 1;
                    }
                    Job::Finish(done) => waiting.push(done),
                }
                if text.len() >= BATCH_BYTES || !waiting.is_empty() {
                    break;
                }
            }
            if let Err(error) = self.append(&text) {
                if !std::mem::replace(&mut self.torn, true)
                    && let Some(path) = &self.path
                {
                    tracing::error!(%error, path = %path.display(), "lines are lost");
                }
                self.lost.fetch_add(lines, Ordering::Relaxed);
            }
            self.waiting.fetch_sub(text.len() - lines as usize, Ordering::Relaxed);
            // A receiver that is gone has waited long enough.
            for done in waiting {
                let _gone = done.try_send(());
            }
        }
    }

    fn append(&mut self, text: &str) -> io::Result<()> {
        if let Some(path) = self.path.as_ref().filter(|path| self.torn || !is_at(&self.file, path))
        {
            self.file = append_to(path)?;
        }
        let file = &mut self.file;
        let lost = self.lost.load(Ordering::Relaxed);
        let mut before = String::new();
        if self.torn {
            before.push('\n');
        }
        if lost > self.reported {
            before.push_str(&(self.tell_lost)(lost - self.reported));
            before.push('\n');
        }
        file.write_all(before.as_bytes())?;
        (self.reported, self.torn) = (lost, false);
        file.write_all(text.as_bytes())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600);
    // Opening a pipe waits for a reader; this fails instead. Writes are meant to wait, though.
    let _probe = options.clone().custom_flags(libc::O_NONBLOCK).open(path).map_err(|error| {
        let has_no_reader = error.raw_os_error() == Some(libc::ENXIO);
        if has_no_reader { io::Error::other(format!("nobody reads it: {error}")) } else { error }
    })?;
    options.open(path)
}

/// Whether the file still has this name.
fn is_at(file: &File, path: &Path) -> bool {
    let id = |data: fs::Metadata| (data.dev(), data.ino());
    let (open, named) = (file.metadata().map(id), fs::metadata(path).map(id));
    open.is_ok_and(|open| named.is_ok_and(|named| named == open))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_more_bytes_than_may_wait_is_lost_and_counted() {
        let dir = std::env::temp_dir().join(format!("detcd-long-lines-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a place for temporary files");
        let path = dir.join("log");
        let lines = LineFile::open(&path, |lost| format!("{lost} lost")).expect("it can be made");
        lines.write("x".repeat(QUEUE_BYTES + 1));
        assert_eq!(lines.lost(), 1);
        lines.write("after".into());
        lines.finish(Duration::from_secs(60));
        assert_eq!(fs::read_to_string(&path).expect("it is there"), "1 lost\nafter\n");
        fs::remove_dir_all(&dir).expect("it is ours");
    }

    #[test]
    fn a_file_that_was_renamed_is_made_again() {
        let dir = std::env::temp_dir().join(format!("detcd-lines-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("a place for temporary files");
        let (path, old) = (dir.join("log"), dir.join("log.1"));
        let lines = LineFile::open(&path, |lost| format!("{lost} lost")).expect("it can be made");
        let limit = Duration::from_secs(60);
        lines.write("one".into());
        lines.finish(limit);
        fs::rename(&path, &old).expect("it is there");
        lines.write("two".into());
        lines.finish(limit);
        // A directory in its place can't be written.
        fs::remove_file(&path).expect("it is there");
        fs::create_dir(&path).expect("the name is free");
        lines.write("three".into());
        lines.finish(limit);
        assert_eq!(lines.lost(), 1);
        fs::remove_dir(&path).expect("it is empty");
        lines.write("four".into());
        lines.finish(limit);
        assert_eq!(fs::read_to_string(&old).expect("renamed"), "one\n");
        assert_eq!(fs::read_to_string(&path).expect("made again"), "\n1 lost\nfour\n");
        fs::remove_dir_all(&dir).expect("it is ours");
    }
}
