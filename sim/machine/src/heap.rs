//! Measures the heap usage of a simulated run, which has its own thread.

#![expect(unsafe_code, reason = "implements the global allocator")]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

thread_local! {
    static USED_BYTES: Cell<i64> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<i64> = const { Cell::new(0) };
}

/// Wraps mimalloc to count the bytes that each thread allocates and frees.
pub struct CountingAllocator;

/// The bytes that this thread has allocated minus those it has freed. Only differences between two
/// readings are meaningful.
pub fn used_bytes() -> i64 {
    USED_BYTES.get()
}

/// The maximum of [`used_bytes`] since the previous call.
pub fn take_peak_bytes() -> i64 {
    PEAK_BYTES.replace(used_bytes())
}

/// Stops the allocator from returning freed memory to the operating system. In a sweep, the next
/// run needs that memory again, and would take a page fault for every page.
pub fn keep_freed_memory() {
    /// `mi_option_purge_delay` from `mimalloc.h`. The bindings do not define it.
    const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
    const NEVER: std::ffi::c_long = -1;

    // SAFETY: the function takes no pointers, and no other thread modifies mimalloc's options.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, NEVER) };
}

#[inline]
fn count(bytes: i64) {
    let used = USED_BYTES.get() + bytes;
    USED_BYTES.set(used);
    PEAK_BYTES.set(PEAK_BYTES.get().max(used));
}

// SAFETY: every call is forwarded unchanged, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as i64);
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as i64));
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size as i64 - layout.size() as i64);
        // SAFETY: the caller upholds the same contract.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}
