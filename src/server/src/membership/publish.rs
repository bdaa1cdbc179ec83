//! Publishes this member's name and client URLs, and the initial cluster version. The member then
//! catches up with the leader and becomes ready for clients.

use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::lifecycle::{Change, Lifecycle};
use crate::metrics::CLUSTER_VERSION;
use crate::service::Proposer;
use crate::state::State;
use detcd_proto::raftpb::{ClusterVersion, MemberAttributes};
use detcd_state::apply::operations::REVISION_JUMPS;
use detcd_state::apply::request::Op;
use detcd_state::membership::has_run;
use detcd_state::mvcc::revision_at;
use std::sync::Arc;
use std::time::Duration;

/// The polling interval for the replicated state.
const POLL: Duration = Duration::from_millis(50);

/// The two tasks that make a member ready for clients.
#[derive(Clone)]
pub(crate) struct Publisher {
    pub(crate) context: Arc<Context>,
    pub(crate) client_urls: Vec<String>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
}

impl Publisher {
    /// Publishes this member's name and client URLs at startup, and again whenever its state is
    /// replaced by a peer's, which may lack them. Runs until the server stops.
    pub(crate) async fn run(self) {
        loop {
            self.publish_until_applied().await;
            self.context.clock.sleep(POLL).await;
            self.lifecycle.must_catch_up().await;
        }
    }

    /// Publishes the name and the client URLs until they are in the replicated state. If the
    /// cluster has no version yet, this also proposes one. Clients parse the version, so no client
    /// is served before it exists.
    async fn publish_until_applied(&self) {
        // The other members accept nothing from a removed member.
        while !self.is_published() && !self.state.is_removed() {
            if self.status.has_leader() && self.may_publish().await {
                // A proposal lost with its leader would delay clients for a whole request timeout.
                // Publishing is idempotent, so retry without waiting that long.
                tokio::select! {
                    biased;
                    () = self.publish() => {}
                    () = self.proposal_may_be_lost() => {}
                }
            }
            self.context.clock.sleep(POLL).await;
        }
    }

    /// Catches up before replacing published attributes. An outdated copy of the member cannot
    /// catch up, and must not direct clients to itself before it is detected. Neither must a member
    /// publish itself in another history without stamps, which could then no longer be told from
    /// its own (`Members::may_precede`).
    async fn may_publish(&self) -> bool {
        // The attributes may be in a committed entry that is not applied yet.
        self.status.wait_for_replay(&*self.context.clock).await;

        let me = self.context.settings.member_id;
        let has_run = self.state.read().members.get(me).is_some_and(has_run);
        !has_run || self.has_own_attributes() || self.consensus.linearizable_barrier().await.is_ok()
    }

    /// Returns when the term changes, or after two election timeouts.
    async fn proposal_may_be_lost(&self) {
        let term = self.status.view().term;
        let deadline = self.context.clock.now() + 2 * self.context.settings.election_timeout;
        while self.status.view().term == term && self.context.clock.now() < deadline {
            self.context.clock.sleep(POLL).await;
        }
    }

    /// Detects when this member has caught up, after startup and after each rebuild. Runs until the
    /// server stops.
    pub(crate) async fn catch_up(self) {
        let clock = &self.context.clock;
        // How long the last linearizable read took.
        let mut previous_took = Duration::MAX;
        loop {
            self.lifecycle.must_catch_up().await;
            let started_at = clock.now();
            if !self.is_published() || self.consensus.linearizable_barrier().await.is_err() {
                clock.sleep(POLL).await;
                continue;
            }

            // More entries are committed during a slow read, leaving this member behind again.
            // Repeat the read for as long as it keeps getting faster.
            let took = clock.now() - started_at;
            if took > self.context.settings.election_timeout && took < previous_took {
                previous_took = took;
            } else if self.is_published() {
                previous_took = Duration::MAX;
                self.lifecycle.change_state(Change::CaughtUp);
            }
        }
    }

    /// Whether the replicated state has a cluster version, and this member's current name and URLs.
    fn is_published(&self) -> bool {
        let has_version = !self.state.read().members.cluster_version().is_empty();
        has_version && self.has_own_attributes()
    }

    fn has_own_attributes(&self) -> bool {
        let state = self.state.read();
        let me = state.members.get(self.context.settings.member_id);
        me.is_some_and(|me| {
            me.name == self.context.settings.name && me.client_urls == self.client_urls
        })
    }

    /// The first version of a new cluster. In a restored one it also carries the revision jump, so
    /// that no client is served before the jump.
    async fn first_version(&self) -> ClusterVersion {
        let mut version = ClusterVersion {
            version: CLUSTER_VERSION.to_string(),
            feature_version: self.proposer.feature_versions.of_new_cluster().await,
            ..ClusterVersion::default()
        };
        if self.state.read().store.jumps().is_pending {
            version.feature_version = version.feature_version.max(REVISION_JUMPS);
            version.jump_revision = revision_at(self.context.clock.wall());
        }
        version
    }

    /// Makes one attempt to propose what is missing: the cluster version, and this member's name
    /// and URLs.
    async fn publish(&self) {
        let lacks_version = self.state.read().members.cluster_version().is_empty();
        if lacks_version && self.status.view().is_leader {
            let version = self.first_version().await;
            // If this fails, the caller's loop tries again.
            let _again = self.proposer.propose_own(Op::ClusterVersion(version)).await;
        }

        if self.has_own_attributes() {
            return;
        }
        let attributes = MemberAttributes {
            id: self.context.settings.member_id,
            name: self.context.settings.name.clone(),
            client_urls: self.client_urls.clone(),
        };
        let _again = self.proposer.propose_own(Op::MemberAttributes(attributes)).await;
    }
}
