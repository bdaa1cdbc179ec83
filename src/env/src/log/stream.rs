//! Log output to standard output or standard error.

use super::Output;
use futures::future::BoxFuture;
use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::mem::ManuallyDrop;
use std::os::fd::{FromRawFd, RawFd};
use std::time::Duration;

/// The delay before retrying a write to a full non-blocking pipe.
const RETRY: Duration = Duration::from_millis(5);

/// A standard stream. Bypasses the `std::io` lock, which a blocked write would otherwise hold.
pub struct StreamOutput {
    file: ManuallyDrop<File>,
    is_torn: bool,
}

impl StreamOutput {
    /// Returns an output that writes to stdout.
    pub fn stdout() -> StreamOutput {
        StreamOutput::new(libc::STDOUT_FILENO)
    }

    /// Returns an output that writes to stderr.
    pub fn stderr() -> StreamOutput {
        StreamOutput::new(libc::STDERR_FILENO)
    }

    fn new(descriptor: RawFd) -> StreamOutput {
        // SAFETY: Rust opens /dev/null for any standard stream that is closed at startup, and this
        // file is never dropped.
        let file = ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) });
        StreamOutput { file, is_torn: false }
    }
}

impl Output for StreamOutput {
    fn write<'a>(&'a mut self, lines: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async { write_lines(&self.file, lines, &mut self.is_torn) })
    }
}

/// Writes all lines. `is_torn` tracks whether a failed write left a partial line, which is
/// terminated first so that the next line stays readable.
pub(super) fn write_lines(file: &File, lines: &str, is_torn: &mut bool) -> io::Result<()> {
    if *is_torn {
        write_all(file, b"\n", is_torn)?;
    }
    write_all(file, lines.as_bytes(), is_torn)
}

/// Like `Write::write_all`, but updates `is_torn`, and waits for a full non-blocking pipe.
fn write_all(mut file: &File, mut rest: &[u8], is_torn: &mut bool) -> io::Result<()> {
    while !rest.is_empty() {
        match file.write(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(written) => {
                *is_torn = rest[written - 1] != b'\n';
                rest = &rest[written..];
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
