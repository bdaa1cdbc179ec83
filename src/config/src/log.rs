//! The settings of the log, with etcd's checks and their texts (`embed/config_logging.go`).

use crate::flags::Flags;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const JOURNAL: &str = "systemd/journal";
/// The size at which a file is rotated if `maxsize` is 0.
const SIZE_MEGABYTES: u64 = 100;

/// The settings of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// `--log-level`.
    pub level: LogLevel,
    /// `--log-format` is `json`, not `console`.
    pub is_json: bool,
    /// `--log-outputs`. Empty if the log is discarded.
    pub outputs: BTreeSet<LogOutput>,
    /// How the one file among the outputs is rotated, if it is.
    pub rotation: Option<LogRotation>,
}

/// The least severe level that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // The levels of `tracing`.
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    /// Only why the process ends.
    Fatal,
}

/// A destination of the log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// The standard error.
    Stderr,
    /// The standard output.
    Stdout,
    /// systemd's journal.
    Journal,
    /// The file with this path.
    File(String),
}

/// `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// `maxsize`, which is given in MiB.
    pub size_bytes_max: u64,
    /// `maxage`, which is given in days; `None` for no limit.
    pub age_max: Option<Duration>,
    /// `maxbackups`; `None` for no limit.
    pub backups_max: Option<usize>,
    /// `localtime`.
    pub is_local_time: bool,
    /// `compress`.
    pub compresses: bool,
}

impl Log {
    pub(crate) fn read(flags: &Flags) -> Result<Log, String> {
        match flags.logger.as_str() {
            "" | "zap" => {}
            "capnslog" => return Err("--logger=capnslog is removed in v3.5".to_string()),
            other => return Err(format!("unknown logger option {other:?}")),
        }
        let mut names: BTreeSet<String> = flags.log_outputs.clone().into_iter().collect();
        if names.is_empty() {
            names.insert("default".to_string());
        }
        if names.len() > 1 && names.contains("default") {
            return Err("multi logoutput for \"default\" is not supported yet".to_string());
        }
        let is_rotated = flags.enable_log_rotation;
        let is_file = |name: &&String| !["default", "stderr", "stdout"].contains(&name.as_str());
        let files = names.iter().filter(is_file).count();
        if is_rotated && (files > 1 || files == 0 && names.len() == 1) {
            let text = "--log-outputs requires a single file path when --log-rotate-config-json is \
                        defined";
            return Err(text.to_string());
        }
        let rotation = is_rotated.then(|| rotation(&flags.log_rotation_config_json));
        let rotation = rotation.transpose()?;
        if names.len() > 1 && names.contains(JOURNAL) {
            let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
            return Err(format!(
                "running with {JOURNAL} but other '--log-outputs' values ([{}]) are configured \
                 with 'default'; override 'default' value with something else",
                quoted.join(" ")
            ));
        }
        // In etcd it silences the other outputs too.
        if names.contains("/dev/null") && !is_rotated {
            names.clear();
        }
        Ok(Log {
            level: level(&flags.log_level)?,
            is_json: is_json(&flags.log_format)?,
            outputs: names.iter().map(|name| output(name)).collect::<Result<_, _>>()?,
            rotation,
        })
    }
}

fn level(text: &str) -> Result<LogLevel, String> {
    match &*text.to_lowercase() {
        "debug" => Ok(LogLevel::Debug),
        "" | "info" => Ok(LogLevel::Info),
        "warn" | "warning" => Ok(LogLevel::Warn),
        "error" => Ok(LogLevel::Error),
        "dpanic" | "panic" | "fatal" => Ok(LogLevel::Fatal),
        _ => Err(format!("unrecognized level: {text:?}")),
    }
}

fn is_json(text: &str) -> Result<bool, String> {
    match text {
        "json" => Ok(true),
        "console" => Ok(false),
        other => Err(format!("unknown log format: {other}, supported values json, console")),
    }
}

fn output(name: &str) -> Result<LogOutput, String> {
    let url = name.split_once("://").filter(|_| !name.starts_with('/'));
    Ok(match (name, url) {
        ("default" | "stderr", _) => LogOutput::Stderr,
        ("stdout", _) => LogOutput::Stdout,
        (JOURNAL, _) => LogOutput::Journal,
        (path, None) if path.starts_with("file:/") => LogOutput::File(path["file:".len()..].into()),
        (path, None) => LogOutput::File(path.to_string()),
        (_, Some(("file", rest))) => match rest.strip_prefix("localhost").unwrap_or(rest) {
            path if path.starts_with('/') => LogOutput::File(path.to_string()),
            _ => return Err(format!("file URLs must leave host empty or use localhost: {name}")),
        },
        (_, Some((scheme, _))) => return Err(format!("no sink found for scheme {scheme:?}")),
    })
}

/// As in Go, the case of a key does not matter, and unknown keys are ignored.
fn rotation(text: &str) -> Result<LogRotation, String> {
    let invalid = |why: String| format!("invalid log rotation config: {why}");
    let json: Value = serde_json::from_str(text)
        .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    let object = json.as_object().ok_or_else(|| invalid("it is no JSON object".to_string()))?;
    let given = object.iter().filter(|(_, value)| !value.is_null());
    let values: BTreeMap<_, _> = given.map(|(key, value)| (key.to_lowercase(), value)).collect();
    let limit = |key: &str| {
        let number = values.get(key).map_or(Some(0), |value| value.as_i64());
        let number = number.ok_or_else(|| invalid(format!("{key} must be a whole number")))?;
        Ok::<_, String>((number > 0).then_some(number.unsigned_abs()))
    };
    let switch = |key: &str| {
        let truth = values.get(key).map_or(Some(false), |value| value.as_bool());
        truth.ok_or_else(|| invalid(format!("{key} must be true or false")))
    };
    Ok(LogRotation {
        size_bytes_max: limit("maxsize")?.unwrap_or(SIZE_MEGABYTES).saturating_mul(1 << 20),
        age_max: limit("maxage")?.map(|days| Duration::from_secs(days.saturating_mul(86_400))),
        backups_max: limit("maxbackups")?.and_then(|count| usize::try_from(count).ok()),
        is_local_time: switch("localtime")?,
        compresses: switch("compress")?,
    })
}
