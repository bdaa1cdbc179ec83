//! Reads stdin as text or as a value, within a size limit.

use detcd_client::Config;
use detcd_env::{read_in_pool, text};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::fd::AsFd;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::timeout;

/// How long [`Lines::leftover_unless_idle`] waits for more input.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The only reader of stdin. It is shared because a password may precede a command's own input,
/// and a decoder reads ahead.
static READER: Mutex<Option<Box<dyn Read + Send>>> = Mutex::new(None);

/// A handle to stdin. It is unbuffered, because the rest of the input may belong to the script.
/// The first handle determines whether the input is decoded.
pub(crate) struct Stdin;

impl Stdin {
    /// Reads text, which may start with a byte order mark. The first read waits for three bytes.
    pub(crate) fn text() -> io::Result<Stdin> {
        Stdin::open(|file| Box::new(text::decode(file)))
    }

    /// Reads bytes unchanged.
    pub(crate) fn raw() -> io::Result<Stdin> {
        Stdin::open(|file| Box::new(file))
    }

    /// Reads lines one byte at a time, so that no later input is consumed.
    pub(crate) fn lines(self, size_bytes_max: u64) -> Lines<BufReader<Stdin>> {
        Lines::new(BufReader::with_capacity(1, self), size_bytes_max)
    }

    fn open(wrap: fn(File) -> Box<dyn Read + Send>) -> io::Result<Stdin> {
        let file = File::from(io::stdin().as_fd().try_clone_to_owned()?);
        READER.lock().expect("mutex poisoned").get_or_insert_with(|| wrap(file));
        Ok(Stdin)
    }
}

impl Read for Stdin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        READER.lock().expect("mutex poisoned").as_mut().expect("stdin is open").read(buffer)
    }
}

/// The size limit for input that becomes one request. Escape sequences make text several times as
/// large as the request.
pub(crate) fn size_bytes_max(config: &Config) -> u64 {
    (config.max_request_bytes as u64).saturating_mul(8).max(16 << 20)
}

/// Reads all of stdin, byte for byte.
pub(crate) fn read_value(size_bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    Stdin::raw()?.take(size_bytes_max.saturating_add(1)).read_to_end(&mut value)?;
    if value.len() as u64 > size_bytes_max {
        return Err(too_large(size_bytes_max));
    }
    Ok(value)
}

fn too_large(size_bytes_max: u64) -> io::Error {
    let text = format!("stdin exceeds the limit of {size_bytes_max} bytes");
    io::Error::new(ErrorKind::FileTooLarge, text)
}

/// Reads lines up to a total size. They need not be UTF-8.
pub(crate) struct Lines<R> {
    reader: io::Take<R>,
    size_bytes_max: u64,
    /// The number of the last line that was read, starting at 1.
    pub(crate) number: usize,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(reader: R, size_bytes_max: u64) -> Lines<R> {
        Lines { reader: reader.take(size_bytes_max.saturating_add(1)), size_bytes_max, number: 0 }
    }

    /// The next line with its newline, if any. It is empty at the end of the input.
    pub(crate) fn read(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        self.reader.read_until(b'\n', &mut line)?;
        if self.reader.limit() == 0 {
            return Err(too_large(self.size_bytes_max));
        }
        self.number += 1;
        Ok(line)
    }

    /// Reads up to `lines_max` more lines, and returns the number of the first that is neither
    /// blank nor harmless.
    pub(crate) fn leftover(
        mut self,
        lines_max: usize,
        is_harmless: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Option<usize>> {
        for _ in 0..lines_max {
            let line = self.read()?;
            if line.is_empty() {
                break;
            }
            if !trim(&line).is_empty() && !is_harmless(trim(&line)) {
                return Ok(Some(self.number));
            }
        }
        Ok(None)
    }

    /// Like [`Lines::leftover`], for a writer that may be waiting for the command's response
    /// instead of closing the pipe, such as a person behind `docker exec -i`.
    pub(crate) async fn leftover_unless_idle(
        self,
        lines_max: usize,
        is_harmless: impl Fn(&[u8]) -> bool + Send + 'static,
    ) -> io::Result<Option<usize>>
    where
        R: Send + 'static,
    {
        let reading = read_in_pool(move || self.leftover(lines_max, is_harmless));
        timeout(IDLE_TIMEOUT, reading).await.unwrap_or(Ok(None))
    }
}

/// Like Go's `TrimSpace`, this removes Unicode whitespace too.
pub(crate) fn trim(line: &[u8]) -> &[u8] {
    str::from_utf8(line).map_or(line.trim_ascii(), |text| text.trim().as_bytes())
}
