//! Chooses the members' flags, their limits without a flag, and their thresholds. `sim/settings`
//! passes them to the server, and tests that plans vary all of them.

use crate::options::{Mode, Options, Thresholds};
use detcd_env::Threshold;
use sim_machine::random::SimRng;
use std::collections::BTreeMap;

/// The token of the initial cluster.
pub const TOKEN: &str = "simulated";
pub const METRICS_PORT: u16 = 2384;
pub const HTTP_PORT: u16 = 2385;

/// Flag values by name.
pub type Flags = BTreeMap<String, String>;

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
        ("enable-grpc-gateway", options.wire.json_per_mille == 0, &["false"]),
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

/// Limits of the server that have no flag: name, and the range from which plans pick a value.
const LIMITS: [(&str, u64, u64); 7] = [
    ("max_pending_bytes", 256 << 10, 4 << 20),
    ("max_waiting_reads", 32, 512),
    ("max_apply_lag", 32, 2_000),
    ("memory_bytes", 16 << 20, 48 << 20),
    ("first_segment_bytes", 1 << 10, 16 << 10),
    ("hint_file_bytes", 1, 64 << 10),
    ("rollback_time_ms", 3_000, 10_000),
];

pub(crate) fn is_limit(name: &str) -> bool {
    LIMITS.iter().any(|(known, ..)| *known == name)
}

/// Generates values for a random subset of `LIMITS`. Each is included with a chance of 20%.
pub(crate) fn generate_limits(seed: u64) -> BTreeMap<String, u64> {
    let mut rng = SimRng::new(seed, "options/limits");
    let mut limits = BTreeMap::new();
    for (name, min, max) in LIMITS {
        if rng.chance(200) {
            limits.insert(name.to_string(), rng.log_between(min, max));
        }
    }
    limits
}

/// Thresholds that delay or reject requests.
pub const THROTTLES: [&str; 10] = [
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

/// The server's threshold of the same name.
pub const REQUEST_TIMEOUT_BASE_MS: Threshold =
    Threshold::new("settings/request-timeout-base-ms", 5_000, 50);

/// The members' request timeout in a run with these options.
pub fn request_timeout_ms(options: &Options) -> u64 {
    let base_ms = threshold(options.thresholds, &REQUEST_TIMEOUT_BASE_MS);
    base_ms as u64 + 2 * options.election_ms
}
