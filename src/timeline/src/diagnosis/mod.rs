//! Diagnoses cluster faults from the members' observations, without performing I/O.
//!
//! `doctor`, `top`, the hints, the timeline and the replay all take their causes from [`diagnose`].
//! `evidence` turns the lines of the recordings into periods, and `process`, `disk`, `network` and
//! `progress` hold the rules. `cargo sim diagnosis` scores them against known faults. `quorum`
//! detects quorum loss, `commits` a stalled commit index, and `progress` write failures.

mod cause;
mod commits;
mod disk;
mod evidence;
mod members;
mod network;
mod process;
mod progress;
mod quorum;
mod rejection;
#[cfg(test)]
mod tests;

pub use cause::{Cause, CauseKind};
pub use members::MemberList;
pub(crate) use quorum::lost_quorums;

use crate::periods::{Period, Periods, SECOND};
use crate::record::{CommitStall, FailedWrites, Isolation, StallReason};
use crate::recording::{Observations, WallMicros};
use crate::timeline::format_duration;
use evidence::{Evidence, LINE_GAP_US};
use network::NetworkFaults;
use quorum::Quorums;

/// Outages that recur within this time are treated as one ongoing problem. A new one can take two
/// seconds to appear in the summaries.
const RECURRENCE_US: u64 = 3 * SECOND;

/// The faults of a cluster in a window of time, whether or not they have caused an outage.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    /// The members.
    pub member_list: MemberList,
    /// The faults, sorted by their start.
    pub causes: Vec<Cause>,
    /// The link failures and delays that make up the causes of the kind `UnreliableLinks`.
    pub unreliable_parts: Vec<Cause>,
    /// Timestamp of the first recorded line.
    pub start: WallMicros,
    /// Timestamp of the last recorded line.
    pub end: WallMicros,
    /// Sorted, disjoint periods of quorum loss.
    pub lost_quorums: Vec<CommitStall>,
    /// Periods when a voter was partitioned from a quorum that the others had.
    pub isolations: Vec<Isolation>,
    /// Sorted, disjoint periods when the leader committed nothing although writes were waiting.
    pub stalled_commits: Vec<Period>,
    /// Periods when members observed write failures.
    pub failed_writes: Vec<FailedWrites>,
    /// Members on which writes still appear to be failing, and not because of their own faults.
    pub failing_members: Vec<usize>,
    /// The maximum number of voters that any leader could replicate to at the end, including
    /// itself.
    pub working_voters: usize,
}

/// Diagnoses faults. Recordings from a subset of members suffice, but leave more causes uncertain.
pub fn diagnose(observations: &Observations) -> Diagnosis {
    let member_list = MemberList::of(observations);
    let evidence = Evidence::of(observations, &member_list);
    let start = observations.start();
    let end = observations.end();

    // Each rule considers only the symptoms that earlier rules have not explained.
    let mut causes = member_faults(&evidence);
    let NetworkFaults { causes: link_faults, unreliable_parts } =
        network::faults(&evidence, &causes);
    causes.extend(link_faults);
    complete(&mut causes, &evidence, start);

    let quorums = Quorums::of(observations, &evidence, &causes, &unreliable_parts);
    let lost_quorums = quorums.lost();
    let failed_writes = progress::failed_writes(&evidence, &quorums, &lost_quorums);
    Diagnosis {
        start,
        end,
        lost_quorums,
        isolations: quorums.isolations(),
        stalled_commits: commits::stalls(&evidence),
        working_voters: quorums.working_voters_at(end),
        failing_members: progress::failing_members(&evidence, &causes, &failed_writes),
        failed_writes,
        causes,
        unreliable_parts,
        member_list,
    }
}

fn member_faults(evidence: &Evidence) -> Vec<Cause> {
    let mut causes = Vec::new();
    for member in 0..evidence.members.len() {
        causes.extend(process::causes(evidence, member));
        causes.extend(disk::causes(evidence, member));
    }
    causes
}

/// Adds the failed writes that `causes` do not explain, and sorts all of them. Afterward, no fault
/// begins before `start`.
fn complete(causes: &mut Vec<Cause>, evidence: &Evidence, start: WallMicros) {
    for cause in causes.iter_mut() {
        rejection::explain_absence(evidence, cause);
    }
    causes.extend(progress::causes(evidence, causes));

    for cause in causes.iter_mut() {
        cause.from = cause.from.max(start).min(cause.to);
    }
    causes.sort_by_key(|cause| (cause.from, cause.members[0], cause.kind));
}

impl Diagnosis {
    /// The number of members, including learners, when the recordings end.
    pub fn cluster_size(&self, observations: &Observations) -> usize {
        let listed = observations.members();
        if !listed.is_empty() {
            return listed.len();
        }

        // Neither detcd 0.4 nor a member without state records a member list, so some members may
        // not appear at all.
        let configured = observations.recordings.iter().map(|one| one.writer.members);
        configured.fold(self.member_list.names.len(), usize::max)
    }

    /// Whether a fault is still ongoing at the end of the recordings.
    pub fn is_open(&self, cause: &Cause) -> bool {
        cause.to >= self.end
    }

    /// Returns the faults that are still ongoing at the end of the recordings.
    pub fn open(&self) -> impl Iterator<Item = &Cause> {
        self.causes.iter().filter(|cause| self.is_open(cause))
    }

    /// The title of a cause with its duration, such as `m1 is down for 6.20 s so far`.
    pub fn describe(&self, cause: &Cause) -> String {
        let title = cause.title(&self.member_list);
        if matches!(cause.kind, CauseKind::ClockJump { .. }) {
            return title;
        }

        let at_least = if cause.from <= self.start + LINE_GAP_US { "at least " } else { "" };
        let so_far = if self.is_open(cause) { " so far" } else { "" };
        format!("{title} for {at_least}{}{so_far}", format_duration(cause.to - cause.from))
    }

    /// Returns what prevents the visible members from forming a quorum at the end, if anything.
    pub fn quorum_loss(&self) -> Option<&StallReason> {
        let last = self.lost_quorums.last()?;
        if last.period.end >= self.end { Some(&last.reason) } else { None }
    }

    /// Summarizes the ongoing outage, if any, in one sentence.
    pub fn headline(&self) -> Option<String> {
        // Prefer quorum loss, which explains the write failures.
        if let Some(reason) = self.quorum_loss() {
            return Some(self.explain(reason));
        }

        if let Some(stall) = self.stalled_commits.last().filter(|stall| stall.end >= self.end) {
            let duration = format_duration(stall.end - stall.start);
            return Some(format!("No write has committed for {duration}."));
        }

        if !self.failing_members.is_empty() {
            let names = self.member_list.join_names(self.failing_members.iter().copied());
            return Some(format!("Writes to {names} have failed in the last few seconds."));
        }

        self.has_recurring_outage().then(|| "Writes are stalling repeatedly.".to_string())
    }

    /// Whether the recordings end between two outages of a series, as with a flapping link.
    fn has_recurring_outage(&self) -> bool {
        let lost = self.lost_quorums.iter().map(|stall| stall.period.clone());
        let outages = Vec::from_iter(Periods::of(lost.chain(self.stalled_commits.clone())).iter());
        let [.., previous, last] = &outages[..] else { return false };
        last.start <= previous.end + RECURRENCE_US && self.end <= last.end + RECURRENCE_US
    }

    fn explain(&self, reason: &StallReason) -> String {
        match reason {
            StallReason::NoQuorum(_) => format!(
                "No quorum: {} of {} voting members can take part in a write.",
                self.working_voters,
                self.member_list.voters.len()
            ),
            StallReason::SlowQuorum(_) => {
                "Writes are hanging: every quorum includes a disk whose fsyncs take seconds."
                    .to_string()
            }
            StallReason::FullQuorum(_) => {
                "Writes are restricted: every quorum includes a member whose disk is full."
                    .to_string()
            }
            StallReason::NoVisibleMajority(members) => {
                let names = self.member_list.join_names(members.iter().copied());
                let verb = if members.len() == 1 { "reaches" } else { "reach" };
                format!("{names} {verb} no majority; the others may have one.")
            }
            StallReason::Alarm(name) => format!("The {name} alarm is active."),
        }
    }
}
