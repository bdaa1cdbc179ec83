//! Checks what the members have written for people: logs, audit logs and flight recordings.

use crate::api::generator::PASSWORDS;
use crate::checker::{Guarantee, Violation};
use crate::directories::DATA_DIR;
use crate::world::harness::cluster::Cluster;
use detcd_timeline::recording;
use serde_json::Value;
use std::path::Path;

/// Checks all members at the end of a run.
pub(crate) fn check(cluster: &Cluster) {
    for member in 0..cluster.members() {
        if let Err(text) = check_member(cluster, member) {
            let text = format!("m{member}: {text}");
            cluster.event_log().violated(Violation::new(Guarantee::Observable, None, text));
        }
    }
}

fn check_member(cluster: &Cluster, member: usize) -> Result<(), String> {
    let (flags, [log, audit]) = (&cluster.plan().options.flags, cluster.logs(member));
    if let Some(secret) =
        PASSWORDS.iter().chain(&["unique-"]).find(|s| log.contains(**s) || audit.contains(**s))
    {
        return Err(format!("a log shows a password or a value: {secret}"));
    }
    let has_columns = flags.contains_key("log-format");
    let is_whole = |line: &&str| match has_columns {
        true => line.split('\t').count() >= 4,
        false => serde_json::from_str::<Value>(line).is_ok_and(|line| line["msg"].is_string()),
    };
    let is_object =
        |line: &&str| serde_json::from_str::<Value>(line).is_ok_and(|line| line.is_object());
    if let Some(line) = log.lines().find(|l| !is_whole(l)).or(audit.lines().find(|l| !is_object(l)))
    {
        return Err(format!("a line of a log is malformed: {line}"));
    }
    // Only a healed member is sure to have a working output, and a disk with space.
    let is_healed = cluster.endpoints().contains(&member);
    if !is_healed || cluster.server(member).is_none() {
        return Ok(());
    }
    let is_complete = !flags.contains_key("log-level") && !log.contains("log lines were lost");
    if is_complete && !log.contains("ready to serve client requests") {
        return Err("the log does not say that the member is ready".into());
    }
    if flags.contains_key("flight-recorder-bytes") {
        recording::read(cluster.disk(member), &[Path::new(DATA_DIR).to_path_buf()], |_| {})
            .map_err(|error| error.to_string())?;
        cluster.event_log().reach("flight recording read");
    }
    Ok(())
}
