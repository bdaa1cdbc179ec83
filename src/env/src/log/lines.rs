//! A bounded queue of log lines for one output.

use super::{Output, StreamOutput};
use crate::escape::printable;
use futures::executor::block_on;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// The capacity of the queue, in lines and in bytes. Further lines are dropped.
const QUEUE_LINES: usize = 16_384;
const QUEUE_BYTES: usize = 16 << 20;
/// The maximum batch size. Pipe writes up to this size are atomic, so they cannot interleave with
/// other writers' lines.
const BATCH_BYTES: usize = libc::PIPE_BUF;
/// How long startup waits for the output to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Log lines queued for an output. If it fails or falls behind, lines are dropped and counted.
pub struct Lines {
    /// The output's name, for error messages.
    name: String,
    format_lost: Box<dyn Fn(u64) -> String + Send + Sync>,
    /// Never held while calling the output.
    queue: Mutex<Queue>,
    queued: Notify,
    emptied: Condvar,
}

#[derive(Default)]
struct Queue {
    lines: VecDeque<String>,
    bytes: usize,
    /// The number of lines that have left the queue and are being written.
    writing: u64,
    lost: u64,
    must_reopen: bool,
}

/// A batch of lines that is written with a single call.
struct Batch {
    /// The newline-terminated lines.
    text: String,
    /// How many lines had been lost in total when the batch was taken.
    lost: u64,
}

impl Lines {
    /// Creates an empty queue. `format_lost` formats the notice of how many lines were dropped.
    pub fn new(
        name: &str,
        format_lost: impl Fn(u64) -> String + Send + Sync + 'static,
    ) -> Arc<Lines> {
        Arc::new(Lines {
            name: name.to_string(),
            format_lost: Box::new(format_lost),
            queue: Mutex::default(),
            queued: Notify::new(),
            emptied: Condvar::new(),
        })
    }

    /// Starts a thread that opens the output and writes the lines to it until the process ends.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned or the output cannot be opened. A full disk or a hung
    /// output is not an error, because it may be temporary.
    pub fn start(self: &Arc<Self>, mut output: impl Output + 'static) -> io::Result<()> {
        let lines = self.clone();
        let (sender, opened) = sync_channel(1);
        thread::Builder::new().name("lines".to_string()).spawn(move || {
            // The receiver is gone if opening took longer than the timeout.
            drop(sender.send(block_on(output.open())));
            block_on(lines.drain(output));
        })?;

        match opened.recv_timeout(OPEN_TIMEOUT) {
            Ok(Err(error)) if !is_disk_full(&error) => return Err(error),
            Ok(_) => {}
            Err(_) => tracing::warn!(
                output = self.name,
                "log output is blocked on open: it has no reader, or its file system is hung"
            ),
        }
        Ok(())
    }

    /// Writes lines to the output as they arrive. Never completes.
    pub async fn drain(&self, mut output: impl Output) {
        let mut lost_reported = 0;
        let mut is_failing = false;
        loop {
            if std::mem::take(&mut self.queue().must_reopen)
                && let Err(error) = output.open().await
            {
                tracing::error!(%error, output = self.name, "failed to reopen log output");
            }

            let Some(Batch { mut text, lost }) = self.take_batch() else {
                self.queued.notified().await;
                continue;
            };
            if lost > lost_reported {
                let notice = (self.format_lost)(lost - lost_reported) + "\n";
                text.insert_str(0, &notice);
            }

            // Log only the first in a series of errors, because the error message may itself be
            // sent to the failing output.
            let written = output.write(&text).await;
            match &written {
                // The notice counts as delivered only if this write succeeded.
                Ok(()) => lost_reported = lost,
                Err(_) if is_failing => {}
                Err(error) => tracing::error!(%error, output = self.name, "dropping log lines"),
            }
            is_failing = written.is_err();

            let mut queue = self.queue();
            if is_failing {
                queue.lost += queue.writing;
            }
            queue.writing = 0;
            if queue.lines.is_empty() {
                self.emptied.notify_all();
            }
        }
    }

    /// Queues a line, given without a trailing newline. Never blocks on the output.
    pub fn push(&self, line: String) {
        let mut queue = self.queue();
        if queue.lines.len() >= QUEUE_LINES || queue.bytes + line.len() > QUEUE_BYTES {
            queue.lost += 1;
            return;
        }
        queue.bytes += line.len();
        queue.lines.push_back(line);
        drop(queue);
        self.queued.notify_one();
    }

    /// Makes the writer reopen the output before its next write. Used on SIGHUP.
    pub fn reopen(&self) {
        self.queue().must_reopen = true;
        self.queued.notify_one();
    }

    /// The total number of dropped lines.
    pub fn lost(&self) -> u64 {
        self.queue().lost
    }

    /// Blocks until all the queues are drained or `limit` has elapsed.
    pub fn flush(all: &[Arc<Lines>], limit: Duration) {
        let started_at = Instant::now();
        for lines in all {
            let left = limit.saturating_sub(started_at.elapsed());
            drop(lines.emptied.wait_timeout_while(lines.queue(), left, |queue| {
                queue.writing > 0 || !queue.lines.is_empty()
            }));
        }
    }

    /// Takes as many lines as fit in `BATCH_BYTES`, but at least one. `None` if the queue is empty.
    fn take_batch(&self) -> Option<Batch> {
        let mut queue = self.queue();
        if queue.lines.is_empty() {
            return None;
        }

        let mut text = String::new();
        while let Some(line) = queue.lines.front()
            && (text.is_empty() || text.len() + line.len() < BATCH_BYTES)
        {
            let bytes = line.len();
            text.extend([line, "\n"]);
            queue.lines.pop_front();
            queue.bytes -= bytes;
            queue.writing += 1;
        }
        Some(Batch { text, lost: queue.lost })
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("lock poisoned")
    }
}

/// Writes the process's final message to standard error, timing out after `limit`.
pub fn print_last(text: &str, limit: Duration) {
    // Standard error may block forever, so another thread writes it.
    let (sender, written) = sync_channel(1);
    let owned = text.to_string();
    let spawned = thread::Builder::new().spawn(move || drop(sender.send(print_line(&owned))));

    // There is nowhere left to report an error.
    match spawned {
        Ok(_) => drop(written.recv_timeout(limit)),
        // The process may be exiting because it cannot spawn threads, and must still report that.
        Err(_) => drop(print_line(text)),
    }
}

fn print_line(text: &str) -> io::Result<()> {
    // The message may quote a file's contents or another member's name.
    let lines: String = text.split('\n').map(|line| printable(line) + "\n").collect();
    block_on(StreamOutput::stderr().write(&lines))
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Condition, MemOutput};
    use futures::FutureExt;

    /// A queue, its output, and a function that drains as far as the output allows.
    fn queue() -> (Arc<Lines>, MemOutput, impl FnMut()) {
        let lines = Lines::new("test", |n| format!("{n} lost"));
        let output = MemOutput::default();
        let source = lines.clone();
        let sink = output.clone();
        let mut drain = Box::pin(async move { source.drain(sink).await });
        (lines, output, move || assert_eq!((&mut drain).now_or_never(), None))
    }

    #[test]
    fn lines_lost_to_failing_output_are_counted_and_reported_once() {
        let (lines, output, mut drain) = queue();
        output.set(Condition::Failing(ErrorKind::StorageFull));
        for line in ["a", "b"] {
            lines.push(line.into());
            drain();
        }

        assert_eq!(lines.lost(), 2);
        output.set(Condition::Working);
        for line in ["c", "d"] {
            lines.push(line.into());
            drain();
        }
        assert_eq!(output.text(), "2 lost\nc\nd\n");
    }

    #[test]
    fn stalled_output_drops_lines_beyond_queue_capacity() {
        let (lines, output, mut drain) = queue();
        output.set(Condition::Stalled);
        lines.push("first".into());
        drain();

        // While "first" is stuck, three lines are dropped: an oversized one, and two over the line
        // limit.
        lines.push("x".repeat(QUEUE_BYTES + 1));
        (0..QUEUE_LINES + 2).for_each(|_| lines.push("x".into()));
        Lines::flush(std::slice::from_ref(&lines), Duration::from_millis(1));
        assert_eq!((lines.lost(), output.text().len()), (3, 0));

        output.set(Condition::Working);
        drain();
        assert_eq!(output.text(), format!("first\n3 lost\n{}", "x\n".repeat(QUEUE_LINES)));
    }
}
