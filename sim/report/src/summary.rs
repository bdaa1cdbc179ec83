//! Formats the summary that a sweep prints at its end.

use sim_check::coverage::{self, Coverage};
use sim_check::outcome::Totals;
use sim_plan::fault::FaultKind;
use std::time::Duration;

/// Width of the heading column.
const HEADING_COLUMNS: usize = 15;

/// Fault kinds shown in the summary. `--counts` shows all of them.
const MAIN_FAULTS: [FaultKind; 4] =
    [FaultKind::Partition, FaultKind::Crash, FaultKind::SlowDisk, FaultKind::Clock];

/// What was simulated, which faults were injected, and what was checked, in a few lines.
pub fn summary(totals: &Totals, coverage: &Coverage, took: Duration) -> String {
    let simulated = Duration::from_millis(totals.simulated_ms);
    let speed = simulated.as_secs_f64() / took.as_secs_f64().max(0.001);
    let time = format!("{} in {}, {speed:.0} times real time", duration(simulated), duration(took));

    let mut faults = vec![row(totals.faults, "in total, including")];
    faults.extend(MAIN_FAULTS.map(|kind| fault_row(totals, kind)));

    let reached = reached_points(coverage);
    let points =
        format!("{reached} of {} points reached; --counts prints all counts", coverage::ALL.len());

    [
        section("simulated", &[time]),
        section("faults", &faults),
        section("checked", &calls_and_elections(totals)),
        section("coverage", &[points]),
    ]
    .concat()
}

/// How many coverage points were reached at least once.
pub fn reached_points(coverage: &Coverage) -> usize {
    coverage::ALL.iter().filter(|(point, _)| coverage.count(point) > 0).count()
}

/// The counts that the summary leaves out, down to each class of fault and each coverage point.
pub fn counts(totals: &Totals, coverage: &Coverage) -> String {
    let mut text = String::new();
    for (class, count) in &totals.faults_by_class {
        text += &format!("  fault {class:48} {count:6}\n");
    }
    for (point, _) in coverage::ALL {
        text += &format!("  point {point:48} {:6} seeds\n", coverage.count(point));
    }
    for (label, count) in coverage.errors() {
        text += &format!("  error {label:48} {count:6} seeds\n");
    }

    let faults: Vec<_> =
        totals.faults_by_kind.keys().map(|kind| fault_row(totals, *kind)).collect();
    text += &section("clusters", &clusters(totals));
    text += &section("faults", &faults);
    text += &section("checked", &other_checks(totals, coverage));
    text + &section("after healing", &post_heal_checks(totals))
}

/// Formats a duration, such as `3 min 20 s`.
pub fn duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds @ 60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
    }
}

/// Formats a heading with its lines to the right, or nothing if there are no lines.
fn section(heading: &str, lines: &[String]) -> String {
    let mut text = String::new();
    for (number, line) in lines.iter().enumerate() {
        let heading = if number == 0 { heading } else { "" };
        text += &format!("  {heading:HEADING_COLUMNS$}{line}\n");
    }
    text
}

/// A number in a column, and what it counts.
fn row(count: u64, what: &str) -> String {
    format!("{count:8}  {what}")
}

fn clusters(totals: &Totals) -> Vec<String> {
    let mut rows = Vec::new();
    for (members, count) in &totals.clusters {
        let plural = if *members == 1 { "" } else { "s" };
        rows.push(row(*count, &format!("started with {members} member{plural}")));
    }
    if totals.statefulset_runs > 0 {
        rows.push(row(totals.statefulset_runs, "StatefulSets with auto-joining pods"));
    }
    if totals.majority_data_loss_runs > 0 {
        rows.push(row(totals.majority_data_loss_runs, "clusters in which a majority lost data"));
    }
    rows
}

fn fault_row(totals: &Totals, kind: FaultKind) -> String {
    let count = totals.faults_by_kind.get(&kind).copied().unwrap_or(0);
    let seeds = totals.runs_with_fault.get(&kind).copied().unwrap_or(0);
    let percent = seeds * 100 / totals.runs.max(1);
    row(count, &format!("{}, in {percent} % of the seeds", kind.plural()))
}

fn calls_and_elections(totals: &Totals) -> [String; 3] {
    let calls = format!("client requests, of which {} succeeded", totals.acknowledged);
    let required_percent = totals.required_to_succeed * 100 / totals.operations.max(1);
    [
        row(totals.operations, &calls),
        row(
            totals.required_to_succeed,
            &format!("requests ({required_percent} %) required to succeed"),
        ),
        row(totals.elections, "elections, each with one leader"),
    ]
}

fn other_checks(totals: &Totals, coverage: &Coverage) -> Vec<String> {
    let mut rows = vec![
        row(totals.truncated_logs, "logs truncated by a new leader"),
        row(totals.installed_snapshots, "snapshots installed"),
        row(totals.silent_runs, "seeds with no successful request after a fault"),
        row(totals.full_runs, "seeds with 3 members, 3 faults and 50 responses"),
    ];
    for guarantee in coverage::must_be_exercised() {
        let seeds = coverage.exercised(guarantee);
        let percent = seeds * 100 / totals.runs.max(1);
        rows.push(row(seeds, &format!("seeds ({percent} %) checked by {guarantee:?}")));
    }
    rows
}

fn post_heal_checks(totals: &Totals) -> Vec<String> {
    totals.post_heal_checks.iter().map(|(name, count)| row(*count, name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn summary_omits_detailed_counts() {
        let totals = Totals {
            runs: 4,
            simulated_ms: 200_000,
            clusters: BTreeMap::from([(1, 1), (3, 3)]),
            faults_by_kind: BTreeMap::from([(FaultKind::Partition, 7), (FaultKind::Pause, 2)]),
            runs_with_fault: BTreeMap::from([(FaultKind::Partition, 3), (FaultKind::Pause, 1)]),
            ..Totals::default()
        };

        let text = summary(&totals, &Coverage::default(), Duration::from_secs(2));
        let counts = counts(&totals, &Coverage::default());

        assert_eq!(text.lines().count(), 10, "{text}");
        assert!(text.contains("3 min 20 s in 2 s, 100 times real time\n"), "{text}");
        assert!(text.contains("7  partitions, in 75 % of the seeds\n"), "{text}");
        assert!(counts.contains("1  started with 1 member\n"), "{counts}");
        assert!(counts.contains("3  started with 3 members\n"), "{counts}");
        assert!(counts.contains("2  process pauses, in 25 % of the seeds\n"), "{counts}");
        assert!(!counts.contains("after healing"), "{counts}");
    }
}
