//! Turns a file into the lines that a program wrote, whatever compressed or wrapped them since.

use super::error::LogError;
use detcd_env::text;
use flate2::read::MultiGzDecoder;
use serde_json::Value;
use std::io::{self, BufRead, BufReader, Cursor, Read, Take};
use std::path::Path;

/// The maximum size of a file after decompression.
pub(super) const FILE_BYTES_MAX: u64 = 4 << 30;
/// The rest of a longer line is dropped.
const LINE_BYTES_MAX: u64 = 1 << 20;

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The offset and the magic bytes of formats that may hold a log, but that are not decoded.
const OPAQUE_FORMATS: [(usize, &[u8], &str); 8] = [
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (0, b"\xfd7zXZ\0", "xz"),
    (0, b"BZh", "bzip2"),
    (0, b"PK\x03\x04", "zip"),
    (0, b"LPKSHHRH", "binary journal"),
    (0, GZIP_MAGIC, "nested gzip"),
    (257, b"ustar\0", "tar"),
    (257, b"ustar  \0", "tar"),
];
/// This many bytes include all magic bytes.
const HEAD_BYTES: u64 = 512;

/// One line as its program wrote it.
pub(super) struct Record {
    /// The line of the decompressed file on which it begins, starting at 1.
    pub(super) line: usize,
    /// The pod, container or host that the wrapper names.
    pub(super) label: Option<String>,
    /// This may still begin with a timestamp from `kubectl`, `journalctl` or syslog.
    pub(super) text: String,
}

/// Streams the records of a file or pipe.
pub(super) struct Records<'a> {
    path: &'a Path,
    reader: Take<BufReader<Box<dyn Read + 'a>>>,
    size_bytes_max: u64,
    line: usize,
}

impl<'a> Records<'a> {
    /// `path` names `source` in errors.
    pub(super) fn new(
        path: &'a Path,
        mut source: impl Read + 'a,
        size_bytes_max: u64,
    ) -> Result<Records<'a>, LogError> {
        let mut head = read_head(path, &mut source)?;
        let mut rest: Box<dyn Read + 'a> = Box::new(source);
        if head.starts_with(GZIP_MAGIC) {
            rest = Box::new(MultiGzDecoder::new(Cursor::new(head).chain(rest)));
            head = read_head(path, &mut rest)?;
        }
        for (offset, magic, format) in OPAQUE_FORMATS {
            if head.get(offset..).is_some_and(|bytes| bytes.starts_with(magic)) {
                return Err(LogError::Opaque(path.into(), format));
            }
        }

        let decoded: Box<dyn Read + 'a> = Box::new(text::decode(Cursor::new(head).chain(rest)));
        let reader = BufReader::new(decoded).take(size_bytes_max + 1);
        Ok(Records { path, reader, size_bytes_max, line: 0 })
    }

    /// Returns `None` at the end. Joins the parts into which container runtimes split a long line.
    pub(super) fn read(&mut self) -> Result<Option<Record>, LogError> {
        let mut joined: Option<Record> = None;
        while let Some(text) = self.read_line()? {
            let Part { label, text, is_last } = unwrap(&text);
            let record =
                joined.get_or_insert(Record { line: self.line, label, text: String::new() });
            record.text += &text;
            if is_last || record.text.len() as u64 >= LINE_BYTES_MAX {
                break;
            }
        }
        Ok(joined)
    }

    fn read_line(&mut self) -> Result<Option<String>, LogError> {
        let bytes = self.read_bytes().map_err(|error| LogError::Io(self.path.into(), error))?;
        if self.reader.limit() == 0 {
            let path = self.path.into();
            return Err(LogError::TooLarge { path, limit: self.size_bytes_max, what: "bytes" });
        }

        self.line += 1;
        Ok((!bytes.is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn read_bytes(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
        if !bytes.ends_with(b"\n") {
            self.reader.skip_until(b'\n')?;
        }
        Ok(bytes)
    }
}

fn read_head(path: &Path, source: &mut dyn Read) -> Result<Vec<u8>, LogError> {
    let mut head = Vec::new();
    let read = source.take(HEAD_BYTES).read_to_end(&mut head);
    read.map_err(|error| LogError::Io(path.into(), error))?;
    Ok(head)
}

/// The contents of one line of a file.
struct Part {
    label: Option<String>,
    text: String,
    /// False if the next line continues the text.
    is_last: bool,
}

fn unwrap(line: &str) -> Part {
    let line = line.trim_end_matches(['\r', '\n']);
    docker(line).or_else(|| journal(line)).or_else(|| cri(line)).unwrap_or_else(|| Part {
        label: label(line),
        text: line.to_string(),
        is_last: true,
    })
}

/// Docker's `json-file` driver writes `{"log":"TEXT\n","stream":"stderr","time":"..."}`.
fn docker(line: &str) -> Option<Part> {
    let fields: Value = line.starts_with("{\"log\":").then(|| line.parse().ok())??;
    let text = fields["log"].as_str()?;
    Some(Part { label: None, text: text.to_string(), is_last: text.ends_with('\n') })
}

/// `journalctl -o json` writes a `MESSAGE` that is a string, or bytes if it is not printable.
fn journal(line: &str) -> Option<Part> {
    let fields: Value = line.contains("\"MESSAGE\"").then(|| line.parse().ok())??;
    let text = match &fields["MESSAGE"] {
        Value::String(text) => text.clone(),
        other => {
            let bytes: Vec<u8> = serde_json::from_value(other.clone()).ok()?;
            String::from_utf8_lossy(&bytes).into_owned()
        }
    };
    Some(Part { label: fields["_HOSTNAME"].as_str().map(String::from), text, is_last: true })
}

/// The files in `/var/log/pods` have `TIME STREAM TAG TEXT`, where the tag is partial or full.
fn cri(line: &str) -> Option<Part> {
    let [_, "stdout" | "stderr", tag @ ("P" | "F"), text] =
        line.splitn(4, ' ').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    Some(Part { label: None, text: text.to_string(), is_last: tag == "F" })
}

/// Extracts `NAME` from `[pod/NAME/CONTAINER] ` of `kubectl logs --prefix`, or from `NAME | ` of
/// `docker compose logs`.
fn label(line: &str) -> Option<String> {
    let (prefix, _) = line.split_once('{')?;
    let name = match prefix.strip_prefix("[pod/") {
        Some(rest) => rest.split_once('/')?.0,
        None => prefix.split_once(" | ")?.0,
    };
    Some(name.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::read::GzEncoder;

    #[test]
    fn size_is_bounded_after_decompression() {
        let bomb = GzEncoder::new(io::repeat(b'x').take(20_000), Compression::fast());
        let mut records = Records::new(Path::new("bomb.gz"), bomb, 10_000).unwrap();
        assert!(matches!(records.read(), Err(LogError::TooLarge { .. })));
    }

    #[test]
    fn overlong_line_counts_once() {
        let text = "x".repeat(2 * LINE_BYTES_MAX as usize) + "\nnext";
        let mut records = Records::new(Path::new(""), text.as_bytes(), FILE_BYTES_MAX).unwrap();
        records.read().unwrap();

        let next = records.read().unwrap().expect("there is a second line");
        assert_eq!((next.line, &*next.text), (2, "next"));
    }
}
