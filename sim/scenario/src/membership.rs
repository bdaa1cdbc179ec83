//! Membership changes and leadership transfer.

use crate::client::{Client, Error};
use crate::cluster::{Cluster, Member};
use detcd_proto::etcdserverpb as pb;
use sim_check::history::calls::Rpc;
use sim_cluster::network::addresses::peer_url;

/// # Membership
///
/// As in etcd, a change can be rejected until the members have been connected for a while, so
/// call [`Cluster::heal`] between two changes.
impl Client {
    /// Adds a [spare member](crate::Scenario::spare_members) as a voter. Its process starts once
    /// the change is committed, unless the script has [crashed](Cluster::crash) it beforehand.
    #[track_caller]
    pub fn add_member(&self, member: Member) -> impl Future<Output = Result<(), Error>> {
        self.add(member, /* is_learner */ false)
    }

    /// Like [`add_member`](Self::add_member), but adds a learner.
    #[track_caller]
    pub fn add_learner(&self, member: Member) -> impl Future<Output = Result<(), Error>> {
        self.add(member, /* is_learner */ true)
    }

    /// Promotes a learner to a voter. This fails until the learner has caught up.
    #[track_caller]
    pub fn promote(&self, member: Member) -> impl Future<Output = Result<(), Error>> {
        self.change(pb::MemberPromoteRequest { id: self.cluster.id(member) })
    }

    /// Removes a member, whose process then exits. Its number cannot be reused.
    #[track_caller]
    pub fn remove_member(&self, member: Member) -> impl Future<Output = Result<(), Error>> {
        self.change(pb::MemberRemoveRequest { id: self.cluster.id(member) })
    }

    #[track_caller]
    fn add(&self, member: Member, is_learner: bool) -> impl Future<Output = Result<(), Error>> {
        self.cluster.check_member(member);
        let is_removed = self.cluster.sim.event_log().view().is_removed(member);
        assert!(!is_removed, "m{member} was removed; add one of the `spare_members` instead");

        let request = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(member)], is_learner };
        self.change(request)
    }

    /// An `async fn` cannot track its caller, so the methods above check their arguments before
    /// they return this future.
    async fn change(&self, request: impl Rpc) -> Result<(), Error> {
        self.call(request).await.map(drop)
    }
}

/// # Leadership
impl Cluster {
    /// Asks the current leader to transfer leadership to `member`, like `etcdctl move-leader`.
    ///
    /// # Errors
    /// If the leader rejects the request, or the transfer times out.
    #[track_caller]
    pub fn move_leader(&self, member: Member) -> impl Future<Output = Result<(), Error>> {
        let request = pb::MoveLeaderRequest { target_id: self.id(member) };
        let leader = self.leader();
        async move { self.client(leader.await).call(request).await.map(drop) }
    }
}
