//! Measures the resource usage of a compacted store, and limits how far an aged store may exceed a
//! fresh one.

use super::member::{BUFFER_BYTES, SMALL_FILE_BYTES, TestMember};
use sim_cluster::directories::{checkpoint_dir, wal_dir};
use sim_cluster::event_log::images::AnyError;
use sim_machine::heap;
use std::sync::atomic::Ordering;

/// An aged store may cost this many times as much as a fresh one, plus a constant.
const FACTOR: u64 = 3;
/// The number of keys that are updated before the measured compaction.
const UPDATED_KEYS: usize = 125;

/// The name and fixed allowance of each cost metric, in the same order as in `Cost`.
const CONSTANTS: [(&str, u64); 6] = [
    // The value cache, the block cache and the WAL buffer.
    ("heap bytes", 3 * BUFFER_BYTES),
    ("peak heap bytes at startup", 3 * BUFFER_BYTES + SMALL_FILE_BYTES),
    // The rewrite policy tolerates one tombstone per 64 bytes of a small file.
    ("records loaded at startup", SMALL_FILE_BYTES / 64),
    // Small files are merged in tiers that double in size.
    ("files", SMALL_FILE_BYTES.ilog2() as u64),
    ("disk bytes", 2 * BUFFER_BYTES + 2 * SMALL_FILE_BYTES),
    ("records visited in one step", 0),
];

/// The costs that `CONSTANTS` names.
pub(super) struct Cost([u64; CONSTANTS.len()]);

impl Cost {
    /// Updates some old keys, compacts and restarts. Also checks that the restart changes no key.
    pub(super) async fn measure(member: &mut TestMember) -> Result<Cost, AnyError> {
        member.settle().await?;
        let contents = member.contents().await?;

        // Overwrite keys from the middle of the keyspace, so that the compaction has records to
        // drop.
        let updated = contents[contents.len() / 2..].iter().take(UPDATED_KEYS);

        member.step_work_max.store(0, Ordering::Relaxed);
        member.put_each(updated.map(|kv| (kv.key.clone(), kv.value.len()))).await?;
        member.compact().await?;
        let step_work = member.step_work_max.load(Ordering::Relaxed);
        member.settle().await?;

        // Measure the disk while the member is idle.
        let disk = &member.disk;
        let disk_bytes = disk.used_bytes();
        let files =
            disk.durable_names(&checkpoint_dir()).len() + disk.durable_names(&wal_dir(disk)).len();
        let records = member.server().internals.files.metas().iter().map(|it| it.records).sum();
        let contents = member.contents().await?;

        // The simulated disk is also on the heap, so measure the member's memory as the number of
        // bytes freed by killing it.
        let running_bytes = heap::used_bytes();
        member.stop().await;
        let stopped_bytes = heap::used_bytes();
        let heap_bytes = u64::try_from(running_bytes - stopped_bytes)?;

        // The first call only resets the peak, so that the second one covers just the startup.
        heap::take_peak_bytes();
        member.start().await?;
        let startup_bytes = u64::try_from(heap::take_peak_bytes() - stopped_bytes)?;

        // The heap must at least roughly hold the keys, or the measurement itself is broken.
        let key_bytes = member.server().state.read().key_memory_bytes() as u64;
        assert!(heap_bytes > key_bytes / 2, "a heap of {heap_bytes} bytes cannot hold the keys");
        assert!(member.contents().await? == contents, "a restart changed the keys");
        Ok(Cost([heap_bytes, startup_bytes, records, files as u64, disk_bytes, step_work]))
    }

    /// The name, value and limit of each cost of this aged store. The cost of an `empty` member is
    /// not multiplied, because it would dominate the limit at this small scale.
    pub(super) fn limits(&self, fresh: &Cost, empty: &Cost) -> Vec<(String, u64, u64)> {
        let mut limits = Vec::new();
        for (index, (name, constant)) in CONSTANTS.into_iter().enumerate() {
            let fresh = fresh.0[index];
            let empty = empty.0[index];
            let limit = empty + FACTOR * fresh.saturating_sub(empty) + constant;
            limits.push((format!("{name} (fresh: {fresh})"), self.0[index], limit));
        }
        limits
    }
}
