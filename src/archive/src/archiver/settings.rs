//! The periods and sizes of an archiver.

use std::time::Duration;

/// How an archiver works. Periods and sizes must not be zero.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How often the time is recorded.
    pub poll_interval: Duration,
    /// How often new revisions are written. It is rounded to a multiple of `poll_interval`.
    pub flush_interval: Duration,
    /// How often a segment is written while the cluster is idle, unless `flush_interval` is longer.
    pub idle_interval: Duration,
    /// How often segments are merged, and old files expire.
    pub maintenance_interval: Duration,
    /// How often a new base is taken.
    pub base_interval: Duration,
    /// The least time between two bases that are taken because users have changed.
    pub base_interval_min: Duration,
    /// How far back a restore must be possible. Only time in which an archiver runs counts.
    pub retention: Duration,
    /// The time from a compaction to the request for its hash. etcd caches the hash only once the
    /// compaction is complete; before that, it would stop its writes to compute one.
    pub hash_delay: Duration,
    /// A watch that is behind, or a snapshot, is abandoned if it delivers nothing for this long.
    pub stall_timeout: Duration,
    /// How long the first bytes of a snapshot may take. detcd first lays out the whole file, which
    /// takes a while with millions of keys. It is also the most that a watch is waited for.
    pub first_bytes_timeout: Duration,
    /// The pause after a failure.
    pub retry_pause: Duration,
    /// The size of a part of a base, and the size at which a segment is full.
    pub file_bytes: usize,
    /// A larger response of the watch ends the generation. It is held in memory several times over.
    /// etcd sends a lagging watch up to 1,000 revisions in one response, whatever their size.
    pub response_bytes_max: usize,
    /// Segments are merged once this many were written. Ascending powers of two.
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
