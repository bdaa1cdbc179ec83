//! Decides whether another member would be a better leader. Performs no I/O.
//!
//! A transfer is *required* if the leader cannot do its job: its disk has blocked writes for two
//! election timeouts, or it cannot reach a quorum of working disks.
//!
//! A transfer is *optional* if the leader is merely degraded, by a slow fsync or a failed link.
//! Every new leader resets lease TTLs, so an optional transfer starts a cluster-wide cooldown in
//! which there is no other. It also never picks a member with a longer election timeout, which is
//! how operators keep a remote member from leading.
//!
//! In both cases the successor must not have the leader's problem, so a fault that affects all
//! members equally causes no transfer.

use detcd_proto::raftpb::{HealthReport, ReachedMember};
use detcd_raft::{NodeId, majority};
use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

/// A peer's disk counts as better only if it is this many times as fast. Similar disks differ by
/// less, even when one of them needs four fsyncs to start a new WAL segment.
pub(super) const FASTER_FACTOR: u32 = 5;
/// A transfer is required once the disk has blocked writes for this many election timeouts. By
/// then, etcd's followers would have replaced their leader too.
const BLOCKED_ELECTIONS: u32 = 2;
/// A voter is considered lost after this many election timeouts without a message from it.
const LOST_ELECTIONS: u32 = 3;
/// A link is considered stable after being up for this many election timeouts, so that a flapping
/// link does not trigger a transfer.
const STEADY_ELECTIONS: u32 = 6;

/// The leader's view of itself and the other voters.
pub(super) struct LeaderView {
    pub(super) leader: NodeId,
    pub(super) election_timeout: Duration,
    /// Whether the cluster has made an optional transfer recently.
    pub(super) is_cooling_down: bool,
    /// How long the leader's disk has been blocking writes.
    pub(super) disk_wait: Duration,
    /// Whether the followers have just committed an entry much faster without the leader.
    pub(super) is_log_overtaken: bool,
    pub(super) others: Vec<Voter>,
}

/// The leader's view of another voter.
pub(super) struct Voter {
    pub(super) id: NodeId,
    /// Whether the voter is connected and has all committed entries.
    pub(super) is_current: bool,
    pub(super) election_timeout: Duration,
    /// The time since its last message.
    pub(super) silence: Duration,
    /// `None` if it is silent.
    pub(super) health: Option<HealthReport>,
}

/// The reason for a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    DiskHangs,
    QuorumLost,
    LogStalled,
    VoterLost,
}

impl Reason {
    /// Whether the transfer is subject to the cooldown, and starts one.
    pub(super) fn is_optional(self) -> bool {
        matches!(self, Reason::LogStalled | Reason::VoterLost)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::LogStalled => "this member's WAL is stalled and its peers are faster",
            Reason::DiskHangs => "a hung disk on this member is blocking writes",
            Reason::QuorumLost => "this member cannot reach a quorum of working disks",
            Reason::VoterLost => {
                "this member has lost contact with a voter that the successor can reach"
            }
        })
    }
}

/// The voter that should take over, and why. `None` if the leader should stay.
pub(super) fn choose(leader_view: &LeaderView) -> Option<(NodeId, Reason)> {
    // Required transfers come first. Among the candidates, prefer the shortest election timeout,
    // and then the most reachable peers.
    for reason in [Reason::DiskHangs, Reason::QuorumLost, Reason::LogStalled, Reason::VoterLost] {
        let better = leader_view.others.iter().filter(|voter| leader_view.is_better(voter, reason));
        let best = better.max_by_key(|voter| {
            (Reverse(voter.election_timeout), leader_view.reached_by(voter).count())
        });
        if let Some(voter) = best {
            return Some((voter.id, reason));
        }
    }
    None
}

impl Voter {
    fn is_disk_hanging(&self) -> bool {
        self.health.as_ref().is_some_and(|health| health.is_disk_hanging)
    }
}

impl LeaderView {
    /// Whether `reason` applies to the leader, and would not apply to `voter`.
    fn is_better(&self, voter: &Voter, reason: Reason) -> bool {
        let Some(health) = &voter.health else { return false };
        if !voter.is_current || !health.can_lead {
            return false;
        }

        let has_longer_timeout = voter.election_timeout > self.election_timeout;
        if reason.is_optional() && (self.is_cooling_down || has_longer_timeout) {
            return false;
        }

        match reason {
            Reason::DiskHangs => {
                self.disk_wait >= BLOCKED_ELECTIONS * self.election_timeout
                    && self.has_faster_quorum(voter)
            }
            Reason::LogStalled => self.is_log_overtaken && self.has_faster_quorum(voter),
            Reason::QuorumLost => {
                !self.can_commit() && self.has_quorum(voter, |member| self.is_steady(member))
            }
            Reason::VoterLost => {
                // Better connectivity is not worth a leader with a slow disk.
                Duration::from_millis(health.disk_wait_ms) < self.election_timeout / 3
                    && self.reconnects_all(voter)
                    && !self.reaches_unverified_process(voter)
            }
        }
    }

    /// Whether `voter` belongs to a quorum of disks that are much faster than the leader's.
    fn has_faster_quorum(&self, voter: &Voter) -> bool {
        self.is_much_faster(voter.id)
            && self.has_quorum(voter, |member| self.is_much_faster(member.id))
    }

    /// Whether member `id` is a follower whose disk is at least `FASTER_FACTOR` times as fast as
    /// the leader's. Every follower qualifies if the followers have overtaken the leader's log.
    fn is_much_faster(&self, id: NodeId) -> bool {
        // Without a report from a member, rely on the successor, which has not seen its disk hang.
        let health = self.other(id).and_then(|other| other.health.as_ref());
        let wait = Duration::from_millis(health.map_or(0, |health| health.disk_wait_ms));
        id != self.leader && (self.is_log_overtaken || wait <= self.disk_wait / FASTER_FACTOR)
    }

    /// Whether `voter` has a stable link to every voter with a working disk that is known to be
    /// running, including one that the leader has lost.
    fn reconnects_all(&self, voter: &Voter) -> bool {
        let has_link = |id| self.reached_by(voter).any(|it| it.id == id && self.is_steady(it));
        let mut running = self.others.iter().flat_map(|other| self.reached_by(other));

        self.others.iter().any(|other| self.is_lost(other) && has_link(other.id))
            && self.working_followers().all(|other| other.id == voter.id || has_link(other.id))
            && running.all(|member| member.id == voter.id || has_link(member.id))
    }

    /// Whether `voter` reaches a lost voter whose process may have started since the leader's last
    /// contact. That process may run on an old data directory, and only this leader has the
    /// acknowledgments that would halt it.
    fn reaches_unverified_process(&self, voter: &Voter) -> bool {
        self.reached_by(voter).any(|link| {
            self.other(link.id).is_some_and(|other| {
                self.is_lost(other) && Duration::from_millis(link.connected_ms) < other.silence
            })
        })
    }

    /// Whether `voter` forms a quorum with those of its peers for which `counts` holds.
    fn has_quorum(&self, voter: &Voter, counts: impl Fn(&ReachedMember) -> bool) -> bool {
        let peer_count = self.reached_by(voter).filter(|member| counts(member)).count();
        peer_count + 1 >= majority(self.configuration_of(voter).len())
    }

    /// The other voters with working disks that `voter` receives messages from.
    fn reached_by<'a>(&'a self, voter: &'a Voter) -> impl Iterator<Item = &'a ReachedMember> {
        let voters = self.configuration_of(voter);
        let reached = voter.health.iter().flat_map(|health| &health.reached);
        reached.filter(move |member| {
            voters.contains(&member.id)
                && !self.other(member.id).is_some_and(Voter::is_disk_hanging)
        })
    }

    /// The voters whose votes `voter` would count. They may differ from the leader's, because a
    /// leader with a hung disk can commit a membership change but not apply it.
    fn configuration_of(&self, voter: &Voter) -> Vec<NodeId> {
        match &voter.health {
            Some(health) if !health.voters.is_empty() => health.voters.clone(),
            _ => self.others.iter().map(|other| other.id).chain([self.leader]).collect(),
        }
    }

    /// Whether the leader and its working followers form a quorum.
    fn can_commit(&self) -> bool {
        self.working_followers().count() + 1 >= majority(self.others.len() + 1)
    }

    /// The other voters with working disks that the leader still reaches.
    fn working_followers(&self) -> impl Iterator<Item = &Voter> {
        self.others.iter().filter(|voter| !self.is_lost(voter) && !voter.is_disk_hanging())
    }

    fn is_lost(&self, voter: &Voter) -> bool {
        voter.silence >= LOST_ELECTIONS * self.election_timeout
    }

    fn is_steady(&self, link: &ReachedMember) -> bool {
        Duration::from_millis(link.connected_ms) >= STEADY_ELECTIONS * self.election_timeout
    }

    fn other(&self, id: NodeId) -> Option<&Voter> {
        self.others.iter().find(|other| other.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A healthy cluster of members 1 to `count`, led by member 1.
    fn cluster(count: NodeId) -> LeaderView {
        let mut others = Vec::new();
        for id in 2..=count {
            let peers = (1..=count).filter(|peer| *peer != id);
            let reached = peers.map(|id| ReachedMember { id, connected_ms: 60_000 }).collect();
            others.push(Voter {
                id,
                is_current: true,
                election_timeout: Duration::from_secs(1),
                silence: Duration::ZERO,
                health: Some(HealthReport { can_lead: true, reached, ..HealthReport::default() }),
            });
        }

        let election_timeout = Duration::from_secs(1);
        LeaderView {
            leader: 1,
            election_timeout,
            is_log_overtaken: false,
            disk_wait: Duration::ZERO,
            is_cooling_down: false,
            others,
        }
    }

    impl LeaderView {
        fn voter(&mut self, id: NodeId) -> &mut Voter {
            self.others.iter_mut().find(|voter| voter.id == id).unwrap()
        }

        fn health(&mut self, id: NodeId) -> &mut HealthReport {
            self.voter(id).health.as_mut().unwrap()
        }

        fn partition_from_leader(&mut self, id: NodeId) {
            let voter = self.voter(id);
            voter.silence = LONG;
            voter.is_current = false;
            voter.health = None;
        }

        /// Removes a member from all reports, as a crash or a hung disk would.
        fn remove_from_reports(&mut self, id: NodeId) {
            for health in self.others.iter_mut().filter_map(|voter| voter.health.as_mut()) {
                health.reached.retain(|member| member.id != id);
            }
        }
    }

    #[test]
    fn longer_election_timeout_is_a_last_resort_for_required_transfers() {
        let mut view = cluster(3);
        assert_eq!(choose(&view), None);

        // A stalled log makes a transfer optional, so member 3 is never chosen.
        view.is_log_overtaken = true;
        view.voter(3).election_timeout = LONG;
        assert_eq!(choose(&view), Some((2, Reason::LogStalled)));

        view.health(2).can_lead = false;
        assert_eq!(choose(&view), None);

        // A hung disk makes it required, so member 3 is chosen if there is no alternative.
        view.disk_wait = LONG;
        assert_eq!(choose(&view), Some((3, Reason::DiskHangs)));

        view.health(2).can_lead = true;
        assert_eq!(choose(&view), Some((2, Reason::DiskHangs)));
    }

    #[test]
    fn transferee_needs_a_quorum_in_its_own_configuration() {
        let mut view = cluster(4);
        view.disk_wait = LONG;
        view.partition_from_leader(4);
        view.remove_from_reports(4);
        assert_eq!(choose(&view), None);

        // Member 2 has already applied the removal of member 4, so two votes are a quorum for it.
        view.health(2).voters = vec![1, 2, 3];
        assert_eq!(choose(&view), Some((2, Reason::DiskHangs)));
    }

    #[test]
    fn hung_leader_keeps_leadership_unless_peer_disks_are_much_faster() {
        let mut view = cluster(3);
        view.disk_wait = Duration::from_secs(5);
        // "Much faster" means a fifth of the leader's wait: at most 1,000 ms.
        view.health(2).disk_wait_ms = 1500;
        view.health(3).disk_wait_ms = 4000;
        assert_eq!(choose(&view), None);

        view.health(2).disk_wait_ms = 900;
        assert_eq!(choose(&view), None, "2 could not be elected without the vote of 3");

        view.health(3).disk_wait_ms = 900;
        assert_eq!(choose(&view), Some((3, Reason::DiskHangs)));
    }

    #[test]
    fn stalled_leader_stays_if_followers_cannot_reach_each_other() {
        let mut view = cluster(3);
        view.is_log_overtaken = true;
        view.disk_wait = LONG;
        view.remove_from_reports(2);
        view.remove_from_reports(3);
        assert_eq!(choose(&view), None);
    }

    #[test]
    fn fully_connected_member_takes_over_unless_its_disk_is_slow() {
        let mut view = cluster(3);
        view.partition_from_leader(3);
        assert_eq!(choose(&view), Some((2, Reason::VoterLost)));

        view.health(2).disk_wait_ms = 900;
        assert_eq!(choose(&view), None);
    }

    #[test]
    fn cooldown_allows_only_required_transfers() {
        let mut view = cluster(3);
        view.partition_from_leader(3);
        view.is_cooling_down = true;
        assert_eq!(choose(&view), None);

        view.is_log_overtaken = true;
        assert_eq!(choose(&view), None);

        view.disk_wait = LONG;
        assert_eq!(choose(&view), Some((2, Reason::DiskHangs)));
    }

    #[test]
    fn failed_link_causes_a_transfer_only_to_a_fully_connected_member() {
        let mut view = cluster(5);
        view.partition_from_leader(4);
        view.partition_from_leader(5);
        view.health(2).reached.retain(|member| member.id != 5);
        assert_eq!(choose(&view), Some((3, Reason::VoterLost)));

        view.health(3).disk_wait_ms = 900;
        assert_eq!(choose(&view), None, "2 cannot reach 5");
    }

    #[test]
    fn dead_or_recently_reconnected_voter_causes_no_transfer() {
        let mut view = cluster(3);
        view.partition_from_leader(3);
        view.remove_from_reports(3);
        assert_eq!(choose(&view), None);

        // Member 2 reaches member 3 again, but the link is stable only after six seconds.
        view.health(2).reached.push(ReachedMember { id: 3, connected_ms: 5000 });
        assert_eq!(choose(&view), None);
    }

    #[test]
    fn lost_voter_that_has_restarted_prevents_an_optional_transfer() {
        let mut view = cluster(5);
        view.partition_from_leader(4);
        view.partition_from_leader(5);
        assert_eq!(choose(&view), Some((3, Reason::VoterLost)));

        // The links of member 5 are now younger than its last message to the leader.
        view.voter(5).silence = 2 * LONG;
        assert_eq!(choose(&view), None);
    }

    #[test]
    fn leader_unable_to_commit_accepts_a_slow_transferee() {
        let mut view = cluster(5);
        view.partition_from_leader(4);
        view.partition_from_leader(5);
        view.health(2).disk_wait_ms = 900;
        view.health(3).can_lead = false;
        assert_eq!(choose(&view), None, "the leader can still commit with 2 and 3");

        // Without member 3 the leader has no quorum, so the transfer becomes required.
        view.health(3).is_disk_hanging = true;
        view.remove_from_reports(3);
        assert_eq!(choose(&view), Some((2, Reason::QuorumLost)));
    }
}
