//! Writes the reports of the command-line tools, without ever replacing an unrelated file.
//!
//! A forgotten argument easily turns an input into an output, as in `--page m1.jsonl m2.jsonl`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

/// How much of an existing file is read to recognize its kind.
const HEAD_BYTES: u64 = 64 << 10;

/// A kind of file that a tool writes. Its methods block, and bypass the [`Disk`](crate::Disk).
#[derive(Clone, Copy)]
pub struct OutputKind {
    /// The name in error messages, such as "a timeline page".
    pub name: &'static str,
    /// Whether a file is of this kind, given its canonical path and its first bytes.
    pub recognizes: fn(&Path, &[u8]) -> bool,
}

impl OutputKind {
    /// Checks that `path` is new, of this kind, a stream such as `/dev/stdout`, or an empty file
    /// that is neither one of `inputs` nor inside one. No input may be of this kind.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::AlreadyExists`] otherwise, or the error from reading the file. Also
    /// rejects `-`, which other tools take for stdout. The message does not name the path.
    pub fn check(self, path: &Path, inputs: &[PathBuf]) -> io::Result<()> {
        if path == Path::new("-") {
            let message = "this cannot be written to standard output; specify a path";
            return Err(io::Error::new(ErrorKind::InvalidInput, message));
        }

        let metadata = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            result => result?,
        };
        if metadata.file_type().is_char_device() || metadata.file_type().is_fifo() {
            return Ok(());
        }

        let path = fs::canonicalize(path)?;
        let reason = if metadata.is_file() && metadata.len() == 0 {
            let mut inputs = inputs.iter().filter_map(|input| fs::canonicalize(input).ok());
            if !inputs.any(|input| path.starts_with(input)) {
                return Ok(());
            }
            "is also an input".to_string()
        } else if metadata.is_file() && (self.recognizes)(&path, &head_of(&path)?) {
            return Ok(());
        } else {
            format!("is not {}", self.name)
        };
        let message = format!("the file exists and {reason}: choose another output path");
        Err(io::Error::new(ErrorKind::AlreadyExists, message))
    }

    /// Writes `contents` to `path` if [`OutputKind::check`] allows it.
    ///
    /// # Errors
    ///
    /// Fails if the check or the write fails.
    pub fn write(self, path: &Path, inputs: &[PathBuf], contents: &str) -> io::Result<()> {
        self.check(path, inputs)?;
        fs::write(path, contents)
    }
}

fn head_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path)?.take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(head)
}
