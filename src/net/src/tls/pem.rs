//! Reads PEM files (RFC 7468) without losing any block.
//!
//! PEM allows arbitrary text between blocks, so the usual parsers take a block with a damaged
//! `BEGIN` line for text and skip it. A skipped CRL would admit revoked clients.

use detcd_env::text;
use std::io;
use std::path::Path;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

/// The size limit of a certificate, key or CRL file.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Two dashes, if they are decoded as UTF-16.
const GARBLED_DASHES: &str = "\u{2d2d}";
/// A last line with more non-ASCII bytes than this is not a name or a comment.
const NON_ASCII_BYTES_MAX: usize = 256;
/// A block's lines have 64 letters, and no word in a name or a comment has half as many.
const CONTENTS_LETTERS_MIN: usize = 32;

/// A part of a PEM file that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub struct PemError {
    line: usize,
    problem: Problem,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(
        "a byte order mark precedes this PEM block: remove it from each file before you \
         concatenate them"
    )]
    ByteOrderMark,
    #[error(
        "damaged or unmatched PEM boundary: each -----BEGIN and -----END must be alone on its \
         line, in upper case and without indentation"
    )]
    Boundary,
    #[error("this PEM block is incomplete")]
    Incomplete,
    #[error("this PEM block is not valid Base64, or is password-protected")]
    Base64,
    #[error("the file continues with a truncated block, binary data or another text encoding")]
    NotText,
    #[error("a {0:?} block has no effect in this file: remove or convert it")]
    Misplaced(String),
    #[error("only the first key in the file would be used: remove the others")]
    SecondKey,
}

/// A block whose boundaries have been checked.
pub struct Block<'a> {
    /// The text after `BEGIN`, such as `CERTIFICATE`.
    pub label: &'a str,
    /// The number of the `BEGIN` line.
    line: usize,
    base64: Vec<u8>,
}

impl Block<'_> {
    /// Decodes the block's contents.
    pub(super) fn der(&self) -> Result<Vec<u8>, PemError> {
        // rustls skips labels that it does not know. This one selects its constant-time decoder.
        let der = PrivatePkcs8KeyDer::from_pem_slice(&self.to_pem("PRIVATE KEY"));
        der.map(|der| der.secret_pkcs8_der().to_vec()).map_err(|_| self.error(Problem::Base64))
    }

    /// Encodes this block alone, under `label`.
    pub fn to_pem(&self, label: &str) -> Vec<u8> {
        let begin = format!("-----BEGIN {label}-----\n");
        let end = format!("\n-----END {label}-----\n");
        [begin.as_bytes(), &self.base64, end.as_bytes()].concat()
    }

    /// The error for a block that must not be ignored, but cannot be used.
    pub(super) fn misplaced(&self) -> PemError {
        self.error(Problem::Misplaced(self.label.chars().take(64).collect()))
    }

    fn error(&self, problem: Problem) -> PemError {
        PemError { line: self.line, problem }
    }
}

/// Reads a certificate, key or CRL file. Blocks on disk I/O.
///
/// # Errors
/// Fails if the file cannot be read or exceeds [`FILE_BYTES_MAX`].
pub fn read_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    text::read_file(path, FILE_BYTES_MAX)
}

/// Returns the block whose label has one of these `endings`, if there is one.
///
/// # Errors
/// Fails if the file is malformed or has several such blocks.
pub fn only_key<'a>(file: &'a [u8], endings: &[&str]) -> Result<Option<Block<'a>>, PemError> {
    let mut keys = blocks(file)?;
    keys.retain(|block| endings.iter().any(|ending| block.label.ends_with(ending)));
    match keys.get(1) {
        Some(second) => Err(second.error(Problem::SecondKey)),
        None => Ok(keys.pop()),
    }
}

/// Returns all blocks. The text between them is skipped, unless it may hide another block.
pub(super) fn blocks(file: &[u8]) -> Result<Vec<Block<'_>>, PemError> {
    let mut blocks = Vec::new();
    let mut open: Option<Block<'_>> = None;
    let mut line = 1;

    let mut lines = file.split_inclusive(|byte| b"\r\n".contains(byte));
    while let Some(text) = lines.next() {
        match (&mut open, label(text, "BEGIN ")) {
            (None, Some(label)) => open = Some(Block { label, line, base64: Vec::new() }),
            (None, None) if text.trim_ascii().is_empty() => {}
            (None, None) => {
                let next = lines.clone().find(|next| !next.trim_ascii().is_empty());
                let checked = check_skipped(text, next.unwrap_or_default());
                checked.map_err(|problem| PemError { line, problem })?;
            }
            (Some(block), Some(_)) => return Err(block.error(Problem::Incomplete)),
            (Some(block), None) if label(text, "END ") == Some(block.label) => {
                blocks.extend(open.take());
            }
            (Some(_), None) if contains(text, "--BEGIN") || contains(text, "--END") => {
                return Err(PemError { line, problem: Problem::Boundary });
            }
            (Some(block), None) => block.base64.extend(text.trim_ascii()),
        }
        line += usize::from(text.ends_with(b"\n"));
    }

    match open {
        Some(block) => Err(block.error(Problem::Incomplete)),
        None => Ok(blocks),
    }
}

/// The label of a well-formed boundary line that starts with `keyword`.
fn label<'a>(line: &'a [u8], keyword: &str) -> Option<&'a str> {
    let line = str::from_utf8(line.trim_ascii_end()).ok()?;
    let label = line.strip_prefix("-----")?.strip_prefix(keyword)?.strip_suffix("-----")?;
    (!label.contains("--")).then_some(label)
}

/// Checks a line outside any block, including its line break. `next` is the next nonblank line.
fn check_skipped(line: &[u8], next: &[u8]) -> Result<(), Problem> {
    let is_unterminated = !line.ends_with(b"\n") && !line.ends_with(b"\r");
    // NUL bytes occur in DER and UTF-16. If the file starts as UTF-16, an appended file in another
    // encoding is decoded as one long line of unrelated characters.
    let is_binary = line.iter().any(|byte| *byte < b'\t');
    let is_garbled = line.iter().filter(|byte| !byte.is_ascii()).count() > NON_ASCII_BYTES_MAX;
    if is_binary || (is_unterminated && (is_garbled || contains(line, GARBLED_DASHES))) {
        return Err(Problem::NotText);
    }

    // However a boundary is damaged, the block's contents follow it. Text alone hides nothing.
    let has_keyword = contains(&line.to_ascii_uppercase(), "BEGIN");
    let hides_block = has_keyword && (has_contents(line) || has_contents(next));
    if starts_as_boundary(line) || (hides_block && !is_comment(line)) {
        let has_mark = line.starts_with(BYTE_ORDER_MARK);
        return Err(if has_mark { Problem::ByteOrderMark } else { Problem::Boundary });
    }

    // The file may end within a boundary.
    let is_cut_off = is_unterminated && b"-----BEGIN".starts_with(line);
    if is_cut_off { Err(Problem::NotText) } else { Ok(()) }
}

/// Whether a line is a comment, which may be a commented-out boundary. A boundary that follows
/// other text belongs to a block that was appended to a comment without a line break.
fn is_comment(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    let starts_with_dash = line.iter().find(|byte| !b"# \t".contains(byte)) == Some(&b'-');
    line.starts_with(b"#") && (starts_with_dash || !line.ends_with(b"-----"))
}

fn starts_as_boundary(line: &[u8]) -> bool {
    let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_start();
    line.starts_with(b"-----BEGIN") || line.starts_with(b"-----END")
}

/// Whether a line has the Base64 of a certificate, key or CRL, all of which start with `M`.
fn has_contents(line: &[u8]) -> bool {
    let mut words = line.split(|byte| !byte.is_ascii_alphanumeric() && !b"+/".contains(byte));
    words.any(|word| word.starts_with(b"M") && word.len() >= CONTENTS_LETTERS_MIN)
}

fn contains(line: &[u8], word: &str) -> bool {
    line.windows(word.len()).any(|part| part == word.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str =
        "-----BEGIN X509 CRL-----\nMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAw\n-----END X509 CRL-----\n";
    const DECODED: [u8; 24] = [b'0'; 24];

    fn contents(file: &str) -> Result<Vec<Vec<u8>>, PemError> {
        blocks(file.as_bytes())?.iter().map(Block::der).collect()
    }

    #[test]
    fn text_and_comments_between_blocks_are_skipped() {
        let commented_out: String = BLOCK.lines().map(|line| format!("# {line}\n")).collect();
        let file = format!("F\u{151} CA\n------\n{BLOCK}\n{commented_out}{BLOCK}the end");

        for line_break in ["\n", "\r\n", "\r", " \n"] {
            assert_eq!(contents(&file.replace('\n', line_break)).unwrap(), [DECODED; 2]);
        }
    }

    #[test]
    fn text_that_resembles_a_boundary_is_skipped() {
        for text in [
            "subject=CN=BACKEND CERTIFICATE AUTHORITY",
            "issuer=CN=BEGIN CERTIFICATE",
            "friendlyName: FRONT--END KEY",
            "===== BEGIN ROOT CERTIFICATE =====",
            "-----Begin of our CRLs-----",
            "Paste the lines from -----BEGIN X509 CRL----- to -----END X509 CRL-----",
            "  # -----END X509 CRL-----",
            "# F\u{151} CA",
            "--------",
        ] {
            let file = format!("{text}\n{BLOCK}{text}\n{BLOCK}{text}");
            assert_eq!(contents(&file).unwrap(), [DECODED; 2], "{text}");
        }
    }

    #[test]
    fn block_with_two_damaged_boundaries_is_an_error() {
        for damaged in [
            BLOCK.replace("-----", ""),
            BLOCK.replace("-----", "\u{2014}\u{2013}"),
            BLOCK.replace("-----", "\u{2014}").replace('\n', " "),
            BLOCK.replace("BEGIN", "begin").replace("END", "end").replace('\n', "\r\n"),
            BLOCK.lines().map(|line| format!("> {line}\n")).collect(),
        ] {
            assert_eq!(contents(&format!("{BLOCK}{damaged}")).unwrap_err().line, 4, "{damaged}");
        }
    }

    #[test]
    fn truncation_inside_any_block_is_an_error() {
        let file = BLOCK.repeat(2);
        for length in BLOCK.len() + 1..file.len() - 1 {
            assert!(contents(&file[..length]).is_err(), "{:?}", &file[..length]);
        }
    }

    #[test]
    fn block_appended_to_an_unterminated_comment_is_an_error() {
        let error = contents(&format!("{BLOCK}# a comment{BLOCK}")).unwrap_err();
        assert_eq!(error.line, 4);
    }
}
