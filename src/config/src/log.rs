//! Logging settings, with etcd's validation and error messages (`embed/config_logging.go`).

use crate::flags::Flags;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const JOURNAL: &str = "systemd/journal";
/// The outputs that are standard streams.
const STREAMS: [&str; 3] = ["default", "stderr", "stdout"];
/// The size at which a file is rotated if `maxsize` is 0.
const SIZE_MEGABYTES: u64 = 100;

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// `--log-level`.
    pub level: LogLevel,
    /// `--log-format` is `json`, not `console`.
    pub is_json: bool,
    /// Whether `--log-format` was given. If not, a terminal gets the console format.
    pub has_explicit_format: bool,
    /// `--log-outputs`. Empty if the log is discarded.
    pub outputs: BTreeSet<LogOutput>,
    /// Rotation settings for the log file, if rotation is enabled.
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
    /// Only errors that terminate the process.
    Fatal,
}

/// A log destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// systemd's journal.
    Journal,
    /// The file with this path.
    File(String),
}

/// `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRotation {
    /// The file size in bytes that triggers rotation. Set by `maxsize`, in MiB.
    pub size_bytes_max: u64,
    /// The maximum age of a rotated file, or `None` for no limit. Set by `maxage`, in days.
    pub age_max: Option<Duration>,
    /// The maximum number of rotated files to keep (`maxbackups`), or `None` for no limit.
    pub backups_max: Option<usize>,
    /// Whether rotated files are named in local time instead of UTC (`localtime`).
    pub is_local_time: bool,
    /// Whether rotated files are compressed with gzip (`compress`).
    pub compresses: bool,
}

/// An invalid logging configuration.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogError {
    #[error("--logger=capnslog is removed in v3.5")]
    Capnslog,
    #[error("unknown logger option {0:?}")]
    UnknownLogger(String),
    #[error("multi logoutput for \"default\" is not supported yet")]
    DefaultAmongOthers,
    #[error("--log-outputs requires a single file path when --log-rotate-config-json is defined")]
    RotationNeedsOneFile,
    #[error(
        "running with {JOURNAL} but other '--log-outputs' values ([{0}]) are configured with \
         'default'; override 'default' value with something else"
    )]
    JournalAmongOthers(String),
    #[error("unrecognized level: {0:?}")]
    UnknownLevel(String),
    #[error("unknown log format: {0}, supported values json, console")]
    UnknownFormat(String),
    #[error("file URLs must leave host empty or use localhost: {0}")]
    RemoteFile(String),
    #[error("no sink found for scheme {0:?}")]
    UnknownScheme(String),
    #[error("improperly formatted log rotation config: {0}")]
    RotationSyntax(serde_json::Error),
    #[error("invalid log rotation config: expected a JSON object")]
    RotationNotAnObject,
    #[error("invalid log rotation config: {0} must be a whole number")]
    RotationNotANumber(&'static str),
    #[error("invalid log rotation config: {0} must be true or false")]
    RotationNotABoolean(&'static str),
}

impl Log {
    /// Parses the logging flags, rejecting the same combinations as etcd.
    pub(crate) fn read(flags: &Flags) -> Result<Log, LogError> {
        match flags.logger.as_str() {
            "" | "zap" => {}
            "capnslog" => return Err(LogError::Capnslog),
            other => return Err(LogError::UnknownLogger(other.to_string())),
        }

        let mut names: BTreeSet<String> = flags.log_outputs.iter().cloned().collect();
        if names.is_empty() {
            names.insert("default".to_string());
        }
        if names.len() > 1 && names.contains("default") {
            return Err(LogError::DefaultAmongOthers);
        }

        // Rotation applies to a single file. A list of several streams without a file also passes.
        let is_rotated = flags.enable_log_rotation;
        let files = names.iter().filter(|name| !STREAMS.contains(&name.as_str())).count();
        if is_rotated && (files > 1 || (files == 0 && names.len() == 1)) {
            return Err(LogError::RotationNeedsOneFile);
        }
        let rotation =
            if is_rotated { Some(rotation(&flags.log_rotation_config_json)?) } else { None };

        if names.len() > 1 && names.contains(JOURNAL) {
            let quoted: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
            return Err(LogError::JournalAmongOthers(quoted.join(" ")));
        }
        // As in etcd, `/dev/null` silences the other outputs too.
        if names.contains("/dev/null") && !is_rotated {
            names.clear();
        }

        Ok(Log {
            level: level(&flags.log_level)?,
            is_json: is_json(&flags.log_format)?,
            has_explicit_format: false,
            outputs: names.iter().map(|name| output(name)).collect::<Result<_, _>>()?,
            rotation,
        })
    }
}

fn level(text: &str) -> Result<LogLevel, LogError> {
    match &*text.to_lowercase() {
        "debug" => Ok(LogLevel::Debug),
        "" | "info" => Ok(LogLevel::Info),
        "warn" | "warning" => Ok(LogLevel::Warn),
        "error" => Ok(LogLevel::Error),
        "dpanic" | "panic" | "fatal" => Ok(LogLevel::Fatal),
        _ => Err(LogError::UnknownLevel(text.to_string())),
    }
}

fn is_json(text: &str) -> Result<bool, LogError> {
    match text {
        "json" => Ok(true),
        "console" => Ok(false),
        other => Err(LogError::UnknownFormat(other.to_string())),
    }
}

/// Parses one item of `--log-outputs`: a special name, a path, or a `file:` URL.
fn output(name: &str) -> Result<LogOutput, LogError> {
    let url = if name.starts_with('/') { None } else { name.split_once("://") };
    Ok(match (name, url) {
        ("default" | "stderr", _) => LogOutput::Stderr,
        ("stdout", _) => LogOutput::Stdout,
        (JOURNAL, _) => LogOutput::Journal,
        (path, None) if path.starts_with("file:/") => LogOutput::File(path["file:".len()..].into()),
        (path, None) => LogOutput::File(path.to_string()),
        (_, Some(("file", rest))) => match rest.strip_prefix("localhost").unwrap_or(rest) {
            path if path.starts_with('/') => LogOutput::File(path.to_string()),
            _ => return Err(LogError::RemoteFile(name.to_string())),
        },
        (_, Some((scheme, _))) => return Err(LogError::UnknownScheme(scheme.to_string())),
    })
}

/// Parses `--log-rotation-config-json`. As in Go, keys are case-insensitive and unknown keys are
/// ignored.
fn rotation(text: &str) -> Result<LogRotation, LogError> {
    let json: Value = serde_json::from_str(text).map_err(LogError::RotationSyntax)?;
    let object = json.as_object().ok_or(LogError::RotationNotAnObject)?;
    let given = object.iter().filter(|(_, value)| !value.is_null());
    let values: BTreeMap<_, _> = given.map(|(key, value)| (key.to_lowercase(), value)).collect();

    Ok(LogRotation {
        size_bytes_max: limit(&values, "maxsize")?
            .unwrap_or(SIZE_MEGABYTES)
            .saturating_mul(1 << 20),
        age_max: limit(&values, "maxage")?
            .map(|days| Duration::from_secs(days.saturating_mul(86_400))),
        backups_max: limit(&values, "maxbackups")?.and_then(|count| usize::try_from(count).ok()),
        is_local_time: switch(&values, "localtime")?,
        compresses: switch(&values, "compress")?,
    })
}

/// A number in the rotation config; `None` if it is missing or not positive.
fn limit(values: &BTreeMap<String, &Value>, key: &'static str) -> Result<Option<u64>, LogError> {
    let Some(value) = values.get(key) else { return Ok(None) };
    let number = value.as_i64().ok_or(LogError::RotationNotANumber(key))?;
    Ok(if number > 0 { Some(number.unsigned_abs()) } else { None })
}

/// A boolean in the rotation config; false if it is missing.
fn switch(values: &BTreeMap<String, &Value>, key: &'static str) -> Result<bool, LogError> {
    let Some(value) = values.get(key) else { return Ok(false) };
    value.as_bool().ok_or(LogError::RotationNotABoolean(key))
}
