//! Detects periods of failing client writes.
//!
//! Such a period is an outage if nearly all writes in the cluster failed, and otherwise degraded
//! service. It is also reported as a fault if no other rule explains it. For example, a network
//! that drops only large packets delivers heartbeats but no entries.

use super::cause::{Cause, CauseKind};
use super::evidence::Evidence;
use super::quorum::Quorums;
use crate::periods::{Period, Periods, SECOND, length_us, overlap};
use crate::record::{CommitStall, FailedWrites};
use crate::recording::{Incarnation, WallMicros};
use crate::timeline::pluralize;
use detcd_env::flight::line::{LineKind, Summary};

/// By default, a write times out within this time after its start.
const WRITE_US: u64 = 10 * SECOND;
/// The maximum gap between two failures of one burst if the member applies no entries in between.
/// It is long enough to cover clients that write infrequently.
const STALLED_GAP_US: u64 = 30 * SECOND;
/// The share of writes that must fail for an outage. Writes are counted when they are proposed, and
/// failures only when they time out, so the counts of a period never match exactly.
const OUTAGE_FAILED_PERCENT: u64 = 90;

/// A series of closely spaced write failures in one process.
struct Burst {
    /// From the first to the last second with a failure.
    period: Period,
    count: u64,
    /// Whether the process applied an entry during or after the last second of the burst.
    has_applied_since: bool,
}

/// What one summary says about the progress of its member.
struct Sample {
    at: WallMicros,
    applied: u64,
    proposals: u64,
    failed_writes: u64,
}

/// The failed writes that none of the `known` faults explains.
pub(super) fn causes(evidence: &Evidence, known: &[Cause]) -> Vec<Cause> {
    let mut causes = Vec::new();
    for member in 0..evidence.members.len() {
        for burst in bursts(evidence, member) {
            if burst.is_explained_by(known) {
                continue;
            }

            let symptom = format!("it has seen {} fail", pluralize(burst.count, "write"));
            let period = burst.extend_if_ongoing(evidence, member, known);
            causes.push(Cause::of_member(CauseKind::NoProgress, member, period, symptom));
        }
    }
    causes
}

/// Returns the periods when writes failed. `lost_quorums` is the result of `quorums`.
pub(super) fn failed_writes(
    evidence: &Evidence,
    quorums: &Quorums,
    lost_quorums: &[CommitStall],
) -> Vec<FailedWrites> {
    let incarnations = evidence.members.iter().flat_map(|member| member.incarnations());
    let processes: Vec<Vec<Sample>> = incarnations.map(samples).collect();
    let lost = Periods::of(lost_quorums.iter().map(|stall| stall.period.clone()));

    let mut failed = Vec::new();
    for member in 0..evidence.members.len() {
        let blocked = quorums.blocked(member);
        for burst in bursts(evidence, member) {
            let has_all_failed = has_all_failed(&processes, &burst.period);
            let outage = if has_all_failed { burst.outage(&blocked, &lost) } else { None };
            failed.push(FailedWrites { period: burst.period, member, outage });
        }
    }
    failed
}

/// Whether nearly all writes that `processes` saw in `period` failed.
fn has_all_failed(processes: &[Vec<Sample>], period: &Period) -> bool {
    let mut failed = 0;
    let mut proposed = 0;
    let mut applied = 0;
    for samples in processes {
        let later = &samples[samples.partition_point(|sample| sample.at <= period.start)..];
        let within = &later[..later.partition_point(|sample| sample.at <= period.end)];
        failed += within.iter().map(|sample| sample.failed_writes).sum::<u64>();
        proposed += within.iter().map(|sample| sample.proposals).sum::<u64>();

        // The applied index also counts the writes of members whose recordings are missing. It is
        // 0 until a process has loaded its state.
        if let Some(first) = within.iter().find(|sample| sample.applied > 0) {
            applied = applied.max(within[within.len() - 1].applied.saturating_sub(first.applied));
        }
    }
    failed.saturating_mul(100) >= proposed.max(applied).saturating_mul(OUTAGE_FAILED_PERCENT)
}

/// Returns the members on which writes are failing as part of an outage, with no sign of recovery.
pub(super) fn failing_members(
    evidence: &Evidence,
    causes: &[Cause],
    failed_writes: &[FailedWrites],
) -> Vec<usize> {
    let mut members = Vec::new();
    for member in 0..evidence.members.len() {
        let failed = failed_writes.iter().rfind(|failed| failed.member == member);
        if failed.is_some_and(|failed| failed.outage.as_ref() == Some(&failed.period))
            && let Some(last) = bursts(evidence, member).last()
            && last.extend_if_ongoing(evidence, member, causes).end >= evidence.end
        {
            members.push(member);
        }
    }
    members
}

impl Burst {
    /// Returns the part of this burst in which the other members could not have served its clients
    /// either. `blocked` holds the faults of its member, and `lost` the periods without a quorum.
    fn outage(&self, blocked: &Periods, lost: &Periods) -> Option<Period> {
        if !blocked.overlaps(&self.since_called()) {
            return Some(self.period.clone());
        }

        // A quorum that returns only briefly is of no use if no write succeeds.
        let without_quorum = Periods::one(&self.period).intersection(lost);
        let span = without_quorum.span()?;
        if 2 * without_quorum.total_us() >= length_us(&span) { Some(span) } else { None }
    }

    /// The period in which the failed writes may have been pending.
    fn since_called(&self) -> Period {
        self.period.start.saturating_sub(WRITE_US)..self.period.end
    }

    /// Whether `faults` last about as long as this burst. A brief fault cannot explain writes that
    /// fail long before or after it.
    fn is_explained_by(&self, faults: &[Cause]) -> bool {
        let since_called = self.since_called();
        let concurrent = faults.iter().filter(|one| overlap(&(one.from..one.to), &since_called));
        let widened = concurrent.map(|one| one.from.saturating_sub(WRITE_US)..one.to + WRITE_US);
        Periods::of(widened).covers(&self.period)
    }

    /// Returns the burst's period. If more writes may be about to time out, the period is extended
    /// to the end of the recordings.
    fn extend_if_ongoing(&self, evidence: &Evidence, member: usize, causes: &[Cause]) -> Period {
        // An applied entry indicates recovery, except with a slow disk or link, where writes commit
        // only after their clients time out.
        let is_slow = causes.iter().any(|one| one.kind.is_slowness() && one.to >= evidence.end);

        // Once a known fault has ended, do not require an applied entry as proof of recovery,
        // because the member may simply be idle.
        let known =
            Vec::from_iter(causes.iter().filter(|one| one.kind != CauseKind::NoProgress).cloned());
        let recovery_us = if self.has_applied_since && !is_slow {
            2 * SECOND
        } else if self.has_applied_since || self.is_explained_by(&known) {
            WRITE_US
        } else {
            STALLED_GAP_US
        };
        evidence.extend_if_ongoing(member, self.period.clone(), recovery_us)
    }
}

fn bursts(evidence: &Evidence, member: usize) -> Vec<Burst> {
    let mut bursts = Vec::new();
    for incarnation in evidence.members[member].incarnations() {
        let samples = samples(incarnation);
        let failing: Vec<&Sample> = samples.iter().filter(|one| one.failed_writes > 0).collect();

        // Ignore failures confined to one second: a single client may have canceled all its
        // requests.
        for seconds in failing.chunk_by(|one, next| belong_together(one, next)) {
            let [first, .., last] = seconds else { continue };
            let previous = samples.iter().rfind(|sample| sample.at < last.at).unwrap_or(last);
            let newest = &samples[samples.len() - 1];
            bursts.push(Burst {
                period: first.at.saturating_sub(SECOND)..last.at,
                count: seconds.iter().map(|one| one.failed_writes).sum(),
                has_applied_since: newest.applied > previous.applied,
            });
        }
    }
    bursts
}

/// Whether two seconds with failed writes belong to the same burst.
fn belong_together(one: &Sample, next: &Sample) -> bool {
    let gap_us_max = if next.applied == one.applied { STALLED_GAP_US } else { WRITE_US };
    next.at <= one.at + gap_us_max
}

fn samples(incarnation: &Incarnation) -> Vec<Sample> {
    let mut samples = Vec::new();
    for line in &incarnation.lines {
        if let LineKind::Summary(summary) = &line.kind {
            let Summary { applied, proposals, failed_writes, .. } = *summary;
            samples.push(Sample { at: line.at, applied, proposals, failed_writes });
        }
    }
    samples
}
