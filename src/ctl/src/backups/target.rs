//! Decides whether a new snapshot file may replace what is at its path.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The magic number of a bbolt database, which follows the header of its first page.
const MAGIC: [u8; 4] = 0xed0c_daed_u32.to_le_bytes();
const MAGIC_OFFSET: usize = 16;
/// The size of a database is a multiple of this, whereas a snapshot ends with a 32-byte checksum.
const SECTOR_BYTES: u64 = 512;

/// Fails unless `path` is unused, an empty file such as `mktemp` creates, or a snapshot, which may
/// be damaged. The error does not name the path.
pub(crate) fn check_replaceable(path: &Path) -> io::Result<()> {
    let metadata = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if metadata.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    if !metadata.is_file() || is_link_to_descriptor(path) {
        let text = "not a regular file, so a snapshot cannot be saved to it";
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }

    let mut start = Vec::new();
    File::open(path)?.take((MAGIC_OFFSET + MAGIC.len()) as u64).read_to_end(&mut start)?;
    if !start.is_empty() && start.get(MAGIC_OFFSET..) != Some(&MAGIC[..]) {
        let text = "the file exists and is not a snapshot, so it was not replaced";
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }
    if !start.is_empty() && metadata.len().is_multiple_of(SECTOR_BYTES) {
        let text = "the file exists and is not a snapshot, so it was not replaced: it lacks a \
                    snapshot's checksum, and may be the database of an etcd member";
        return Err(io::Error::new(ErrorKind::AlreadyExists, text));
    }
    Ok(())
}

/// Whether `path` is a link like `/dev/stdout`. Such a link leads to a regular file if the stream
/// is redirected, but renaming a snapshot over it would replace the link.
fn is_link_to_descriptor(path: &Path) -> bool {
    path.read_link().is_ok_and(|target| target.parent().is_some_and(|dir| dir.ends_with("fd")))
}
