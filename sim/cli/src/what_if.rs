//! What-if analysis: compares a plan's original and modified settings across many seeds.
//!
//! Elections are partly random, so a single run says little about a setting.

use crate::incident::{self, FAILURES, Incident};
use crate::threads::WorkQueue;
use crate::{run, threads};
use anyhow::{Context, Result, bail};
use detcd_timeline::record::{CallOutcome, Record};
use detcd_timeline::{Micros, build_timeline, format_duration};
use sim_machine::time::MILLISECOND;
use sim_plan::Plan;
use sim_plan::clients::PROBE_MS;
use sim_plan::fault::Fault;
use sim_plan::options::{Mode, Options};
use sim_report::files;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::FromStr;

/// The number of seeds if `--set` comes without `--seeds`.
pub(crate) const DEFAULT_SEEDS: u64 = 10;
/// The longest election timeout that the server accepts.
const ELECTION_MS_MAX: u64 = 50_000;
/// The server's minimum election timeout, in heartbeat intervals.
const HEARTBEATS_MIN: u64 = 5;
const MEMBERS_MAX: u64 = 7;
/// A run waits for its last requests, so a longer client timeout could exceed its time limit.
const TIMEOUT_MS_MAX: u64 = 60_000;
/// The widths of the table's first column, and of each figure.
const LABEL_COLUMNS: usize = 20;
const STAT_COLUMNS: usize = 9;

/// A setting that an operator can change. Its name is that in a plan file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    ElectionMs,
    HeartbeatMs,
    Members,
    TimeoutMs,
}

/// The value of one `--set`, such as `election_ms=2500`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    setting: Setting,
    value: u64,
}

/// Why a change can't be made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidChange {
    #[error("expected NAME=NUMBER; valid names: {}", Setting::ALL.map(Setting::name).join(", "))]
    UnknownName,
    #[error("{0} must be an integer without a unit")]
    NoNumber(&'static str),
    #[error("in this plan, {name} can be {} to {}", allowed.start(), allowed.end())]
    OutOfRange { name: &'static str, allowed: RangeInclusive<u64> },
}

/// Statistics for one run, measured from its first fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunStats {
    /// The time in which writes failed or could not commit.
    pub(crate) outage: Micros,
    /// The number of new leaders, by an election or by a transfer.
    pub(crate) elections: u64,
    served_calls: u64,
    failed_calls: u64,
}

impl Setting {
    const ALL: [Setting; 4] =
        [Setting::ElectionMs, Setting::HeartbeatMs, Setting::Members, Setting::TimeoutMs];

    fn name(self) -> &'static str {
        match self {
            Setting::ElectionMs => "election_ms",
            Setting::HeartbeatMs => "heartbeat_ms",
            Setting::Members => "members",
            Setting::TimeoutMs => "timeout_ms",
        }
    }

    fn value_in(self, Plan { options, workload, .. }: &Plan) -> u64 {
        match self {
            Setting::ElectionMs => options.election_ms,
            Setting::HeartbeatMs => options.heartbeat_ms,
            Setting::Members => options.members as u64,
            Setting::TimeoutMs => workload.timeout_ms,
        }
    }
}

impl FromStr for Change {
    type Err = InvalidChange;

    fn from_str(text: &str) -> Result<Change, InvalidChange> {
        let (name, value) = text.split_once('=').ok_or(InvalidChange::UnknownName)?;
        let setting = Setting::ALL.into_iter().find(|setting| setting.name() == name.trim());
        let setting = setting.ok_or(InvalidChange::UnknownName)?;
        let value = value.trim().parse().map_err(|_| InvalidChange::NoNumber(setting.name()))?;
        if setting == Setting::TimeoutMs {
            check_range(setting, value, 1..=TIMEOUT_MS_MAX)?;
        }
        Ok(Change { setting, value })
    }
}

/// Removes the client timeout from `changes`, and returns it.
pub(crate) fn take_timeout_ms(changes: &mut Vec<Change>) -> Option<u64> {
    let timeouts = changes.extract_if(.., |change| change.setting == Setting::TimeoutMs);
    timeouts.last().map(|change| change.value)
}

impl RunStats {
    /// The figures of a run of `plan`.
    pub(crate) fn of(plan: &Plan, record: &Record) -> RunStats {
        let begin = first_fault_ms(plan).unwrap_or(0) * MILLISECOND;
        let timeline = build_timeline(record);
        let mut stats = RunStats { outage: timeline.outage_time(), ..RunStats::default() };

        let led = timeline.leaderships.iter().filter(|period| period.member.is_some());
        stats.elections = led.filter(|period| period.from * 1_000 >= begin).count() as u64;

        for call in record.calls.iter().filter(|call| call.returned_at >= begin) {
            match call.outcome {
                // A rejection such as "lease not found" is a correct response.
                CallOutcome::Succeeded | CallOutcome::Rejected => stats.served_calls += 1,
                CallOutcome::Failed | CallOutcome::Unknown => stats.failed_calls += 1,
                CallOutcome::Pending => {}
            }
        }
        stats
    }
}

/// Runs the incident with `seeds` seeds, with and without the changes, and returns the table.
///
/// # Errors
/// If a change does not suit the plan, the plan lists no fault, or a run violates a guarantee.
pub(crate) fn compare(incident: &Incident, changes: &[Change], seeds: u64) -> Result<String> {
    let mut original = only_faults(&incident.plan);
    if !original.lists_faults() || first_fault_ms(&original).is_none() {
        bail!("{} lists no faults, so there is nothing to compare", incident.name);
    }

    // A longer timeout slows the first and last elections. Extend both plans by the same margin so
    // that they serve the same number of calls.
    let options = changed_options(&original, changes)?;
    let longer_by_ms = options.election_ms.saturating_sub(original.options.election_ms);
    add_margins(&mut original, 2 * longer_by_ms);

    let mut text = format!("# {}\nseeds: {seeds}\n", detcd_env::escape::printable(&incident.name));
    for Change { setting, value } in changes {
        let before = setting.value_in(&original);
        text += &format!("{}: {value} instead of {before}\n", setting.name());
    }
    if options.members > original.options.members {
        text += "Faults that target a specific member or link do not affect the added members.\n";
    }

    let mut columns = vec![("original", run_seeds(&original, seeds)?)];
    if !changes.is_empty() {
        let mut modified = Plan { options, ..original };
        if let Some(timeout_ms) = take_timeout_ms(&mut changes.to_vec()) {
            modified.workload.timeout_ms = timeout_ms;
        }
        columns.push(("modified", run_seeds(&modified, seeds)?));
    }
    Ok(format!("{text}\n{}", table(&columns)))
}

/// Checks a known prediction: five members survive the loss of two, but three do not.
pub(crate) fn check_five_members() -> Result<()> {
    let three = only_faults(&Incident::read("no-leader-majority-down")?.plan);
    let options = changed_options(&three, &[Change { setting: Setting::Members, value: 5 }])?;

    let of_three = measure(&three)?.outage;
    let of_five = measure(&Plan { options, ..three })?.outage;
    if 2 * of_five >= of_three {
        bail!(
            "five members are unavailable for {}, and three for {}",
            time(of_five),
            time(of_three)
        );
    }
    Ok(())
}

/// Checks that a total partition of 5 s is measured as an outage of at least 5 s, even if a long
/// election timeout keeps the leader from stepping down.
pub(crate) fn check_total_partition() -> Result<()> {
    let mut plan = only_faults(&Incident::read("no-leader-partition")?.plan);
    plan.actions.retain(|action| matches!(action.fault, Fault::CutLinks { .. }));

    for election_ms in [1_000, 4_000] {
        plan.options.election_ms = election_ms;
        let outage = measure(&plan)?.outage;
        if outage < 5_000_000 {
            bail!("a total partition of 5 s is reported as an outage of {}", time(outage));
        }
    }
    Ok(())
}

/// Strips everything after the plan's first fault phase. A persistent degradation is converted to
/// plain faults, because its requirements were computed for the old settings.
fn only_faults(plan: &Plan) -> Plan {
    // Outages cannot be measured reliably without the write probe.
    let mut workload = plan.workload.clone();
    if workload.probe_ms == 0 {
        workload.probe_ms = PROBE_MS;
    }

    Plan {
        workload,
        mode: Mode::Safety,
        actions: plan.first_actions(),
        condition: None,
        second_phase: None,
        checks: Vec::new(),
        required_coverage: Vec::new(),
        expect: None,
        disaster: None,
        ..plan.clone()
    }
}

/// The start time of the first fault. An earlier leadership transfer does not count, since it only
/// selects the initial leader.
fn first_fault_ms(plan: &Plan) -> Option<u64> {
    let actions = plan.actions.iter();
    let faults = actions.filter(|action| !matches!(action.fault, Fault::TransferLeader { .. }));
    faults.map(|action| action.at_ms).min()
}

/// The plan's options with the changes, if the server and the simulator can run them.
fn changed_options(plan: &Plan, changes: &[Change]) -> Result<Options, InvalidChange> {
    // Faults refer to members by index, so none may be removed, and added ones need unused indexes.
    let members = plan.options.members as u64;
    let members_max = if plan.changes_members() { members } else { MEMBERS_MAX.max(members) };

    let mut options = plan.options.clone();
    for &Change { setting, value } in changes {
        match setting {
            Setting::ElectionMs => options.election_ms = value,
            Setting::HeartbeatMs => options.heartbeat_ms = value,
            Setting::Members => {
                check_range(setting, value, members..=members_max)?;
                options.set_members(value as usize);
            }
            Setting::TimeoutMs => {} // Part of the workload.
        }
    }

    // The two timeouts limit each other, so they are checked once both are known.
    let Options { heartbeat_ms, election_ms, .. } = options;
    if changes.iter().any(|change| change.setting == Setting::ElectionMs) {
        check_range(Setting::HeartbeatMs, heartbeat_ms, 1..=ELECTION_MS_MAX / HEARTBEATS_MIN)?;
        let allowed = HEARTBEATS_MIN * heartbeat_ms..=ELECTION_MS_MAX;
        check_range(Setting::ElectionMs, election_ms, allowed)?;
    }
    check_range(Setting::HeartbeatMs, heartbeat_ms, 1..=election_ms / HEARTBEATS_MIN)?;
    Ok(options)
}

fn check_range(
    setting: Setting,
    value: u64,
    allowed: RangeInclusive<u64>,
) -> Result<(), InvalidChange> {
    if !allowed.contains(&value) {
        return Err(InvalidChange::OutOfRange { name: setting.name(), allowed });
    }
    Ok(())
}

/// Adds fault-free time before and after the faults, preserving the request rate.
fn add_margins(plan: &mut Plan, margin_ms: u64) {
    let duration_ms = plan.duration_ms + 2 * margin_ms;
    plan.workload.operations = plan.workload.operations * duration_ms / plan.duration_ms.max(1);
    plan.workload.start_ms += margin_ms;
    plan.duration_ms = duration_ms;
    for action in &mut plan.actions {
        action.at_ms += margin_ms;
    }
}

/// Runs the plan with its own seed and the following ones, on all cores.
fn run_seeds(plan: &Plan, count: u64) -> Result<Vec<RunStats>> {
    // The margins may have made the plan too long.
    Plan::from_toml(&plan.to_toml())?;

    let seeds: Vec<u64> = (0..count).map(|number| plan.seed.wrapping_add(number)).collect();
    let queue = WorkQueue::new(&seeds);
    let by_thread = threads::run(/* jobs */ 0, || {
        let mut results = Vec::new();
        while let Some(&seed) = queue.pop() {
            results.push(measure(&Plan { seed, ..plan.clone() }));
        }
        results
    });
    by_thread.into_iter().flatten().collect()
}

/// Runs one plan. A violation ends a run early, so it has no figures; its plan is saved instead.
fn measure(plan: &Plan) -> Result<RunStats> {
    let outcome = run::run(plan, true);
    if let Err(failure) = outcome.check() {
        let name = format!("what-if-{}-{:016x}.toml", plan.seed, outcome.trace_hash);
        let path = Path::new(FAILURES).join(name);
        files::write(&path, plan.to_short_toml())?;
        bail!("FAILED {failure}\n  reproduce: {} replay {}", incident::program(), path.display());
    }

    let record = outcome.record.context("the run produced no record")?;
    Ok(RunStats::of(plan, &record))
}

/// Tabulates the minimum, median and maximum of each statistic for each group of runs.
fn table(columns: &[(&str, Vec<RunStats>)]) -> String {
    let mut titles = Vec::new();
    let mut headings = Vec::new();
    for (title, _) in columns {
        titles.push(format!("{title:>width$}", width = 3 * STAT_COLUMNS));
        headings.push(cells(["min", "median", "max"].map(String::from)));
    }

    let count = |count: u64| count.to_string();
    [
        line("", &titles),
        line("", &headings),
        row("outage time", columns, |run| run.outage, time),
        row("elections", columns, |run| run.elections, count),
        row("calls served", columns, |run| run.served_calls, count),
        row("calls failed", columns, |run| run.failed_calls, count),
    ]
    .concat()
}

/// Formats one statistic, using the upper median for an even number of runs.
fn row(
    label: &str,
    columns: &[(&str, Vec<RunStats>)],
    figure: fn(&RunStats) -> u64,
    format: fn(u64) -> String,
) -> String {
    let mut groups = Vec::new();
    for (_, runs) in columns {
        let mut values: Vec<u64> = runs.iter().map(figure).collect();
        values.sort_unstable();
        let positions = [0, values.len() / 2, values.len() - 1];
        groups.push(cells(positions.map(|position| format(values[position]))));
    }
    line(label, &groups)
}

fn time(micros: Micros) -> String {
    if micros == 0 { "0 s".to_string() } else { format_duration(micros) }
}

fn cells(texts: [String; 3]) -> String {
    texts.map(|text| format!(" {text:>width$}", width = STAT_COLUMNS - 1)).concat()
}

fn line(label: &str, groups: &[String]) -> String {
    format!("{label:LABEL_COLUMNS$}{}\n", groups.join("    "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan() -> Plan {
        Incident::read("no-leader-partition").unwrap().plan
    }

    fn change(texts: &[&str]) -> Result<Options, InvalidChange> {
        let changes = texts.iter().map(|text| text.parse()).collect::<Result<Vec<_>, _>>()?;
        changed_options(&plan(), &changes)
    }

    #[test]
    fn setting_changes_apply_in_any_order() {
        let options = change(&["heartbeat_ms=500", "election_ms = 2500", "members=5"]).unwrap();

        assert_eq!((options.heartbeat_ms, options.election_ms), (500, 2_500));
        assert_eq!((options.members, options.clock_rates.len()), (5, 5));
    }

    #[test]
    fn invalid_change_errors_list_valid_choices() {
        for (text, expected) in [
            (
                "timeout=1",
                "expected NAME=NUMBER; valid names: election_ms, heartbeat_ms, members, timeout_ms",
            ),
            ("timeout_ms=0", "in this plan, timeout_ms can be 1 to 60000"),
            ("election_ms=2s", "election_ms must be an integer without a unit"),
            ("election_ms=499", "in this plan, election_ms can be 500 to 50000"),
            ("election_ms=50001", "in this plan, election_ms can be 500 to 50000"),
            ("heartbeat_ms=0", "in this plan, heartbeat_ms can be 1 to 200"),
            ("members=1", "in this plan, members can be 3 to 7"),
        ] {
            assert_eq!(change(&[text]).unwrap_err().to_string(), expected);
        }
    }

    #[test]
    fn margins_preserve_fault_spacing_and_request_rate() {
        let mut plan = plan();
        let operations = plan.workload.operations;

        add_margins(&mut plan, 10_000);

        let times: Vec<u64> = plan.actions.iter().map(|action| action.at_ms).collect();
        assert_eq!(times, [15_000, 20_000]);
        assert_eq!((plan.duration_ms, plan.workload.operations), (40_000, 2 * operations));
    }

    #[test]
    fn table_shows_min_median_and_max() {
        let run = |outage, elections| RunStats { outage, elections, ..RunStats::default() };
        let before = vec![run(28_000_000, 2), run(3_000_000, 9), run(7_500_000, 4)];

        let text = table(&[("original", before), ("modified", vec![run(0, 0)])]);

        let expected = [
            "                                       original                       modified",
            "                          min   median      max          min   median      max",
            "outage time            3.00 s   7.50 s  28.00 s          0 s      0 s      0 s",
            "elections                   2        4        9            0        0        0",
        ];
        assert_eq!(text.lines().take(4).collect::<Vec<_>>(), expected);
    }
}
