//! Member startup settings: flags for the real parser, limits without a flag, and thresholds. A
//! test ensures that plans vary all of them except those in `fixed.toml`.

use crate::options::{Mode, Options, SettingsSource, Thresholds};
use detcd_env::Threshold;
use detcd_server::{CheckpointOptions, Limits, ServerConfig};
use detcd_state::apply::operations::FEATURE_VERSION;
use sim_machine::directories::{DATA_DIR, WAL_DIR};
use sim_machine::random::SimRng;
use std::collections::BTreeMap;
use std::time::Duration;

/// The token of the initial cluster.
pub const TOKEN: &str = "simulated";
/// The path for `--config-file`.
pub const CONFIG_FILE: &str = "/etc/detcd.yaml";
pub const METRICS_PORT: u16 = 2384;
pub const HTTP_PORT: u16 = 2385;

/// Flag values by name.
pub type Flags = BTreeMap<String, String>;

/// The settings that differ between members, or between two starts of one member.
#[derive(Clone, Debug, Default)]
pub struct Start {
    pub name: String,
    pub client_url: String,
    pub peer_urls: Vec<String>,
    pub peer_ports: Vec<u16>,
    /// The names and peer URLs of the members.
    pub cluster: Vec<(String, Vec<String>)>,
    pub token: &'static str,
    pub joins: bool,
    pub forces_new_cluster: bool,
    /// Whether the member gets `--wal-dir`.
    pub names_wal_dir: bool,
    /// 0 for the default.
    pub quota_bytes: i64,
    /// Whether the member checks its values every second (`--corrupt-check-time`).
    pub checks_values: bool,
}

/// The flags with which a member is started.
pub fn flags(options: &Options, start: &Start) -> Flags {
    let mut initial_cluster = Vec::new();
    for (name, urls) in &start.cluster {
        initial_cluster.extend(urls.iter().map(|url| format!("{name}={url}")));
    }
    let listen_urls = start.peer_ports.iter().map(|port| format!("http://0.0.0.0:{port}"));
    let checkpoints = options.checkpoints;

    let always = [
        ("name", start.name.clone()),
        ("data-dir", DATA_DIR.into()),
        ("listen-client-urls", start.client_url.clone()),
        ("advertise-client-urls", start.client_url.clone()),
        ("listen-peer-urls", listen_urls.collect::<Vec<_>>().join(",")),
        ("initial-advertise-peer-urls", start.peer_urls.join(",")),
        ("initial-cluster", initial_cluster.join(",")),
        ("initial-cluster-token", start.token.into()),
        ("heartbeat-interval", options.heartbeat_ms.to_string()),
        ("election-timeout", options.election_ms.to_string()),
        ("snapshot-count", options.checkpoint_entries.to_string()),
        ("snapshot-catchup-entries", checkpoints.keep_entries.to_string()),
        ("resident-bytes", checkpoints.resident_bytes.to_string()),
        ("scrub-bytes-per-second", checkpoints.scrub_bytes_per_second.to_string()),
        ("disk-reserve-bytes", (2 * options.wal_segment_bytes).to_string()),
        ("watch-progress-notify-interval", format!("{}ms", options.election_ms)),
        // `Options::flags` may replace these.
        ("max-learners", "2".into()),
        ("bcrypt-cost", "4".into()),
        ("flight-recorder-bytes", "0".into()),
    ];

    let retention = options.auto_compaction_ms;
    let sometimes = [
        (start.joins, "initial-cluster-state", "existing".into()),
        (start.forces_new_cluster, "force-new-cluster", "true".into()),
        (start.names_wal_dir, "wal-dir", WAL_DIR.into()),
        (start.quota_bytes > 0, "quota-backend-bytes", start.quota_bytes.to_string()),
        (start.checks_values, "corrupt-check-time", "1s".into()),
        (options.kubeadm, "feature-gates", "InitialCorruptCheck=true".into()),
        (retention > 0, "auto-compaction-retention", format!("{retention}ms")),
    ];

    let mut flags = Flags::from(always.map(|(name, value)| (name.to_string(), value)));
    for (applies, name, value) in sometimes {
        if applies {
            flags.insert(name.to_string(), value);
        }
    }
    flags.extend(options.flags.clone());
    flags
}

/// The arguments, environment variables and configuration file of a member's process.
#[derive(Default)]
pub struct CommandLine {
    pub args: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// The contents of [`CONFIG_FILE`].
    pub file: String,
}

impl CommandLine {
    /// Passes `flags` by way of `source`: as arguments, as variables, or in a YAML file.
    pub fn new(source: SettingsSource, flags: Flags) -> CommandLine {
        let mut line = CommandLine::default();
        for (name, value) in flags {
            match source {
                SettingsSource::Flags => line.args.push(format!("--{name}={value}")),
                SettingsSource::Variables => {
                    line.variables.push((detcd_config::flags::variable(&name), value));
                }
                // In YAML, this setting is a list, and values with `*` or `:` need quotes.
                SettingsSource::File if name == "log-outputs" => {
                    line.file += &format!("{name}: [{value}]\n");
                }
                SettingsSource::File if value.contains(['*', ':']) => {
                    line.file += &format!("{name}: '{value}'\n");
                }
                SettingsSource::File => line.file += &format!("{name}: {value}\n"),
            }
        }
        if source == SettingsSource::File {
            line.args = vec!["--config-file".into(), CONFIG_FILE.into()];
        }
        line
    }
}

/// Flags that any plan may set: name, per-mille probability and candidate values.
const FLAGS: &[(&str, u64, &[&str])] = &[
    ("initial-election-tick-advance", 200, &["false"]),
    ("max-learners", 300, &["1", "3"]),
    ("max-concurrent-streams", 200, &["1", "4", "100"]),
    ("grpc-keepalive-interval", 300, &["1s", "3s"]),
    ("grpc-keepalive-timeout", 300, &["1s", "3s"]),
    ("raft-read-timeout", 200, &["7s", "10s"]),
    ("listen-metrics-urls", 300, &["http://0.0.0.0:2384"]),
    ("listen-client-http-urls", 200, &["http://0.0.0.0:2385"]),
    ("cors", 200, &["http://example.com:80"]),
    ("host-whitelist", 200, &["member"]),
    ("auth-token-ttl", 300, &["2", "60"]),
    ("bcrypt-cost", 50, &["5"]),
    ("audit-log", 250, &["/audit.log"]),
    ("audit-rules", 500, &["all", "denied,leases", "users,reads:a,writes:b"]),
    ("memory-limit-bytes", 400, &["67108864"]),
    ("user-limits", 200, &["*:requests=100000,*:bytes=10000000,*:watches=10000"]),
    ("metrics", 200, &["extensive"]),
    ("wait-cluster-ready-timeout", 300, &["100ms", "1s"]),
    ("flight-recorder-bytes", 100, &["1048576"]),
    ("log-level", 500, &["debug", "warn", "error"]),
    ("log-format", 200, &["console"]),
    ("log-outputs", 200, &["stdout", "stderr,/detcd.log"]),
    ("warning-unary-request-duration", 200, &["10ms"]),
    ("warning-apply-duration", 200, &["1ms"]),
];

/// Generates the flags that the other options do not decide.
pub(crate) fn generate_flags(seed: u64, mode: Mode, options: &Options) -> Flags {
    let mut rng = SimRng::new(seed, "options/flags");
    let has_small_limits = rng.chance(400);

    // These flags suit only some plans. Each has its name, whether it fits, and its values.
    let conditional: [(&str, bool, &[&str]); 5] = [
        // Without pre-vote, a member that receives nothing from the leader repeatedly deposes it.
        ("pre-vote", matches!(mode, Mode::Safety | Mode::CrashAndCorrupt), &["false"]),
        ("max-txn-ops", has_small_limits, &["2", "4", "8"]),
        ("max-request-bytes", has_small_limits, &["2048", "4096"]),
        ("enable-grpc-gateway", options.wire.is_none(), &["false"]),
        ("auto-compaction-mode", options.auto_compaction_ms == 0, &["revision"]),
    ];
    let conditional =
        conditional.map(|(name, fits, values)| (name, if fits { 150 } else { 0 }, values));

    let mut flags = Flags::new();
    for (name, per_mille, values) in FLAGS.iter().chain(&conditional) {
        if rng.chance(*per_mille) {
            flags.insert(name.to_string(), rng.pick(values).to_string());
        }
    }
    if flags.contains_key("auto-compaction-mode") {
        flags.insert("auto-compaction-retention".into(), rng.between(1, 50).to_string());
    }
    flags
}

/// A limit of the server that has no flag, and the range from which plans pick it.
struct Limit {
    name: &'static str,
    min: u64,
    max: u64,
    set: fn(&mut ServerConfig, usize),
}

const LIMITS: &[Limit] = &[
    Limit {
        name: "max_pending_bytes",
        min: 256 << 10,
        max: 4 << 20,
        set: |config, value| config.limits.max_pending_bytes = value,
    },
    Limit {
        name: "max_waiting_reads",
        min: 32,
        max: 512,
        set: |config, value| config.limits.max_waiting_reads = value,
    },
    Limit {
        name: "max_apply_lag",
        min: 32,
        max: 2_000,
        set: |config, value| config.limits.max_apply_lag = value as u64,
    },
    Limit {
        name: "memory_bytes",
        min: 16 << 20,
        max: 48 << 20,
        set: |config, value| config.limits.memory_bytes = value,
    },
    Limit {
        name: "first_segment_bytes",
        min: 1 << 10,
        max: 16 << 10,
        set: |config, value| config.first_segment_bytes = value as u64,
    },
    Limit {
        name: "hint_file_bytes",
        min: 1,
        max: 64 << 10,
        set: |config, value| config.checkpoints.hint_file_bytes = value as u64,
    },
    Limit {
        name: "rollback_time_ms",
        min: 3_000,
        max: 10_000,
        set: |config, value| config.rollback_time = Duration::from_millis(value as u64),
    },
];

/// Limits that the server no longer has. Saved plans may still name them, so they are ignored.
const FORMER_LIMITS: [&str; 5] = [
    "max_unsent_bytes",
    "max_json_bytes",
    "max_arriving_bytes",
    "max_open_call_bytes",
    "max_window_bytes",
];

/// Generates values for a random subset of `LIMITS`. Each is included with a chance of 20%.
pub(crate) fn generate_limits(seed: u64) -> BTreeMap<String, u64> {
    let mut rng = SimRng::new(seed, "options/limits");
    let mut limits = BTreeMap::new();
    for limit in LIMITS {
        if rng.chance(200) {
            limits.insert(limit.name.to_string(), rng.log_between(limit.min, limit.max));
        }
    }
    limits
}

/// Applies the options that have no flag to `config`. With `is_old`, the member imitates an older
/// build by a lower feature version.
pub fn adjust_config(options: &Options, is_old: bool, mut config: ServerConfig) -> ServerConfig {
    let checkpoints = options.checkpoints;
    config.segment_bytes = options.wal_segment_bytes;
    config.checkpoints = CheckpointOptions {
        log_bytes: checkpoints.log_bytes,
        keep_bytes: checkpoints.keep_bytes,
        piece_bytes: checkpoints.piece_bytes,
        scrub_interval: Duration::from_millis(checkpoints.scrub_interval_ms),
        // Simulated data files are small. With the production minimum, few would get a hint file.
        hint_file_bytes: 0,
        ..config.checkpoints
    };
    config.limits = Limits {
        watch_queue_items: options.watch_queue,
        catch_up_changes: options.catch_up_changes,
        apply_step_keys: options.apply_step_keys,
        max_pending_requests: options.pending_max,
        backup_chunk_records: options.backups.chunk_records,
        backup_chunk_bytes: options.backups.piece_bytes,
        ..config.limits
    };

    config.membership.healthy_after = Duration::from_millis(options.election_ms);
    config.lease_checkpoint_interval = Duration::from_millis(options.lease_checkpoint_ms);
    config.feature_version = if is_old { options.old_feature_version } else { FEATURE_VERSION };
    config.rollback_time = Duration::from_secs(3);

    for (name, value) in &options.limits {
        if FORMER_LIMITS.contains(&name.as_str()) {
            continue;
        }
        let limit = LIMITS.iter().find(|limit| limit.name == name).expect("limit should exist");
        (limit.set)(&mut config, *value as usize);
    }
    config
}

/// Thresholds that delay or reject requests.
const THROTTLES: [&str; 10] = [
    "backup/reader-timeout-ms",
    "checkpointing/room-bytes",
    "keep-alive-queue/waiting-max",
    "raft-node/forwarded-max",
    "turns/renewals-max",
    "turns/write-bytes-max",
    "wiring/append-bytes",
    "wiring/inflight-bytes",
    "wiring/inflight-messages",
    "wiring/uncommitted-bytes",
];

/// A lowered timeout is at most this many times its minimum.
const TIMEOUT_SPREAD: u64 = 4;

/// The value of one of the server's internal thresholds in a run: the production value, or, with a
/// chance of `lowered_per_mille`, a random one near its minimum. Timeouts are lowered together.
pub fn threshold(thresholds: Thresholds, threshold: &Threshold) -> usize {
    let mut rng = SimRng::new(thresholds.seed, threshold.name);
    let is_kept = THROTTLES.contains(&threshold.name) && !thresholds.may_throttle;
    let is_timeout = threshold.name.ends_with("-ms");
    let is_lowered = if is_timeout {
        thresholds.short_timeouts
    } else {
        rng.chance(thresholds.lowered_per_mille)
    };
    if is_kept || !is_lowered {
        return threshold.production;
    }

    let spread = if is_timeout { TIMEOUT_SPREAD } else { thresholds.spread };
    let lowest = threshold.min as u64;
    let highest = (threshold.production as u64).clamp(lowest, lowest * spread);
    rng.log_between(lowest, highest) as usize
}

/// The members' request timeout in a run with these options.
pub fn request_timeout_ms(options: &Options) -> u64 {
    let base_ms = threshold(options.thresholds, &detcd_server::REQUEST_TIMEOUT_BASE_MS);
    base_ms as u64 + 2 * options.election_ms
}

#[cfg(test)]
mod tests;
