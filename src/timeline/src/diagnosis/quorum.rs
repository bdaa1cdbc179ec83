//! Detects quorum loss.

use super::cause::{Cause, CauseKind, neighbors};
use super::disk;
use super::evidence::Evidence;
use super::members::MemberList;
use crate::periods::{Period, Periods, SECOND};
use crate::record::{CommitStall, Isolation, StallReason};
use crate::recording::{Observations, WallMicros};
use detcd_env::flight::line::LineKind;

/// How long an acknowledged entry may take to appear as committed in a recording.
const COMMIT_DELAY_US: u64 = 2 * SECOND;

/// Determines whether a quorum existed at a given time.
pub(super) struct Quorums<'a> {
    observations: &'a Observations,
    member_list: &'a MemberList,
    /// Faults that exclude a member or link from replication, limited to the periods when they do.
    blockers: Vec<Cause>,
    has_membership_change: bool,
}

/// Returns the periods of quorum loss, given faults that each exclude their member or links from
/// replication throughout.
pub(crate) fn lost_quorums(
    observations: &Observations,
    member_list: &MemberList,
    blockers: Vec<Cause>,
) -> Vec<CommitStall> {
    let has_membership_change = observations.has_membership_change();
    Quorums { observations, member_list, blockers, has_membership_change }.lost()
}

impl<'a> Quorums<'a> {
    pub(super) fn of(
        observations: &'a Observations,
        evidence: &'a Evidence,
        causes: &[Cause],
        unreliable_parts: &[Cause],
    ) -> Quorums<'a> {
        let members = 0..evidence.members.len();
        let stuck: Vec<Periods> =
            members.map(|member| disk::wal_stalls(evidence, member)).collect();

        let mut blockers = Vec::new();
        for cause in causes.iter().chain(unreliable_parts) {
            if matches!(cause.kind, CauseKind::DiskStalled | CauseKind::DiskSlow { .. }) {
                let fault = Periods::one(&(cause.from..cause.to));
                for part in fault.intersection(&stuck[cause.members[0]]).iter() {
                    blockers.push(Cause { from: part.start, to: part.end, ..cause.clone() });
                }
            } else if cause.kind.is_absence()
                || cause.kind.blocks_links()
                // No messages arrived during a silence, whatever its cause.
                || matches!(cause.kind, CauseKind::Silence | CauseKind::DiskFull)
            {
                blockers.push(cause.clone());
            }
        }
        let has_membership_change = observations.has_membership_change();
        Quorums { observations, member_list: evidence.member_list, blockers, has_membership_change }
    }

    /// Returns the periods of quorum loss, in order.
    pub(super) fn lost(&self) -> Vec<CommitStall> {
        let mut commit_stalls = Vec::new();
        for (period, state) in self.states() {
            if let Some(reason) = state.reason(self.member_list) {
                commit_stalls.push(CommitStall { period, reason });
            }
        }

        // Faults are inferred, whereas a new commit proves that there is a quorum.
        commit_stalls.pop_if(|last| {
            matches!(last.reason, StallReason::NoQuorum(_))
                && self.is_still_committing(&last.period)
        });
        commit_stalls
    }

    /// Returns the periods when failed links separated a voter from a quorum that the others had.
    pub(super) fn isolations(&self) -> Vec<Isolation> {
        let mut isolations = Vec::new();
        for (period, state) in self.states() {
            if !state.is_majority(state.working_voters()) {
                continue;
            }

            let isolated =
                state.reach().into_iter().filter(|(_, count)| !state.is_majority(*count));
            isolations
                .extend(isolated.map(|(member, _)| Isolation { period: period.clone(), member }));
        }
        isolations
    }

    /// Returns the periods when a fault excluded `member` or one of its links from replication.
    pub(super) fn blocked(&self, member: usize) -> Periods {
        let own = self.blockers.iter().filter(|fault| fault.members.contains(&member));
        Periods::of(own.map(|fault| fault.from..fault.to))
    }

    /// Divides the time into periods in which the set of active faults is constant.
    fn states(&self) -> impl Iterator<Item = (Period, QuorumState<'_>)> {
        let mut boundaries: Vec<_> =
            self.blockers.iter().flat_map(|one| [one.from, one.to]).collect();
        boundaries.sort_unstable();
        boundaries.dedup();

        (1..boundaries.len()).map(move |next| {
            (boundaries[next - 1]..boundaries[next], self.just_before(boundaries[next]))
        })
    }

    /// Whether `period` is ongoing, and the highest commit index of any member has just advanced.
    fn is_still_committing(&self, period: &Period) -> bool {
        let end = self.observations.end();
        let recent = end.saturating_sub(COMMIT_DELAY_US).max(period.start + COMMIT_DELAY_US);
        let Some(earlier) = self.highest_commit_at(recent) else { return false };
        period.end >= end && self.highest_commit_at(end) > Some(earlier)
    }

    fn highest_commit_at(&self, at: WallMicros) -> Option<u64> {
        let lines = self.observations.recordings.iter().flat_map(|recording| recording.lines());
        let commits = lines.filter_map(|line| match &line.kind {
            LineKind::Summary(summary) if line.at <= at && summary.vitals.is_some() => {
                Some(summary.commit)
            }
            _ => None,
        });
        commits.max()
    }

    /// Returns the maximum number of voters that any leader could replicate to, including itself.
    pub(super) fn working_voters_at(&self, at: WallMicros) -> usize {
        self.just_before(at).working_voters()
    }

    fn just_before(&self, at: WallMicros) -> QuorumState<'_> {
        // A lookup scans the recordings, which is too slow for hours of flapping links.
        let voters = if self.has_membership_change {
            self.member_list.voters_at(self.observations, at)
        } else {
            self.member_list.voters.clone()
        };
        let mut faults: Vec<&Cause> = self.blockers.iter().collect();
        faults.retain(|fault| fault.from < at && at <= fault.to);
        faults.retain(|fault| fault.members.iter().any(|member| voters.contains(member)));
        QuorumState { voters, faults }
    }
}

/// The voters at a point in time, and the faults that exclude any of them from replication.
#[derive(Clone)]
struct QuorumState<'a> {
    voters: Vec<usize>,
    faults: Vec<&'a Cause>,
}

impl QuorumState<'_> {
    fn working_voters(&self) -> usize {
        self.reach().into_iter().map(|(_, count)| count).max().unwrap_or(0)
    }

    /// Returns each healthy voter with the number of voters that it could replicate to as leader.
    fn reach(&self) -> Vec<(usize, usize)> {
        let link_failures: Vec<_> =
            self.faults.iter().flat_map(|fault| fault.links.clone()).collect();
        let mut healthy = self.voters.clone();
        healthy.retain(|voter| self.faults.iter().all(|fault| !is_fault_of(fault, *voter)));

        let reached = healthy.iter().map(|leader| {
            let disconnected = neighbors(&link_failures, *leader);
            (*leader, healthy.iter().filter(|voter| !disconnected.contains(voter)).count())
        });
        reached.collect()
    }

    fn is_majority(&self, count: usize) -> bool {
        count > self.voters.len() / 2
    }

    /// Returns the reason that writes cannot commit, or `None` if a quorum remains despite the
    /// faults.
    fn reason(&self, member_list: &MemberList) -> Option<StallReason> {
        if self.faults.is_empty() || self.is_majority(self.working_voters()) {
            return None;
        }

        // To an isolated member all peers look unreachable, even though they may be serving.
        let mut visible = self.voters.clone();
        for fault in &self.faults {
            if matches!(fault.kind, CauseKind::Unreachable { .. }) {
                visible.retain(|voter| !is_fault_of(fault, *voter));
            }
        }
        let invisible_count = self.voters.len() - visible.len();
        if !visible.is_empty() && self.is_majority(invisible_count) {
            return Some(StallReason::NoVisibleMajority(visible));
        }

        // A member with a slow disk still acknowledges every write, just late.
        let mut ignoring_slow_disks = self.clone();
        ignoring_slow_disks.faults.retain(|fault| !fault.kind.is_slowness());

        // A member with a full disk acknowledges writes for as long as its disk reserve lasts.
        let mut ignoring_full_disks = ignoring_slow_disks.clone();
        ignoring_full_disks.faults.retain(|fault| fault.kind != CauseKind::DiskFull);

        let titles = self.faults.iter().map(|fault| fault.title(member_list)).collect();
        if self.is_majority(ignoring_slow_disks.working_voters()) {
            Some(StallReason::SlowQuorum(titles))
        } else if self.is_majority(ignoring_full_disks.working_voters()) {
            Some(StallReason::FullQuorum(titles))
        } else {
            Some(StallReason::NoQuorum(titles))
        }
    }
}

/// Whether this is a fault of the member itself. Link faults list at least two members.
fn is_fault_of(fault: &Cause, member: usize) -> bool {
    fault.members == [member]
}
