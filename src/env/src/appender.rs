//! Appends to a preallocated file in a way that minimizes the cost of the following fsync.
//!
//! - Writes bypass the page cache (`O_DIRECT`), because only startup and the scrub read the WAL.
//!   Direct writes cover whole blocks, so they rewrite the existing bytes of their first block, as
//!   the page cache would.
//! - A small write also zeroes the blocks after it. The first write to a preallocated block
//!   requires a metadata update that the fsync must wait for, and zeroing ahead amortizes that
//!   update over many blocks.
//!
//! Falls back to buffered writes if the platform or file system does not support direct I/O.

use crate::platform;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The required alignment of a direct write's offset, length and memory address.
const BLOCK_BYTES: usize = 4096;
/// The maximum size of a direct write.
const BUFFER_BYTES: usize = 256 << 10;
/// Only appends up to this size zero the following blocks. Larger ones indicate heavy load, under
/// which writing everything twice is too expensive.
const SHORT_BYTES: usize = 16 << 10;

/// Converts appends to a file into block-aligned writes. Also used by the simulated disk.
///
/// Invariant: the file has no other writer, and past an append's offset it contains only zeros or
/// the remains of a failed attempt at the same append.
pub struct BlockAligner {
    file_bytes: u64,
    /// The offset at which the last append ended. Its partial last block is at the buffer's start.
    end: Option<u64>,
    /// The blocks up to this offset have been written at least once.
    initialized_bytes: u64,
    /// Holds the write buffer, with one extra block so that the buffer can be aligned in memory.
    memory: Vec<u8>,
}

impl BlockAligner {
    /// Prepares for appends to a file that is preallocated to `file_bytes`.
    pub fn new(file_bytes: u64) -> BlockAligner {
        let buffer_bytes = file_bytes.min(BUFFER_BYTES as u64) as usize;
        BlockAligner {
            file_bytes,
            end: None,
            initialized_bytes: 0,
            memory: vec![0; buffer_bytes + BLOCK_BYTES],
        }
    }

    /// Appends `data` at `offset` with a single call to `write`. `read` fetches the first block's
    /// existing bytes if they are not buffered. Returns false without writing if the data does not
    /// fit in the buffer or in the file's remaining whole blocks.
    ///
    /// # Errors
    /// Propagates errors from `read` and `write`.
    pub fn append(
        &mut self,
        (offset, data): (u64, &[u8]),
        read: impl FnOnce(u64, &mut [u8]) -> io::Result<()>,
        write: impl FnOnce(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<bool> {
        // `end` stays `None` unless this append succeeds, because a failure may clobber the buffer.
        let is_head_buffered = self.end.take() == Some(offset);

        // The write starts at a block boundary, so it includes the "head" bytes before `offset`.
        let head_bytes = (offset % BLOCK_BYTES as u64) as usize;
        let start = offset - head_bytes as u64;
        let used = head_bytes + data.len();
        let space = self.file_bytes.saturating_sub(start).min(BUFFER_BYTES as u64) as usize;
        let space = space - space % BLOCK_BYTES;
        if used > space {
            return Ok(false);
        }

        // A short append that reaches a never-written block also zeroes the blocks after it.
        let needs_zeros = data.len() <= SHORT_BYTES && start + used as u64 > self.initialized_bytes;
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
        self.initialized_bytes = self.initialized_bytes.max(start + length as u64);
        Ok(true)
    }
}

/// Writes a file sequentially.
pub(crate) struct Appender {
    file: Arc<File>,
    /// The same file, opened for direct writes.
    direct: Option<File>,
    blocks: BlockAligner,
}

impl Appender {
    pub(crate) fn new(file: Arc<File>) -> Appender {
        let direct = platform::current().reopen_direct(&file, OpenOptions::new().write(true)).ok();

        // If the file's length is unknown, treat it as 0, which makes every append fall back to
        // buffered I/O.
        let file_bytes = file.metadata().map_or(0, |metadata| metadata.len());
        Appender { file, direct, blocks: BlockAligner::new(file_bytes) }
    }

    /// Writes `data` at `offset`. The data is not durable until the file is fsynced.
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
        fn direct_appends_match_buffered_writes(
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
                // The bytes are never zero, so a lost or zeroed write shows up.
                range.clone().for_each(|at| model[at] = (at % 251) as u8 + 1);
                appender.write(offset as u64, &model[range])?;
                offset += length;
                prop_assert!(std::fs::read(&path)? == model, "after {offset} bytes");
            }
            std::fs::remove_dir_all(dir)?;
        }
    }
}
