//! Turns a plan's options into what a member is started with: flags for the real parser, and the
//! limits that have no flag. Tests ensure that plans vary all settings except those in
//! `fixed.toml`.
//!
//! This is apart from `sim/plan` so that an edit in the server rebuilds neither the plans nor the
//! checkers.

// This crate is internal to the simulator and tests, so obvious items need no docs.
#![allow(missing_docs)]

use detcd_server::{CheckpointOptions, Limits, ServerConfig};
use detcd_state::apply::operations::FEATURE_VERSION;
use sim_machine::disk::DATA_DIR;
use sim_machine::disk::faults::WAL_DIR;
use sim_plan::options::{Options, SettingsSource};
use sim_plan::settings::Flags;
use std::time::Duration;

/// The path for `--config-file`.
pub const CONFIG_FILE: &str = "/etc/detcd.yaml";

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

    for (name, &value) in &options.limits {
        match name.as_str() {
            "max_pending_bytes" => config.limits.max_pending_bytes = value as usize,
            "max_waiting_reads" => config.limits.max_waiting_reads = value as usize,
            "max_apply_lag" => config.limits.max_apply_lag = value,
            "memory_bytes" => config.limits.memory_bytes = value as usize,
            "first_segment_bytes" => config.first_segment_bytes = value,
            "hint_file_bytes" => config.checkpoints.hint_file_bytes = value,
            "rollback_time_ms" => config.rollback_time = Duration::from_millis(value),
            name => panic!("there is no limit {name}"),
        }
    }
    config
}

#[cfg(test)]
mod tests;
