//! How a member divides its memory limit. All sizes are in bytes.
//!
//! ```text
//! | program | buffers | keys ->                                  <- clients |
//!                     |<--------------------- usable ---------------------->|
//!                     |<--- half: NOSPACE ---->|
//! ```
//!
//! Keys may use only half of the usable memory, because deleting them first adds a tombstone for
//! each, and a member that receives a snapshot briefly holds two states.

use detcd_config::settings::Config;
use std::fmt;

const MIB: usize = 1 << 20;
/// The memory used by an idle member's code, threads and tables.
const PROGRAM_BYTES: usize = 16 * MIB;

/// The memory that the process may use (`--memory-limit-bytes`).
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit(pub(crate) usize);

impl MemoryLimit {
    /// The configured limit, or 4 GiB if neither the configuration nor the system sets one.
    pub fn of(config: &Config) -> MemoryLimit {
        MemoryLimit(config.memory_limit_bytes.unwrap_or(4 << 30))
    }

    /// The size of each cache (blocks, values, and entries for slow followers). A checkpoint is due
    /// after the same number of bytes of entries.
    pub(crate) fn cache_bytes(self) -> usize {
        self.0 / 32
    }

    /// The size of each queue (in-flight writes, entries awaiting a checkpoint or a follower, and
    /// undelivered watch events).
    pub fn queue_bytes(self) -> usize {
        self.0 / 16
    }

    /// How much of the data files the kernel can be expected to keep in its page cache.
    pub(crate) fn page_cache_bytes(self) -> usize {
        self.0 / 2
    }

    /// The WAL segment size. Startup reads each segment into memory in full.
    pub(crate) fn segment_bytes(self) -> u64 {
        (self.0 / 8).min(64 * MIB).next_multiple_of(MIB) as u64
    }

    /// The output buffer limit per client socket, sized to allow for a thousand clients.
    pub fn output_bytes(self) -> usize {
        self.0 / 4096
    }

    /// The limit on unsent bytes in the kernel per client, which is 16 KiB for a memory limit of
    /// 256 MiB. When memory permits, a larger buffer keeps the link busy while the member does
    /// other work.
    pub fn socket_bytes(self) -> usize {
        (self.output_bytes() / 4).clamp(16 << 10, MIB)
    }

    /// The memory that is left for the store and for clients.
    pub(crate) fn usable_bytes(self) -> usize {
        // Count two queues, because entries awaiting a checkpoint are in both the log and the
        // store, and two caches, for blocks and entries. Cached values are charged to the store,
        // and in-flight writes to their clients. The other queues mostly share these bytes.
        let buffers = 2 * self.queue_bytes() + 2 * self.cache_bytes();
        self.loadable_bytes() - buffers
    }

    /// The memory available for keys while loading a checkpoint. This exceeds the steady-state
    /// limit, because the queues and caches are still empty at startup.
    pub(crate) fn loadable_bytes(self) -> usize {
        self.0 - PROGRAM_BYTES.min(self.0 / 4)
    }

    /// The key memory usage at which the leader raises the NOSPACE alarm.
    pub(crate) fn key_quota_bytes(self) -> usize {
        self.usable_bytes() / 2
    }

    /// The client memory budget when the store uses `store_bytes`. It is never 0, because only
    /// clients can delete keys.
    pub(crate) fn budget_bytes(self, store_bytes: usize) -> usize {
        self.usable_bytes().saturating_sub(store_bytes).max(self.usable_bytes() / 8)
    }
}

/// The error for keys that do not fit in memory. Its message states the required limit.
#[derive(Clone, Copy, Debug)]
pub struct KeyMemoryExceeded {
    pub(crate) limit: MemoryLimit,
    pub(crate) key_bytes: usize,
}

impl KeyMemoryExceeded {
    /// Returns a memory limit that is high enough to hold these keys without raising the NOSPACE
    /// alarm.
    fn needed_limit(self) -> MemoryLimit {
        // Keys may take half of the usable memory, which is a bit more than a third of the limit.
        MemoryLimit((3 * self.key_bytes + 2 * PROGRAM_BYTES).next_multiple_of(MIB))
    }
}

impl fmt::Display for KeyMemoryExceeded {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "the keys take about {} MiB and do not fit in this member's memory limit of {} MiB. \
             Its data is intact. Start it with a limit of at least {} MiB, and no lower than that \
             of the other members (--memory-limit-bytes, or its container's limit)",
            self.key_bytes.div_ceil(MIB),
            self.limit.0 / MIB,
            self.needed_limit().0 / MIB
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_memory_limit_raises_no_alarm() {
        for key_bytes in [MIB, 50 * MIB, 30_000 * MIB] {
            let needed = KeyMemoryExceeded { limit: MemoryLimit(0), key_bytes }.needed_limit();
            assert!(key_bytes < needed.key_quota_bytes() / 10 * 9);
        }
    }
}
