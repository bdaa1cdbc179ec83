//! Stops a removed member once the cluster no longer needs it.

use crate::context::Context;
use crate::lifecycle::{Lifecycle, StopReason};
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_proto::raftpb::InfoResponse;
use detcd_raft::{NodeId, majority};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The last task of a removed member.
#[derive(Clone)]
pub(crate) struct RemovalShutdown {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
}

impl RemovalShutdown {
    /// Stops this member once the other members can continue without it.
    ///
    /// Until a quorum of the remaining voters has applied the removal, they may still need this
    /// member's vote. For example, if one of two voters removes itself while the other is down, the
    /// other could never become leader. (etcd stops after a second, and has this problem.) The
    /// removed member therefore keeps running, transfers leadership, and tells candidates what is
    /// committed.
    ///
    /// A member that was down during its removal learns of it from a peer and then does the same,
    /// because that peer may fail while the rest still need a vote.
    pub(crate) async fn run(self) {
        tracing::warn!(
            "the member has been permanently removed from the cluster: it stops once a quorum of \
             its peers has applied the removal; stop it manually only if they will not come back"
        );

        let own_id = self.context.settings.member_id;
        let mut others = BTreeSet::new();
        loop {
            self.context.clock.sleep(self.context.settings.election_timeout).await;
            others.extend(self.state.read().members.iter().map(|member| member.id));
            others.remove(&own_id);

            let requests = others.iter().map(|other| self.fetch_info(*other));
            let responses: Vec<InfoResponse> =
                futures::future::join_all(requests).await.into_iter().flatten().collect();
            if quorum_applied_removal(&responses, own_id) {
                return self.lifecycle.stop(StopReason::Removed);
            }

            // This member no longer receives entries, so only these responses reveal members that
            // have since joined or moved, and the quorum may need them.
            let have_applied = responses.iter().filter(|info| info.removed.contains(&own_id));
            if let Some(newest) = have_applied.max_by_key(|info| info.applied) {
                for member in &newest.members {
                    self.peers.set(member.id, &member.peer_urls);
                    others.insert(member.id);
                }
            }
        }
    }

    async fn fetch_info(&self, other: NodeId) -> Option<InfoResponse> {
        let response = self.peers.info(other).await?.ok()?;
        (response.cluster_id == self.context.settings.cluster_id).then_some(response)
    }
}

/// Whether a quorum of the voters has applied the removal of `own_id`. The list of voters comes
/// from the member that has applied the most entries.
pub fn quorum_applied_removal(responses: &[InfoResponse], own_id: NodeId) -> bool {
    let Some(newest) = responses.iter().max_by_key(|info| info.applied) else { return false };

    let mut voters = 0;
    let mut informed_voters = 0;
    for voter in newest.members.iter().filter(|member| !member.is_learner && member.id != own_id) {
        voters += 1;
        if responses.iter().any(|info| info.member_id == voter.id && info.removed.contains(&own_id))
        {
            informed_voters += 1;
        }
    }
    informed_voters >= majority(voters)
}
