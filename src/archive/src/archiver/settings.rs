//! Archiver intervals and size limits.

use std::time::Duration;

/// Archiver settings. Durations and sizes must be nonzero.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How often the cluster's current revision is read and recorded with a timestamp.
    pub poll_interval: Duration,
    /// How often new revisions are written. It is rounded to a multiple of `poll_interval`.
    pub flush_interval: Duration,
    /// How often a segment is written while the cluster is idle, unless `flush_interval` is longer.
    pub idle_interval: Duration,
    /// How often segments are merged, and old files expire.
    pub maintenance_interval: Duration,
    /// How often a new base is taken.
    pub base_interval: Duration,
    /// The minimum time between two bases triggered by auth changes.
    pub base_interval_min: Duration,
    /// How far back a restore must be possible, counting only time during which an archiver was
    /// running.
    pub retention: Duration,
    /// The delay between a compaction and the request for its hash. etcd caches the hash only once
    /// the compaction completes, and would block writes to compute it before then.
    pub hash_delay: Duration,
    /// A lagging watch or a snapshot download is aborted if it delivers nothing for this long.
    pub stall_timeout: Duration,
    /// The timeout for a snapshot's first bytes. detcd lays out the whole file first, which takes a
    /// while with millions of keys. Also caps the watch stall timeout.
    pub first_bytes_timeout: Duration,
    /// The pause after a failure.
    pub retry_pause: Duration,
    /// The size of each base part, and the size at which a segment is full.
    pub file_bytes: usize,
    /// The maximum watch response size, above which the generation ends. Several copies of a
    /// response are held in memory. etcd sends a lagging watch up to 1,000 revisions per response,
    /// regardless of their size.
    pub response_bytes_max: usize,
    /// The segment counts at which merges occur. Must be ascending powers of two.
    pub merge_counts: [i64; 3],
    /// If the cluster was restored or replaced, begin a new generation instead of failing.
    pub allow_new_cluster: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            poll_interval: Duration::from_secs(1),
            flush_interval: Duration::from_secs(1),
            idle_interval: Duration::from_secs(60),
            maintenance_interval: Duration::from_secs(30),
            base_interval: Duration::from_hours(24),
            base_interval_min: Duration::from_secs(60),
            retention: Duration::from_hours(7 * 24),
            hash_delay: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(30),
            first_bytes_timeout: Duration::from_mins(5),
            retry_pause: Duration::from_millis(500),
            file_bytes: 4 << 20,
            response_bytes_max: 128 << 20,
            merge_counts: [32, 256, 4096],
            allow_new_cluster: false,
        }
    }
}
