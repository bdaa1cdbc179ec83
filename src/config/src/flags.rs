//! The table of all flags, with their deprecated names and help text.
//!
//! A flag's environment variable is `ETCD_` followed by its name in uppercase. Its configuration
//! file key is the flag name, except for the keys nested in sections, which [`crate::yaml`]
//! handles.

use crate::url::Url;
use crate::value::{FlagValue, UnusedSecret};
use std::collections::BTreeMap;
use std::time::Duration;

pub use crate::value::Kind;

/// Whether a flag has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The flag is supported.
    Honored,
    /// Accepted with a warning: the flag is not implemented yet.
    Unimplemented,
    /// Accepted with a warning: the flag has no meaning in detcd.
    Ignored,
}

/// A flag, with its type, default and help text.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without leading dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// The default value, as it would be written on the command line.
    pub default: &'static str,
    /// Whether it has an effect.
    pub status: Status,
    /// The text for `--help`.
    pub help: &'static str,
}

impl Flag {
    /// Whether its value is a list of URLs.
    pub fn takes_urls(&self) -> bool {
        self.name.ends_with("-urls")
    }

    /// Whether the flag configures TLS or access control.
    pub fn affects_security(&self) -> bool {
        [Topic::Tls, Topic::Access].iter().any(|topic| TOPICS.contains(&(self.name, *topic)))
    }

    /// Whether the flag is a list that imposes no restriction while it is unset.
    pub(crate) fn is_allowlist(&self) -> bool {
        self.name.contains("-cert-allowed-") || self.name == "cipher-suites"
    }
}

/// Declares a flag that has an effect.
const fn on(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Honored, help }
}

/// Declares an etcd flag that is accepted but not yet implemented.
const fn later(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag {
        name,
        kind,
        default,
        status: Status::Unimplemented,
        help: "Accepted, but not implemented yet.",
    }
}

/// Declares an etcd flag that is accepted but has no meaning in detcd.
const fn ignored(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Ignored, help: "Accepted, but has no effect." }
}

/// Ignored flags for which etcd prints a specific warning. Scripts match on these messages.
const ETCD_WARNINGS: [(&str, &str); 3] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8"),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input",
    ),
    (
        "bootstrap-defrag-threshold-megabytes",
        "Skipping defragmentation: detcd reclaims space automatically",
    ),
];

/// A group of flags in `--help`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Topic {
    Member,
    Cluster,
    Storage,
    Network,
    Limits,
    Tls,
    Access,
    Logs,
}

/// The heading of each topic, in the order of `--help`.
const HEADINGS: &[(Topic, &str)] = &[
    (Topic::Member, "Member"),
    (Topic::Cluster, "Cluster"),
    (Topic::Storage, "Storage"),
    (Topic::Network, "Network"),
    (Topic::Limits, "Limits"),
    (Topic::Tls, "TLS"),
    (Topic::Access, "Authentication and audit"),
    (Topic::Logs, "Logs and metrics"),
];

/// Declares each flag once, and generates both the table [`FLAGS`] and the struct [`Flags`].
///
/// A row reads `field: Type = on("name", "default", "help");`. Make the field `pub` if the server
/// can use the value as it is. Make it `pub(crate)` if `Config` must interpret it first, so that
/// the server can't use the raw value by mistake.
///
/// `@topic` sets the `--help` heading for the rows that follow. A topic may appear more than once.
macro_rules! flags {
    ($(@topic $topic:ident; $(
        $visibility:vis $field:ident: $type:ty =
            $status:ident($name:literal, $default:literal $(, $help:literal)? $(,)?);
    )*)*) => {
        /// All flags, with etcd's names and defaults.
        pub const FLAGS: &[Flag] =
            &[$($($status($name, <$type as FlagValue>::KIND, $default $(, $help)?),)*)*];

        /// The name of each flag, with its topic.
        const TOPICS: &[(&str, Topic)] = &[$($(($name, Topic::$topic),)*)*];

        /// The value of every flag, with defaults applied.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Flags {
            $($($(#[doc = $help])? $visibility $field: $type,)*)*
        }

        impl Flags {
            /// Parses raw values keyed by flag name.
            pub(crate) fn parse(texts: &BTreeMap<&str, String>) -> Result<Flags, BadValue> {
                Ok(Flags { $($($field: parse_value(texts, $name, $default)?,)*)* })
            }
        }
    };
}

flags! {
    @topic Member;
    pub(crate) name: String = on("name", "default", "Human-readable name of this member.");
    pub(crate) data_dir: String =
        on("data-dir", "", "Path to the data directory. Defaults to ${name}.etcd.");
    pub(crate) wal_dir: String = on("wal-dir", "", "Path to a dedicated WAL directory.");

    @topic Storage;
    pub snapshot_count: u64 = on(
        "snapshot-count",
        "10000",
        "Number of log entries that triggers a checkpoint, which saves new data to the data files.",
    );
    pub snapshot_catchup_entries: u64 = on(
        "snapshot-catchup-entries",
        "5000",
        "Number of log entries kept in memory after a checkpoint so that slow followers can catch \
         up.",
    );
    pub resident_bytes: u64 = on(
        "resident-bytes",
        "4194304",
        "Size of the in-memory value cache, in bytes. Other values are read from disk (detcd \
         only).",
    );
    pub scrub_bytes_per_second: u64 = on(
        "scrub-bytes-per-second",
        "1048576",
        "Read rate of the background scrub, which checks data files and the WAL for corruption. 0 \
         disables it (detcd only).",
    );
    max_snapshots: u64 = ignored("max-snapshots", "5");
    max_wals: u64 = later("max-wals", "5");

    @topic Cluster;
    pub(crate) heartbeat_interval: u64 =
        on("heartbeat-interval", "100", "Leader heartbeat interval, in milliseconds.");
    pub(crate) election_timeout: u64 =
        on("election-timeout", "1000", "Election timeout, in milliseconds.");
    pub initial_election_tick_advance: bool = on(
        "initial-election-tick-advance",
        "true",
        "Shorten the first election timeout after startup.",
    );

    @topic Network;
    pub(crate) listen_peer_urls: Vec<Url> =
        on("listen-peer-urls", "http://localhost:2380", "URLs to listen on for peer traffic.");
    pub(crate) listen_client_urls: Vec<Url> =
        on("listen-client-urls", "http://localhost:2379", "URLs to listen on for client traffic.");
    pub(crate) listen_client_http_urls: Vec<Url> = on(
        "listen-client-http-urls",
        "",
        "Additional URLs to listen on for clients. Unlike in etcd, all client URLs serve both gRPC \
         and HTTP.",
    );
    pub(crate) listen_metrics_urls: Vec<Url> =
        on("listen-metrics-urls", "", "Additional URLs for metrics and health checks.");
    pub(crate) initial_advertise_peer_urls: Vec<Url> = on(
        "initial-advertise-peer-urls",
        "http://localhost:2380",
        "Peer URLs to advertise to the rest of the cluster.",
    );
    pub(crate) advertise_client_urls: Vec<Url> = on(
        "advertise-client-urls",
        "http://localhost:2379",
        "URLs to advertise to clients.",
    );

    @topic Cluster;
    pub(crate) initial_cluster: String = on(
        "initial-cluster",
        "",
        "Initial members and their peer URLs, for bootstrapping: name=url,name=url.",
    );
    pub(crate) initial_cluster_state: String = on(
        "initial-cluster-state",
        "new",
        "'new' for a new cluster, 'existing' to join a running one.",
    );
    pub initial_cluster_token: String = on(
        "initial-cluster-token",
        "etcd-cluster",
        "Token from which a new cluster derives its IDs. Use a unique token for each cluster.",
    );

    @topic Limits;
    pub(crate) quota_backend_bytes: i64 = on(
        "quota-backend-bytes",
        "0",
        "Reject puts when keys, values and their history exceed this size. 0 means 2 GiB, and a \
         negative number means no limit.",
    );
    pub max_txn_ops: usize = on(
        "max-txn-ops",
        "128",
        "Maximum number of comparisons in a transaction, and of operations in each branch.",
    );
    pub(crate) max_request_bytes: usize =
        on("max-request-bytes", "1572864", "Maximum request size, in bytes.");
    pub(crate) max_concurrent_streams: u32 = on(
        "max-concurrent-streams",
        "4294967295",
        "Maximum concurrent streams per connection. 0 means no limit.",
    );
    pub(crate) memory_limit_bytes: usize = on(
        "memory-limit-bytes",
        "0",
        "Memory limit from which this member derives its client limits. 0 uses the cgroup limit \
         or the machine's total memory (detcd only).",
    );
    pub(crate) user_limits: String = on(
        "user-limits",
        "",
        "Per-user limits, such as ci:requests=100,ci:bytes=67108864,*:watches=1000. See \
         docs/reference/limits.md (detcd only).",
    );

    @topic Network;
    pub(crate) connection_threads: String = on(
        "connection-threads",
        "auto",
        "Number of additional threads for client connections. With 0, the main thread serves \
         them. 'auto' depends on the number of cores (detcd only).",
    );
    grpc_keepalive_min_time: Duration = ignored("grpc-keepalive-min-time", "5s");
    pub(crate) grpc_keepalive_interval: Duration =
        on("grpc-keepalive-interval", "2h", "Interval between client keepalive pings.");
    pub(crate) grpc_keepalive_timeout: Duration = on(
        "grpc-keepalive-timeout",
        "20s",
        "Time to wait for a ping response before closing the connection.",
    );
    pub socket_reuse_port: bool =
        on("socket-reuse-port", "false", "Let other processes listen on the same ports.");
    pub(crate) socket_reuse_address: bool = on(
        "socket-reuse-address",
        "false",
        "Has no effect: detcd always sets SO_REUSEADDR on its ports.",
    );
    pub(crate) raft_read_timeout: Duration = on(
        "raft-read-timeout",
        "5s",
        "Reconnect to a peer if no message gets through for this long. The minimum is 5s.",
    );
    pub(crate) raft_write_timeout: Duration = on(
        "raft-write-timeout",
        "5s",
        "Reconnect to a peer if it accepts no data for this long. The minimum is 5s.",
    );
    pub enable_grpc_gateway: bool =
        on("enable-grpc-gateway", "true", "Also serve the API as JSON over HTTP, under /v3/.");

    @topic Member;
    pub(crate) feature_gates: String = on(
        "feature-gates",
        "",
        "Comma-separated etcd feature gates, such as InitialCorruptCheck=true.",
    );

    @topic Cluster;
    pub strict_reconfig_check: bool = on(
        "strict-reconfig-check",
        "true",
        "Reject membership changes that would cause quorum loss.",
    );
    pub pre_vote: bool = on(
        "pre-vote",
        "true",
        "Enable Raft PreVote, so that a member that cannot win an election does not disrupt the \
         leader.",
    );
    pub(crate) max_learners: i64 = on(
        "max-learners",
        "1",
        "Maximum number of learners in the cluster. With --auto-join, the default is no limit.",
    );
    pub(crate) auto_promote: bool = on(
        "auto-promote",
        "false",
        "If this member is a learner, promote it to a voter once it has caught up (detcd only).",
    );
    pub(crate) auto_join: bool = on(
        "auto-join",
        "false",
        "If this member has no data, add it to the cluster without 'member add'. Implies \
         --auto-promote (detcd only).",
    );
    pub statefulset: bool = on(
        "statefulset",
        "false",
        "Add and remove members as this pod's Kubernetes StatefulSet is scaled. Implies \
         --auto-join (beta; detcd only).",
    );

    @topic Storage;
    pub(crate) auto_compaction_mode: String = on(
        "auto-compaction-mode",
        "periodic",
        "Whether --auto-compaction-retention is a duration ('periodic') or a number of revisions \
         ('revision').",
    );
    pub(crate) auto_compaction_retention: String = on(
        "auto-compaction-retention",
        "0",
        "History to retain: a duration such as 30m (a plain number means hours), or a revision \
         count in 'revision' mode. 0 disables auto-compaction.",
    );
    pub disk_reserve_bytes: u64 = on(
        "disk-reserve-bytes",
        "134217728",
        "Disk space reserved so that deletes work on a full disk. If unset, the reserve starts \
         small and grows with the data (detcd only).",
    );

    @topic Tls;
    pub(crate) cert_file: String =
        on("cert-file", "", "Path to the TLS certificate presented to clients.");
    pub(crate) key_file: String = on("key-file", "", "Path to the key for --cert-file.");
    pub(crate) client_cert_file: String = ignored("client-cert-file", "");
    pub(crate) client_key_file: String = ignored("client-key-file", "");
    pub(crate) client_cert_auth: bool = on(
        "client-cert-auth",
        "false",
        "Require client certificates signed by a CA in --trusted-ca-file (mTLS).",
    );
    pub(crate) client_crl_file: String = on(
        "client-crl-file",
        "",
        "Path to the client certificate revocation list (CRL).",
    );
    pub(crate) client_cert_allowed_hostname: Vec<String> = on(
        "client-cert-allowed-hostname",
        "",
        "Accept only clients whose certificate is valid for one of these hosts.",
    );
    pub(crate) client_cert_allowed_cn: Vec<String> = on(
        "client-cert-allowed-cn",
        "",
        "Accept only clients whose certificate has one of these common names (detcd only).",
    );
    pub(crate) trusted_ca_file: String = on(
        "trusted-ca-file",
        "",
        "Path to the CA bundle for verifying clients. If set, TLS clients must present a \
         certificate.",
    );
    pub(crate) auto_tls: bool = on(
        "auto-tls",
        "false",
        "Generate a self-signed certificate for the client ports. Provides encryption but not \
         authentication.",
    );
    pub(crate) peer_cert_file: String =
        on("peer-cert-file", "", "Path to the TLS certificate presented to peers.");
    pub(crate) peer_key_file: String =
        on("peer-key-file", "", "Path to the key for --peer-cert-file.");
    pub(crate) peer_client_cert_file: String = on(
        "peer-client-cert-file",
        "",
        "Path to the TLS certificate for outgoing peer connections. Defaults to --peer-cert-file.",
    );
    pub(crate) peer_client_key_file: String =
        on("peer-client-key-file", "", "Path to the key for --peer-client-cert-file.");
    pub(crate) peer_client_cert_auth: bool = on(
        "peer-client-cert-auth",
        "false",
        "Require peer certificates signed by a CA in --peer-trusted-ca-file (mTLS).",
    );
    pub(crate) peer_trusted_ca_file: String =
        on("peer-trusted-ca-file", "", "Path to the CA bundle for verifying peers.");
    pub(crate) peer_crl_file: String =
        on("peer-crl-file", "", "Path to the peer certificate revocation list (CRL).");
    pub(crate) peer_cert_allowed_cn: Vec<String> = on(
        "peer-cert-allowed-cn",
        "",
        "Accept only peers whose certificate has one of these common names.",
    );
    pub(crate) peer_cert_allowed_hostname: Vec<String> = on(
        "peer-cert-allowed-hostname",
        "",
        "Accept only peers whose certificate is valid for one of these hosts.",
    );
    pub(crate) peer_auto_tls: bool = on(
        "peer-auto-tls",
        "false",
        "Generate a self-signed certificate for the peer ports. Provides encryption but not \
         authentication.",
    );
    pub(crate) peer_skip_client_san_verification: bool = on(
        "peer-skip-client-san-verification",
        "false",
        "Skip verifying that a peer's certificate is valid for its source address.",
    );
    pub(crate) self_signed_cert_validity: u64 = on(
        "self-signed-cert-validity",
        "1",
        "Validity period of --auto-tls and --peer-auto-tls certificates, in years.",
    );
    pub(crate) cipher_suites: Vec<String> = on(
        "cipher-suites",
        "",
        "Allowed TLS 1.2 cipher suites, by their Go names. Defaults to all supported suites.",
    );
    pub(crate) tls_min_version: String =
        on("tls-min-version", "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3.");
    pub(crate) tls_max_version: String = on(
        "tls-max-version",
        "",
        "Maximum TLS version: TLS1.2 or TLS1.3. Empty means no limit.",
    );

    @topic Access;
    pub(crate) cors: String = on(
        "cors",
        "",
        "Origins whose web pages may use the JSON gateway (CORS), or * for all. By default, \
         cross-origin requests are rejected.",
    );
    pub(crate) host_whitelist: Vec<String> = on(
        "host-whitelist",
        "*",
        "Host names accepted in HTTP requests without TLS. * allows all.",
    );
    pub auth_token: String = on(
        "auth-token",
        "simple",
        "Authentication token type: 'simple', or 'jwt' with options, as in \
         jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE.",
    );
    pub auth_token_ttl: u64 =
        on("auth-token-ttl", "300", "Lifetime of a simple token after its last use, in seconds.");
    pub audit_log: String = on(
        "audit-log",
        "",
        "Path to the audit log. Empty disables audit logging (detcd only).",
    );
    pub audit_rules: String = on(
        "audit-rules",
        "users,cluster,denied",
        "Requests to record in the audit log, as a list of: all, denied, users, cluster, leases, \
         reads:PREFIX, writes:PREFIX (detcd only).",
    );
    pub(crate) bcrypt_cost: u64 = on(
        "bcrypt-cost",
        "10",
        "bcrypt cost factor for password hashing. Each increment doubles the work.",
    );

    @topic Logs;
    pub(crate) metrics: String = on(
        "metrics",
        "basic",
        "'basic', or 'extensive' to add a gRPC latency histogram.",
    );

    @topic Member;
    pub(crate) watch_progress_notify_interval: Duration = on(
        "watch-progress-notify-interval",
        "10m",
        "Interval between progress notifications, for watches that request them.",
    );
    pub wait_cluster_ready_timeout: Duration = on(
        "wait-cluster-ready-timeout",
        "5s",
        "Maximum time that clients wait for a starting member to become ready after it loads its \
         data. If the member is still not ready after this time, it closes the waiting \
         connections so that clients can try another endpoint.",
    );

    @topic Logs;
    pub flight_recorder_bytes: u64 = on(
        "flight-recorder-bytes",
        "16777216",
        "Disk space for the flight recorder, which 'detcdctl timeline' reads. 0 disables it \
         (detcd only).",
    );
    pub(crate) log_level: String = on(
        "log-level",
        "info",
        "Minimum log level: debug, info, warn, error, panic or fatal.",
    );
    pub(crate) log_format: String =
        on("log-format", "json", "Log format: 'json', or 'console' for plain text.");
    pub(crate) logger: String =
        on("logger", "zap", "Accepted for etcd compatibility. Must be 'zap'.");
    pub(crate) log_outputs: Vec<String> = on(
        "log-outputs",
        "default",
        "Log destinations: a list of stderr, stdout and files, or systemd/journal alone. \
         'default' means stderr.",
    );
    pub(crate) enable_log_rotation: bool = on(
        "enable-log-rotation",
        "false",
        "Rotate the log file. --log-outputs must name exactly one file.",
    );
    pub(crate) log_rotation_config_json: String = on(
        "log-rotation-config-json",
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "Rotate the log at maxsize MiB. Keep old files for maxage days, and at most maxbackups of \
         them; 0 means no limit. See docs/reference/logs.md.",
    );
    pub warning_unary_request_duration: Duration = on(
        "warning-unary-request-duration",
        "300ms",
        "Log a warning if a request takes longer than this.",
    );
    pub warning_apply_duration: Duration = on(
        "warning-apply-duration",
        "100ms",
        "Log a warning if applying a request takes longer than this.",
    );

    @topic Storage;
    pub corrupt_check_time: Duration = on(
        "corrupt-check-time",
        "0s",
        "Interval between corruption checks of in-memory values. 0 disables them.",
    );
    pub(crate) compact_hash_check_time: Duration = on(
        "compact-hash-check-time",
        "1m",
        "Has no effect: members always compare state hashes every second.",
    );

    @topic Cluster;
    pub(crate) force_new_cluster: bool = on(
        "force-new-cluster",
        "false",
        "Force a single-member cluster after quorum loss. Writes that exist only on other members \
         are lost, so run 'detcdutl triage' first.",
    );
    pub revision_jump: bool = on(
        "revision-jump",
        "true",
        "After --force-new-cluster or a restore by etcd's tools, continue at a revision that no \
         client has seen (detcd only).",
    );
    pub unsafe_no_fsync: bool = on(
        "unsafe-no-fsync",
        "false",
        "Disable fsync, for testing only. A power failure can lose or corrupt all data.",
    );
    pub(crate) discovery_token: String =
        on("discovery-token", "", "Not supported: use --initial-cluster.");
    pub(crate) discovery_endpoints: String =
        on("discovery-endpoints", "", "Not supported: use --initial-cluster.");
    discovery_dial_timeout: Duration = later("discovery-dial-timeout", "2s");
    discovery_request_timeout: Duration = later("discovery-request-timeout", "5s");
    discovery_keepalive_time: Duration = later("discovery-keepalive-time", "2s");
    discovery_keepalive_timeout: Duration = later("discovery-keepalive-timeout", "6s");
    discovery_insecure_transport: bool = later("discovery-insecure-transport", "true");
    discovery_insecure_skip_tls_verify: bool = later("discovery-insecure-skip-tls-verify", "false");
    discovery_cert: String = later("discovery-cert", "");
    discovery_key: String = later("discovery-key", "");
    discovery_cacert: String = later("discovery-cacert", "");
    discovery_user: String = later("discovery-user", "");
    discovery_password: UnusedSecret = later("discovery-password", "");
    pub(crate) discovery_srv: String =
        on("discovery-srv", "", "Not supported: use --initial-cluster.");
    discovery_srv_name: String = later("discovery-srv-name", "");
    enable_distributed_tracing: bool = later("enable-distributed-tracing", "false");
    distributed_tracing_address: String = later("distributed-tracing-address", "localhost:4317");
    distributed_tracing_service_name: String = later("distributed-tracing-service-name", "etcd");
    distributed_tracing_instance_id: String = later("distributed-tracing-instance-id", "");
    distributed_tracing_sampling_rate: i64 = later("distributed-tracing-sampling-rate", "0");
    pub(crate) discovery: String = on("discovery", "", "Not supported: use --initial-cluster.");
    discovery_proxy: String = ignored("discovery-proxy", "");
    discovery_fallback: String = ignored("discovery-fallback", "exit");
    enable_pprof: bool = ignored("enable-pprof", "false");
    enable_v2: bool = ignored("enable-v2", "false");
    v2_deprecation: String = ignored("v2-deprecation", "write-only");
    pub(crate) proxy: String = ignored("proxy", "off");
    proxy_failure_wait: u64 = ignored("proxy-failure-wait", "5000");
    proxy_refresh_interval: u64 = ignored("proxy-refresh-interval", "30000");
    proxy_dial_timeout: u64 = ignored("proxy-dial-timeout", "1000");
    proxy_write_timeout: u64 = ignored("proxy-write-timeout", "5000");
    proxy_read_timeout: u64 = ignored("proxy-read-timeout", "0");
    backend_bbolt_freelist_type: String = ignored("backend-bbolt-freelist-type", "map");
    backend_batch_interval: Duration = ignored("backend-batch-interval", "100ms");
    backend_batch_limit: i64 = ignored("backend-batch-limit", "10000");
    memory_mlock: bool = ignored("memory-mlock", "false");
    compaction_batch_limit: i64 = ignored("compaction-batch-limit", "1000");
    compaction_sleep_interval: Duration = ignored("compaction-sleep-interval", "10ms");
    bootstrap_defrag_threshold_megabytes: u64 =
        ignored("bootstrap-defrag-threshold-megabytes", "0");
    downgrade_check_time: Duration = ignored("downgrade-check-time", "5s");
    log_package_levels: String = ignored("log-package-levels", "");
    experimental_enable_v2v3: String = ignored("experimental-enable-v2v3", "");
    debug: () = ignored("debug", "");
    cluster_active_size: () = ignored("cluster-active-size", "");
    cluster_remove_delay: () = ignored("cluster-remove-delay", "");
    cluster_sync_interval: () = ignored("cluster-sync-interval", "");
    config: () = ignored("config", "");
    force: () = ignored("force", "");
    max_result_buffer: () = ignored("max-result-buffer", "");
    max_retry_attempts: () = ignored("max-retry-attempts", "");
    peer_heartbeat_interval: () = ignored("peer-heartbeat-interval", "");
    peer_election_timeout: () = ignored("peer-election-timeout", "");
    retry_interval: () = ignored("retry-interval", "");
    snapshot: () = ignored("snapshot", "");
    v: () = ignored("v", "");
    vv: () = ignored("vv", "");
}

impl Default for Flags {
    fn default() -> Flags {
        Flags::parse(&BTreeMap::new()).expect("default should match the flag's type")
    }
}

/// A value that can't be parsed as its flag's type.
#[derive(Debug, thiserror::Error)]
#[error("invalid value {text:?} for {name}: parse error")]
pub(crate) struct BadValue {
    name: &'static str,
    text: String,
}

fn parse_value<T: FlagValue>(
    texts: &BTreeMap<&str, String>,
    name: &'static str,
    default: &str,
) -> Result<T, BadValue> {
    let text = texts.get(name).map_or(default, String::as_str);
    T::parse(text).ok_or_else(|| BadValue { name, text: text.to_string() })
}

/// Flags renamed since etcd 3.4 or 3.5, as (old name, current name).
pub const RENAMED: &[(&str, &str)] = &[
    ("log-output", "log-outputs"),
    ("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type"),
    ("experimental-watch-progress-notify-interval", "watch-progress-notify-interval"),
    ("experimental-wait-cluster-ready-timeout", "wait-cluster-ready-timeout"),
    ("experimental-corrupt-check-time", "corrupt-check-time"),
    ("experimental-compact-hash-check-time", "compact-hash-check-time"),
    ("experimental-compaction-batch-limit", "compaction-batch-limit"),
    ("experimental-compaction-sleep-interval", "compaction-sleep-interval"),
    ("experimental-peer-skip-client-san-verification", "peer-skip-client-san-verification"),
    ("experimental-downgrade-check-time", "downgrade-check-time"),
    ("experimental-warning-apply-duration", "warning-apply-duration"),
    ("experimental-warning-unary-request-duration", "warning-unary-request-duration"),
    ("experimental-memory-mlock", "memory-mlock"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "bootstrap-defrag-threshold-megabytes"),
    ("experimental-max-learners", "max-learners"),
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
    ("experimental-snapshot-catchup-entries", "snapshot-catchup-entries"),
    ("experimental-enable-distributed-tracing", "enable-distributed-tracing"),
    ("experimental-distributed-tracing-address", "distributed-tracing-address"),
    ("experimental-distributed-tracing-service-name", "distributed-tracing-service-name"),
    ("experimental-distributed-tracing-instance-id", "distributed-tracing-instance-id"),
    ("experimental-distributed-tracing-sampling-rate", "distributed-tracing-sampling-rate"),
];

/// etcd 3.5 flags that have become feature gates.
const GATES: &[(&str, &str)] = &[
    ("experimental-initial-corrupt-check", "InitialCorruptCheck"),
    ("experimental-compact-hash-check-enabled", "CompactHashCheck"),
    ("experimental-enable-lease-checkpoint", "LeaseCheckpoint"),
    ("experimental-enable-lease-checkpoint-persist", "LeaseCheckpointPersist"),
    ("experimental-txn-mode-write-with-shared-buffer", "TxnModeWriteWithSharedBuffer"),
    ("experimental-stop-grpc-service-on-defrag", "StopGRPCServiceOnDefrag"),
];

/// The given values by flag name, and warnings for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExplicitFlags {
    /// The unparsed value of each flag that was given.
    pub values: BTreeMap<&'static str, String>,
    /// Warnings about deprecated, ignored or unknown settings.
    pub warnings: Vec<Warning>,
    /// The settings that were given but have no effect.
    pub(crate) ignored: Vec<Mention>,
    /// The paths of all `--config-file` flags but the last.
    pub(crate) overridden_files: Vec<String>,
}

/// A setting that was given but has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mention {
    /// The key, flag or variable as it was written, for messages.
    pub(crate) spelling: String,
    /// The path of the enclosing keys, or empty if `name` alone determines the flag.
    pub(crate) section: String,
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) reason: Reason,
}

/// Why a setting has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("is not a known setting")]
    Unrecognized,
    #[error("is overridden by a duplicate key or section")]
    Overridden,
    #[error("is overridden later on the command line")]
    Repeated,
    #[error("is ignored because a configuration file is used")]
    BesideFile,
}

impl Mention {
    /// A flag on the command line of a member that uses a configuration file.
    pub(crate) fn of_flag(name: &str, value: &str) -> Mention {
        Mention {
            spelling: format!("--{name}"),
            section: String::new(),
            name: name.to_string(),
            value: value.to_string(),
            reason: Reason::BesideFile,
        }
    }

    /// An `ETCD_*` environment variable.
    pub(crate) fn of_variable(variable: &str, value: &str, reason: Reason) -> Mention {
        Mention { spelling: variable.to_string(), reason, ..Mention::of_flag(variable, value) }
    }
}

/// A warning about a setting, which does not prevent startup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    /// A flag was given by a deprecated name, but still takes effect.
    #[error("--{old} is deprecated: use --{current}")]
    Renamed {
        /// The given name, without dashes.
        old: String,
        /// The replacement.
        current: String,
    },
    /// A setting has no effect. The message explains which one and why.
    #[error("{0}")]
    NoEffect(String),
}

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Finds a flag by its current or deprecated name. A flag that was replaced by a feature gate is
/// returned as a boolean flag.
pub(crate) fn find_any(name: &str) -> Option<Flag> {
    if let Some((old, _)) = GATES.iter().find(|(old, _)| *old == name) {
        return Some(on(old, Kind::Bool, "false", ""));
    }
    find(new_name(name).unwrap_or(name)).copied()
}

/// The current name of a flag that etcd has renamed.
fn new_name(name: &str) -> Option<&'static str> {
    RENAMED.iter().find(|(old, _)| *old == name).map(|(_, new)| *new)
}

/// The environment variable of a flag.
pub fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

impl ExplicitFlags {
    /// Sets a flag by its current or deprecated name. Returns false if the name is unknown.
    pub fn set(&mut self, name: &str, value: &str) -> bool {
        if let Some((_, gate)) = GATES.iter().find(|(old, _)| *old == name) {
            let current = format!("feature-gates={gate}=true");
            self.warnings.push(Warning::Renamed { old: name.into(), current });
            self.insert("feature-gates", &format!("{gate}={value}"));
            return true;
        }

        let renamed = new_name(name);
        if let Some(current) = renamed {
            self.warnings.push(Warning::Renamed { old: name.into(), current: current.into() });
        }
        let Some(flag) = find(renamed.unwrap_or(name)) else { return false };

        match flag.status {
            Status::Honored => {}
            Status::Unimplemented => {
                self.warnings.push(Warning::NoEffect(format!(
                    "--{} is not implemented yet and has no effect",
                    flag.name
                )));
            }
            Status::Ignored => {
                let known = ETCD_WARNINGS.iter().find(|(name, _)| *name == flag.name);
                let text = format!("--{} has no effect in detcd", flag.name);
                self.warnings
                    .push(Warning::NoEffect(known.map_or(text, |(_, text)| text.to_string())));
            }
        }

        if flag.takes_urls() && value.is_empty() {
            // In etcd, an empty list of URLs changes nothing.
            self.values.entry(flag.name).or_insert_with(|| flag.default.to_string());
        } else {
            self.insert(flag.name, value);
        }
        true
    }

    /// Whether the flag `name` was given.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Stores a value. It replaces an earlier one, except that feature gates are appended.
    pub(crate) fn insert(&mut self, name: &'static str, value: &str) {
        let value = match self.values.get(name) {
            Some(earlier) if name == "feature-gates" => format!("{earlier},{value}"),
            _ => value.to_string(),
        };
        self.values.insert(name, value);
    }
}

/// The help text.
pub fn help() -> String {
    let mut text = String::from(
        "Usage:
  detcd [flags]                    start a member
  detcd --config-file FILE         start a member using only the settings in FILE, ignoring
                                   other flags and their ETCD_* environment variables
  detcd local-cluster [flags]      start a local multi-member cluster for evaluation
  detcd help | version

Each flag can also be set in the environment: --data-dir is ETCD_DATA_DIR.
",
    );
    for (topic, heading) in HEADINGS {
        text += &format!("\n{heading}:\n");
        for flag in FLAGS {
            if flag.status == Status::Honored && TOPICS.contains(&(flag.name, *topic)) {
                text += &format!("  --{} '{}'\n    \t{}\n", flag.name, flag.default, flag.help);
            }
        }
    }

    text += "\nAccepted but ignored, with a warning:\n";
    for flag in FLAGS.iter().filter(|flag| flag.status != Status::Honored) {
        text += &format!("  --{}\n", flag.name);
    }
    text
}

/// Generates an example configuration file that documents every setting and its default.
pub fn example() -> String {
    let mut text = String::from(
        "# detcd configuration. Each setting shows its default; uncomment it to change the value.
# Keys have the same names as flags. When this file is used, other flags and environment variables
# are ignored.
",
    );
    for flag in FLAGS.iter().filter(|flag| flag.status == Status::Honored) {
        let value = match flag.kind {
            Kind::Text if flag.is_allowlist() => "[]".to_string(),
            Kind::Text => format!("{:?}", flag.default),
            _ => flag.default.to_string(),
        };
        text += &format!("\n# {}\n#{}: {value}\n", flag.help.replace('\n', "\n# "), flag.name);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_config_parses_to_defaults() {
        let all = example().replace("\n#", "\n").replace("\n ", "\n# ");
        let mut given = crate::yaml::parse(&all).unwrap();
        given.values.retain(|_, value| !value.is_empty());
        assert!(given.warnings.is_empty(), "{:?}", given.warnings);

        let honoured = FLAGS.iter().filter(|flag| flag.status == Status::Honored);
        assert_eq!(given.values.len(), honoured.filter(|flag| !flag.default.is_empty()).count());
        for (name, value) in &given.values {
            let flag = find(name).unwrap();
            let is_same = value == flag.default || flag.kind == Kind::Duration;
            assert!(is_same, "--{name}: {value:?} is not {:?}", flag.default);
        }
    }

    #[test]
    fn names_are_unique() {
        for (at, flag) in FLAGS.iter().enumerate() {
            assert!(FLAGS[..at].iter().all(|other| other.name != flag.name), "{}", flag.name);
        }
        assert!(RENAMED.iter().all(|(_, current)| find(current).is_some()));
    }

    #[test]
    fn deprecated_flag_names_still_work() {
        let mut given = ExplicitFlags::default();
        assert!(given.set("experimental-initial-corrupt-check", "true"));
        assert!(given.set("experimental-watch-progress-notify-interval", "5s"));
        assert_eq!(given.values["feature-gates"], "InitialCorruptCheck=true");
        assert_eq!(given.values["watch-progress-notify-interval"], "5s");
        assert_eq!(given.warnings.len(), 2);
    }

    #[test]
    fn the_help_lists_each_flag_once_under_its_topic() {
        let help = help();
        assert!(help.contains("\nTLS:\n  --cert-file "), "{help}");
        for flag in FLAGS.iter().filter(|flag| flag.status == Status::Honored) {
            assert_eq!(help.matches(&format!("\n  --{} '", flag.name)).count(), 1, "{}", flag.name);
        }
    }
}
