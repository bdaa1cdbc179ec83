//! Checks the members' logs, audit logs and flight recordings.

use crate::directories::DATA_DIR;
use crate::members::cluster::Cluster;
use detcd_timeline::recording;
use futures::executor::block_on;
use serde_json::Value;
use sim_check::generator::PASSWORDS;
use sim_check::guarantee::{Guarantee, Violation};
use std::path::Path;

/// What is wrong with the logs of a member.
#[derive(Debug, thiserror::Error)]
enum LogError {
    #[error("the log leaks a password or value: {0}")]
    ShowsSecret(&'static str),
    #[error("malformed log line: {0}")]
    MalformedLine(String),
    #[error("the log has no readiness message")]
    NotReady,
    #[error(transparent)]
    UnreadableRecording(#[from] recording::ReadError),
}

/// Checks all members at the end of a run.
pub fn check(cluster: &Cluster) {
    for member in 0..cluster.slot_count() {
        if let Err(error) = check_member(cluster, member) {
            let text = format!("m{member}: {error}");
            cluster.event_log().record_violation(Violation::new(Guarantee::Observable, None, text));
        }
    }
}

/// Checks that a member's logs are well-formed and show no secrets. A healed, running member must
/// also have logged that it is ready, and its flight recording must be readable.
fn check_member(cluster: &Cluster, member: usize) -> Result<(), LogError> {
    let flags = &cluster.options(member).flags;
    let [log, audit] = cluster.logs(member);

    // The request generator marks its values with "unique-".
    for secret in PASSWORDS.iter().chain(&["unique-"]) {
        if log.contains(secret) || audit.contains(secret) {
            return Err(LogError::ShowsSecret(secret));
        }
    }

    let has_columns = flags.get("log-format").is_some_and(|format| format == "console");
    if let Some(line) = log.lines().find(|line| !is_log_line(line, has_columns)) {
        return Err(LogError::MalformedLine(line.to_string()));
    }
    if let Some(line) = audit.lines().find(|line| !is_json_object(line)) {
        return Err(LogError::MalformedLine(line.to_string()));
    }

    // Only a healed member is sure to have a working output, and a disk with space.
    let is_healed = cluster.endpoints().contains(&member);
    if !is_healed || cluster.server(member).is_none() {
        return Ok(());
    }

    // A custom log level or lost lines may have removed the readiness message.
    let is_complete = !flags.contains_key("log-level") && !log.contains("log lines were lost");
    if is_complete && !log.contains("ready to serve client requests") {
        return Err(LogError::NotReady);
    }

    if flags.contains_key("flight-recorder-bytes") {
        block_on(recording::read(
            cluster.disk(member),
            &[Path::new(DATA_DIR).to_path_buf()],
            |_| {},
        ))?;
        cluster.event_log().reach("flight recording read");
    }
    Ok(())
}

/// Whether a line has the format of the log: columns that are separated by tabs, or else JSON.
fn is_log_line(line: &str, has_columns: bool) -> bool {
    if has_columns {
        return line.split('\t').count() >= 4;
    }
    serde_json::from_str::<Value>(line).is_ok_and(|json| json["msg"].is_string())
}

fn is_json_object(line: &str) -> bool {
    serde_json::from_str::<Value>(line).is_ok_and(|json| json.is_object())
}
