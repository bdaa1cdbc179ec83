//! Range validation for numbers in a recording.
//!
//! Recordings are untrusted and have no checksums. Lines with out-of-range numbers are dropped like
//! torn lines, which lets diagnosis and replay use unchecked arithmetic. Terms, indexes and
//! revisions are unbounded because they are only compared.

use detcd_env::flight::line::{Line, LineKind, Summary, Writer};

/// The year 2255.
const TIME_US_MAX: u64 = 1 << 53;
/// About 35 years.
const DURATION_US_MAX: u64 = 1 << 50;
/// Maximum member timeout: one hour.
const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// Maximum value of a counter in one summary.
const COUNT_MAX: u64 = 1 << 40;
/// Bounds replay allocations, which scale with cluster size.
const MEMBERS_MAX: usize = 1_000;

/// Whether all numbers in the line are plausible.
pub(super) fn is_in_range(line: &Line) -> bool {
    if line.wall_us.max(line.mono_us) >= TIME_US_MAX {
        return false;
    }

    match &line.kind {
        LineKind::Segment(Writer { members, heartbeat_ms, election_ms, .. }) => {
            *members <= MEMBERS_MAX && *heartbeat_ms.max(election_ms) <= TIMEOUT_MS_MAX
        }
        LineKind::Summary(summary) => is_summary_in_range(summary),
        LineKind::SlowSync { took_us: duration_us }
        | LineKind::SyncOutstanding { for_us: duration_us }
        | LineKind::NotRunning { for_us: duration_us }
        | LineKind::Checkpoint { took_us: duration_us, .. }
        | LineKind::LinesDropped { for_us: duration_us, .. } => *duration_us <= DURATION_US_MAX,
        LineKind::ClockJump { by_us } => by_us.unsigned_abs() < TIME_US_MAX,
        LineKind::Members(_)
        | LineKind::Start { .. }
        | LineKind::Role { .. }
        | LineKind::LeaderTransfer { .. }
        | LineKind::Vote { .. }
        | LineKind::PeerLost { .. }
        | LineKind::PeerDown { .. }
        | LineKind::PeerBack { .. }
        | LineKind::Alarm { .. }
        | LineKind::DiskFull { .. }
        | LineKind::Installed { .. }
        | LineKind::Integrity { .. }
        | LineKind::FileCorrupt { .. }
        | LineKind::FileRepaired { .. }
        | LineKind::Stop { .. } => true,
    }
}

fn is_summary_in_range(summary: &Summary) -> bool {
    let mut counts = vec![summary.proposals, summary.failed_writes, summary.syncs];
    let mut durations_us = vec![summary.sync_mean_us, summary.sync_max_us];
    durations_us.extend(summary.disk_wait.as_ref().map(|wait| wait.for_us));
    for trips in summary.round_trips.values() {
        counts.push(trips.count);
        durations_us.extend([trips.mean_us, trips.max_us]);
    }
    if let Some(vitals) = &summary.vitals {
        durations_us.extend(vitals.silent_ms.values().map(|ms| ms.saturating_mul(1_000)));
    }

    counts.iter().all(|count| *count <= COUNT_MAX)
        && durations_us.iter().all(|duration_us| *duration_us <= DURATION_US_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::diagnose;
    use crate::recording::Observations;
    use crate::{build_timeline, merge, page, render_text};
    use serde_json::{Value, json};
    use std::path::Path;

    /// Returns a short recording that includes every kind of line with numeric fields.
    fn lines() -> Vec<Value> {
        let mut lines = vec![
            json!({"kind": "segment", "format": 1, "name": "m", "members": 3,
                "heartbeat_ms": 100, "election_ms": 1000, "started_us": 1}),
            json!({"kind": "start", "member": "a", "term": 1, "last_index": 3, "commit": 3,
                "applied": 3}),
            json!({"kind": "role", "role": "leader", "term": 2, "leader": "a"}),
        ];
        for event in [
            json!({"kind": "slow-sync", "took_us": 2_000_000}),
            json!({"kind": "sync-outstanding", "for_us": 2_000_000}),
            json!({"kind": "not-running", "for_us": 2_000_000}),
            json!({"kind": "clock-jump", "by_us": 2_000_000}),
            json!({"kind": "checkpoint", "index": 3, "took_us": 9}),
            json!({"kind": "lines-dropped", "for_us": 2_000_000, "lines": 2, "reason": "full"}),
        ] {
            lines.push(event);
            lines.push(json!({"kind": "summary", "proposals": 9, "commit": 3, "applied": 3,
                "revision": 1, "syncs": 9, "sync_mean_us": 9, "sync_max_us": 9,
                "round_trips": {"b": {"count": 9, "mean_us": 9, "max_us": 9}},
                "disk_wait": {"operation": "sync", "for_us": 2_000_000},
                "vitals": {"term": 2, "leader": "a", "silent_ms": {"b": 5_000},
                    "not_serving": "waits"}, "failed_writes": 1}));
        }

        for (second, line) in lines.iter_mut().enumerate() {
            line["mono_us"] = json!(second * 1_000_000);
            line["wall_us"] = json!((1_700_000_000 + second) * 1_000_000);
        }
        lines
    }

    /// Adds the JSON pointers of all numbers below `pointer`.
    fn find_numbers(value: &Value, pointer: String, found: &mut Vec<String>) {
        if value.is_number() {
            found.push(pointer);
        } else if let Value::Object(fields) = value {
            for (name, field) in fields {
                find_numbers(field, format!("{pointer}/{name}"), found);
            }
        }
    }

    /// Renders `lines` and returns how many were accepted. Arithmetic overflow panics in test
    /// builds.
    fn render(lines: &[Value]) -> usize {
        let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let mut observations = Observations::default();
        let added = observations.add_text(Path::new("test"), text.as_bytes());
        if added.is_err() || observations.recordings.is_empty() {
            return 0;
        }

        let timeline = build_timeline(&merge(&observations, &diagnose(&observations)));
        assert!(!render_text(&timeline).is_empty() && !page(&timeline).is_empty());
        observations.recordings[0].lines().count()
    }

    #[test]
    fn extreme_numbers_do_not_overflow_during_rendering() {
        let intact = lines();
        assert_eq!(render(&intact), intact.len());

        let highest = [TIMEOUT_MS_MAX, COUNT_MAX, DURATION_US_MAX, TIME_US_MAX - 1, u64::MAX];
        let mut extremes = highest.map(Value::from).to_vec();
        extremes.extend([0, i64::MIN, i64::MAX].map(Value::from));

        for (position, line) in intact.iter().enumerate() {
            let mut pointers = Vec::new();
            find_numbers(line, String::new(), &mut pointers);

            for pointer in &pointers {
                for extreme in &extremes {
                    let mut changed = intact.clone();
                    *changed[position].pointer_mut(pointer).unwrap() = extreme.clone();
                    render(&changed);
                }
            }
        }
    }
}
