//! Determines which operations all members support.
//!
//! To allow rolling upgrades, a new kind of operation is proposed only once every member supports
//! it. Feature versions are defined in `apply/operations.rs`.

use crate::context::Context;
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_proto::{Error, Result};
use detcd_raft::NodeId;
use futures::future::join_all;
use std::sync::Arc;

/// The feature versions of the cluster and of its members.
pub(crate) struct FeatureVersions {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) peers: Arc<Peers>,
}

impl FeatureVersions {
    /// Whether both this member and the replicated state have reached `feature_version`.
    pub(crate) fn is_in_use(&self, feature_version: u32) -> bool {
        let of_cluster = self.state.read().members.feature_version();
        feature_version <= of_cluster.min(self.context.settings.feature_version)
    }

    /// Checks that every member supports `feature_version`.
    ///
    /// # Errors
    /// Returns `NotCapable` if a member is too old or does not respond.
    pub(crate) async fn check_supported_by_all(&self, feature_version: u32) -> Result<()> {
        if self.context.settings.feature_version < feature_version {
            return Err(Error::NotCapable);
        }

        for (other, peer_version) in self.fetch_peer_versions().await {
            if peer_version.is_none_or(|peer_version| peer_version < feature_version) {
                let member = self.state.describe_member(other);
                tracing::warn!(
                    member,
                    peer_feature_version = ?peer_version,
                    feature_version,
                    "rejected request: a peer is too old to support it or is not responding. \
                     Upgrade or start that member"
                );
                return Err(Error::NotCapable);
            }
        }
        Ok(())
    }

    /// The highest feature version that every member supports, or 0 if any does not respond.
    pub(crate) async fn supported_by_all(&self) -> u32 {
        self.lowest_version(|_| false).await
    }

    /// The feature version at which a new cluster starts, or 0 if it can't be decided yet.
    ///
    /// A member that has never appeared does not lower it. If two of three members bootstrap again
    /// on empty disks, their cluster must have an origin that the third can tell from its own.
    /// After a restart, this member can't know whether the other had appeared before an upgrade.
    pub(crate) async fn of_new_cluster(&self) -> u32 {
        let is_first_start = self.context.settings.is_first_start;
        self.lowest_version(|peer| is_first_start && !self.peers.has_been_in_contact(peer)).await
    }

    /// The lowest feature version of all members. One that does not respond counts as 0, unless
    /// `may_be_absent`.
    async fn lowest_version(&self, may_be_absent: impl Fn(NodeId) -> bool) -> u32 {
        let own = self.context.settings.feature_version;
        let others = self.fetch_peer_versions().await.into_iter();
        others
            .map(|(peer, version)| version.unwrap_or(if may_be_absent(peer) { own } else { 0 }))
            .fold(own, u32::min)
    }

    /// Fetches each peer's feature version, with `None` for peers that do not respond.
    async fn fetch_peer_versions(&self) -> Vec<(NodeId, Option<u32>)> {
        let own_id = self.context.settings.member_id;
        let others: Vec<NodeId> = {
            let state = self.state.read();
            state.members.iter().map(|member| member.id).filter(|id| *id != own_id).collect()
        };
        let responses = join_all(others.iter().map(|other| self.fetch_version(*other))).await;
        others.into_iter().zip(responses).collect()
    }

    async fn fetch_version(&self, other: NodeId) -> Option<u32> {
        Some(self.peers.info(other).await?.ok()?.feature_version)
    }
}
