//! Serves a member's recording to clients, without requiring authentication.
//!
//! The total cost of all requests must therefore be bounded: disk reads are rate limited, and
//! unread responses share their buffers. The failure reason, the only free-form text that could
//! contain user data, is redacted.

use super::FlightRecorder;
use super::line::{Line, LineKind};
use super::ring::{segment_numbers, segment_path};
use crate::disk::Disk;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// A file is served in pieces of about this size.
const PIECE_BYTES: u64 = 256 << 10;
/// The maximum length of a line that spans two pieces. Longer lines that do so may be omitted.
const LINE_BYTES_MAX: u64 = 16 << 10;
/// How long a request may wait for other requests and for the disk.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before each disk access, which limits total throughput to 25 MiB/s.
const PAUSE: Duration = Duration::from_millis(10);

/// Serves one recording.
pub struct FlightReader {
    recorder: Arc<FlightRecorder>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Buffers read from disk that responses may still reference. Locked during each disk access.
    served: Arc<Mutex<Vec<Bytes>>>,
}

impl FlightReader {
    pub(super) fn new(recorder: Arc<FlightRecorder>, disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        FlightReader { recorder, disk, dir, served: Arc::default() }
    }

    /// Returns the in-memory lines from the last `period` in the file format, followed by a line
    /// with the current status. Does not access the disk.
    ///
    /// The result has three parts. The second holds the bulk of the data and is shared by all
    /// callers.
    pub fn recent(&self, period: Duration) -> [Bytes; 3] {
        self.recorder.recent(period)
    }

    /// Lists the file numbers, oldest first, one per line.
    ///
    /// # Errors
    /// Returns the underlying I/O error, or `TimedOut`.
    pub async fn files(&self) -> io::Result<Bytes> {
        let disk = self.disk.clone();
        let dir = self.dir.clone();
        self.run_exclusive(Box::pin(async move {
            let numbers = segment_numbers(&*disk, &dir).await?;
            Ok(numbers.iter().map(|number| number.to_string() + "\n").collect())
        }))
        .await
    }

    /// Returns the lines that start within one piece of a file. Pieces are numbered from 0, and
    /// those past the end of the file are empty.
    ///
    /// # Errors
    /// Returns the underlying I/O error, or `TimedOut`.
    pub async fn piece(&self, number: u64, piece: u32) -> io::Result<Bytes> {
        let disk = self.disk.clone();
        let path = segment_path(&self.dir, number);
        self.run_exclusive(Box::pin(async move {
            let file = disk.open_to_read(&path).await?;
            let start = u64::from(piece) * PIECE_BYTES;
            let end = start + PIECE_BYTES;

            // Start one byte early to determine whether the piece begins at a line boundary.
            let mut offset = start.saturating_sub(1);
            let length = file.len().await?.min(end + LINE_BYTES_MAX).saturating_sub(offset);
            if length == 0 {
                return Ok(String::new());
            }
            let bytes = file.read_uncached(offset, length as usize).await?;

            let mut text = String::new();
            for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                if (start..end).contains(&offset)
                    && let Ok(line) = str::from_utf8(line)
                {
                    push_public(&mut text, line);
                }
                offset += line.len() as u64;
            }
            Ok(text)
        }))
        .await
    }

    /// Serializes disk accesses. Each runs in its own task, which holds the lock even if the client
    /// disconnects, so clients cannot pile up calls on a hung disk.
    async fn run_exclusive(
        &self,
        work: BoxFuture<'static, io::Result<String>>,
    ) -> io::Result<Bytes> {
        let clock = &self.recorder.clock;
        let result = clock.within(TIMEOUT, async {
            let mut served = self.served.clone().lock_owned().await;
            clock.sleep(PAUSE).await;
            let task = tokio::spawn(async move { Ok(deduplicate(&mut served, work.await?)) });
            task.await.map_err(|_| io::ErrorKind::Interrupted)?
        });
        result.await.ok_or(io::ErrorKind::TimedOut)?
    }
}

/// Deduplicates `text` against the buffers held by other responses. This bounds the total memory of
/// unread responses to roughly the recording's size on disk.
fn deduplicate(served: &mut Vec<Bytes>, text: String) -> Bytes {
    served.retain(|held| !held.is_unique());
    if let Some(equal) = served.iter().find(|held| **held == text) {
        return equal.clone();
    }

    let text = Bytes::from(text);
    served.push(text.clone());
    text
}

/// Appends a redacted copy of `line`, skipping any unrelated data left by a power failure.
pub(super) fn push_public(text: &mut String, line: &str) {
    if !line.starts_with(r#"{"wall_us":"#) || !line.ends_with("}\n") {
        return;
    }
    if !line.contains(r#""kind":"stop""#) {
        return text.push_str(line);
    }

    // Only a stop line has free-form text. Keep the fixed reasons, and replace any other.
    let Some(mut line) = Line::from_text(line) else { return };
    if let LineKind::Stop { reason } = &mut line.kind
        && !["Requested", "Removed"].contains(&reason.as_str())
    {
        *reason = "it failed; see its log for details".to_string();
    }
    text.push_str(&line.to_text());
}
