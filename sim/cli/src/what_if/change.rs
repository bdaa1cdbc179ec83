//! Parses the values of `--set`, and applies them to a plan.

use detcd_config::flags::ExplicitFlags;
use detcd_config::settings::{self, ConfigError, Start};
use sim_plan::options::Options;
use sim_plan::script::InvalidScript;
use sim_plan::{Plan, replan};
use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::str::FromStr;

/// The longest election timeout that the server accepts.
const ELECTION_MS_MAX: u64 = 50_000;
/// The server's minimum election timeout, in heartbeat intervals.
const HEARTBEATS_MIN: u64 = 5;
const MEMBERS_MAX: u64 = 7;
/// A run waits for its last requests, so a longer client timeout could exceed its time limit.
const TIMEOUT_MS_MAX: u64 = 60_000;
/// The checkers treat this latency as healthy. A slower disk must be injected as a fault.
const FSYNC_US_MAX: u64 = 100_000;
/// Each combination of values runs all seeds.
const VARIANTS_MAX: usize = 32;

/// A numeric setting. Its name is that in a plan file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setting {
    ElectionMs,
    FsyncUs,
    HeartbeatMs,
    Members,
    TimeoutMs,
}

/// One value for a setting or for a server flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Setting(Setting, u64),
    Flag { name: String, value: String },
}

/// The argument of one `--set`, such as `election_ms=2000,3000`: one or more values for one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change(Vec<Value>);

/// Why a change can't be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidChange {
    #[error(
        "expected NAME=VALUE; valid names: {}, or a server flag such as pre-vote",
        Setting::ALL.map(Setting::name).join(", ")
    )]
    UnknownName,
    #[error("{0} must be an integer without a unit, or a comma-separated list of them")]
    NoNumber(&'static str),
    #[error("in this plan, {name} can be {} to {}", allowed.start(), allowed.end())]
    OutOfRange { name: &'static str, allowed: RangeInclusive<u64> },
    #[error("{0} is set twice; to compare several values, separate them with commas")]
    Repeated(String),
    #[error("these lists have more than {VARIANTS_MAX} combinations")]
    TooManyVariants,
    #[error(transparent)]
    Unsupported(#[from] InvalidScript),
    #[error(transparent)]
    Rejected(#[from] ConfigError),
}

impl Setting {
    const ALL: [Setting; 5] = [
        Setting::ElectionMs,
        Setting::FsyncUs,
        Setting::HeartbeatMs,
        Setting::Members,
        Setting::TimeoutMs,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Setting::ElectionMs => "election_ms",
            Setting::FsyncUs => "fsync_us",
            Setting::HeartbeatMs => "heartbeat_ms",
            Setting::Members => "members",
            Setting::TimeoutMs => "timeout_ms",
        }
    }

    /// Finds a setting by its name, or by that of the equivalent server flag.
    fn find(name: &str) -> Option<Setting> {
        match name {
            "election-timeout" => Some(Setting::ElectionMs),
            "heartbeat-interval" => Some(Setting::HeartbeatMs),
            _ => Setting::ALL.into_iter().find(|setting| setting.name() == name),
        }
    }

    fn parse(self, text: &str) -> Result<Value, InvalidChange> {
        let number = text.trim().parse().map_err(|_| InvalidChange::NoNumber(self.name()))?;
        match self {
            Setting::TimeoutMs => self.check_range(number, 1..=TIMEOUT_MS_MAX)?,
            Setting::FsyncUs => self.check_range(number, 2..=FSYNC_US_MAX)?,
            // The ranges of these depend on the plan.
            Setting::ElectionMs | Setting::HeartbeatMs | Setting::Members => {}
        }
        Ok(Value::Setting(self, number))
    }

    fn value_in(self, Plan { options, workload, .. }: &Plan) -> u64 {
        match self {
            Setting::ElectionMs => options.election_ms,
            Setting::FsyncUs => options.fsync_us.0.midpoint(options.fsync_us.1),
            Setting::HeartbeatMs => options.heartbeat_ms,
            Setting::Members => options.members as u64,
            Setting::TimeoutMs => workload.timeout_ms,
        }
    }

    fn check_range(self, value: u64, allowed: RangeInclusive<u64>) -> Result<(), InvalidChange> {
        if !allowed.contains(&value) {
            return Err(InvalidChange::OutOfRange { name: self.name(), allowed });
        }
        Ok(())
    }
}

impl Value {
    fn name(&self) -> &str {
        match self {
            Value::Setting(setting, _) => setting.name(),
            Value::Flag { name, .. } => name,
        }
    }

    /// Compares this value with that in `plan`, as in `members: 5 instead of 3`.
    pub(super) fn describe(&self, plan: &Plan) -> String {
        let before = match self {
            Value::Setting(setting, _) => setting.value_in(plan).to_string(),
            Value::Flag { name, .. } => {
                plan.options.flags.get(name).cloned().unwrap_or("the plan's value".to_string())
            }
        };
        format!("{}: {self} instead of {before}", self.name())
    }
}

impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Setting(_, number) => number.fmt(formatter),
            Value::Flag { value, .. } => value.fmt(formatter),
        }
    }
}

impl FromStr for Change {
    type Err = InvalidChange;

    fn from_str(text: &str) -> Result<Change, InvalidChange> {
        let (name, values) = text.split_once('=').ok_or(InvalidChange::UnknownName)?;
        let name = name.trim().trim_start_matches('-');
        if let Some(setting) = Setting::find(name) {
            return values
                .split(',')
                .map(|text| setting.parse(text))
                .collect::<Result<_, _>>()
                .map(Change);
        }
        if !ExplicitFlags::default().set(name, values) {
            return Err(InvalidChange::UnknownName);
        }

        // Commas separate alternatives, unless they are part of a valid value for this flag.
        if let Ok(whole) = parse_flag(name, values) {
            return Ok(Change(vec![whole]));
        }
        values.split(',').map(|value| parse_flag(name, value)).collect::<Result<_, _>>().map(Change)
    }
}

fn parse_flag(name: &str, value: &str) -> Result<Value, InvalidChange> {
    let value = value.trim();
    let mut options = Options::default();
    options.set_flag(name, value)?;

    // Other errors may depend on further flags, so they are detected in `apply`.
    if value.contains(',') {
        check_flags(&options)?;
    }
    Ok(Value::Flag { name: name.to_string(), value: value.to_string() })
}

/// Runs the server's parser on the flags, so that a mistake is reported before any simulation.
pub(crate) fn check_flags(options: &Options) -> Result<(), InvalidChange> {
    let mut args = vec![
        format!("--election-timeout={}", options.election_ms),
        format!("--heartbeat-interval={}", options.heartbeat_ms),
    ];
    args.extend(options.flags.iter().map(|(name, value)| format!("--{name}={value}")));

    match settings::load(&args, &[], |_| Err(io::ErrorKind::Unsupported.into()))? {
        Start::Run(_) => Ok(()),
        Start::Help | Start::Version => Err(InvalidChange::UnknownName),
    }
}

/// Removes a setting from `changes` and returns its value, unless it is a list.
pub(crate) fn take(changes: &mut Vec<Change>, setting: Setting) -> Option<u64> {
    let mut taken = None;
    changes.retain(|Change(values)| match values[..] {
        [Value::Setting(named, value)] if named == setting => {
            taken = Some(value);
            false
        }
        _ => true,
    });
    taken
}

/// Returns every combination of the values in `changes`, or none if there are no changes.
pub(super) fn variants(changes: &[Change]) -> Result<Vec<Vec<Value>>, InvalidChange> {
    let mut variants: Vec<Vec<Value>> = vec![Vec::new()];
    for Change(values) in changes {
        let name = values[0].name();
        if variants[0].iter().any(|earlier| earlier.name() == name) {
            return Err(InvalidChange::Repeated(name.to_string()));
        }
        if variants.len() * values.len() > VARIANTS_MAX {
            return Err(InvalidChange::TooManyVariants);
        }

        let mut extended = Vec::new();
        for variant in &variants {
            for value in values {
                extended.push(variant.iter().chain([value]).cloned().collect());
            }
        }
        variants = extended;
    }
    variants.retain(|variant| !variant.is_empty());
    Ok(variants)
}

/// Returns the plan with these values, if the server and the simulator can run it.
pub(super) fn apply(original: &Plan, values: &[Value]) -> Result<Plan, InvalidChange> {
    // Faults refer to members by index, so none may be removed, and added ones need unused indexes.
    let members = original.options.members as u64;
    let members_max = if original.changes_members() { members } else { MEMBERS_MAX.max(members) };

    let mut plan = original.clone();
    let options = &mut plan.options;
    for value in values {
        match *value {
            Value::Setting(Setting::ElectionMs, ms) => options.election_ms = ms,
            Value::Setting(Setting::FsyncUs, us) => options.fsync_us = replan::around(us),
            Value::Setting(Setting::HeartbeatMs, ms) => options.heartbeat_ms = ms,
            Value::Setting(Setting::Members, count) => {
                Setting::Members.check_range(count, members..=members_max)?;
                options.set_members(count as usize);
            }
            Value::Setting(Setting::TimeoutMs, ms) => plan.workload.timeout_ms = ms,
            Value::Flag { ref name, ref value } => options.set_flag(name, value)?,
        }
    }

    // A plan file states the quota for each member, and not as a flag.
    if options.flags.remove("quota-backend-bytes").is_some() {
        options.quotas.resize(options.members, options.quotas[0]);
        options.quotas.retain(|quota| *quota != 0);
    }

    // The two timeouts limit each other, so they are checked once both are known.
    let Options { heartbeat_ms, election_ms, .. } = *options;
    if values.iter().any(|value| matches!(value, Value::Setting(Setting::ElectionMs, _))) {
        Setting::HeartbeatMs.check_range(heartbeat_ms, 1..=ELECTION_MS_MAX / HEARTBEATS_MIN)?;
        let allowed = HEARTBEATS_MIN * heartbeat_ms..=ELECTION_MS_MAX;
        Setting::ElectionMs.check_range(election_ms, allowed)?;
    }
    Setting::HeartbeatMs.check_range(heartbeat_ms, 1..=election_ms / HEARTBEATS_MIN)?;
    check_flags(options)?;
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident::Incident;

    /// The options of each variant.
    fn change(texts: &[&str]) -> Result<Vec<Options>, InvalidChange> {
        let plan = Incident::read("no-leader-partition").unwrap().plan;
        let changes = texts.iter().map(|text| text.parse()).collect::<Result<Vec<_>, _>>()?;
        variants(&changes)?.iter().map(|values| Ok(apply(&plan, values)?.options)).collect()
    }

    #[test]
    fn setting_changes_apply_in_any_order() {
        let texts = ["heartbeat_ms=500", "election_ms = 2500", "members=5", "fsync_us=20000"];
        let options = change(&texts).unwrap().remove(0);

        assert_eq!((options.heartbeat_ms, options.election_ms), (500, 2_500));
        assert_eq!((options.members, options.clock_rates.len()), (5, 5));
        assert_eq!(options.fsync_us, (10_000, 30_000));
    }

    #[test]
    fn lists_give_every_combination() {
        let variants = change(&["election-timeout=2000, 3000", "pre-vote=true,false"]).unwrap();

        let values = variants.iter().map(|one| (one.election_ms, &*one.flags["pre-vote"]));
        let expected = [(2_000, "true"), (2_000, "false"), (3_000, "true"), (3_000, "false")];
        assert_eq!(Vec::from_iter(values), expected);
    }

    #[test]
    fn quota_applies_to_all_members() {
        let options = change(&["quota-backend-bytes=1000000", "members=5"]).unwrap().remove(0);

        assert_eq!(options.quotas, [1_000_000; 5]);
        assert!(!options.flags.contains_key("quota-backend-bytes"), "plan files reject this flag");
    }

    #[test]
    fn commas_within_a_flag_value_are_no_list() {
        let variants = change(&["cors=http://a:80,http://b:80"]).unwrap();

        assert_eq!(variants.len(), 1);
        assert_eq!(variants[0].flags["cors"], "http://a:80,http://b:80");
    }

    #[test]
    fn invalid_change_errors_list_valid_choices() {
        let six = "=1001,1002,1003,1004,1005,1006";
        for (texts, expected) in [
            (&["timeout=1"][..], "valid names: election_ms, fsync_us, heartbeat_ms, members, time"),
            (&["timeout_ms=0"], "in this plan, timeout_ms can be 1 to 60000"),
            (&["election_ms=2s"], "election_ms must be an integer without a unit"),
            (&["election_ms=2000,"], "election_ms must be an integer without a unit"),
            (&["election_ms=2000,499"], "in this plan, election_ms can be 500 to 50000"),
            (&["election_ms=50001"], "in this plan, election_ms can be 500 to 50000"),
            (&["heartbeat_ms=0"], "in this plan, heartbeat_ms can be 1 to 200"),
            (&["members=1"], "in this plan, members can be 3 to 7"),
            (&["data-dir=/x"], "do not support the flag --data-dir"),
            (&["pre-vote=maybe"], "pre-vote"),
            (&["election_ms=2000", "election-timeout=3000"], "election_ms is set twice"),
            (&[&format!("election_ms{six}"), &format!("fsync_us{six}")], "more than 32"),
        ] {
            let error = change(texts).unwrap_err().to_string();
            assert!(error.contains(expected), "{texts:?}: {error}");
        }
    }
}
