//! The settings with which a server starts, and their defaults.

use super::statefulset::StatefulSet;
use crate::member::{CheckpointOptions, Limits};
use crate::node::reconfig_check::MembershipOptions;
use crate::transport::dialer::Dialer;
use crate::transport::source::SourceConfig;
use detcd_config::settings::AutoCompaction;
use detcd_config::settings::Automation;
use detcd_state::apply::operations;
use detcd_state::auth::Signer;
use detcd_state::lease::CHECKPOINT_INTERVAL;
use detcd_storage::WalOptions;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The settings with which a server starts.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// `--name`.
    pub name: String,
    /// `--data-dir`; created if it is missing.
    pub data_dir: PathBuf,
    /// The separate directory for the log, if there is one.
    pub wal_dir: Option<PathBuf>,
    /// The members of the new cluster, or of the cluster to join: the name and the peer URLs of
    /// each.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// A member without data joins a running cluster instead of bootstrapping a new one.
    pub joins: bool,
    /// The changes of the members that this one asks for by itself, and permits as the leader.
    pub automation: Automation,
    /// What a server must name to add itself: `--initial-cluster-token` as it was given.
    pub join_token: String,
    /// The StatefulSet whose pods are the members. Only the daemon acts on it.
    pub statefulset: Option<StatefulSet>,
    /// The version and the commit of this build, as `/version` and `/status` show them.
    pub version: &'static str,
    /// Make this member the only one of a new cluster, with the data that it has.
    pub force_new_cluster: bool,
    /// Goes into the ids of a new cluster and its members.
    pub initial_cluster_token: String,
    /// The addresses at which clients reach this member.
    pub advertise_client_urls: Vec<String>,
    /// The addresses at which the other members reach this one.
    pub advertise_peer_urls: Vec<String>,
    /// The interval between the heartbeats of a leader.
    pub heartbeat_ms: u64,
    /// The shortest election timeout.
    pub election_ms: u64,
    /// Whether a pre-vote precedes each election.
    pub pre_vote: bool,
    /// Start with an election timer that has nearly run out (`--initial-election-tick-advance`).
    pub initial_tick_advance: bool,
    /// The length of a segment of the log; see [`WalOptions`].
    pub segment_bytes: u64,
    /// The length of the first segment.
    pub first_segment_bytes: u64,
    /// The size of the database at which the alarm NOSPACE is raised.
    pub quota_bytes: i64,
    /// When the leader compacts history by itself.
    pub auto_compaction: AutoCompaction,
    /// The most bytes of the disk that are reserved for when it is full (`member/space.rs`).
    pub reserve_bytes: u64,
    /// The least bytes that are reserved, also while there is little data.
    pub reserve_bytes_min: u64,
    /// How often idle watchers get a progress notification, if they ask for it.
    pub progress_notify_interval: Duration,
    /// How often a leader replicates the remaining TTL of long leases.
    pub lease_checkpoint_interval: Duration,
    /// Limits on requests and responses.
    pub limits: Limits,
    /// When to take checkpoints, and what to keep in memory.
    pub checkpoints: CheckpointOptions,
    /// Which changes of membership are refused.
    pub membership: MembershipOptions,
    /// The operations that this member knows (`apply/operations.rs`). Tests of upgrades set less.
    pub feature_version: u32,
    /// How long members can go back to their earlier version after the last one was upgraded.
    pub rollback_time: Duration,
    /// How long the token of a user is valid after its last use.
    pub token_ttl: Duration,
    /// Signs the tokens of users; otherwise the members remember them.
    pub signer: Option<Arc<dyn Signer>>,
    /// The binary logarithm of the rounds in which a password is hashed.
    pub bcrypt_cost: u32,
    /// Opens connections to the other members.
    pub dialer: Dialer,
    /// Serve clients only after a majority of the members has confirmed the hash of the state.
    pub initial_corrupt_check: bool,
    /// How often the values in memory are checked against their digests; zero turns this off.
    pub corrupt_check_interval: Duration,
    /// The cluster that this one follows.
    pub source: Option<SourceConfig>,
}

impl ServerConfig {
    /// The shortest TTL that a lease can get, in whole seconds. It is long enough for an election
    /// (etcd, `etcdserver/server.go`, `minTTL`).
    pub(crate) fn lease_ttl_secs_min(&self) -> i64 {
        let ms = (3 * self.election_ms).div_ceil(2);
        i64::try_from(ms.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    pub(crate) fn wal_options(&self) -> WalOptions {
        let (segment_bytes, first_segment_bytes) = (self.segment_bytes, self.first_segment_bytes);
        WalOptions { segment_bytes, first_segment_bytes }
    }
}

impl Default for ServerConfig {
    fn default() -> ServerConfig {
        ServerConfig {
            name: "default".to_string(),
            data_dir: PathBuf::from("default.etcd"),
            wal_dir: None,
            initial_cluster: vec![(
                "default".to_string(),
                vec!["http://localhost:2380".to_string()],
            )],
            joins: false,
            automation: Automation::Off,
            join_token: String::new(),
            statefulset: None,
            version: env!("CARGO_PKG_VERSION"),
            force_new_cluster: false,
            initial_cluster_token: "etcd-cluster".to_string(),
            advertise_client_urls: vec!["http://localhost:2379".to_string()],
            advertise_peer_urls: vec!["http://localhost:2380".to_string()],
            heartbeat_ms: 100,
            election_ms: 1000,
            pre_vote: true,
            initial_tick_advance: true,
            segment_bytes: 64 << 20,
            first_segment_bytes: 64 << 20,
            quota_bytes: 2 << 30,
            auto_compaction: AutoCompaction::Off,
            reserve_bytes: 0,
            reserve_bytes_min: 0,
            progress_notify_interval: Duration::from_secs(600),
            lease_checkpoint_interval: CHECKPOINT_INTERVAL,
            limits: Limits::default(),
            checkpoints: CheckpointOptions::default(),
            membership: MembershipOptions::default(),
            feature_version: operations::FEATURE_VERSION,
            rollback_time: Duration::from_secs(24 * 3600),
            token_ttl: Duration::from_secs(300),
            signer: None,
            bcrypt_cost: 10,
            dialer: Dialer::default(),
            initial_corrupt_check: false,
            corrupt_check_interval: Duration::ZERO,
            source: None,
        }
    }
}
