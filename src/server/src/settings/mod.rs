//! The settings of a running member. They never change.

mod memory_limit;

pub(crate) use memory_limit::KeysDoNotFit;
pub use memory_limit::MemoryLimit;

use detcd_config::flags::Flags;
use detcd_config::settings::{Automation, Config};
use detcd_config::user_limits::UserLimits;
use detcd_raft::NodeId;
use detcd_state::membership::Members;
use std::sync::Arc;
use std::time::Duration;

/// The identity of a member, its timeouts and its limits.
pub struct Settings {
    /// The flags that this member was started with.
    pub flags: Arc<Flags>,
    /// The value of `--name`.
    pub name: String,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The id of this member.
    pub member_id: NodeId,
    /// This member has bootstrapped its cluster alone. It was not restored from a backup, and never
    /// started with `--force-new-cluster`.
    pub is_sole_founder: bool,
    /// The bounds of its requests, queues and memory.
    pub limits: Limits,
    /// `--election-timeout`. Most other timeouts are multiples of it.
    pub election_timeout: Duration,
    /// The addresses at which the other members reach this one.
    pub peer_urls: Vec<String>,
    /// The version and the commit of this build.
    pub version: &'static str,
    /// The newest feature version that this member supports (`apply/operations.rs`).
    pub feature_version: u32,
    /// The members as the settings of this process name them, for log lines.
    pub configured: Members,
    /// The changes that members may ask for by themselves while this one is the leader.
    pub automation: Automation,
    /// The shortest TTL that a lease can get.
    pub lease_ttl_secs_min: i64,
    /// How often a leader replicates the remaining TTL of long leases.
    pub lease_checkpoint_interval: Duration,
}

impl Settings {
    /// How long a request may wait for consensus: etcd's `ServerConfig.ReqTimeout`.
    pub fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.election_timeout
    }
}

/// Limits on requests and their responses.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The most keys in the ranges that the compares of one transaction read. Its largest range
    /// does not count.
    pub max_compared_keys: u64,
    /// The most bytes of one request, as encoded in the log.
    pub max_request_bytes: usize,
    /// The most requests on this member that may wait for their outcome at once.
    pub max_pending_requests: usize,
    /// The most bytes of these waiting requests.
    pub max_pending_bytes: usize,
    /// The most linearizable reads on this member that may wait for their read index at once.
    pub max_waiting_reads: usize,
    /// The most entries that may be committed and not yet applied. Beyond it, requests are refused.
    pub max_apply_lag: u64,
    /// The most keys read or changed in one step, while the state is locked.
    pub apply_step_keys: usize,
    /// The memory that the process may use.
    pub memory_bytes: usize,
    /// The number of CPU cores that the process may use.
    pub cores: usize,
    /// The limits by user (`--user-limits`).
    pub users: UserLimits,
    /// The most revisions queued in a watch stream, beside a few for each of its watchers.
    pub watch_queue_items: usize,
    /// The most changes read from history at once, for watchers that lag behind.
    pub catch_up_changes: usize,
    /// The most records that a backup copies while it holds the state lock once.
    pub backup_chunk_records: usize,
    /// Bytes of one chunk of a backup.
    pub backup_chunk_bytes: usize,
    /// The stream to a member is opened again when it has received nothing for this time.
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

    /// How many passwords are checked at once. With more than two cores, one is left to consensus.
    pub(crate) fn logins_at_once(&self) -> usize {
        if self.cores > 2 { self.cores - 1 } else { self.cores }
    }

    /// How `memory_bytes` is divided.
    pub fn memory(&self) -> MemoryLimit {
        MemoryLimit(self.memory_bytes)
    }
}
