//! Reads the text files that users write, whichever editor or shell saved them.

use encoding_rs_io::DecodeReaderBytesBuilder;
use std::io::{self, Read};
use std::path::Path;

/// Returns a reader of the text in `source`.
///
/// A byte order mark selects UTF-8 or UTF-16 and is removed, and UTF-16 is converted to UTF-8. All
/// other input passes through unchanged, because keys need not be UTF-8 and a CRL may be DER.
pub fn decode(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Reads all of `source` through [`decode`].
///
/// # Errors
///
/// Returns the error of `source`, or [`io::ErrorKind::FileTooLarge`] as soon as the text exceeds
/// `size_bytes_max`. The message does not name the source.
pub fn read(source: impl Read, size_bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode(source).take(size_bytes_max.saturating_add(1)).read_to_end(&mut text)?;

    if text.len() as u64 > size_bytes_max {
        let message = format!("input exceeds the limit of {size_bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(text)
}

/// Reads the file at `path` with [`read`]. This blocks, and bypasses the [`Disk`](crate::Disk).
///
/// # Errors
///
/// Fails if the file cannot be opened, or if [`read`] fails.
pub fn read_file(path: impl AsRef<Path>, size_bytes_max: u64) -> io::Result<Vec<u8>> {
    read(std::fs::File::open(path)?, size_bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let saved: [&[u8]; 3] =
            [b"\xef\xbb\xbfk\xc3\xa9", b"\xff\xfek\0\xe9\0", b"\xfe\xff\0k\0\xe9"];
        for file in saved {
            assert_eq!(read(file, 100).unwrap(), "k\u{e9}".as_bytes());
        }
    }

    #[test]
    fn bytes_that_are_not_utf8_stay_unchanged() {
        assert_eq!(read(&b"\x30\x82\xff\0"[..], 100).unwrap(), b"\x30\x82\xff\0");
        assert_eq!(read(&b"\xef\xbb\xbfk\xff"[..], 100).unwrap(), b"k\xff");
    }

    #[test]
    fn endless_input_is_rejected_at_the_limit() {
        assert_eq!(read(&b"1234"[..], 4).unwrap(), b"1234");
        assert_eq!(read(io::repeat(b'x'), 4).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }
}
