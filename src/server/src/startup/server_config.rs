//! The server's startup configuration and its defaults.

use super::statefulset::StatefulSet;
use crate::node::reconfig_check::MembershipOptions;
use crate::pacing::CheckpointOptions;
use crate::settings::Limits;
use crate::transport::dialer::Dialer;
use detcd_config::flags::Flags;
use detcd_config::settings::{AutoCompaction, Automation, ClusterState, Config};
use detcd_config::url;
use detcd_env::DiskMonitor;
use detcd_state::apply::operations;
use detcd_state::auth::Signer;
use detcd_state::lease::CHECKPOINT_INTERVAL;
use detcd_storage::{FIRST_SEGMENT_BYTES, WalOptions};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The server's startup configuration.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The flags, which tasks read as `settings.flags`. The other fields have no flag, are derived
    /// from flags, or may be changed before startup.
    pub flags: Arc<Flags>,
    /// `--name`.
    pub name: String,
    /// `--data-dir`; created if it is missing.
    pub data_dir: PathBuf,
    /// The separate directory for the log, if there is one.
    pub wal_dir: Option<PathBuf>,
    /// The members of the new cluster, or of the cluster to join: the name and the peer URLs of
    /// each.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Whether a member without data joins a running cluster instead of bootstrapping one.
    pub joins: bool,
    /// The automatic membership changes that this member requests, and permits as leader.
    pub automation: Automation,
    /// The StatefulSet whose pods are the members. Only the daemon acts on it.
    pub statefulset: Option<StatefulSet>,
    /// The version and the commit of this build, as `/version` and `/status` show them.
    pub version: &'static str,
    /// Whether to form a new single-member cluster from this member's data.
    pub force_new_cluster: bool,
    /// An input to the IDs of a new cluster and its members.
    pub initial_cluster_token: String,
    /// The addresses at which clients reach this member.
    pub advertise_client_urls: Vec<String>,
    /// The addresses at which the other members reach this one.
    pub advertise_peer_urls: Vec<String>,
    /// The leader's heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// The minimum election timeout, in milliseconds.
    pub election_ms: u64,
    /// The WAL segment size; see [`WalOptions`].
    pub segment_bytes: u64,
    /// The size of the first WAL segment.
    pub first_segment_bytes: u64,
    /// The database size at which the NOSPACE alarm is raised.
    pub quota_bytes: i64,
    /// When the leader automatically compacts history.
    pub auto_compaction: AutoCompaction,
    /// The maximum size of the disk reserve (see `space/`).
    pub reserve_bytes: u64,
    /// The minimum size of the disk reserve, even when there is little data.
    pub reserve_bytes_min: u64,
    /// How often idle watchers get a progress notification, if they ask for it.
    pub progress_notify_interval: Duration,
    /// How often a leader replicates the remaining TTL of long leases.
    pub lease_checkpoint_interval: Duration,
    /// Limits on requests and responses.
    pub limits: Limits,
    /// When to take checkpoints, and what to keep in memory.
    pub checkpoints: CheckpointOptions,
    /// Options for validating membership changes.
    pub membership: MembershipOptions,
    /// The newest feature version that this member supports (`apply/operations.rs`). Upgrade tests
    /// set a lower one.
    pub feature_version: u32,
    /// How long members can still be rolled back after the last one is upgraded.
    pub rollback_time: Duration,
    /// Signs JSON Web Tokens; `None` with simple tokens, which the members keep in memory.
    pub signer: Option<Arc<dyn Signer>>,
    /// The bcrypt cost: the base-2 logarithm of the number of hashing rounds.
    pub bcrypt_cost: u32,
    /// Opens connections to the other members.
    pub dialer: Dialer,
    /// Tracks outstanding disk operations. Without it, disk hangs are not detected.
    pub disk_monitor: Option<Arc<DiskMonitor>>,
    /// Whether to serve clients only after a majority has confirmed the state hash.
    pub initial_corrupt_check: bool,
}

impl ServerConfig {
    /// The settings of a server that is started with `config`. The daemon and its `Host` then fill
    /// in what depends on the machine, such as `dialer` and `signer`.
    pub fn new(config: &Config) -> ServerConfig {
        let limits = Limits::new(config);
        let memory = limits.memory();
        ServerConfig {
            flags: config.flags.clone(),
            name: config.name.clone(),
            data_dir: config.data_dir.clone().into(),
            wal_dir: absolute(&config.wal_dir),
            initial_cluster: config.initial_cluster.clone(),
            initial_cluster_token: config.flags.initial_cluster_token.clone(),
            joins: config.initial_cluster_state == ClusterState::Existing,
            automation: config.automation,
            force_new_cluster: config.force_new_cluster,
            advertise_client_urls: url::texts(&config.advertise_client_urls),
            advertise_peer_urls: url::texts(&config.initial_advertise_peer_urls),
            heartbeat_ms: config.heartbeat_ms,
            election_ms: config.election_ms,
            progress_notify_interval: config.watch_progress_notify_interval,
            quota_bytes: config.quota_backend_bytes,
            auto_compaction: config.auto_compaction,
            reserve_bytes: config.flags.disk_reserve_bytes,
            reserve_bytes_min: config.disk_reserve_bytes_min,
            segment_bytes: memory.segment_bytes(),
            first_segment_bytes: FIRST_SEGMENT_BYTES,
            limits,
            checkpoints: CheckpointOptions::new(&config.flags, memory),
            membership: MembershipOptions {
                strict: config.flags.strict_reconfig_check,
                max_learners: config.max_learners,
                ..MembershipOptions::default()
            },
            initial_corrupt_check: config.has_gate("InitialCorruptCheck"),
            bcrypt_cost: config.bcrypt_cost,
            lease_checkpoint_interval: CHECKPOINT_INTERVAL,
            feature_version: operations::FEATURE_VERSION,
            rollback_time: Duration::from_secs(24 * 3600),
            version: env!("CARGO_PKG_VERSION"),
            statefulset: None,
            signer: None,
            dialer: Dialer::default(),
            disk_monitor: None,
        }
    }

    /// The minimum lease TTL in whole seconds, which is long enough to outlast an election (etcd,
    /// `etcdserver/server.go`, `minTTL`).
    pub(crate) fn lease_ttl_secs_min(&self) -> i64 {
        let ms = (3 * self.election_ms).div_ceil(2);
        i64::try_from(ms.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    pub(crate) fn wal_options(&self) -> WalOptions {
        WalOptions {
            segment_bytes: self.segment_bytes,
            first_segment_bytes: self.first_segment_bytes,
        }
    }
}

impl Default for ServerConfig {
    /// The defaults of all flags, but without a disk reserve or a short first WAL segment.
    fn default() -> ServerConfig {
        let config = ServerConfig::new(&Config::default());
        ServerConfig { reserve_bytes: 0, first_segment_bytes: config.segment_bytes, ..config }
    }
}

/// An absolute path, which does not depend on the working directory; `None` if `path` is empty.
fn absolute(path: &str) -> Option<PathBuf> {
    if path.is_empty() {
        return None;
    }
    Some(std::path::absolute(path).unwrap_or_else(|_| path.into()))
}
