//! Returns the memory that the allocator has freed to the operating system.

#![expect(unsafe_code, reason = "calls mimalloc's C API")]

use detcd_env::Clock;
use libmimalloc_sys::{mi_collect, mi_option_purge_delay, mi_option_set_default};
use std::sync::Arc;
use std::time::Duration;

/// How often the allocator is told to release freed memory.
const INTERVAL: Duration = Duration::from_secs(1);
/// Up to this memory limit, freed pages are released immediately, at the cost of more page faults.
const SMALL_LIMIT_BYTES: usize = 256 << 20;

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
