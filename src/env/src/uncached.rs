//! Reads that bypass the page cache.
//!
//! A backup reads every data file once. Buffered reads of that many gigabytes would evict data that
//! clients need. The kernel would also issue large read-ahead requests, and WAL fsyncs would queue
//! behind them.

use crate::platform;
use bytes::Bytes;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

/// The required alignment of a direct read's offset, length and memory address.
const BLOCK_BYTES: usize = 4096;
/// A multiple of every page size.
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// The distance to the second page that `seems_cached` probes. It exceeds the usual read-ahead.
const PROBE_DISTANCE_BYTES: u64 = 16 << 20;

/// Estimates whether the file's contents from `offset` onward are in the page cache. A wrong result
/// affects only performance.
///
/// A distant page is probed too, because read-ahead may have cached only the pages right after
/// `offset`.
pub(crate) fn seems_cached(file: &File, offset: u64) -> bool {
    let left = file.metadata().map_or(0, |metadata| metadata.len().saturating_sub(offset));
    has_page(file, offset) && has_page(file, offset + PROBE_DISTANCE_BYTES.min(left / 2))
}

/// Whether the page at `offset` is in the page cache. Uses `mincore`, because even a non-blocking
/// read would make the kernel load the page.
#[expect(unsafe_code, reason = "rustix lacks mincore")]
fn has_page(file: &File, offset: u64) -> bool {
    let Ok(start) = libc::off_t::try_from(offset - offset % PAGE_BYTES_MAX) else { return false };
    let address_hint = std::ptr::null_mut();
    let fd = file.as_raw_fd();
    let mut state = 0;

    // SAFETY: the one-page mapping is never accessed, and `state` has room for one page's status.
    unsafe {
        let page = libc::mmap(address_hint, 1, libc::PROT_NONE, libc::MAP_SHARED, fd, start);
        if page != libc::MAP_FAILED {
            libc::mincore(page, 1, &mut state);
            libc::munmap(page, 1);
        }
    }

    // The lowest bit says that the page is resident.
    state & 1 == 1
}

/// Performs a blocking direct read from the device.
///
/// # Errors
/// Fails if the read fails, direct I/O is unsupported, or too many files are open.
pub(crate) fn read(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let direct = platform::current().reopen_direct(file, OpenOptions::new().read(true))?;

    // A direct read covers whole blocks, and needs an aligned buffer.
    let head_bytes = (offset % BLOCK_BYTES as u64) as usize;
    let blocks_bytes = (head_bytes + length).next_multiple_of(BLOCK_BYTES);
    let mut memory = vec![0; blocks_bytes + BLOCK_BYTES];
    let aligned = memory.as_ptr().align_offset(BLOCK_BYTES);

    let buffer = &mut memory[aligned..aligned + blocks_bytes];
    let read = direct.read_at(buffer, offset - head_bytes as u64)?;
    if read < head_bytes + length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    let start = aligned + head_bytes;
    Ok(Bytes::from(memory).slice(start..start + length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;
    use crate::real_disk::RealDisk;

    #[tokio::test]
    async fn uncached_read_bypasses_page_cache() -> io::Result<()> {
        let dir = harness::scratch_dir("uncached")?;
        let path = dir.join("file");
        let data: Vec<u8> = (0..100_001_u32).flat_map(u32::to_le_bytes).collect();
        std::fs::write(&path, &data)?;
        let file = File::open(&path)?;
        assert!(seems_cached(&file, 5) || platform::is_portable());

        // Evict the file from the page cache. Only clean pages can be dropped, so fsync it first.
        file.sync_all()?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        let is_evicted = || (0..data.len() as u64).step_by(4096).all(|at| !has_page(&file, at));
        // Some file systems keep all files in memory, or do not support direct reads.
        let direct = platform::current().reopen_direct(&file, OpenOptions::new().read(true));
        let can_bypass = is_evicted() && direct.is_ok();

        // Aligned and unaligned reads return the right bytes, and load nothing into the cache.
        let reader = RealDisk::default().open_to_read(&path).await?;
        for part in [0..4096, 1..2, 4095..4097, 70_001..300_000, 399_000..data.len(), 9..9] {
            assert_eq!(reader.read_uncached(part.start as u64, part.len()).await?, data[part]);
        }
        assert!(is_evicted() || !can_bypass);
        let beyond = reader.read_uncached(data.len() as u64 - 1, 2).await;
        assert_eq!(beyond.map_err(|error| error.kind()), Err(io::ErrorKind::UnexpectedEof));
        std::fs::remove_dir_all(dir)
    }
}
