//! The global allocator, and the task that returns freed memory to the operating system.

#![expect(unsafe_code, reason = "implements the global allocator")]

use detcd_env::Clock;
use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_purge_delay,
    mi_option_set_default, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};
use std::alloc::{GlobalAlloc, Layout};
use std::sync::Arc;
use std::time::Duration;

/// How often the allocator is told to release freed memory.
const INTERVAL: Duration = Duration::from_secs(1);
/// Up to this memory limit, freed pages are released immediately, at the cost of more page faults.
const SMALL_LIMIT_BYTES: usize = 256 << 20;

/// mimalloc, using its aligned functions only when the default alignment is insufficient. The
/// `mimalloc` crate always uses them, but they round any size that is not a power of two up to the
/// next size class, which wastes up to a quarter of the store's memory.
pub struct Allocator;

/// The alignment that mimalloc gives to every block of at least this many bytes.
const NATURAL_ALIGNMENT: usize = 16;

/// Whether mimalloc's default alignment for `size` bytes satisfies `layout`.
fn is_natural(layout: Layout, size: usize) -> bool {
    layout.align() <= 8 || (layout.align() <= NATURAL_ALIGNMENT && size >= NATURAL_ALIGNMENT)
}

// SAFETY: mimalloc upholds the allocator contract. Blocks of up to 8 bytes are 8-byte aligned and
// larger ones 16-byte aligned (`MI_MAX_ALIGN_SIZE`). Stricter alignment is requested explicitly.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        // SAFETY: sizes and alignments come from a valid layout.
        let block = unsafe {
            if is_natural(layout, size) {
                mi_malloc(size)
            } else {
                mi_malloc_aligned(size, layout.align())
            }
        };
        block.cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let size = layout.size();
        // SAFETY: as in `alloc`.
        let block = unsafe {
            if is_natural(layout, size) {
                mi_zalloc(size)
            } else {
                mi_zalloc_aligned(size, layout.align())
            }
        };
        block.cast()
    }

    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        // SAFETY: the caller got the block from this allocator.
        unsafe { mi_free(block.cast()) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller got the block from this allocator, with this layout.
        let block = unsafe {
            if is_natural(layout, size) {
                mi_realloc(block.cast(), size)
            } else {
                mi_realloc_aligned(block.cast(), size, layout.align())
            }
        };
        block.cast()
    }
}

/// Makes the allocator release freed pages immediately if the memory limit is small. By default it
/// keeps them for a second, in which a busy member frees enough to exceed the limit.
pub(crate) fn fit_to_limit(limit_bytes: usize) {
    if limit_bytes <= SMALL_LIMIT_BYTES {
        // SAFETY: the function takes no pointers, and no other thread modifies mimalloc's options.
        unsafe { mi_option_set_default(mi_option_purge_delay, 0) };
    }
}

/// Periodically returns freed memory to the operating system. mimalloc does this only while
/// allocating, so an idle member would otherwise remain at its peak memory usage.
pub(crate) async fn release_freed_memory(clock: Arc<dyn Clock>) {
    loop {
        clock.sleep(INTERVAL).await;
        // SAFETY: `mi_collect` may be called at any time and from any thread.
        unsafe { mi_collect(false) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_have_the_requested_alignment() {
        for size in (1..300).chain([4_080, 20_480, 65_472, 1 << 20]) {
            for align in [1, 2, 4, 8, 16, 32, 64, 4_096] {
                let layout = Layout::from_size_align(size, align).unwrap();
                // SAFETY: the size is nonzero, and each block is freed with its own layout.
                unsafe {
                    let block = Allocator.alloc(layout);
                    let grown = Allocator.realloc(block, layout, size + 24);
                    let zeroed = Allocator.alloc_zeroed(layout);
                    assert_eq!(
                        (grown as usize % align, zeroed as usize % align),
                        (0, 0),
                        "{layout:?}"
                    );
                    Allocator.dealloc(zeroed, layout);
                    let layout = Layout::from_size_align(size + 24, align).unwrap();
                    Allocator.dealloc(grown, layout);
                }
            }
        }
    }
}
