//! What-if analysis: compares a plan's original and modified settings across many seeds.
//!
//! Elections are partly random, so a single run says little about a setting.

mod change;

pub(crate) use change::{Change, Setting, check_flags, take};

use crate::incident::{self, FAILURES, Incident};
use crate::run;
use anyhow::{Context, Result, bail};
use change::Value;
use detcd_env::escape::printable;
use detcd_timeline::record::{CallOutcome, Record};
use detcd_timeline::{Micros, build_timeline, format_duration};
use sim_check::expectation;
use sim_plan::Plan;
use sim_plan::clients::PROBE_MS;
use sim_plan::fault::Fault;
use sim_plan::options::Mode;
use sim_plan::replan::Downtime;
use sim_report::files;
use sim_report::threads::{self, WorkQueue};
use std::path::Path;

/// The number of seeds if `--set` comes without `--seeds`.
pub(crate) const DEFAULT_SEEDS: u64 = 10;
/// The widths of the table's first column, and of each figure.
const LABEL_COLUMNS: usize = 20;
const STAT_COLUMNS: usize = 9;

/// Statistics for one run, measured from its first fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunStats {
    /// The total duration of the outages.
    pub(crate) outage: Micros,
    /// The number of new leaders, by an election or by a transfer.
    pub(crate) elections: u64,
    served_calls: u64,
    failed_calls: u64,
}

impl RunStats {
    pub(crate) fn of(record: &Record) -> RunStats {
        let timeline = build_timeline(record);
        let begin = expectation::first_fault(record);
        let outages = timeline.outages.iter().filter(|outage| outage.to * 1_000 > begin);
        let mut stats = RunStats {
            outage: Downtime::of(outages).total,
            elections: expectation::elections(record, &timeline),
            ..RunStats::default()
        };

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

/// Runs the incident with `seeds` seeds, and returns a table for each combination of the values in
/// `changes`, which compares it with the original.
///
/// # Errors
/// If a change does not suit the plan, the plan lists no fault, or a run violates a guarantee.
pub(crate) fn compare(incident: &Incident, changes: &[Change], seeds: u64) -> Result<String> {
    let mut original = only_faults(&incident.plan);
    let is_transfer = |fault: &Fault| matches!(fault, Fault::TransferLeader { .. });
    if !original.world.is_cluster() {
        bail!("{} has another `world` than `cluster`, so it cannot be compared", incident.name);
    }
    if original.actions.iter().all(|one| is_transfer(&one.fault)) {
        bail!("{} lists no faults, so there is nothing to compare", incident.name);
    }

    // A longer timeout slows the first and last elections. Extend all plans by the same margin so
    // that they serve the same number of calls.
    let variants = change::variants(changes)?;
    let mut longer_by_ms = 0;
    for values in &variants {
        let election_ms = change::apply(&original, values)?.options.election_ms;
        longer_by_ms = longer_by_ms.max(election_ms.saturating_sub(original.options.election_ms));
    }
    add_margins(&mut original, 2 * longer_by_ms);

    let original_runs = run_seeds(&original, seeds)?;
    let mut sections = Vec::new();
    for values in &variants {
        let modified = change::apply(&original, values)?;
        let modified_runs = run_seeds(&modified, seeds)?;
        let table = table(&[("original", &original_runs), ("modified", &modified_runs)]);
        sections.push(format!("{}\n{table}", heading(&original, &modified, values)));
    }
    if sections.is_empty() {
        sections.push(format!("\n{}", table(&[("original", &original_runs)])));
    }
    Ok(format!("# {}\nseeds: {seeds}\n{}", printable(&incident.name), sections.join("\n")))
}

/// Lists the changed values, and the faults that they do not affect.
fn heading(original: &Plan, modified: &Plan, values: &[Value]) -> String {
    let mut text = String::new();
    for value in values {
        text += &format!("{}\n", printable(&value.describe(original)));
    }
    if modified.options.members > original.options.members {
        text += "Faults that target a specific member or link do not affect the added members.\n";
    }
    if modified.options.fsync_us != original.options.fsync_us {
        text += "Faults that slow or stall a disk keep their latency.\n";
    }
    text
}

/// Checks a known prediction: five members survive the loss of two, but three do not.
pub(crate) fn check_five_members() -> Result<()> {
    let three = only_faults(&Incident::read("no-leader-majority-down")?.plan);
    let five = change::apply(&three, &[Value::Setting(Setting::Members, 5)])?;

    let of_three = measure(&three)?.outage;
    let of_five = measure(&five)?.outage;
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
        ..plan.clone()
    }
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
    Ok(RunStats::of(&record))
}

/// Tabulates the minimum, median and maximum of each statistic for each group of runs.
fn table(columns: &[(&str, &[RunStats])]) -> String {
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
    columns: &[(&str, &[RunStats])],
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
        let before = [run(28_000_000, 2), run(3_000_000, 9), run(7_500_000, 4)];

        let text = table(&[("original", &before), ("modified", &[run(0, 0)])]);

        let expected = [
            "                                       original                       modified",
            "                          min   median      max          min   median      max",
            "outage time            3.00 s   7.50 s  28.00 s          0 s      0 s      0 s",
            "elections                   2        4        9            0        0        0",
        ];
        assert_eq!(text.lines().take(4).collect::<Vec<_>>(), expected);
    }
}
