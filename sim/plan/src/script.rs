//! Plans for scenarios, in which a script injects the faults and members may have different flags.

use crate::Plan;
use crate::bounds::{self, OutOfRange};
use crate::clients::Workload;
use crate::fault::{Fault, describe};
use crate::options::Options;
use std::time::Duration;

/// The longest simulated time that a script may take.
pub const DURATION_MAX: Duration = Duration::from_secs(2 * 60 * 60);

/// Flags that determine a member's identity, addresses and directories, or that rewrite history.
const RESERVED_FLAGS: [&str; 9] = [
    "name",
    "data-dir",
    "listen-client-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-token",
    "force-new-cluster",
    "auth-token",
];

/// Why a scenario cannot run as written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidScript {
    #[error(transparent)]
    OutOfRange(#[from] OutOfRange),
    #[error("scenarios do not support the flag --{0}")]
    UnsupportedFlag(String),
    #[error("--{0} must be a non-negative integer")]
    NotANumber(String),
    #[error("{0}")]
    BrokenRule(&'static str),
}

impl Plan {
    /// The plan of a default scenario: three members and no load.
    pub fn scripted() -> Plan {
        let mut workload = Workload { clients: 0, probe_ms: 0, ..Workload::standard() };
        workload.weights.transaction = 3;

        let mut options = Options::production(3);
        options.flags.insert("max-learners".into(), "1".into());

        let duration_ms = DURATION_MAX.as_millis() as u64;
        Plan { is_scripted: true, duration_ms, options, workload, ..Plan::default() }
    }

    /// The options with which a member starts for the first time.
    pub fn options_of(&self, member: usize) -> Options {
        let mut options = self.member_options.get(member).unwrap_or(&self.options).clone();
        if let Some(condition) = &self.condition {
            options.election_ms = condition.election_ms(member, &options);
        }
        options
    }

    /// Checks the plan of a scenario.
    ///
    /// # Errors
    /// If a number is out of range, or the plan has parts that a scenario would ignore.
    pub fn validate_for_script(&self) -> Result<(), InvalidScript> {
        self.validate_numbers()?;
        bounds::check(&serde_json::json!({ "members": self.slots() }), 0)?;

        // Apart from these three fields, the plan must equal the default scenario's.
        let Plan { options, workload, spare_members, .. } = self.clone();
        if *self != (Plan { options, workload, spare_members, ..Plan::scripted() }) {
            return Err(InvalidScript::BrokenRule("only `options` and `workload` can be edited"));
        }
        if self.workload.archiver || self.workload.racing_clients > 0 {
            return Err(InvalidScript::BrokenRule("`archiver` and `racing_clients` need a plan"));
        }
        Ok(())
    }

    /// Checks a fault that a script is about to inject.
    ///
    /// # Errors
    /// If a field is out of range, or the scenario lacks something that the fault needs.
    pub fn validate_scripted_fault(&self, fault: &Fault) -> Result<(), InvalidScript> {
        bounds::check(fault, self.replacement_slots().end as i64)?;

        let options = &self.options;
        let rule = match fault {
            Fault::AddMember { slot, .. } | Fault::ReplaceMember { slot, .. }
                if !(options.members..self.slots()).contains(slot) =>
            {
                Some("`slot` must be one of the `spare_members`")
            }
            Fault::Delay { from_ms, to_ms, .. } if from_ms >= to_ms => {
                Some("`to_ms` must be above `from_ms`")
            }
            Fault::FsyncSlow { from_ms, to_ms, .. } if from_ms > to_ms => {
                Some("`to_ms` must be at least `from_ms`")
            }
            Fault::CorruptMemory { changes_hash: false, .. }
                if !options.flags.contains_key("corrupt-check-time") =>
            {
                Some("members detect this corruption only with --corrupt-check-time=1s")
            }
            _ if describe::targets_trigger(fault) => Some("use `wait_for` instead of a trigger"),
            _ => self.violated_rule(fault),
        };
        rule.map_or(Ok(()), |rule| Err(InvalidScript::BrokenRule(rule)))
    }
}

impl Options {
    /// Sets a server flag, with or without its leading dashes, and the option from which the
    /// checkers learn its value.
    ///
    /// # Errors
    /// If the simulator controls the flag, if it concerns TLS, or if a number is malformed.
    pub fn set_flag(&mut self, name: &str, value: &str) -> Result<(), InvalidScript> {
        let name = name.trim_start_matches('-');
        let is_for_tls = ["cert", "tls", "key-file", "ca-file"].iter().any(|it| name.contains(it));
        if is_for_tls || RESERVED_FLAGS.contains(&name) {
            return Err(InvalidScript::UnsupportedFlag(name.to_string()));
        }

        // The error applies only to the numeric flags below.
        let number = value.parse::<u64>().map_err(|_| InvalidScript::NotANumber(name.to_string()));
        match name {
            "election-timeout" => self.election_ms = number?,
            "heartbeat-interval" => self.heartbeat_ms = number?,
            "snapshot-count" => self.checkpoint_entries = number?,
            "snapshot-catchup-entries" => self.checkpoints.keep_entries = number?,
            "quota-backend-bytes" => self.quotas = vec![number? as i64],
            _ => {}
        }
        self.flags.insert(name.to_string(), value.to_string());
        Ok(())
    }

    /// Loosens the options from which the checkers derive cluster-wide limits, so that they also
    /// hold for a member that runs with `member`.
    pub fn relax_for(&mut self, member: &Options) {
        self.election_ms = self.election_ms.max(member.election_ms);
        self.heartbeat_ms = self.heartbeat_ms.max(member.heartbeat_ms);
        self.checkpoint_entries = self.checkpoint_entries.max(member.checkpoint_entries);
        self.checkpoints.keep_entries =
            self.checkpoints.keep_entries.max(member.checkpoints.keep_entries);
        self.quotas = Vec::from_iter(self.quotas.iter().chain(&member.quotas).copied().min());

        if member.flags.get("pre-vote").is_some_and(|value| value != "true") {
            self.flags.insert("pre-vote".into(), "false".into());
        }
    }
}
