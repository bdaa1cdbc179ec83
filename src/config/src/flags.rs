//! The table of all flags, with their older names and their help.
//!
//! The environment variable of a flag is `ETCD_` and its name in capitals. The key in a
//! configuration file is the name of the flag; [`crate::yaml`] handles the exceptions,
//! which are in sections.

use std::collections::BTreeMap;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// As Go's `strconv.ParseBool`.
    Bool,
    /// An integer.
    Int,
    /// A non-negative integer.
    Uint,
    /// A non-negative integer of 32 bits.
    Uint32,
    /// As Go's `time.ParseDuration`, such as `1m30s`.
    Duration,
    /// Stands alone like a boolean, but takes any text after `=` (etcd, `flags.IgnoredFlag`).
    Obsolete,
}

/// Whether a flag has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The flag works.
    Honoured,
    /// Accepted with a warning: the flag is not implemented yet.
    Later,
    /// Accepted with a warning: the flag has no meaning in detcd.
    Ignored,
}

/// A flag, with its type, default and help text.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// Without dashes in front.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// As it would be written on the command line.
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
}

const fn on(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Honoured, help }
}

const fn later(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Later, help: "Accepted; not there yet." }
}

const fn ignored(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Ignored, help: "Accepted; means nothing here." }
}

use Kind::{Bool, Duration, Int, Obsolete, Text, Uint, Uint32};

/// Flags without an effect for which etcd has a warning of its own. Scripts look for these texts.
const ETCD_WARNINGS: [(&str, &str); 3] = [
    ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8"),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is \
         enforced, ignoring user input",
    ),
    ("bootstrap-defrag-threshold-megabytes", "Skipping defragmentation: detcd leaves no gaps"),
];

/// All flags, with etcd's names and defaults.
pub const FLAGS: &[Flag] = &[
    on("name", Text, "default", "The name of this member."),
    on("data-dir", Text, "", "The data directory; ${name}.etcd if empty."),
    on("wal-dir", Text, "", "A separate directory for the write-ahead log."),
    on("snapshot-count", Uint, "10000", "Take a checkpoint after this many entries."),
    on("snapshot-catchup-entries", Uint, "5000", "Entries kept in memory for slow followers."),
    on(
        "resident-bytes",
        Uint,
        "16777216",
        "Bytes of values kept in memory; the others are read from the disk (detcd only).",
    ),
    on(
        "scrub-bytes-per-second",
        Uint,
        "1048576",
        "How fast the scrub reads checkpoints and the log; 0 turns this off (detcd only).",
    ),
    ignored("max-snapshots", Uint, "5"),
    later("max-wals", Uint, "5"),
    on("heartbeat-interval", Uint, "100", "Milliseconds between heartbeats of the leader."),
    on("election-timeout", Uint, "1000", "Milliseconds without a heartbeat before an election."),
    on(
        "initial-election-tick-advance",
        Bool,
        "true",
        "After a start, hold an election soon if no leader is heard.",
    ),
    on("listen-peer-urls", Text, "http://localhost:2380", "URLs to listen on for other members."),
    on("listen-client-urls", Text, "http://localhost:2379", "URLs to listen on for clients."),
    on("listen-client-http-urls", Text, "", "Additional URLs to listen on for clients."),
    on("listen-metrics-urls", Text, "", "Additional URLs for metrics and health checks."),
    on(
        "initial-advertise-peer-urls",
        Text,
        "http://localhost:2380",
        "URLs at which the other members reach this one.",
    ),
    on(
        "advertise-client-urls",
        Text,
        "http://localhost:2379",
        "URLs at which clients reach this member.",
    ),
    on(
        "initial-cluster",
        Text,
        "",
        "All members and their peer URLs, for the first start: name=url,name=url.",
    ),
    on(
        "initial-cluster-state",
        Text,
        "new",
        "'new' for a new cluster, 'existing' to join a running one.",
    ),
    on(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Part of the ids of a new cluster, to tell it from others.",
    ),
    on(
        "quota-backend-bytes",
        Int,
        "0",
        "The most bytes of live data; 0 means 2 GiB, a negative number no limit.",
    ),
    on("max-txn-ops", Uint, "128", "The most operations in one list of a transaction."),
    on("max-request-bytes", Uint, "1572864", "The most bytes in a request."),
    on(
        "max-concurrent-streams",
        Uint32,
        "4294967295",
        "The most calls at once on one connection; 0 means no limit.",
    ),
    on(
        "memory-limit-bytes",
        Uint,
        "0",
        "The memory that this member may use; 0 takes that of its cgroup or machine. The limits \
         for clients derive from it (detcd only).",
    ),
    on(
        "user-limits",
        Text,
        "",
        "Limits by user, such as ci:requests=100,ci:bytes=67108864,*:watches=1000 (detcd only).",
    ),
    on(
        "connection-threads",
        Text,
        "auto",
        "Threads that serve clients, beside the one for consensus and writes; 0 means that one too \
         (detcd only).",
    ),
    ignored("grpc-keepalive-min-time", Duration, "5s"),
    on("grpc-keepalive-interval", Duration, "2h", "Time between pings to a client."),
    on(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Close the connection if a ping gets no response for this time.",
    ),
    on("socket-reuse-port", Bool, "false", "Let other processes listen on the same ports."),
    on("socket-reuse-address", Bool, "false", "Listen despite closing connections: always on."),
    on("raft-read-timeout", Duration, "5s", "Reconnect to a member that hears nothing this long."),
    on("raft-write-timeout", Duration, "5s", "Reconnect to a member that takes no data this long."),
    on("enable-grpc-gateway", Bool, "true", "Serve calls in JSON under /v3/."),
    on("feature-gates", Text, "", "Feature gates: name=true,name=false."),
    on(
        "strict-reconfig-check",
        Bool,
        "true",
        "Refuse membership changes after which there would be no quorum.",
    ),
    on(
        "pre-vote",
        Bool,
        "true",
        "Before an election, ask whether it can be won, so that it disturbs no working leader.",
    ),
    on(
        "max-learners",
        Int,
        "1",
        "The most learners at the same time; by default no limit with --auto-join.",
    ),
    on("auto-promote", Bool, "false", "As a learner, become a voter once caught up (detcd only)."),
    on(
        "auto-join",
        Bool,
        "false",
        "Without data, add this member to the cluster; implies --auto-promote (detcd only).",
    ),
    on(
        "statefulset",
        Bool,
        "false",
        "The members follow the replicas of this pod's set; implies --auto-join (detcd only).",
    ),
    on("auto-compaction-mode", Text, "periodic", "'periodic' or 'revision'."),
    on(
        "auto-compaction-retention",
        Text,
        "0",
        "The history to keep: a duration, hours without a unit, or revisions; 0 keeps all.",
    ),
    on(
        "disk-reserve-bytes",
        Uint,
        "134217728",
        "Disk space set aside for deletes on a full disk. Without this flag it is small at first, \
         and grows with the data (detcd only).",
    ),
    on("cert-file", Text, "", "The certificate that clients see."),
    on("key-file", Text, "", "Its key."),
    ignored("client-cert-file", Text, ""),
    ignored("client-key-file", Text, ""),
    on("client-cert-auth", Bool, "false", "Accept only clients with a certificate."),
    on("client-crl-file", Text, "", "Revoked certificates of clients."),
    on("client-cert-allowed-hostname", Text, "", "Hosts, for one of which it must be valid."),
    on("client-cert-allowed-cn", Text, "", "Accepted common names (not a flag in etcd)."),
    on("trusted-ca-file", Text, "", "CAs that sign certificates of clients."),
    on("auto-tls", Bool, "false", "Make a certificate for clients to see."),
    on("peer-cert-file", Text, "", "The certificate that members see."),
    on("peer-key-file", Text, "", "Its key."),
    on("peer-client-cert-file", Text, "", "Another certificate for connections to members."),
    on("peer-client-key-file", Text, "", "Its key."),
    on("peer-client-cert-auth", Bool, "false", "Accept only members with a certificate."),
    on("peer-trusted-ca-file", Text, "", "CAs that sign certificates of members."),
    on("peer-crl-file", Text, "", "Revoked certificates of members."),
    on("peer-cert-allowed-cn", Text, "", "Accepted common names of members."),
    on("peer-cert-allowed-hostname", Text, "", "Hosts, for one of which it must be valid."),
    on("peer-auto-tls", Bool, "false", "Make a certificate for members to see."),
    on(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Accept a member's certificate from any address.",
    ),
    on("self-signed-cert-validity", Uint, "1", "Years that certificates made here are valid."),
    on("cipher-suites", Text, "", "Suites of TLS 1.2, by their names in Go; empty: all."),
    on("tls-min-version", Text, "TLS1.2", "TLS1.2 or TLS1.3."),
    on("tls-max-version", Text, "", "TLS1.2 or TLS1.3; empty: the newest."),
    on("cors", Text, "*", "Origins of web pages that may call this member; empty or *: all."),
    on(
        "host-whitelist",
        Text,
        "*",
        "Host names by which HTTP clients may call this member; empty or *: all.",
    ),
    on("auth-token", Text, "simple", "Tokens of users: simple, or jwt,sign-method=...,..."),
    on("auth-token-ttl", Uint, "300", "Seconds that a simple token lives after its last use."),
    on("follow", Text, "", "Client URLs of an etcd that this cluster copies (detcd only)."),
    on("follow-trusted-ca-file", Text, "", "The CAs of its certificates (detcd only)."),
    on("follow-cert-file", Text, "", "The certificate that is shown to it (detcd only)."),
    on("follow-key-file", Text, "", "The key of that certificate (detcd only)."),
    on("follow-user", Text, "", "A user there with the role root (detcd only)."),
    on("follow-password-file", Text, "", "A file with that user's password (detcd only)."),
    on("listen-front-urls", Text, "", "Its former client URLs on this machine (detcd only)."),
    on("forward-url", Text, "", "Where their connections go until the switch (detcd only)."),
    on("audit-log", Text, "", "A file that records who did what; empty: none (detcd only)."),
    on(
        "audit-rules",
        Text,
        "users,cluster,denied",
        "What it records: all, denied, users, cluster, leases, reads:PREFIX, writes:PREFIX (detcd \
         only).",
    ),
    on("bcrypt-cost", Uint, "10", "Passwords are hashed in 2 to the power of this many rounds."),
    on("metrics", Text, "basic", "'extensive' adds a histogram of the durations of calls."),
    on("watch-progress-notify-interval", Duration, "10m", "Time between progress notifications."),
    on(
        "wait-cluster-ready-timeout",
        Duration,
        "5s",
        "How long after the start clients wait for this member. Later they are turned away.",
    ),
    on(
        "flight-recorder-bytes",
        Uint,
        "8388608",
        "Disk space for the flight recorder; 0 turns it off (detcd only).",
    ),
    on("log-level", Text, "info", "debug, info, warn, error, panic or fatal."),
    on("log-format", Text, "json", "'json' or 'console'."),
    on("logger", Text, "zap", "Must be 'zap'."),
    on("log-outputs", Text, "default", "A list of stderr, stdout and files, or systemd/journal."),
    on("enable-log-rotation", Bool, "false", "Rotate the one file in --log-outputs."),
    on(
        "log-rotation-config-json",
        Text,
        r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
        "The size of a log file in MiB, and the days and number of backups; 0 keeps all.",
    ),
    on("warning-unary-request-duration", Duration, "300ms", "Log requests that take longer."),
    on("warning-apply-duration", Duration, "100ms", "Log applies that take longer."),
    on(
        "corrupt-check-time",
        Duration,
        "0s",
        "Time between two checks of the values in memory; 0 turns them off.",
    ),
    on(
        "compact-hash-check-time",
        Duration,
        "1m",
        "Has no effect: members always compare their states every second.",
    ),
    on(
        "force-new-cluster",
        Bool,
        "false",
        "Go on with this member alone. Gives up all other members, and the writes that only they \
         have: run detcdutl triage first.",
    ),
    later("unsafe-no-fsync", Bool, "false"),
    on("discovery-token", Text, "", "Not supported: use --initial-cluster."),
    on("discovery-endpoints", Text, "", "Not supported: use --initial-cluster."),
    later("discovery-dial-timeout", Duration, "2s"),
    later("discovery-request-timeout", Duration, "5s"),
    later("discovery-keepalive-time", Duration, "2s"),
    later("discovery-keepalive-timeout", Duration, "6s"),
    later("discovery-insecure-transport", Bool, "true"),
    later("discovery-insecure-skip-tls-verify", Bool, "false"),
    later("discovery-cert", Text, ""),
    later("discovery-key", Text, ""),
    later("discovery-cacert", Text, ""),
    later("discovery-user", Text, ""),
    later("discovery-password", Text, ""),
    on("discovery-srv", Text, "", "Not supported: use --initial-cluster."),
    later("discovery-srv-name", Text, ""),
    later("enable-distributed-tracing", Bool, "false"),
    later("distributed-tracing-address", Text, "localhost:4317"),
    later("distributed-tracing-service-name", Text, "etcd"),
    later("distributed-tracing-instance-id", Text, ""),
    later("distributed-tracing-sampling-rate", Int, "0"),
    on("discovery", Text, "", "Not supported: use --initial-cluster."),
    ignored("discovery-proxy", Text, ""),
    ignored("discovery-fallback", Text, "exit"),
    ignored("enable-pprof", Bool, "false"),
    ignored("enable-v2", Bool, "false"),
    ignored("v2-deprecation", Text, "write-only"),
    ignored("proxy", Text, "off"),
    ignored("proxy-failure-wait", Uint, "5000"),
    ignored("proxy-refresh-interval", Uint, "30000"),
    ignored("proxy-dial-timeout", Uint, "1000"),
    ignored("proxy-write-timeout", Uint, "5000"),
    ignored("proxy-read-timeout", Uint, "0"),
    ignored("backend-bbolt-freelist-type", Text, "map"),
    ignored("backend-batch-interval", Duration, "100ms"),
    ignored("backend-batch-limit", Int, "10000"),
    ignored("memory-mlock", Bool, "false"),
    ignored("compaction-batch-limit", Int, "1000"),
    ignored("compaction-sleep-interval", Duration, "10ms"),
    ignored("bootstrap-defrag-threshold-megabytes", Uint, "0"),
    ignored("downgrade-check-time", Duration, "5s"),
    ignored("log-package-levels", Text, ""),
    ignored("experimental-enable-v2v3", Text, ""),
    ignored("debug", Obsolete, ""),
    ignored("cluster-active-size", Obsolete, ""),
    ignored("cluster-remove-delay", Obsolete, ""),
    ignored("cluster-sync-interval", Obsolete, ""),
    ignored("config", Obsolete, ""),
    ignored("force", Obsolete, ""),
    ignored("max-result-buffer", Obsolete, ""),
    ignored("max-retry-attempts", Obsolete, ""),
    ignored("peer-heartbeat-interval", Obsolete, ""),
    ignored("peer-election-timeout", Obsolete, ""),
    ignored("retry-interval", Obsolete, ""),
    ignored("snapshot", Obsolete, ""),
    ignored("v", Obsolete, ""),
    ignored("vv", Obsolete, ""),
];

/// The flags that had another name in etcd 3.4 or 3.5: the old name and the current one.
const RENAMED: &[(&str, &str)] = &[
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

/// The flags of etcd 3.5 that have become feature gates.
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
pub struct Given {
    /// Texts that are not parsed yet.
    pub values: BTreeMap<&'static str, String>,
    /// One sentence each.
    pub warnings: Vec<String>,
}

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Finds a flag by its current name or an older one. A flag that has become a gate is a boolean.
pub(crate) fn find_any(name: &str) -> Option<Flag> {
    if let Some((old, _)) = GATES.iter().find(|(old, _)| *old == name) {
        return Some(on(old, Bool, "false", ""));
    }
    find(RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new)).copied()
}

/// The environment variable of a flag.
pub fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

impl Given {
    /// Sets a flag by its current name or an older one of etcd's. Returns false if the name is
    /// unknown.
    pub fn set(&mut self, name: &str, value: &str) -> bool {
        if let Some((_, gate)) = GATES.iter().find(|(old, _)| *old == name) {
            self.warnings.push(format!("--{name} is deprecated: use --feature-gates={gate}=true"));
            self.insert("feature-gates", &format!("{gate}={value}"));
            return true;
        }
        let renamed = RENAMED.iter().find(|(old, _)| *old == name);
        if let Some((_, current)) = renamed {
            self.warnings.push(format!("--{name} is deprecated: use --{current}"));
        }
        let Some(flag) = find(renamed.map_or(name, |(_, current)| current)) else { return false };
        match flag.status {
            Status::Honoured => {}
            Status::Later => {
                self.warnings
                    .push(format!("--{} is not implemented yet and has no effect", flag.name));
            }
            Status::Ignored => {
                let known = ETCD_WARNINGS.iter().find(|(name, _)| *name == flag.name);
                let text = format!("--{} has no effect in detcd", flag.name);
                self.warnings.push(known.map_or(text, |(_, text)| text.to_string()));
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

    /// The last value of a flag counts, but feature gates add up.
    pub(crate) fn insert(&mut self, name: &'static str, value: &str) {
        let earlier = self.values.get(name).filter(|_| name == "feature-gates");
        let value = earlier.map_or(value.to_string(), |earlier| format!("{earlier},{value}"));
        self.values.insert(name, value);
    }
}

/// The help text.
pub fn help() -> String {
    let mut text = String::from(
        "Usage:
  detcd [flags]                    start a member
  detcd --config-file FILE         start a member; flags and environment are ignored
  detcd local-cluster [flags]      start several members on this machine, to try detcd out
  detcd help | version

Each flag can also be set in the environment: --data-dir is ETCD_DATA_DIR.

Flags:
",
    );
    for flag in FLAGS.iter().filter(|flag| flag.status == Status::Honoured) {
        text += &format!("  --{} '{}'\n    \t{}\n", flag.name, flag.default, flag.help);
    }
    text += "\nAccepted with a warning, and without effect:\n";
    for flag in FLAGS.iter().filter(|flag| flag.status != Status::Honoured) {
        text += &format!("  --{}\n", flag.name);
    }
    text
}

/// Settings that no package can choose: each is a comment in the example.
const NOT_IN_FILES: [&str; 3] = ["config-file", "version", "help"];

/// A configuration file with all settings, their defaults and what they mean.
pub fn example() -> String {
    let mut text = String::from(
        "# Settings of detcd. Each line shows the default: remove the # to change it.
# A flag on the command line has the same name. With a file, all other flags and the environment
# are ignored.
",
    );
    let is_setting =
        |flag: &&Flag| flag.status == Status::Honoured && !NOT_IN_FILES.contains(&flag.name);
    for flag in FLAGS.iter().filter(is_setting) {
        let value = match flag.kind {
            Text => format!("{:?}", flag.default),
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
    fn the_example_is_read_again_with_the_defaults() {
        let all = example().replace("\n#", "\n").replace("\n ", "\n# ");
        let mut given = crate::yaml::parse(&all).expect("it is sound");
        given.values.retain(|_, value| !value.is_empty());
        assert!(given.warnings.is_empty(), "{:?}", given.warnings);
        let honoured = FLAGS.iter().filter(|flag| flag.status == Status::Honoured);
        assert_eq!(given.values.len(), honoured.filter(|flag| !flag.default.is_empty()).count());
        for (name, value) in &given.values {
            let flag = find(name).expect("it is a flag");
            let is_same = value == flag.default || flag.kind == Duration;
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
    fn names_of_older_releases_still_mean_what_they_meant() {
        let mut given = Given::default();
        assert!(given.set("experimental-initial-corrupt-check", "true"));
        assert!(given.set("experimental-watch-progress-notify-interval", "5s"));
        assert_eq!(given.values["feature-gates"], "InitialCorruptCheck=true");
        assert_eq!(given.values["watch-progress-notify-interval"], "5s");
        assert_eq!(given.warnings.len(), 2);
    }
}
