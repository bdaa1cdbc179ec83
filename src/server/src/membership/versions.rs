//! The cluster version, which is the lowest version of all members.
//!
//! Members poll each other's versions (`prober`), and the leader proposes the resulting cluster
//! version (etcd, `etcdserver/version/monitor.go`).
//!
//! In addition to the etcd version, the cluster has a feature version, which determines the detcd
//! operations and formats that all members can read. A new cluster starts at its members' feature
//! version (`publish`). After an upgrade it is raised automatically, following a delay during which
//! members can still be rolled back.

use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::service::{Caller, Proposer, Version};
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_proto::ETCD_VERSION;
use detcd_proto::raftpb::ClusterVersion;
use detcd_raft::NodeId;
use detcd_state::apply::request::Op;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader checks whether the cluster version must change.
const INTERVAL: Duration = Duration::from_secs(4);

/// The cluster version that should be set: the target of a downgrade, or else the lowest version of
/// the members once all are known.
fn target_cluster_version(
    current: Version,
    target: Option<Version>,
    versions: &[Option<Version>],
) -> Version {
    if let Some(target) = target {
        return target.min(current);
    }
    if versions.contains(&None) {
        return current;
    }
    let lowest = versions.iter().flatten().copied().min().unwrap_or(current);
    lowest.max(current)
}

/// The task that raises the cluster version and the feature version.
pub(crate) struct VersionMonitor {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposer: Arc<Proposer>,
}

impl VersionMonitor {
    /// Updates the cluster version and feature version while this member is the leader. The feature
    /// version is raised once all members have been upgraded for `rollback_time`. Runs until the
    /// server stops.
    pub(crate) async fn run(self, rollback_time: Duration) {
        // When this leader first saw all members upgraded while the cluster was still at the old
        // feature version.
        let mut upgraded_since = None;
        while self.lifecycle.stop_reason().is_none() {
            self.context.clock.sleep(INTERVAL).await;
            if !self.status.view().is_leader {
                upgraded_since = None;
                continue;
            }

            let now = self.context.clock.now();
            if !self.is_upgraded() {
                upgraded_since = None;
            } else if upgraded_since.is_none() {
                upgraded_since = Some(now);
            }
            if upgraded_since.is_some_and(|since| now - since >= rollback_time) {
                // On failure, the next periodic check retries the proposal.
                let _again = self
                    .proposer
                    .await_feature_version(self.context.settings.feature_version)
                    .await;
            }

            self.update_cluster_version().await;
        }
    }

    /// Proposes a new cluster version, if the members' versions or a downgrade call for one.
    async fn update_cluster_version(&self) {
        let (current, wanted) = {
            let members = &self.state.read().members;
            let versions: Vec<_> =
                members.iter().map(|member| self.version_of(member.id)).collect();
            let target = members.downgrade_target().and_then(Version::parse);
            // If there is no cluster version yet, `publish` sets the first one.
            let Some(current) = Version::parse(members.cluster_version()) else { return };
            (current, target_cluster_version(current, target, &versions))
        };
        if wanted == current {
            return;
        }

        tracing::info!(from = %current, to = %wanted, "changing the cluster version");
        let version = ClusterVersion { version: format!("{wanted}.0"), feature_version: 0 };
        // On failure, the next periodic check retries the proposal.
        let _again = self.proposer.propose(&Caller::server(), Op::ClusterVersion(version)).await;
    }

    /// The etcd version that a member reports; `None` if it has not responded yet.
    fn version_of(&self, id: NodeId) -> Option<Version> {
        if id == self.context.settings.member_id {
            return Version::parse(ETCD_VERSION);
        }
        Version::parse(&self.peers.last_info(id)?.version)
    }

    /// Whether every member supports this member's feature version but the cluster does not use it
    /// yet.
    fn is_upgraded(&self) -> bool {
        let state = self.state.read();
        let own_version = self.context.settings.feature_version;
        if state.members.feature_version() >= own_version {
            return false;
        }

        let mut others =
            state.members.iter().filter(|member| member.id != self.context.settings.member_id);
        others.all(|member| {
            self.peers.last_info(member.id).is_some_and(|info| info.feature_version >= own_version)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    #[test]
    fn cluster_version_is_the_minimum_and_decreases_only_on_downgrade() {
        let old = version("3.5");
        let new = version("3.6");

        // The version rises once all members are known to be upgraded.
        assert_eq!(target_cluster_version(old, None, &[Some(new), Some(new)]), new);
        assert_eq!(target_cluster_version(old, None, &[Some(new), Some(old)]), old);
        assert_eq!(target_cluster_version(old, None, &[Some(new), None]), old);

        // An old member does not lower it, but a downgrade does.
        assert_eq!(target_cluster_version(new, None, &[Some(new), Some(old)]), new);
        let downgrade = Some(old);
        assert_eq!(target_cluster_version(new, downgrade, &[Some(new)]), old);
        assert_eq!(target_cluster_version(old, downgrade, &[Some(new)]), old);
    }
}
