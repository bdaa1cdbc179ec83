//! Checks that logs are well-formed and show no secrets. A healed member must also have logged
//! that it is ready, and its flight recording must be readable.

use crate::checker::{Checked, Checker, Run};
use crate::generator::{PASSWORDS, UNIQUE};
use crate::guarantee::{Guarantee, Violation};
use crate::observation::Observation;
use crate::observation::samples;
use serde_json::Value;

#[derive(Default)]
pub(super) struct Logs;

impl Checker for Logs {
    fn observe(&mut self, observation: &Observation<'_>, _: &mut Run<'_>) -> Checked {
        let Observation::Logs(logs) = observation else { return Ok(()) };
        let Some(problem) = problem_of(logs) else { return Ok(()) };
        Err(Violation::new(Guarantee::Observable, None, format!("m{}: {problem}", logs.member)))
    }
}

/// Describes the first thing that is wrong with a member's logs.
fn problem_of(logs: &samples::Logs<'_>) -> Option<String> {
    let samples::Logs { log, audit_log, options, .. } = *logs;
    for secret in PASSWORDS.iter().chain(&[UNIQUE]) {
        if log.contains(secret) || audit_log.contains(secret) {
            return Some(format!("the log leaks a password or value: {secret}"));
        }
    }

    let has_columns = options.flags.get("log-format").is_some_and(|format| format == "console");
    let malformed = log.lines().find(|line| !is_log_line(line, has_columns));
    if let Some(line) = malformed.or_else(|| audit_log.lines().find(|line| !is_json_object(line))) {
        return Some(format!("malformed log line: {line}"));
    }

    // A custom log level or lost lines may have removed the readiness message.
    let is_complete =
        !options.flags.contains_key("log-level") && !log.contains("log lines were lost");
    if logs.is_healed && is_complete && !log.contains("ready to serve client requests") {
        return Some("the log has no readiness message".to_string());
    }
    logs.recording_error.clone()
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use sim_plan::options::Options;

    #[test]
    fn logs_must_be_well_formed_complete_and_free_of_secrets() {
        let mut cluster = Fixture::healthy();
        let leak = format!(r#"{{"password":"{}"}}"#, PASSWORDS[0]);
        let valid = samples::Logs {
            member: 0,
            options: &Options::default(),
            log: r#"{"msg":"ready to serve client requests"}"#,
            audit_log: "{}",
            is_healed: true,
            recording_error: None,
        };

        cluster.accepts(Observation::Logs(valid.clone()));
        cluster.accepts(Observation::Logs(samples::Logs {
            log: "",
            is_healed: false,
            ..valid.clone()
        }));
        for invalid in [
            samples::Logs { log: "", ..valid.clone() },
            samples::Logs { log: "ready to serve client requests", ..valid.clone() },
            samples::Logs { audit_log: &leak, ..valid.clone() },
            samples::Logs { recording_error: Some("truncated".into()), ..valid.clone() },
        ] {
            cluster.rejects(Guarantee::Observable, Observation::Logs(invalid));
        }
    }
}
