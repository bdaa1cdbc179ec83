//! The table of all flags, and the parsers for the command line and the environment.
//!
//! The environment variable of a flag is `ETCD_` and its name in capitals. The key in a
//! configuration file is the name of the flag; [`crate::yaml`] handles the exceptions,
//! which are in sections.

use crate::similar::similar;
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

const fn on(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Honoured, help }
}

const fn later(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Later, help: "Accepted; not there yet." }
}

const fn ignored(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, status: Status::Ignored, help: "Accepted; means nothing here." }
}

use Kind::{Bool, Duration, Int, Text, Uint, Uint32};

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

/// The words that may stand in the place of flags.
pub(crate) const COMMANDS: [&str; 3] = ["local-cluster", "help", "version"];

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
        "How fast checkpoints are read to find corruption; 0 turns this off (detcd only).",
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
        "connection-threads",
        Text,
        "auto",
        "Threads that serve clients, beside the one for consensus and writes; 0 means that one too \
         (detcd only).",
    ),
    later("grpc-keepalive-min-time", Duration, "5s"),
    on("grpc-keepalive-interval", Duration, "2h", "Time between pings to a client."),
    on(
        "grpc-keepalive-timeout",
        Duration,
        "20s",
        "Close the connection if a ping gets no response for this time.",
    ),
    later("socket-reuse-port", Bool, "false"),
    later("socket-reuse-address", Bool, "false"),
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
    on("max-learners", Int, "1", "The most learners at the same time."),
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
    on("audit-log", Text, "", "A file that records who did what; empty: none (detcd only)."),
    on(
        "audit-rules",
        Text,
        "users,cluster,denied",
        "What it records: all, denied, users, cluster, leases, reads:PREFIX, writes:PREFIX (detcd \
         only).",
    ),
    on("bcrypt-cost", Uint, "10", "Passwords are hashed in 2 to the power of this many rounds."),
    later("metrics", Text, "basic"),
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
    ignored("logger", Text, "zap"),
    later("log-outputs", Text, "default"),
    later("enable-log-rotation", Bool, "false"),
    later("log-rotation-config-json", Text, ""),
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
        "Make a new cluster of this member alone, with its data.",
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
    ignored("raft-read-timeout", Duration, "5s"),
    ignored("raft-write-timeout", Duration, "5s"),
    ignored("memory-mlock", Bool, "false"),
    ignored("compaction-batch-limit", Int, "1000"),
    ignored("compaction-sleep-interval", Duration, "10ms"),
    ignored("bootstrap-defrag-threshold-megabytes", Uint, "0"),
    ignored("downgrade-check-time", Duration, "5s"),
    ignored("cluster-active-size", Text, ""),
    ignored("cluster-remove-delay", Text, ""),
    ignored("cluster-sync-interval", Text, ""),
    ignored("config", Text, ""),
    ignored("force", Bool, "false"),
    ignored("max-result-buffer", Text, ""),
    ignored("max-retry-attempts", Text, ""),
    ignored("peer-heartbeat-interval", Text, ""),
    ignored("peer-election-timeout", Text, ""),
    ignored("retry-interval", Text, ""),
    ignored("snapshot", Text, ""),
    ignored("v", Text, ""),
    ignored("vv", Text, ""),
];

/// The flags that had another name in etcd 3.5: the old name and the current one.
const RENAMED: &[(&str, &str)] = &[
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

/// The request that a command line makes of the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run a server.
    Run(Given),
    /// Print the help.
    Help,
    /// Print the version.
    Version,
}

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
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
            let gates = self.values.entry("feature-gates").or_default();
            let comma = if gates.is_empty() { "" } else { "," };
            *gates = format!("{gates}{comma}{gate}={value}");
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
        self.values.insert(flag.name, value.to_string());
        true
    }
}

fn is_bool(name: &str) -> bool {
    let gate = GATES.iter().any(|(old, _)| *old == name);
    let current = RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
    gate || find(current).is_some_and(|flag| flag.kind == Bool)
}

/// Parses a command line, without the program's name, by the rules of Go: one dash or two,
/// `--flag=value` or `--flag value`. A boolean flag without a value is true. The words `help` and
/// `version` may stand alone. Also returns the path of the configuration file, if one is given.
///
/// # Errors
/// The text to print before the process exits with code 2.
pub fn parse_args(args: &[String]) -> Result<(Action, Option<String>), String> {
    match args.first().map(String::as_str) {
        Some("help") => return Ok((Action::Help, None)),
        Some("version") => return Ok((Action::Version, None)),
        _ => {}
    }
    let mut given = Given::default();
    let mut file = None;
    let mut args = args.iter();
    let mut before = None;
    while let Some(arg) = args.next() {
        let name = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'));
        let Some(name) = name.filter(|name| !name.is_empty()) else {
            return Err(not_a_flag(arg, before));
        };
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value.to_string())),
            None => (name, None),
        };
        match name {
            "help" | "h" => return Ok((Action::Help, None)),
            "version" if value.as_deref() != Some("false") => return Ok((Action::Version, None)),
            "version" => continue,
            _ => {}
        }
        let value = match value {
            Some(value) => value,
            None if is_bool(name) => {
                before = Some(name);
                "true".to_string()
            }
            None if name != "config-file" && !is_known(name) => String::new(),
            None => {
                let next = args.next().cloned();
                next.ok_or_else(|| format!("flag needs an argument: -{name}"))?
            }
        };
        if name == "config-file" {
            file = Some(value);
        } else if !given.set(name, &value) {
            return Err(unknown_flag(name));
        }
    }
    Ok((Action::Run(given), file))
}

/// The error for an argument without a dash. `switch` is the last boolean flag without a value.
fn not_a_flag(arg: &str, switch: Option<&str>) -> String {
    let advice = match switch {
        Some(name) if ["true", "false"].contains(&arg) => format!("write --{name}={arg}"),
        _ => format!("the commands are {}", COMMANDS.join(", ")),
    };
    format!("{arg:?} is not a valid flag; {advice}")
}

fn unknown_flag(name: &str) -> String {
    let names = FLAGS.iter().map(|flag| flag.name).chain(["config-file", "help", "version"]);
    let similar: Vec<String> = similar(name, names).iter().map(|n| format!("--{n}")).collect();
    let error = format!("flag provided but not defined: -{name}");
    match similar.is_empty() {
        true => error,
        false => format!("{error}; did you mean {}?", similar.join(" or ")),
    }
}

fn is_known(name: &str) -> bool {
    let old = RENAMED.iter().chain(GATES).any(|(old, _)| *old == name);
    old || find(name).is_some()
}

/// Adds the flags that are set in the environment but not on the command line.
pub(crate) fn add_environment(
    given: &mut Given,
    variables: impl Iterator<Item = (String, String)>,
) {
    for (variable, value) in variables {
        let Some(name) = variable.strip_prefix("ETCD_") else { continue };
        let name = name.to_lowercase().replace('_', "-");
        let current = RENAMED.iter().find(|(old, _)| *old == name).map_or(&*name, |(_, new)| new);
        if given.values.contains_key(current) || ["version", "config-file"].contains(&&*name) {
            continue;
        }
        if !given.set(&name, &value) {
            // Not its value: images of etcd take passwords in such variables.
            given.warnings.push(format!("unrecognized environment variable {variable}"));
        }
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
    use proptest::prelude::*;

    #[test]
    fn the_example_is_read_again_with_the_defaults() {
        let all = example().replace("\n#", "\n").replace("\n ", "\n# ");
        let given = crate::yaml::parse(&all).expect("it is sound");
        assert!(given.warnings.is_empty(), "{:?}", given.warnings);
        let honoured = FLAGS.iter().filter(|flag| flag.status == Status::Honoured);
        assert!(given.values.len() + NOT_IN_FILES.len() >= honoured.count());
        for (name, value) in &given.values {
            let flag = find(name).expect("it is a flag");
            let is_same = value == flag.default || flag.kind == Duration;
            assert!(is_same, "--{name}: {value:?} is not {:?}", flag.default);
        }
    }

    fn parse(args: &[&str]) -> Result<(Action, Option<String>), String> {
        parse_args(&args.iter().map(|arg| arg.to_string()).collect::<Vec<_>>())
    }

    fn values(args: &[&str]) -> Vec<(&'static str, String)> {
        match parse(args) {
            Ok((Action::Run(given), _)) => given.values.into_iter().collect(),
            other => panic!("{args:?} gives {other:?}"),
        }
    }

    #[test]
    fn names_are_unique_and_defaults_well_formed() {
        for (at, flag) in FLAGS.iter().enumerate() {
            assert!(FLAGS[..at].iter().all(|other| other.name != flag.name), "{}", flag.name);
            let is_valid = match flag.kind {
                Text => true,
                Bool => flag.default.parse::<bool>().is_ok(),
                Int => flag.default.parse::<i64>().is_ok(),
                Uint => flag.default.parse::<u64>().is_ok(),
                Uint32 => flag.default.parse::<u32>().is_ok(),
                Duration => crate::duration::parse(flag.default).is_some(),
            };
            assert!(is_valid, "--{} by default {:?}", flag.name, flag.default);
        }
        assert!(RENAMED.iter().all(|(_, current)| find(current).is_some()));
    }

    #[test]
    fn command_lines_follow_the_rules_of_go() {
        let two = [("name", "a".to_string()), ("pre-vote", "true".to_string())];
        assert_eq!(values(&["--name", "a", "-pre-vote"]), two);
        assert_eq!(values(&["-name=a", "--pre-vote=true"]), two);
        assert_eq!(values(&["--name=x", "--name=a", "--pre-vote"]), two);
        assert_eq!(parse(&["--nonsense"]), Err("flag provided but not defined: -nonsense".into()));
        assert_eq!(parse(&["--name"]), Err("flag needs an argument: -name".into()));
        assert_eq!(parse(&["--version"]), Ok((Action::Version, None)));
        assert_eq!(parse(&["-h", "--nonsense"]), Ok((Action::Help, None)));
        assert_eq!(parse(&["--config-file", "a.yml"]).expect("fine").1.as_deref(), Some("a.yml"));
    }

    #[test]
    fn what_is_wrong_with_a_command_line_is_said_with_what_is_right() {
        assert_eq!(parse(&["help"]), Ok((Action::Help, None)));
        assert_eq!(parse(&["version"]), Ok((Action::Version, None)));
        let refusal = |args: &[&str]| parse(args).expect_err("it is wrong");
        let commands = "the commands are local-cluster, help, version";
        assert_eq!(refusal(&["serve"]), format!("\"serve\" is not a valid flag; {commands}"));
        assert_eq!(
            refusal(&["--pre-vote", "false"]),
            "\"false\" is not a valid flag; write --pre-vote=false"
        );
        let unknown = "flag provided but not defined: -data-dri; did you mean --data-dir?";
        assert_eq!(refusal(&["--data-dri", "x"]), unknown);
    }

    #[test]
    fn the_environment_speaks_where_the_command_line_is_silent() {
        let variables = [
            ("ETCD_NAME", "b"),
            ("ETCD_PRE_VOTE", "false"),
            ("PATH", "/"),
            ("ETCD_VERSION", "3.4"),
            ("ETCD_NONSENSE", "1"),
        ];
        let mut given = Given::default();
        given.set("name", "a");
        let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        add_environment(&mut given, variables);
        assert_eq!(given.values["name"], "a");
        assert_eq!(given.values["pre-vote"], "false");
        assert_eq!(given.warnings, ["unrecognized environment variable ETCD_NONSENSE"]);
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

    proptest! {
        #[test]
        fn any_command_line_is_read_or_refused(
            args in prop::collection::vec("-{0,2}[a-z-]{0,12}=?.{0,4}", 0..6),
        ) {
            // This only checks that there is no panic. The tests above check the results.
            let read = parse_args(&args);
            prop_assert!(read.is_ok() || read.is_err_and(|error| !error.is_empty()));
        }
    }
}
