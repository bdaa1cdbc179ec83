//! Defines an outage: a period when a client with all endpoints could not get a write through.
//!
//! Having a leader does not imply availability. If both followers' disks hang, the leader remains
//! but every write times out. Outages therefore combine several signals:
//!
//! - periods with no leader, or with a leader that is paused or partitioned from the quorum;
//! - in a simulation, client write results;
//! - in a real cluster, the lost quorums, stalled commits and failed writes that the diagnosis has
//!   found.
//!
//! Writes that fail on some members while the cluster commits are degraded service instead, because
//! their clients can fail over to the other members.

use crate::periods::{Period, Periods, SECOND, length_us, overlap};
use crate::record::{CallOutcome, Record, StallReason};
use crate::timeline::{LEADER_TRANSFER_MAX, Micros, Outage, Timeline};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A write this slow counts as failed even if it eventually succeeds.
pub(crate) const STALL_MIN: Micros = SECOND;
/// Timeouts this soon after an outage do not count as degraded service.
const OUTAGE_GRACE: Micros = 2 * SECOND;
/// On average, a commit precedes or follows the nearest per-second summary by this much.
const SUMMARY_OFFSET: Micros = SECOND / 2;
/// Maximum number of faults listed in an outage description.
const FAULTS_MAX: usize = 3;
/// Follows the explanation of a quorum loss if the voters are unknown.
const VOTERS_CAVEAT: &str = "; this outage may be false, because recordings of detcd 0.4 and \
    earlier have no member list, so learners and removed members count as voters";

/// Sets the outages and the degraded periods of `timeline`, which must be otherwise complete.
pub(crate) fn add_outages(record: &Record, timeline: &mut Timeline) {
    let evidence = OutageEvidence {
        record,
        timeline,
        leaderless: leaderless(timeline),
        blocked_leaders: blocked_leaders(record, timeline),
        failing_writes: failing_writes(record, timeline),
    };

    let periods = evidence.periods();
    let outages = periods.iter().map(|period| evidence.of_cluster(period)).collect();

    let failing = Periods::of(record.failed_writes.iter().map(|failed| failed.period.clone()));
    let degraded = failing.without(&periods);
    let degraded = degraded.iter().filter(|period| length_us(period) >= OUTAGE_GRACE);
    timeline.degraded = degraded.map(|period| evidence.of_members(period)).collect();
    timeline.outages = outages;
}

/// The evidence used to identify and describe outages.
struct OutageEvidence<'a> {
    record: &'a Record,
    timeline: &'a Timeline,
    leaderless: Periods,
    /// The periods when the leader could not commit, each with the reason.
    blocked_leaders: Vec<(Period, String)>,
    /// Periods when simulated clients' writes hung or failed and no write succeeded.
    failing_writes: Periods,
}

impl OutageEvidence<'_> {
    fn periods(&self) -> Periods {
        let Record { commit_stalls, stalled_commits, failed_writes, .. } = self.record;
        let mut periods = Vec::from_iter(self.leaderless.iter().chain(self.failing_writes.iter()));
        periods.extend(self.blocked_leaders.iter().map(|(period, _)| period.clone()));
        periods.extend(commit_stalls.iter().map(|stall| stall.period.clone()));
        periods.extend(failed_writes.iter().filter_map(|failed| failed.outage.clone()));
        let known = Periods::of(periods);

        // A stall lasted longer than the summaries prove. Estimate its ends, unless other evidence
        // dates them.
        let stalls = stalled_commits.iter().map(|stall| {
            if known.overlaps(stall) {
                return stall.clone();
            }
            let end = (stall.end + SUMMARY_OFFSET).min(self.timeline.end);
            stall.start.saturating_sub(SUMMARY_OFFSET)..end
        });
        known.union(&Periods::of(stalls))
    }

    /// Describes a period when the visible part of the cluster made no progress.
    fn of_cluster(&self, period: Period) -> Outage {
        let mut minority: BTreeSet<usize> = BTreeSet::new();
        let mut reasons = Vec::new();
        let mut is_slow = false;
        let mut is_full = false;
        let mut is_blocked = false;
        for stall in self.record.commit_stalls.iter().filter(|one| overlap(&one.period, &period)) {
            if matches!(stall.reason, StallReason::FullQuorum(_)) {
                is_full = true;
            } else {
                is_blocked = true;
            }
            match &stall.reason {
                StallReason::NoQuorum(faults) | StallReason::FullQuorum(faults) => {
                    reasons.extend(faults.clone())
                }
                StallReason::SlowQuorum(faults) => {
                    reasons.extend(faults.clone());
                    is_slow = true;
                }
                StallReason::NoVisibleMajority(members) => minority.extend(members),
                StallReason::Alarm(name) => reasons.push(format!("the {name} alarm is active")),
            }
        }

        let is_stalled = self.record.stalled_commits.iter().any(|stall| overlap(stall, &period));
        let has_hung = self.failing_writes.overlaps(&period) || is_stalled;
        let verb = match (self.has_failed_write(&period), is_slow) {
            (false, _) if is_full && !is_blocked => "were restricted",
            (true, true) => "hung or failed",
            (true, false) => "failed",
            (false, _) if is_slow || has_hung => "hung",
            (false, _) => "could not commit",
        };

        let is_partial = !minority.is_empty();
        let (symptom, mut explanation) = if is_partial {
            let names = self.names(minority);
            let explanation =
                format!(", because {names} reached no majority; the others may have had one");
            (format!("writes to {names} {verb}"), explanation)
        } else {
            (format!("writes {verb}"), self.explain(&period, reasons))
        };
        if self.relies_on_unknown_voters(&period) {
            explanation += VOTERS_CAVEAT;
        }
        Outage { from: period.start, to: period.end, symptom, explanation, is_partial }
    }

    /// Whether a quorum loss in this period was inferred without a member list.
    fn relies_on_unknown_voters(&self, period: &Period) -> bool {
        let mut stalls =
            self.record.commit_stalls.iter().filter(|one| overlap(&one.period, period));
        self.record.has_unknown_voters
            && stalls.any(|stall| !matches!(stall.reason, StallReason::Alarm(_)))
    }

    /// Describes a period when writes failed on some members even though the cluster could commit.
    fn of_members(&self, period: Period) -> Outage {
        let failed = self.record.failed_writes.iter().filter(|one| overlap(&one.period, &period));
        let names = self.names(failed.map(|failed| failed.member).collect());
        let symptom = format!("some writes to {names} timed out");
        let explanation = concurrent_faults(&period, self.timeline);
        Outage { from: period.start, to: period.end, symptom, explanation, is_partial: false }
    }

    /// Explains an outage by the `reasons` for its stoppages, or else by the leader's state.
    fn explain(&self, period: &Period, mut reasons: Vec<String>) -> String {
        if reasons.is_empty() {
            let blocked = self.blocked_leaders.iter().filter(|(one, _)| overlap(one, period));
            reasons.extend(blocked.map(|(_, reason)| reason.clone()));
        }

        // Deduplicate the reasons.
        let mut known = BTreeSet::new();
        reasons.retain(|reason| known.insert(reason.clone()));

        if !reasons.is_empty() {
            format!(", because {}", reasons.join(", and "))
        } else if self.leaderless.overlaps(period) {
            format!(", because there was no leader{}", concurrent_faults(period, self.timeline))
        } else {
            concurrent_faults(period, self.timeline)
        }
    }

    /// Whether a write that was in progress in this period is known to have ended with an error.
    fn has_failed_write(&self, period: &Period) -> bool {
        let Record { calls, failed_writes, .. } = self.record;
        let has_failed_call = calls.iter().any(|call| {
            let is_error = matches!(call.outcome, CallOutcome::Failed | CallOutcome::Unknown);
            let is_within =
                call.called_at / 1_000 < period.end && call.returned_at / 1_000 >= period.start;
            call.is_write && is_error && is_within
        });
        has_failed_call || failed_writes.iter().any(|failed| overlap(&failed.period, period))
    }

    fn names(&self, members: BTreeSet<usize>) -> String {
        let names: Vec<&str> = members.iter().map(|member| &*self.record.names[*member]).collect();
        names.join(", ")
    }
}

fn leaderless(timeline: &Timeline) -> Periods {
    // Recordings that begin and end within an outage show no election at all. Neither do the logs
    // of a healthy etcd cluster.
    if let [only] = &timeline.leaderships[..]
        && only.member.is_none()
        && !timeline.is_lower_bound
    {
        return Periods::one(&(only.from..only.to));
    }
    Periods::of(timeline.leaderless(LEADER_TRANSFER_MAX).into_iter().map(|(from, to)| from..to))
}

/// A leader that is paused or partitioned keeps its role until it steps down or is replaced.
fn blocked_leaders(record: &Record, timeline: &Timeline) -> Vec<(Period, String)> {
    // In etcd's logs, a leader also seems to keep its role if its successor's log is missing.
    if record.is_lower_bound {
        return Vec::new();
    }

    let mut blocked = Vec::new();
    for leadership in &timeline.leaderships {
        let Some(member) = leadership.member else { continue };
        let lane = &timeline.members[member];

        let pauses = lane.pauses.iter().map(|&(from, to)| (from..to, "is paused"));
        let isolations = record.isolations.iter().filter(|isolation| isolation.member == member);
        let isolations = isolations.map(|one| (one.period.clone(), "reaches no majority"));
        for (fault, state) in pauses.chain(isolations) {
            let period = fault.start.max(leadership.from)..fault.end.min(leadership.to);
            if length_us(&period) >= LEADER_TRANSFER_MAX {
                blocked.push((period, format!("the leader {} {state}", lane.name)));
            }
        }
    }
    blocked
}

/// Returns the periods after the first election when writes hung or failed and no write succeeded.
fn failing_writes(record: &Record, timeline: &Timeline) -> Periods {
    let mut successes = Vec::new();
    let mut failures = Vec::new();
    for call in record.calls.iter().filter(|call| call.is_write) {
        let period = call.called_at / 1_000..call.returned_at / 1_000;
        let has_failed = match call.outcome {
            CallOutcome::Succeeded => {
                successes.push(period.end);
                length_us(&period) >= STALL_MIN
            }
            CallOutcome::Failed | CallOutcome::Unknown => true,
            // The request was at fault, not the cluster.
            CallOutcome::Rejected => false,
            CallOutcome::Pending => length_us(&period) >= STALL_MIN,
        };
        if has_failed {
            // Give immediate failures a nonzero length, because empty periods are dropped.
            failures.push(period.start..period.end.max(period.start + 1));
        }
    }
    let failures = Periods::of(failures);

    // Find the gaps between successful writes, from the first election to the last failed write.
    let first_leadership = timeline.leaderships.iter().find(|period| period.member.is_some());
    let mut boundaries = successes;
    boundaries.push(first_leadership.map_or(0, |leadership| leadership.from));
    boundaries.extend(failures.span().map(|span| span.end));
    boundaries.sort_unstable();

    // Within a gap, an outage lasts from the first failing write to the last.
    let mut periods = Vec::new();
    for gap in boundaries.windows(2) {
        periods.extend(Periods::one(&(gap[0]..gap[1])).intersection(&failures).span());
    }
    periods.retain(|period| length_us(period) >= STALL_MIN);
    Periods::of(periods)
}

/// Lists the faults that overlap a period the most. Overlap does not imply causation.
fn concurrent_faults(period: &Period, timeline: &Timeline) -> String {
    let mut faults: Vec<_> = timeline.faults.iter().collect();
    faults.retain(|fault| overlap(&(fault.from..fault.to), period));
    faults.sort_by_key(|fault| Reverse(fault.to.min(period.end) - fault.from.max(period.start)));

    let titles: Vec<&str> =
        faults.iter().take(FAULTS_MAX).map(|fault| &*fault.description).collect();
    if titles.is_empty() { String::new() } else { format!("; meanwhile: {}", titles.join("; ")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::builder::build_timeline;
    use crate::record::{Call, EventKind, Nanos, TimedEvent};
    use detcd_env::recorder::{Event, RoleName};

    const NANOS: Nanos = 1_000_000_000;

    /// Returns the outages, in seconds, of a one-minute run in which m0 becomes leader after two
    /// seconds.
    fn outages_with(events: &[(u64, EventKind)], writes: &[(Period, CallOutcome)]) -> Vec<String> {
        let leads = Event::RoleChanged { role: RoleName::Leader, term: 2, leader: 7 };
        let mut record = Record { names: vec!["m0".into()], end: 60 * NANOS, ..Record::default() };
        for (at, kind) in [(2, EventKind::Reported(leads))].iter().chain(events) {
            record.events.push(TimedEvent { at: at * NANOS, member: Some(0), kind: kind.clone() });
        }
        for (period, outcome) in writes {
            record.calls.push(Call {
                client: "client 0".into(),
                member: 0,
                called_at: period.start * NANOS,
                returned_at: period.end * NANOS,
                outcome: *outcome,
                error: None,
                is_write: true,
                description: String::new(),
            });
        }

        let text = |Outage { from, to, symptom, explanation, .. }| {
            format!("{}..{} {symptom}{explanation}", from / SECOND, to / SECOND)
        };
        build_timeline(&record).outages.into_iter().map(text).collect()
    }

    #[test]
    fn write_failures_with_a_leader_are_an_outage_until_a_success() {
        let writes = [
            (5..5, CallOutcome::Succeeded),
            (10..17, CallOutcome::Unknown),
            (18..18, CallOutcome::Failed),
            (20..25, CallOutcome::Succeeded),
            (30..30, CallOutcome::Succeeded),
        ];
        assert_eq!(outages_with(&[], &writes), ["10..25 writes failed"]);
        assert_eq!(outages_with(&[], &writes[3..]), ["20..25 writes hung"]);
    }

    #[test]
    fn first_election_and_isolated_failures_are_not_outages() {
        let writes = [
            (0..2, CallOutcome::Succeeded),
            (10..10, CallOutcome::Failed),
            (15..15, CallOutcome::Succeeded),
            (20..20, CallOutcome::Failed),
            (25..28, CallOutcome::Rejected),
        ];
        assert!(outages_with(&[], &writes).is_empty());
    }

    #[test]
    fn a_paused_leader_commits_nothing() {
        let outages = outages_with(&[(10, EventKind::Paused), (13, EventKind::Resumed)], &[]);
        assert_eq!(outages, ["10..13 writes could not commit, because the leader m0 is paused"]);
    }
}
