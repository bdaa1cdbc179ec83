//! Validates membership changes on the leader. Rejects changes that would leave the cluster without
//! a quorum, and the promotion of a learner that is far behind.
//!
//! The rules match etcd's (`server/etcdserver/server.go`, `strict-reconfig-check`), with two
//! differences:
//!
//! - To add a voter, etcd 3.5 requires every voter to be connected. Here the connected voters must
//!   form a quorum of the enlarged cluster (etcd issue 21669).
//! - etcd always allows removing a voter that is down. Here the connected voters must form a quorum
//!   of the remaining cluster.

use detcd_proto::raftpb::{ConfChange, ConfChangeKind};
use detcd_proto::{Error, Result};
use detcd_raft::NodeId;
use detcd_state::membership::Members;
use std::time::Duration;

/// Options for validating membership changes.
#[derive(Clone, Copy, Debug)]
pub struct MembershipOptions {
    /// Reject changes that would leave the cluster without a quorum (etcd's
    /// `--strict-reconfig-check`).
    pub strict: bool,
    /// The maximum number of learners in the cluster.
    pub max_learners: usize,
    /// How long a member must have been connected to count as healthy.
    pub healthy_after: Duration,
}

impl Default for MembershipOptions {
    fn default() -> MembershipOptions {
        // etcd requires five seconds, and scripts sleep exactly that long after a member is ready.
        // Four seconds leave them a margin.
        let healthy_after = Duration::from_secs(4);
        MembershipOptions { strict: true, max_learners: 1, healthy_after }
    }
}

/// The leader's view of a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    /// How long the peer has been connected, or `None` if it is disconnected.
    pub(crate) connected: Option<Duration>,
    /// The peer's last durable index, or `None` if it is not in the leader's configuration.
    pub(crate) matched: Option<u64>,
}

/// The member that checks a change.
#[derive(Clone, Copy)]
pub(crate) struct Leader {
    pub(crate) id: NodeId,
    /// The last entry of its log.
    pub(crate) last_index: u64,
}

/// Checks whether the leader may propose this change. A change that would fail when applied is
/// rejected here with the same error, and never enters the log.
pub(crate) fn check(
    change: &ConfChange,
    members: &Members,
    leader: Leader,
    options: MembershipOptions,
    health: impl Fn(NodeId) -> Health,
) -> Result<()> {
    let id = change.member.as_ref().map_or(0, |member| member.id);
    let cluster = Cluster { members, voters: members.voters(), leader, options, health: &health };

    // As in etcd, the rules about started and connected members come first.
    match change.kind() {
        ConfChangeKind::AddVoter if options.strict => cluster.check_add_voter()?,
        ConfChangeKind::AddLearner => cluster.check_add_learner()?,
        ConfChangeKind::Promote => cluster.check_promote(id)?,
        ConfChangeKind::Remove if options.strict && cluster.voters.contains(&id) => {
            cluster.check_remove_voter(id)?;
        }
        ConfChangeKind::AddVoter | ConfChangeKind::Remove | ConfChangeKind::Update => {}
    }
    members.validate(change, options.max_learners)
}

/// The cluster before the change, as the leader sees it.
struct Cluster<'a> {
    members: &'a Members,
    voters: Vec<NodeId>,
    leader: Leader,
    options: MembershipOptions,
    health: &'a dyn Fn(NodeId) -> Health,
}

impl Cluster<'_> {
    /// Rejects a new voter unless the started and healthy voters form a quorum of the enlarged
    /// cluster.
    fn check_add_voter(&self) -> Result<()> {
        if !self.members.may_add_voter() {
            return Err(Error::NotEnoughStartedMembers);
        }

        // The new member counts as down. A cluster of one must be allowed to grow anyway.
        let needed = if self.voters.len() == 1 { 1 } else { quorum(self.voters.len() + 1) };
        if self.healthy_voters() < needed {
            return Err(Error::UnhealthyCluster);
        }
        Ok(())
    }

    /// A learner does not change the quorum, so strict mode requires only a healthy current quorum.
    fn check_add_learner(&self) -> Result<()> {
        if self.options.strict && self.healthy_voters() < quorum(self.voters.len()) {
            return Err(Error::UnhealthyCluster);
        }
        Ok(())
    }

    /// Refuses to promote an unknown member or a lagging learner. In strict mode, the learner
    /// must also be connected, and enough voters must have started.
    fn check_promote(&self, id: NodeId) -> Result<()> {
        let matched = (self.health)(id).matched.unwrap_or(0);
        if self.members.get(id).is_none() {
            return Err(Error::MemberNotFound);
        }

        // As in etcd, a learner must have 90 % of the leader's log.
        let is_behind = u128::from(matched) * 10 < u128::from(self.leader.last_index) * 9;
        // Unlike etcd, do not trust the index of a learner that has since stopped. As the second
        // voter, it would cost the cluster its quorum.
        let is_down = self.options.strict && !self.is_connected(id);
        if self.members.learners().contains(&id) && (is_behind || is_down) {
            return Err(Error::LearnerNotReady);
        }
        if self.options.strict && !self.members.may_promote() {
            return Err(Error::NotEnoughStartedMembers);
        }
        Ok(())
    }

    /// Rejects a removal after which the started and connected voters would not form a quorum.
    fn check_remove_voter(&self, id: NodeId) -> Result<()> {
        if !self.members.may_remove(id) {
            return Err(Error::NotEnoughStartedMembers);
        }

        let remaining = if self.is_connected(id) {
            self.healthy_voters() - usize::from(self.is_healthy(id))
        } else {
            // This check is needed even if the member being removed is down. It could restart, help
            // commit its own removal, and leave the remaining voters without a quorum.
            self.voters.iter().filter(|voter| self.is_connected(**voter)).count()
        };
        if remaining < quorum(self.voters.len() - 1) {
            return Err(Error::UnhealthyCluster);
        }
        Ok(())
    }

    fn healthy_voters(&self) -> usize {
        self.voters.iter().filter(|voter| self.is_healthy(**voter)).count()
    }

    /// Whether `id` is the leader or has been connected for `healthy_after`. A disconnected peer
    /// has `None`, which compares less than any duration.
    fn is_healthy(&self, id: NodeId) -> bool {
        id == self.leader.id || (self.health)(id).connected >= Some(self.options.healthy_after)
    }

    fn is_connected(&self, id: NodeId) -> bool {
        id == self.leader.id || (self.health)(id).connected.is_some()
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::raftpb::{Member, MemberAttributes};

    const LEADER: Leader = Leader { id: 1, last_index: 100 };
    const HEALTHY: Health = Health { connected: Some(Duration::from_secs(9)), matched: Some(100) };
    const DOWN: Health = Health { connected: None, matched: Some(0) };

    /// Creates `count` started voters, with IDs starting at 1.
    fn started(count: u64) -> Members {
        let mut members = Members::default();
        for id in 1..=count {
            let url = format!("http://10.0.0.{id}:2380");
            let member = Member { id, peer_urls: vec![url], ..Default::default() };
            members.apply(&ConfChange { id: 0, nonce: 0, kind: 0, member: Some(member) });
            start(&mut members, id);
        }
        members
    }

    fn start(members: &mut Members, id: u64) {
        let name = format!("m{id}");
        members.set_attributes(&MemberAttributes { id, name, ..Default::default() });
    }

    fn change(kind: ConfChangeKind, id: u64) -> ConfChange {
        let member = Member { id, ..Default::default() };
        ConfChange { id: 0, nonce: 0, kind: kind.into(), member: Some(member) }
    }

    /// Checks a change to member `id` while the members in `down` are unreachable.
    fn check_with_down(
        kind: ConfChangeKind,
        id: u64,
        members: &Members,
        down: &[u64],
    ) -> Result<()> {
        let health = |id| if down.contains(&id) { DOWN } else { HEALTHY };
        check(&change(kind, id), members, LEADER, MembershipOptions::default(), health)
    }

    #[test]
    fn adding_a_voter_requires_a_quorum_without_it() {
        let add = ConfChangeKind::AddVoter;
        // The new voter counts as down, except that a cluster of one may always grow.
        assert_eq!(check_with_down(add, 9, &started(1), &[]), Ok(()));
        assert_eq!(check_with_down(add, 9, &started(3), &[]), Ok(()));
        assert_eq!(check_with_down(add, 9, &started(3), &[2]), Err(Error::UnhealthyCluster));
        assert_eq!(check_with_down(add, 9, &started(2), &[2]), Err(Error::UnhealthyCluster));
        // With four of five members up, adding a sixth is safe (etcd issue 21669).
        assert_eq!(check_with_down(add, 9, &started(5), &[2]), Ok(()));
        assert_eq!(check_with_down(add, 9, &started(5), &[2, 3]), Err(Error::UnhealthyCluster));
    }

    #[test]
    fn recently_connected_member_is_not_healthy_yet() {
        let reconnected = Health { connected: Some(Duration::from_secs(3)), matched: Some(100) };
        let add = change(ConfChangeKind::AddVoter, 9);
        let check_with = |options| check(&add, &started(2), LEADER, options, |_| reconnected);
        assert_eq!(check_with(MembershipOptions::default()), Err(Error::UnhealthyCluster));
        let loose = MembershipOptions { strict: false, ..MembershipOptions::default() };
        assert_eq!(check_with(loose), Ok(()));
    }

    #[test]
    fn adding_a_learner_requires_a_quorum_and_respects_the_limit() {
        let add = ConfChangeKind::AddLearner;
        let mut members = started(3);
        assert_eq!(check_with_down(add, 9, &members, &[2]), Ok(()));
        assert_eq!(check_with_down(add, 9, &members, &[2, 3]), Err(Error::UnhealthyCluster));
        members.apply(&change(add, 8));
        assert_eq!(check_with_down(add, 9, &members, &[]), Err(Error::TooManyLearners));
    }

    #[test]
    fn learner_with_duplicate_peer_url_is_rejected() {
        let learner = |id| {
            let member = Member { id, peer_urls: vec!["http://x:1".into()], ..Default::default() };
            ConfChange {
                id: 0,
                nonce: 0,
                kind: ConfChangeKind::AddLearner.into(),
                member: Some(member),
            }
        };
        let mut members = started(3);
        members.apply(&learner(8));

        let again = check(&learner(9), &members, LEADER, MembershipOptions::default(), |_| HEALTHY);
        assert_eq!(again, Err(Error::PeerUrlExists));
    }

    #[test]
    fn learner_promotion_requires_90_percent_of_the_log() {
        let promote = ConfChangeKind::Promote;
        let mut members = started(3);
        members.apply(&change(ConfChangeKind::AddLearner, 9));
        let at = |matched, members: &Members| {
            let health = |_| Health { connected: Some(Duration::ZERO), matched };
            check(&change(promote, 9), members, LEADER, MembershipOptions::default(), health)
        };

        assert_eq!(at(None, &members), Err(Error::LearnerNotReady));
        assert_eq!(at(Some(89), &members), Err(Error::LearnerNotReady));
        assert_eq!(at(Some(90), &members), Ok(()));

        // Member 7 does not exist, and member 2 is already a voter.
        assert_eq!(check_with_down(promote, 7, &members, &[]), Err(Error::MemberNotFound));
        assert_eq!(check_with_down(promote, 2, &members, &[]), Err(Error::MemberNotLearner));
    }

    #[test]
    fn learner_that_is_down_is_not_promoted() {
        let mut members = started(1);
        members.apply(&change(ConfChangeKind::AddLearner, 9));

        let promote = change(ConfChangeKind::Promote, 9);
        let health = |_| Health { connected: None, matched: Some(LEADER.last_index) };
        let checked = check(&promote, &members, LEADER, MembershipOptions::default(), health);
        assert_eq!(checked, Err(Error::LearnerNotReady));
    }

    #[test]
    fn change_to_unknown_member_is_rejected() {
        for id in [0, 7, u64::MAX] {
            for kind in [ConfChangeKind::Remove, ConfChangeKind::Promote] {
                let rejected = Err(Error::MemberNotFound);
                assert_eq!(check_with_down(kind, id, &started(1), &[]), rejected, "{kind:?} {id}");
                assert_eq!(check_with_down(kind, id, &started(3), &[]), rejected, "{kind:?} {id}");
            }
        }

        let add = check_with_down(ConfChangeKind::AddVoter, 0, &started(3), &[]);
        assert_eq!(add, Err(Error::MemberNotFound));
    }

    #[test]
    fn the_only_voter_is_not_removed_even_without_the_strict_check() {
        let options = MembershipOptions { strict: false, ..MembershipOptions::default() };
        let removal = change(ConfChangeKind::Remove, 1);
        let remove_from = |members: &Members| check(&removal, members, LEADER, options, |_| DOWN);

        let mut members = started(1);
        assert_eq!(remove_from(&members), Err(Error::NotEnoughStartedMembers));

        members.apply(&change(ConfChangeKind::AddLearner, 9));
        assert_eq!(remove_from(&members), Err(Error::NotEnoughStartedMembers));

        assert_eq!(remove_from(&started(2)), Ok(()));
    }

    #[test]
    fn removing_a_voter_requires_a_remaining_quorum() {
        let remove = ConfChangeKind::Remove;
        assert_eq!(
            check_with_down(remove, 1, &started(1), &[]),
            Err(Error::NotEnoughStartedMembers)
        );
        assert_eq!(check_with_down(remove, 2, &started(3), &[]), Ok(()));
        assert_eq!(
            check_with_down(remove, 2, &started(3), &[2]),
            Ok(()),
            "member 2 is already down"
        );
        assert_eq!(check_with_down(remove, 2, &started(3), &[2, 3]), Err(Error::UnhealthyCluster));
        assert_eq!(check_with_down(remove, 1, &started(3), &[2]), Err(Error::UnhealthyCluster));
        assert_eq!(check_with_down(remove, 1, &started(5), &[2]), Ok(()));

        // Voter 9 was added but never started. It can be removed, but a started voter can't.
        let mut members = started(2);
        members.apply(&change(ConfChangeKind::AddVoter, 9));
        assert_eq!(check_with_down(remove, 9, &members, &[9]), Ok(()));
        assert_eq!(check_with_down(remove, 1, &members, &[9]), Err(Error::NotEnoughStartedMembers));
    }
}
