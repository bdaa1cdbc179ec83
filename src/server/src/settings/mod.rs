//! The immutable settings of a running member.

mod memory_limit;

pub(crate) use memory_limit::KeyMemoryExceeded;
pub use memory_limit::MemoryLimit;

use detcd_config::flags::Flags;
use detcd_config::settings::{Automation, Config};
use detcd_config::user_limits::UserLimits;
use detcd_env::Threshold;
use detcd_raft::NodeId;
use detcd_state::membership::Members;
use std::sync::Arc;
use std::time::Duration;

/// The part of the request timeout that does not depend on the election timeout.
pub const REQUEST_TIMEOUT_BASE_MS: Threshold =
    Threshold::new("settings/request-timeout-base-ms", 5_000, 50);

/// The value of a threshold that is a timeout in milliseconds.
pub(crate) fn millis(timeout: Threshold) -> Duration {
    Duration::from_millis(timeout.get() as u64)
}

/// The identity of a member, its timeouts and its limits.
pub struct Settings {
    /// The flags that this member was started with.
    pub flags: Arc<Flags>,
    /// The value of `--name`.
    pub name: String,
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of this member.
    pub member_id: NodeId,
    /// Whether this member bootstrapped its cluster alone, was not restored from a backup, and was
    /// never started with `--force-new-cluster`.
    pub is_sole_founder: bool,
    /// Whether this member is one of those in `--initial-cluster`, and was not added later.
    pub is_initial_member: bool,
    /// Whether no earlier process has run on this data directory.
    pub is_first_start: bool,
    /// Limits on requests, queues and memory.
    pub limits: Limits,
    /// `--election-timeout`. Most other timeouts are multiples of it.
    pub election_timeout: Duration,
    /// The addresses at which the other members reach this one.
    pub peer_urls: Vec<String>,
    /// The version and the commit of this build.
    pub version: &'static str,
    /// The newest feature version that this member supports (`apply/operations.rs`).
    pub feature_version: u32,
    /// The members listed in this process's configuration, for use in log messages.
    pub configured: Members,
    /// The automatic membership changes that this member permits as leader.
    pub automation: Automation,
    /// The minimum lease TTL, in seconds.
    pub lease_ttl_secs_min: i64,
    /// How often a leader replicates the remaining TTL of long leases.
    pub lease_checkpoint_interval: Duration,
}

impl Settings {
    /// How long a request may wait for consensus: etcd's `ServerConfig.ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        millis(REQUEST_TIMEOUT_BASE_MS) + 2 * self.election_timeout
    }
}

/// Limits on requests and their responses.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum number of keys that a transaction's compares may read, excluding the largest
    /// range.
    pub max_compared_keys: u64,
    /// The maximum size of a request as encoded in the log, in bytes.
    pub max_request_bytes: usize,
    /// The maximum number of pending requests on this member.
    pub max_pending_requests: usize,
    /// The maximum total size of pending requests, in bytes.
    pub max_pending_bytes: usize,
    /// The maximum number of linearizable reads waiting for a read index on this member.
    pub max_waiting_reads: usize,
    /// The number of committed but unapplied entries above which requests are rejected.
    pub max_apply_lag: u64,
    /// The maximum number of keys read or changed per acquisition of the state lock.
    pub apply_step_keys: usize,
    /// The memory that the process may use.
    pub memory_bytes: usize,
    /// The number of CPU cores that the process may use.
    pub cores: usize,
    /// Per-user limits (`--user-limits`).
    pub users: UserLimits,
    /// The maximum number of revisions queued in a watch stream, in addition to a few per watcher.
    pub watch_queue_items: usize,
    /// The maximum number of changes read from history per step for lagging watchers.
    pub catch_up_changes: usize,
    /// The maximum number of records that a backup copies per acquisition of the state lock.
    pub backup_chunk_records: usize,
    /// The backup chunk size, in bytes.
    pub backup_chunk_bytes: usize,
    /// The stream to a peer is reopened if the peer has received nothing for this long.
    pub peer_read_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::new(&Config::default())
    }
}

impl Limits {
    /// The limits of a member that is started with `config`.
    pub(crate) fn new(config: &Config) -> Limits {
        let memory_bytes = MemoryLimit::of(config).0;
        Limits {
            max_compared_keys: 100_000,
            max_request_bytes: config.max_request_bytes,
            max_pending_requests: 20_000,
            max_pending_bytes: (memory_bytes / 4).min(256 << 20),
            max_waiting_reads: 100_000,
            apply_step_keys: 4_096,
            max_apply_lag: 50_000,
            memory_bytes,
            cores: 2,
            users: config.user_limits.clone(),
            watch_queue_items: 1_024,
            catch_up_changes: 250,
            backup_chunk_records: 512,
            // The size of the chunks that etcd sends.
            backup_chunk_bytes: 32 << 10,
            peer_read_timeout: config.raft_read_timeout,
        }
    }

    /// The number of concurrent password checks. With more than two cores, one is reserved for
    /// consensus.
    pub(crate) fn concurrent_logins(&self) -> usize {
        if self.cores > 2 { self.cores - 1 } else { self.cores }
    }

    /// How `memory_bytes` is divided.
    pub fn memory(&self) -> MemoryLimit {
        MemoryLimit(self.memory_bytes)
    }
}
