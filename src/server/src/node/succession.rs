//! Decides whether another member would be a better leader. Performs no I/O.
//!
//! A leader can be degraded in two ways: its disk is much slower than its peers', or it has lost
//! the link to a voter. Handling these separately could cause leader flapping, because the member
//! that reaches all others may be the one with the slow disk. [`choose`] therefore handles both
//! with a single order of preference:
//!
//! 1. a member that reaches a quorum of working disks,
//! 2. then one with a fast disk,
//! 3. then the one that reaches the most voters.
//!
//! Each transfer picks a leader that ranks higher in this order, so leadership converges. A fault
//! that affects all members equally causes no transfer.
//!
//! A disk that stalls intermittently appears healthy between stalls. A member that recently stepped
//! down because of its disk therefore takes over only from a leader that is hung or unable to
//! commit. Such a leader must always step down, so leadership keeps moving if each successive
//! leader's disk hangs.

use detcd_proto::raftpb::{HealthReport, ReachedMember};
use detcd_raft::{NodeId, majority};
use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

/// A peer's disk counts as better only if it is this many times as fast. Similar disks differ by
/// less, even when one of them needs four fsyncs to start a new WAL segment.
pub(super) const FASTER_FACTOR: u32 = 5;
/// A voter is considered lost after this many election timeouts without a message from it.
const LOST_ELECTIONS: u32 = 3;
/// A link is considered stable after being up for this many election timeouts, so that a flapping
/// link does not trigger a transfer.
const STEADY_ELECTIONS: u32 = 6;

/// The leader's view of itself and the other voters.
pub(super) struct Situation {
    pub(super) leader: NodeId,
    pub(super) election_timeout: Duration,
    /// Whether the leader's WAL is stalled while its followers commit much faster without it.
    pub(super) is_log_overtaken: bool,
    /// How long the leader's disk has been hung, if it is.
    pub(super) disk_hang: Option<Duration>,
    pub(super) others: Vec<Voter>,
}

/// The leader's view of another voter.
pub(super) struct Voter {
    pub(super) id: NodeId,
    /// Whether the voter has all committed entries, and so can take over quickly.
    pub(super) is_current: bool,
    pub(super) election_timeout_ms: u64,
    /// The time since its last message.
    pub(super) silence: Duration,
    /// How long it has been continuously connected, or `None` if it is silent or down.
    pub(super) connected_for: Option<Duration>,
    /// `None` if it is silent, or runs version 0.5.
    pub(super) health: Option<HealthReport>,
}

/// The reason for a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    LogStalled,
    DiskHangs,
    VoterLost,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::LogStalled => "this member's WAL is stalled and its peers are faster",
            Reason::DiskHangs => "a hung disk on this member is blocking writes",
            Reason::VoterLost => {
                "this member has lost contact with a voter that the successor can reach"
            }
        })
    }
}

/// The voter that should take over, and why. `None` if the leader should stay.
pub(super) fn choose(situation: &Situation) -> Option<(NodeId, Reason)> {
    for reason in [Reason::LogStalled, Reason::DiskHangs, Reason::VoterLost] {
        let better = situation.others.iter().filter(|voter| situation.is_better(voter, reason));

        // Operators give a member a long election timeout to keep it from leading.
        let best = better.max_by_key(|voter| {
            (situation.reached_by(voter).count(), Reverse(voter.election_timeout_ms))
        });
        if let Some(voter) = best {
            return Some((voter.id, reason));
        }
    }
    None
}

impl Situation {
    /// Whether `reason` applies to the leader, and would not apply to `voter`.
    fn is_better(&self, voter: &Voter, reason: Reason) -> bool {
        if !voter.is_current || voter.connected_for.is_none() {
            return false;
        }
        let Some(health) = &voter.health else {
            // For a member running 0.5, only its log progress is known.
            return reason == Reason::LogStalled && self.is_log_overtaken;
        };
        if !health.can_lead {
            return false;
        }

        match reason {
            Reason::LogStalled => {
                self.is_log_overtaken
                    && !health.has_stalled_as_leader
                    && self.has_quorum_without_leader(voter)
            }
            Reason::DiskHangs => self.disk_hang.is_some_and(|hang| {
                is_much_faster(health, hang) && self.has_faster_quorum(voter, hang)
            }),
            Reason::VoterLost => {
                // If the leader can't commit, any better-connected successor is an improvement.
                let can_commit = self.is_quorum(self.leader_reach_count());
                self.has_better_links(voter) && (!can_commit || self.would_stay(voter, health))
            }
        }
    }

    /// Whether `voter` would remain leader rather than transfer leadership again.
    fn would_stay(&self, voter: &Voter, health: &HealthReport) -> bool {
        let has_fast_disk = Duration::from_millis(health.disk_wait_ms) < self.election_timeout / 3;
        has_fast_disk && !health.has_stalled_as_leader && !self.is_outreached(voter)
    }

    /// Whether `voter` could win an election and commit without the leader's disk.
    fn has_quorum_without_leader(&self, voter: &Voter) -> bool {
        self.is_quorum(self.reached_by(voter).filter(|member| member.id != self.leader).count())
    }

    /// Whether `voter` reaches a quorum of disks much faster than the leader's, which has been hung
    /// for `hang`. If two disks stall together, the second is not reported as hung immediately.
    fn has_faster_quorum(&self, voter: &Voter, hang: Duration) -> bool {
        let faster = self.reached_by(voter).filter(|member| {
            let other = self.others.iter().find(|other| other.id == member.id);
            let health = other.and_then(|other| other.health.as_ref());
            // If the leader has no health report from a member, rely on `voter`, which can reach
            // that member and has not seen its disk hang.
            member.id != self.leader && health.is_none_or(|health| is_much_faster(health, hang))
        });
        self.is_quorum(faster.count())
    }

    /// Whether `voter` has stable links to more voters than the leader does, including one that the
    /// leader has lost.
    fn has_better_links(&self, voter: &Voter) -> bool {
        let steady_time = STEADY_ELECTIONS * self.election_timeout;
        let steady: Vec<NodeId> = self
            .reached_by(voter)
            .filter(|member| Duration::from_millis(member.connected_ms) >= steady_time)
            .map(|member| member.id)
            .collect();

        let is_steady_with_leader = voter.connected_for.is_some_and(|time| time >= steady_time);
        // Neither count includes the member itself, and `steady` includes the leader.
        let reaches_more = steady.len() > self.leader_reach_count();
        let reaches_lost_voter =
            self.others.iter().any(|other| self.is_lost(other) && steady.contains(&other.id));

        is_steady_with_leader && reaches_more && reaches_lost_voter
    }

    /// Whether another eligible voter reaches more voters than `voter`. Its disk may be slow now,
    /// but that can change with its next report.
    fn is_outreached(&self, voter: &Voter) -> bool {
        let reach_count = self.reached_by(voter).count();
        self.others.iter().any(|other| {
            let can_lead = other.health.as_ref().is_some_and(|health| health.can_lead);
            can_lead && self.reached_by(other).count() > reach_count
        })
    }

    /// The other voters with working disks that `voter` receives messages from.
    fn reached_by<'a>(&'a self, voter: &'a Voter) -> impl Iterator<Item = &'a ReachedMember> {
        let reached = voter.health.iter().flat_map(|health| &health.reached);
        reached.filter(|member| {
            member.id == self.leader || self.others.iter().any(|other| other.id == member.id)
        })
    }

    /// The number of other voters with working disks that the leader still reaches.
    fn leader_reach_count(&self) -> usize {
        let reached = self.others.iter().filter(|voter| !self.is_lost(voter));
        reached.filter(|voter| voter.health.as_ref().is_none_or(|it| !it.is_disk_hanging)).count()
    }

    fn is_lost(&self, voter: &Voter) -> bool {
        voter.silence >= LOST_ELECTIONS * self.election_timeout
    }

    /// Whether a voter and this many others form a quorum.
    fn is_quorum(&self, other_count: usize) -> bool {
        other_count + 1 >= majority(self.others.len() + 1)
    }
}

/// Whether the sender of `health` has a much faster disk than one that has hung for this long.
fn is_much_faster(health: &HealthReport, hang: Duration) -> bool {
    Duration::from_millis(health.disk_wait_ms) <= hang / FASTER_FACTOR
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A healthy cluster of members 1 to `count`, led by member 1.
    fn cluster(count: NodeId) -> Situation {
        let mut others = Vec::new();
        for id in 2..=count {
            let peers = (1..=count).filter(|peer| *peer != id);
            let reached = peers.map(|id| ReachedMember { id, connected_ms: 60_000 }).collect();
            others.push(Voter {
                id,
                is_current: true,
                election_timeout_ms: 1000,
                silence: Duration::ZERO,
                connected_for: Some(LONG),
                health: Some(HealthReport { can_lead: true, reached, ..HealthReport::default() }),
            });
        }

        let election_timeout = Duration::from_secs(1);
        Situation { leader: 1, election_timeout, is_log_overtaken: false, disk_hang: None, others }
    }

    impl Situation {
        fn voter(&mut self, id: NodeId) -> &mut Voter {
            self.others.iter_mut().find(|voter| voter.id == id).unwrap()
        }

        fn health(&mut self, id: NodeId) -> &mut HealthReport {
            self.voter(id).health.as_mut().unwrap()
        }

        fn cut_from_leader(&mut self, id: NodeId) {
            let voter = self.voter(id);
            voter.silence = LONG;
            voter.connected_for = None;
            voter.health = None;
        }

        /// Removes a member from all reports, as a crash or a hung disk would.
        fn forget(&mut self, id: NodeId) {
            for health in self.others.iter_mut().filter_map(|voter| voter.health.as_mut()) {
                health.reached.retain(|member| member.id != id);
            }
        }
    }

    #[test]
    fn stalled_leader_chooses_an_eligible_successor() {
        let mut situation = cluster(3);
        assert_eq!(choose(&situation), None);

        situation.is_log_overtaken = true;
        situation.voter(3).election_timeout_ms = 5000;
        assert_eq!(choose(&situation), Some((2, Reason::LogStalled)));

        situation.health(2).can_lead = false;
        assert_eq!(choose(&situation), Some((3, Reason::LogStalled)));

        situation.voter(3).is_current = false;
        assert_eq!(choose(&situation), None);
    }

    #[test]
    fn member_without_health_report_takes_over_only_on_a_wal_stall() {
        let mut situation = cluster(3);
        situation.cut_from_leader(3);
        situation.voter(2).health = None;
        situation.disk_hang = Some(LONG);
        assert_eq!(choose(&situation), None);

        situation.is_log_overtaken = true;
        assert_eq!(choose(&situation), Some((2, Reason::LogStalled)));
    }

    #[test]
    fn hung_leader_keeps_leadership_unless_peer_disks_are_much_faster() {
        let mut situation = cluster(3);
        situation.disk_hang = Some(Duration::from_secs(5));
        situation.health(2).disk_wait_ms = 1500;
        situation.health(3).disk_wait_ms = 4000;
        assert_eq!(choose(&situation), None);

        situation.health(2).disk_wait_ms = 900;
        assert_eq!(choose(&situation), None, "2 could not be elected without the vote of 3");

        situation.health(3).disk_wait_ms = 900;
        assert_eq!(choose(&situation), Some((3, Reason::DiskHangs)));
    }

    #[test]
    fn stalled_leader_stays_if_followers_cannot_reach_each_other() {
        let mut situation = cluster(3);
        situation.is_log_overtaken = true;
        situation.disk_hang = Some(LONG);
        situation.forget(2);
        situation.forget(3);
        assert_eq!(choose(&situation), None);
    }

    #[test]
    fn fully_connected_member_takes_over_unless_its_disk_is_slow() {
        let mut situation = cluster(3);
        situation.cut_from_leader(3);
        assert_eq!(choose(&situation), Some((2, Reason::VoterLost)));

        situation.health(2).disk_wait_ms = 900;
        assert_eq!(choose(&situation), None);
    }

    #[test]
    fn previously_stalled_member_replaces_only_a_hung_leader() {
        let mut situation = cluster(3);
        situation.cut_from_leader(3);
        situation.health(2).has_stalled_as_leader = true;
        assert_eq!(choose(&situation), None);

        situation.is_log_overtaken = true;
        assert_eq!(choose(&situation), None);

        situation.disk_hang = Some(LONG);
        assert_eq!(choose(&situation), Some((2, Reason::DiskHangs)));
    }

    #[test]
    fn the_second_best_member_takes_over_only_if_the_best_cannot_lead() {
        let mut situation = cluster(5);
        situation.cut_from_leader(4);
        situation.cut_from_leader(5);
        situation.health(2).reached.retain(|member| member.id != 5);
        assert_eq!(choose(&situation), Some((3, Reason::VoterLost)));

        situation.health(3).disk_wait_ms = 900;
        assert_eq!(choose(&situation), None, "2 would hand over to 3 once that is fast again");

        situation.health(3).can_lead = false;
        assert_eq!(choose(&situation), Some((2, Reason::VoterLost)));
    }

    #[test]
    fn dead_or_recently_reconnected_voter_causes_no_transfer() {
        let mut situation = cluster(3);
        situation.cut_from_leader(3);
        situation.forget(3);
        assert_eq!(choose(&situation), None);

        situation.health(2).reached.push(ReachedMember { id: 3, connected_ms: 5000 });
        assert_eq!(choose(&situation), None);
    }

    #[test]
    fn leader_unable_to_commit_accepts_a_slow_successor() {
        let mut situation = cluster(5);
        situation.cut_from_leader(4);
        situation.cut_from_leader(5);
        situation.health(2).disk_wait_ms = 900;
        situation.health(3).can_lead = false;
        assert_eq!(choose(&situation), None, "the leader can still commit with 2 and 3");

        situation.health(3).is_disk_hanging = true;
        situation.forget(3);
        assert_eq!(choose(&situation), Some((2, Reason::VoterLost)));
    }
}
