//! Appends to a preallocated file, so that the sync after it has little to do.
//!
//! - Writes bypass the page cache (`O_DIRECT`), because the log is read only at a start. Such a
//!   write covers whole blocks, so it repeats the earlier bytes of its first block. The page cache
//!   does the same.
//! - A short write also writes zeros to the blocks after it. The file system must record the first
//!   write to each preallocated block, and the sync waits for that. With the zeros, it records many
//!   blocks at once.
//!
//! Where the platform or the file system refuses direct writes, they go through the page cache.

use crate::platform;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Offset, length and memory address of a direct write are multiples of this.
const BLOCK_BYTES: usize = 4096;
/// The most bytes of one direct write.
const BUFFER_BYTES: usize = 256 << 10;
/// Only appends up to this size also zero the following blocks. Longer ones mean a heavy load,
/// under which the disk must not write everything twice.
const SHORT_BYTES: usize = 16 << 10;

/// Turns appends to one file into writes of whole blocks. The simulated disk uses it too.
///
/// Invariant: nobody else writes the file, and from the offset of an append on it holds only zeros,
/// or the remains of a failed attempt at the same append.
pub struct WholeBlocks {
    file_bytes: u64,
    /// The offset at which the last append ended. Its partial last block is at the buffer's start.
    end: Option<u64>,
    /// The blocks up to this offset have been written at least once.
    touched: u64,
    /// Holds the write buffer, with one extra block so that the buffer can be aligned in memory.
    memory: Vec<u8>,
}

impl WholeBlocks {
    /// Prepares for appends to a file that is preallocated to `file_bytes`.
    pub fn new(file_bytes: u64) -> WholeBlocks {
        let buffer_bytes = file_bytes.min(BUFFER_BYTES as u64) as usize;
        WholeBlocks {
            file_bytes,
            end: None,
            touched: 0,
            memory: vec![0; buffer_bytes + BLOCK_BYTES],
        }
    }

    /// Appends `data` at `offset` with one call of `write`. `read` fetches the earlier bytes of the
    /// first block, unless they are known. Returns false, and writes nothing, if the data does not
    /// fit into the buffer or into whole blocks of the file.
    ///
    /// # Errors
    /// Those of `read` and `write`.
    pub fn append(
        &mut self,
        (offset, data): (u64, &[u8]),
        read: impl FnOnce(u64, &mut [u8]) -> io::Result<()>,
        write: impl FnOnce(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        let is_head_buffered = self.end.take() == Some(offset);

        // The write starts at a block boundary, so it repeats a head of bytes before `offset`.
        let head_bytes = (offset % BLOCK_BYTES as u64) as usize;
        let start = offset - head_bytes as u64;
        let used = head_bytes + data.len();
        let space = self.file_bytes.saturating_sub(start).min(BUFFER_BYTES as u64) as usize;
        let space = space - space % BLOCK_BYTES;
        if used > space {
            return Ok(false);
        }

        // A short append that reaches a never-written block also zeroes the blocks after it.
        let needs_zeros = data.len() <= SHORT_BYTES && start + used as u64 > self.touched;
        let length = if needs_zeros { space } else { used.next_multiple_of(BLOCK_BYTES) };

        let aligned = self.memory.as_ptr().align_offset(BLOCK_BYTES);
        let buffer = &mut self.memory[aligned..][..length];
        if !is_head_buffered {
            read(start, &mut buffer[..head_bytes])?;
        }
        buffer[head_bytes..used].copy_from_slice(data);
        buffer[used..].fill(0);
        write(start, buffer)?;

        // Keep the partial last block, which is the head of the next append.
        buffer.copy_within(used - used % BLOCK_BYTES..used, 0);
        self.end = Some(start + used as u64);
        self.touched = self.touched.max(start + length as u64);
        Ok(true)
    }
}

/// Writes one file from front to back.
pub(crate) struct Appender {
    file: Arc<File>,
    /// The same file, opened for direct writes.
    direct: Option<File>,
    blocks: WholeBlocks,
}

impl Appender {
    pub(crate) fn new(file: Arc<File>) -> Appender {
        let direct = platform::current().reopen_direct(&file, OpenOptions::new().write(true)).ok();

        // If the length is unknown, no append fits, and so all go through the page cache.
        let file_bytes = file.metadata().map_or(0, |metadata| metadata.len());
        Appender { file, direct, blocks: WholeBlocks::new(file_bytes) }
    }

    /// Writes `data` at `offset`. It is durable only after a sync of the file.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            let appended = self.blocks.append(
                (offset, data),
                |at, bytes| self.file.read_exact_at(bytes, at),
                |at, bytes| direct.write_all_at(bytes, at),
            );
            match appended {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                // The device needs a larger alignment, so stop using direct writes.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => self.direct = None,
                Err(error) => return Err(error),
            }
        }

        // Fall back to the page cache.
        self.file.write_all_at(data, offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn length() -> impl Strategy<Value = usize> {
        let edges = vec![0, BLOCK_BYTES, SHORT_BYTES, BUFFER_BYTES, BUFFER_BYTES + 1];
        prop_oneof![4 => 1..6000_usize, 1 => 1..BUFFER_BYTES, 2 => prop::sample::select(edges)]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_file_is_the_same_as_after_ordinary_writes(
            writes in prop::collection::vec((length(), prop::bool::weighted(0.2)), 1..16),
            spare in length(),
        ) {
            let dir = harness::scratch_dir("appender")?;
            let path = dir.join("log");
            let file = Arc::new(File::create_new(&path)?);
            let mut model = vec![0; writes.iter().map(|write| write.0).sum::<usize>() + spare];
            file.set_len(model.len() as u64)?;
            let mut appender = Appender::new(file.clone());
            let mut offset = 0;
            for (length, restarts) in writes {
                if restarts {
                    appender = Appender::new(file.clone());
                }
                let range = offset..offset + length;
                range.clone().for_each(|at| model[at] = (at % 251) as u8 + 1);
                appender.write(offset as u64, &model[range])?;
                offset += length;
                prop_assert!(std::fs::read(&path)? == model, "after {offset} bytes");
            }
            std::fs::remove_dir_all(dir)?;
        }
    }
}
