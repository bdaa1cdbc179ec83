//! Decides which membership changes a leader proposes. It refuses changes that would leave the
//! cluster without a quorum, and the promotion of a learner that is far behind.
//!
//! The rules are those of etcd (`server/etcdserver/server.go`, `strict-reconfig-check`). Two
//! differ. To add a voter, etcd 3.5 wants every voter connected; here the connected ones must be a
//! quorum of the enlarged cluster (etcd issue 21669). And etcd always removes a voter that is down;
//! here the connected ones must be a quorum of the rest.

use detcd_proto::raftpb::{ConfChange, ConfChangeKind};
use detcd_proto::{Error, Result};
use detcd_raft::NodeId;
use detcd_state::membership::Members;
use std::time::Duration;

/// The settings for the checks of membership changes.
#[derive(Clone, Copy, Debug)]
pub struct MembershipOptions {
    /// Refuse changes that would leave the cluster without a quorum (etcd's
    /// `--strict-reconfig-check`).
    pub strict: bool,
    /// The most learners in the cluster.
    pub max_learners: usize,
    /// How long a member must have been connected to count as healthy.
    pub healthy_after: Duration,
}

impl Default for MembershipOptions {
    fn default() -> MembershipOptions {
        // etcd has five seconds, and scripts sleep for just that long after a member is ready.
        let healthy_after = Duration::from_secs(4);
        MembershipOptions { strict: true, max_learners: 1, healthy_after }
    }
}

/// The state of another member, as the leader knows it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Health {
    /// How long it has been connected; `None` if it is not.
    pub(crate) connected: Option<Duration>,
    /// The last entry that is durable on it; `None` if it is not in the leader's configuration.
    pub(crate) matched: Option<u64>,
}

/// Checks whether the leader, whose log ends at `last_index`, may propose this change. A change
/// that would be refused when it is applied is refused here with the same error, and does not get
/// into the log.
pub(crate) fn check(
    change: &ConfChange,
    members: &Members,
    (me, last_index): (NodeId, u64),
    options: MembershipOptions,
    health: impl Fn(NodeId) -> Health,
) -> Result<()> {
    check_quorum(change, members, (me, last_index), options, health)?;
    members.validate(change, usize::MAX)
}

/// The rules that depend on which members are started and connected. etcd checks them first.
fn check_quorum(
    change: &ConfChange,
    members: &Members,
    (me, last_index): (NodeId, u64),
    options: MembershipOptions,
    health: impl Fn(NodeId) -> Health,
) -> Result<()> {
    let id = change.member.as_ref().map_or(0, |member| member.id);
    let voters = members.voters();
    let is_healthy = |id: NodeId| id == me || health(id).connected >= Some(options.healthy_after);
    let healthy = || voters.iter().filter(|voter| is_healthy(**voter)).count();
    match change.kind() {
        ConfChangeKind::AddVoter if options.strict => {
            if !members.may_add_voter() {
                return Err(Error::NotEnoughStartedMembers);
            }
            // The new member counts as down. A single member must be allowed to grow anyway.
            let wanted = if voters.len() == 1 { 1 } else { quorum(voters.len() + 1) };
            if healthy() < wanted { Err(Error::UnhealthyCluster) } else { Ok(()) }
        }
        ConfChangeKind::AddLearner => {
            if options.strict && healthy() < quorum(voters.len()) {
                return Err(Error::UnhealthyCluster);
            }
            let full = members.learners().len() >= options.max_learners;
            if full { Err(Error::TooManyLearners) } else { Ok(()) }
        }
        ConfChangeKind::Promote => {
            let matched = health(id).matched;
            if members.get(id).is_none() {
                return Err(Error::MemberNotFound);
            }
            // Nine tenths of the leader's log, as in etcd.
            if members.learners().contains(&id)
                && u128::from(matched.unwrap_or(0)) * 10 < u128::from(last_index) * 9
            {
                return Err(Error::LearnerNotReady);
            }
            let safe = !options.strict || members.may_promote();
            if safe { Ok(()) } else { Err(Error::NotEnoughStartedMembers) }
        }
        ConfChangeKind::Remove if options.strict && voters.contains(&id) => {
            if !members.may_remove(id) {
                return Err(Error::NotEnoughStartedMembers);
            }
            // A member that is down does not belong to the working quorum, if there is one. If not,
            // it may come back and commit its removal, and leave the others without a quorum.
            let is_connected = |id: NodeId| id == me || health(id).connected.is_some();
            let left = match is_connected(id) {
                true => healthy() - usize::from(is_healthy(id)),
                false => voters.iter().filter(|voter| is_connected(**voter)).count(),
            };
            if left >= quorum(voters.len() - 1) { Ok(()) } else { Err(Error::UnhealthyCluster) }
        }
        ConfChangeKind::AddVoter | ConfChangeKind::Remove | ConfChangeKind::Update => Ok(()),
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::raftpb::{Member, MemberAttributes};

    const LONG: Health = Health { connected: Some(Duration::from_secs(9)), matched: Some(100) };
    const DOWN: Health = Health { connected: None, matched: Some(0) };

    /// Members with ids from 1 on, which are all voters and all started.
    fn started(count: u64) -> Members {
        let mut members = Members::default();
        for id in 1..=count {
            let url = format!("http://10.0.0.{id}:2380");
            let member = Member { id, peer_urls: vec![url], ..Default::default() };
            members.apply(&ConfChange { id: 0, kind: 0, member: Some(member) });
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
        ConfChange { id: 0, kind: kind.into(), member: Some(member) }
    }

    fn asked(kind: ConfChangeKind, id: u64, members: &Members, down: &[u64]) -> Result<()> {
        let health = |id| if down.contains(&id) { DOWN } else { LONG };
        check(&change(kind, id), members, (1, 100), MembershipOptions::default(), health)
    }

    #[test]
    fn a_voter_is_added_only_where_a_quorum_remains_without_it() {
        let add = ConfChangeKind::AddVoter;
        assert_eq!(asked(add, 9, &started(1), &[]), Ok(()));
        assert_eq!(asked(add, 9, &started(3), &[]), Ok(()));
        assert_eq!(asked(add, 9, &started(3), &[2]), Err(Error::UnhealthyCluster));
        assert_eq!(asked(add, 9, &started(2), &[2]), Err(Error::UnhealthyCluster));
        // While four of five members work, adding a sixth is safe (etcd issue 21669).
        assert_eq!(asked(add, 9, &started(5), &[2]), Ok(()));
        assert_eq!(asked(add, 9, &started(5), &[2, 3]), Err(Error::UnhealthyCluster));
    }

    #[test]
    fn who_was_connected_a_moment_ago_is_not_healthy_yet() {
        let fresh = Health { connected: Some(Duration::from_secs(3)), matched: Some(100) };
        let add = change(ConfChangeKind::AddVoter, 9);
        let ask = |options| check(&add, &started(2), (1, 100), options, |_| fresh);
        assert_eq!(ask(MembershipOptions::default()), Err(Error::UnhealthyCluster));
        let loose = MembershipOptions { strict: false, ..MembershipOptions::default() };
        assert_eq!(ask(loose), Ok(()));
    }

    #[test]
    fn a_learner_needs_no_more_than_a_quorum_and_room() {
        let add = ConfChangeKind::AddLearner;
        let mut members = started(3);
        assert_eq!(asked(add, 9, &members, &[2]), Ok(()));
        assert_eq!(asked(add, 9, &members, &[2, 3]), Err(Error::UnhealthyCluster));
        members.apply(&change(add, 8));
        assert_eq!(asked(add, 9, &members, &[]), Err(Error::TooManyLearners));
    }

    #[test]
    fn a_learner_is_promoted_once_it_has_nine_tenths_of_the_log() {
        let promote = ConfChangeKind::Promote;
        let mut members = started(3);
        members.apply(&change(ConfChangeKind::AddLearner, 9));
        let at = |matched, members: &Members| {
            let health = |_| Health { connected: None, matched };
            check(&change(promote, 9), members, (1, 100), MembershipOptions::default(), health)
        };
        assert_eq!(at(None, &members), Err(Error::LearnerNotReady));
        assert_eq!(at(Some(89), &members), Err(Error::LearnerNotReady));
        assert_eq!(at(Some(90), &members), Ok(()));
        assert_eq!(asked(promote, 7, &members, &[]), Err(Error::MemberNotFound));
        assert_eq!(asked(promote, 2, &members, &[]), Err(Error::MemberNotLearner));
    }

    #[test]
    fn a_change_of_an_unknown_member_is_not_proposed() {
        for id in [0, 7, u64::MAX] {
            for kind in [ConfChangeKind::Remove, ConfChangeKind::Promote] {
                let refused = Err(Error::MemberNotFound);
                assert_eq!(asked(kind, id, &started(1), &[]), refused, "{kind:?} {id}");
                assert_eq!(asked(kind, id, &started(3), &[]), refused, "{kind:?} {id}");
            }
        }
        let add = asked(ConfChangeKind::AddVoter, 0, &started(3), &[]);
        assert_eq!(add, Err(Error::MemberNotFound));
    }

    #[test]
    fn a_voter_is_removed_only_where_a_quorum_remains() {
        let remove = ConfChangeKind::Remove;
        assert_eq!(asked(remove, 1, &started(1), &[]), Err(Error::NotEnoughStartedMembers));
        assert_eq!(asked(remove, 2, &started(3), &[]), Ok(()));
        assert_eq!(asked(remove, 2, &started(3), &[2]), Ok(()), "it is down already");
        assert_eq!(asked(remove, 2, &started(3), &[2, 3]), Err(Error::UnhealthyCluster));
        assert_eq!(asked(remove, 1, &started(3), &[2]), Err(Error::UnhealthyCluster));
        assert_eq!(asked(remove, 1, &started(5), &[2]), Ok(()));
        let mut members = started(2);
        members.apply(&change(ConfChangeKind::AddVoter, 9));
        assert_eq!(asked(remove, 9, &members, &[9]), Ok(()));
        assert_eq!(asked(remove, 1, &members, &[9]), Err(Error::NotEnoughStartedMembers));
    }
}
