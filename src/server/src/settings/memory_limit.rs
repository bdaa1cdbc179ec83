//! How a member divides its memory limit. All sizes are in bytes.
//!
//! ```text
//! | program | buffers | keys ->                                  <- clients |
//!                     |<--------------------- usable ---------------------->|
//!                     |<--- half: NOSPACE ---->|
//! ```
//!
//! The keys may take only half of the usable memory. Deleting them first adds a tombstone for each,
//! and a member that receives a snapshot holds two states for a moment.

use detcd_config::settings::Config;
use std::fmt;

const MIB: usize = 1 << 20;
/// The code, the threads and the tables of an idle member.
const PROGRAM_BYTES: usize = 16 * MIB;

/// The memory that the process may use (`--memory-limit-bytes`).
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit(pub(crate) usize);

impl MemoryLimit {
    /// The limit in these settings, or 4 GiB if neither they nor the system name one.
    pub fn of(config: &Config) -> MemoryLimit {
        MemoryLimit(config.memory_limit_bytes.unwrap_or(4 << 30))
    }

    /// The size of each cache: of blocks, of values, and of entries for slow followers. A
    /// checkpoint is due after as many bytes of entries.
    pub(crate) fn cache_bytes(self) -> usize {
        self.0 / 32
    }

    /// The size of each queue: of writes in flight, of entries that wait for a checkpoint or for a
    /// follower, and of events that wait for watch streams.
    pub fn queue_bytes(self) -> usize {
        self.0 / 16
    }

    /// The size of a segment of the WAL. A start reads each one into memory as a whole.
    pub(crate) fn segment_bytes(self) -> u64 {
        (self.0 / 8).min(64 * MIB).next_multiple_of(MIB) as u64
    }

    /// The most bytes buffered for the socket of one client. There may be a thousand clients.
    pub fn output_bytes(self) -> usize {
        self.0 / 4096
    }

    /// The most bytes that the kernel takes for one client before it can send them: 16 KiB with a
    /// limit of 256 MiB. Where memory allows more, the link stays busy while the member does other
    /// work.
    pub fn socket_bytes(self) -> usize {
        (self.output_bytes() / 4).clamp(16 << 10, MIB)
    }

    /// The memory that is left for the store and for clients.
    pub(crate) fn usable_bytes(self) -> usize {
        // Two queues: the entries that wait for a checkpoint are both in the log and in the store.
        // Two caches: of blocks and of entries. The rest is counted elsewhere: cached values in the
        // store, and writes in flight for their clients. The other queues mostly share these bytes.
        let buffers = 2 * self.queue_bytes() + 2 * self.cache_bytes();
        self.loadable_bytes() - buffers
    }

    /// The memory that keys may take while a checkpoint is loaded. It is more than later, because
    /// compacted versions are only freed at the end of the load.
    pub(crate) fn loadable_bytes(self) -> usize {
        self.0 - PROGRAM_BYTES.min(self.0 / 4)
    }

    /// The memory of keys at which the leader raises the alarm NOSPACE.
    pub(crate) fn key_quota_bytes(self) -> usize {
        self.usable_bytes() / 2
    }

    /// The memory budget of clients while the store takes `store_bytes`. It is never 0, because
    /// only clients can delete keys.
    pub(crate) fn budget_bytes(self, store_bytes: usize) -> usize {
        self.usable_bytes().saturating_sub(store_bytes).max(self.usable_bytes() / 8)
    }
}

/// A member can't hold its keys. The text names the limit that it needs.
#[derive(Clone, Copy, Debug)]
pub struct KeysDoNotFit {
    pub(crate) limit: MemoryLimit,
    pub(crate) key_bytes: usize,
}

impl KeysDoNotFit {
    /// A limit under which these keys raise no alarm.
    fn needed_limit(self) -> MemoryLimit {
        // Keys may take half of the usable memory, which is a bit more than a third of the limit.
        MemoryLimit((3 * self.key_bytes + 2 * PROGRAM_BYTES).next_multiple_of(MIB))
    }
}

impl fmt::Display for KeysDoNotFit {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "the keys take about {} MiB, and do not fit into this member's memory limit of {} MiB. \
             Its data is intact. Start it with a limit of at least {} MiB, and no lower than that \
             of the other members (--memory-limit-bytes, or the limit of its container)",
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
    fn the_limit_that_an_operator_is_told_raises_no_alarm() {
        for key_bytes in [MIB, 50 * MIB, 30_000 * MIB] {
            let needed = KeysDoNotFit { limit: MemoryLimit(0), key_bytes }.needed_limit();
            assert!(key_bytes < needed.key_quota_bytes() / 10 * 9);
        }
    }
}
