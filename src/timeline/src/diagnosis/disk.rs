//! Detects stalled, slow and full disks.

use super::cause::{Cause, CauseKind};
use super::evidence::Evidence;
use crate::periods::{Period, Periods, SECOND, before, length_us};
use crate::recording::Incarnation;
use crate::timeline::{format_duration, pluralize};
use detcd_env::flight::line::LineKind;

/// Slow fsyncs separated by less than this interval are treated as a single fault.
const SLOW_GAP_US: u64 = 3 * SECOND;
/// Minimum total duration of slow fsyncs to report.
const SLOW_TOTAL_US: u64 = SECOND / 2;

/// Minimum number of slow fsyncs needed to distinguish a slow disk from a stall.
const SLOW_SYNCS_MIN: usize = 3;
/// On a slow disk, a wait counts as a stall only at this multiple of the typical fsync latency. A
/// write that starts a new WAL segment needs four fsyncs.
const STALL_SYNCS: u64 = 5;
/// The fsync latency at which writes can exceed the default seven-second timeout, since a write
/// waits for the in-progress fsync and then for its own.
const STUCK_US: u64 = 7 * SECOND / 2;

/// A slow disk operation.
struct Wait<'a> {
    operation: &'a str,
    period: Period,
    is_finished: bool,
    /// Whether this is known to be a single operation. A completed fsync's duration may include
    /// several operations or a brief pause, but detcd 0.4 records nothing more precise.
    can_prove_stall: bool,
}

impl Wait<'_> {
    fn unfinished(operation: &str, period: Period) -> Wait<'_> {
        Wait { operation, period, is_finished: false, can_prove_stall: true }
    }
}

pub(super) fn causes(evidence: &Evidence, member: usize) -> Vec<Cause> {
    let mut causes = Vec::new();
    for incarnation in evidence.members[member].incarnations() {
        for period in full_periods(incarnation).iter() {
            let symptom = "it reports no space left for its WAL".to_string();
            let period = evidence.extend_if_ongoing(member, period, 0);
            causes.push(Cause::of_member(CauseKind::DiskFull, member, period, symptom));
        }

        let mut waits = waits(incarnation, &evidence.members[member].paused);
        let stalls = stalls(&waits);
        causes
            .extend(stalls.iter().filter_map(|stall| stall_cause(evidence, member, stall, &waits)));

        waits.retain(|wait| !stalls.overlaps(&wait.period));
        causes.extend(slow_syncs(evidence, member, &waits));
    }
    causes
}

/// Returns the periods when a member's disk was too slow for it to count toward quorum.
pub(super) fn wal_stalls(evidence: &Evidence, member: usize) -> Periods {
    let mut stuck = Vec::new();
    for incarnation in evidence.members[member].incarnations() {
        let waits = waits(incarnation, &evidence.members[member].paused);
        let long = waits.iter().filter(|wait| length_us(&wait.period) >= STUCK_US);
        let waiting = with_adjacent(&periods(long), &waits);
        let waiting =
            waiting.iter().map(|period| evidence.extend_if_ongoing(member, period, SECOND));

        // Exclude the seconds in which WAL fsyncs completed in time. The stalled operation must
        // then have been on a different file or disk, so it did not block WAL writes.
        let mut synced = Vec::new();
        for line in &incarnation.lines {
            if let LineKind::Summary(summary) = &line.kind
                && summary.syncs > 0
                && summary.sync_max_us < STUCK_US
            {
                synced.push(before(line.at, SECOND));
            }
        }
        stuck.extend(Periods::of(waiting).without(&Periods::of(synced)).iter());
    }
    stuck.retain(|period| length_us(period) >= STUCK_US);
    Periods::of(stuck)
}

/// Returns a process's slow disk operations, sorted by end time. If the process was paused during
/// an operation, only the time after it resumed is counted.
fn waits<'a>(incarnation: &'a Incarnation, paused: &Periods) -> Vec<Wait<'a>> {
    let full = full_periods(incarnation);
    let mut waits = Vec::new();
    let last_sync =
        incarnation.lines.iter().rposition(|line| matches!(line.kind, LineKind::SlowSync { .. }));
    for (position, line) in incarnation.lines.iter().enumerate() {
        let wait = match &line.kind {
            LineKind::SlowSync { took_us } => Wait {
                operation: "sync",
                period: before(line.at, *took_us),
                is_finished: true,
                can_prove_stall: incarnation.is_before_v0_5(),
            },
            LineKind::Summary(summary) if let Some(wait) = &summary.disk_wait => {
                Wait::unfinished(&wait.operation, before(line.at, wait.for_us))
            }
            // detcd 0.4 reports a pending fsync only once, so it is still pending unless a later
            // line reports its duration.
            LineKind::SyncOutstanding { for_us }
                if incarnation.is_before_v0_5() && last_sync < Some(position) =>
            {
                Wait::unfinished("sync", line.at.saturating_sub(*for_us)..incarnation.to())
            }
            _ => continue,
        };

        // Skip fsyncs that overlap a full-disk period, because their duration includes the time
        // spent waiting for free space.
        if wait.is_finished && full.overlaps(&wait.period) {
            continue;
        }

        if let Some(period) = Periods::one(&wait.period).without(paused).iter().last()
            && period.end == wait.period.end
        {
            waits.push(Wait { period, ..wait });
        }
    }
    waits.sort_by_key(|wait| wait.period.end);
    waits
}

/// Returns the operations in `waits` that end within `period`.
fn during<'a>(waits: &'a [Wait<'a>], period: &Period) -> &'a [Wait<'a>] {
    let later = &waits[waits.partition_point(|wait| wait.period.end <= period.start)..];
    &later[..later.partition_point(|wait| wait.period.end <= period.end)]
}

fn periods<'a>(waits: impl IntoIterator<Item = &'a Wait<'a>>) -> Periods {
    Periods::of(waits.into_iter().map(|wait| wait.period.clone()))
}

/// Extends `long` with adjacent waits, which belong to the same fault.
fn with_adjacent(long: &Periods, waits: &[Wait]) -> Periods {
    let adjacent = waits.iter().filter(|Wait { period, .. }| {
        long.overlaps(&(period.start.saturating_sub(SECOND / 10)..period.end + SECOND / 10))
    });
    periods(adjacent).merge_within(SECOND)
}

/// The durations of the finished syncs among `waits`, in ascending order.
fn sync_times_us(waits: &[Wait]) -> Vec<u64> {
    let syncs = waits.iter().filter(|wait| wait.is_finished);
    let mut times: Vec<u64> = syncs.map(|sync| length_us(&sync.period)).collect();
    times.sort_unstable();
    times
}

/// Returns the periods when the disk was unresponsive. A disk whose fsyncs consistently take two
/// seconds is considered slow, not stalled.
fn stalls(waits: &[Wait]) -> Periods {
    let mut long = Vec::new();
    for episode in periods(waits).merge_within(SLOW_GAP_US).iter() {
        let waits = during(waits, &episode);
        let syncs = sync_times_us(waits);
        let usual_us = if syncs.len() >= SLOW_SYNCS_MIN { syncs[syncs.len() / 2] } else { 0 };
        let stall_us = SECOND.max(STALL_SYNCS * usual_us);
        long.extend(
            waits.iter().filter(|wait| wait.can_prove_stall && length_us(&wait.period) >= stall_us),
        );
    }
    with_adjacent(&periods(long), waits)
}

fn stall_cause(evidence: &Evidence, member: usize, stall: Period, waits: &[Wait]) -> Option<Cause> {
    let longest = during(waits, &stall).iter().max_by_key(|wait| length_us(&wait.period))?;
    let operation = longest.operation.escape_default();
    let verb = if longest.is_finished { "took" } else { "is still pending after" };
    let symptom = format!("one {operation} {verb} {}", format_duration(length_us(&longest.period)));
    let period = evidence.extend_if_ongoing(member, stall, SECOND);
    Some(Cause::of_member(CauseKind::DiskStalled, member, period, symptom))
}

/// Derives faults from the `waits` that are not part of a stall.
fn slow_syncs(evidence: &Evidence, member: usize, waits: &[Wait]) -> Vec<Cause> {
    // The fault continues while a slow fsync is still pending. Ignore short pending operations,
    // because they may be on files other than the WAL.
    let slow = waits.iter().filter(|wait| wait.is_finished || length_us(&wait.period) >= SECOND);

    let mut causes = Vec::new();
    for period in periods(slow).merge_within(SLOW_GAP_US).iter() {
        let syncs = sync_times_us(during(waits, &period));
        let total_us: u64 = syncs.iter().sum();
        if total_us < SLOW_TOTAL_US {
            continue;
        }

        let count = syncs.len() as u64;
        let sync_us = total_us / count;
        let symptom =
            format!("{} took {} on average", pluralize(count, "sync"), format_duration(sync_us));
        let period = evidence.extend_if_ongoing(member, period, SLOW_GAP_US);
        let is_steady = syncs.len() >= SLOW_SYNCS_MIN;
        let kind = if is_steady { CauseKind::DiskSlow { sync_us } } else { CauseKind::LongSync };
        causes.push(Cause::of_member(kind, member, period, symptom));
    }
    causes
}

fn full_periods(incarnation: &Incarnation) -> Periods {
    let mut periods = Vec::new();
    let mut since = None;
    for line in &incarnation.lines {
        let is_full = match &line.kind {
            LineKind::DiskFull { full } => *full,
            LineKind::Summary(summary) if let Some(vitals) = &summary.vitals => vitals.disk_full,
            _ => continue,
        };
        if is_full {
            since.get_or_insert(line.at);
        } else if let Some(since) = since.take() {
            periods.push(since..line.at);
        }
    }
    periods.extend(since.map(|since| since..incarnation.to()));
    Periods::of(periods)
}
