//! The cluster version, which is the lowest version of all members.
//!
//! Members poll each other's versions (`prober`), and the leader proposes the resulting cluster
//! version (etcd, `etcdserver/version/monitor.go`).
//!
//! In addition to the etcd version, the cluster has a feature version, which determines the detcd
//! operations and formats that all members can read. A new cluster starts at its members' feature
//! version (`FeatureVersions::of_new_cluster`). After an upgrade it is raised automatically,
//! following a delay during which members can still be rolled back. Every member counts that delay
//! down, and a restarted member resumes from its peers' count, so neither leader changes nor
//! rolling restarts prolong it.

use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Lifecycle, MemberState};
use crate::service::{Caller, Proposer, Version};
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_proto::ETCD_VERSION;
use detcd_proto::raftpb::ClusterVersion;
use detcd_raft::NodeId;
use detcd_state::apply::request::Op;
use std::sync::Arc;
use std::time::Duration;

/// How often a member checks whether a version must change.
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

/// The cluster's progress toward this member's feature version.
enum Upgrade {
    /// A member supports only an older version.
    Incomplete,
    /// A member has not reported its version.
    Unknown,
    /// All members support the version, but can still be rolled back.
    Complete,
    /// The cluster uses the version.
    InUse,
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
    /// Updates the cluster version and feature version. The leader raises the feature version once
    /// all members have been upgraded for `rollback_time`. Runs until the server stops.
    pub(crate) async fn run(self, rollback_time: Duration) {
        let is_first_start = self.context.settings.is_initial_member && self.is_first_start();
        let mut has_seen_old_member = false;
        while self.lifecycle.stop_reason().is_none() {
            self.context.clock.sleep(INTERVAL).await;
            if is_first_start {
                self.set_initial_feature_version().await;
            }

            match self.upgrade() {
                Upgrade::Complete if self.peers.rollback_remaining().is_none() => {
                    // A peer that missed a rollback may still be counting from the upgrade before.
                    let resumed = if has_seen_old_member { None } else { self.peer_count().await };
                    let deadline = self.context.clock.now() + resumed.unwrap_or(rollback_time);
                    self.peers.rollback_deadline.set(Some(deadline));
                }
                // A member that was just added must not restart the countdown.
                Upgrade::Complete | Upgrade::Unknown => {}
                Upgrade::Incomplete => {
                    has_seen_old_member = true;
                    self.peers.rollback_deadline.set(None);
                }
                Upgrade::InUse => self.peers.rollback_deadline.set(None),
            }

            if !self.status.view().is_leader {
                continue;
            }
            if self.peers.rollback_remaining() == Some(Duration::ZERO) {
                self.raise_feature_version(self.context.settings.feature_version).await;
            }
            self.update_cluster_version().await;
        }
    }

    /// Whether this member has never published its name. Call this only at startup.
    fn is_first_start(&self) -> bool {
        let state = self.state.read();
        state.members.get(self.context.settings.member_id).is_none_or(|me| me.name.is_empty())
    }

    /// Sets the feature version of a new cluster in which a member had stopped at the first
    /// election, when `publish` would have set it. Only an initial member that is running for the
    /// first time may do so, because any other may follow an upgrade that can still be rolled back.
    async fn set_initial_feature_version(&self) {
        // A joining member may not have applied the feature version yet.
        let is_caught_up = self.lifecycle.member_state() == MemberState::Serving;
        if is_caught_up && !self.state.read().members.has_feature_version() {
            let supported = self.proposer.feature_versions.supported_by_all().await;
            self.raise_feature_version(supported).await;
        }
    }

    async fn raise_feature_version(&self, feature_version: u32) {
        // On failure, the next periodic check retries the proposal.
        if self.proposer.await_feature_version(feature_version).await.is_ok() {
            self.peers.rollback_deadline.set(None);
        }
    }

    /// The longest time left to roll back that a peer reports.
    async fn peer_count(&self) -> Option<Duration> {
        let infos = self.peers.refresh_infos(self.context.settings.election_timeout).await;
        infos.iter().filter_map(|info| info.rollback_remaining_ms).max().map(Duration::from_millis)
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
        let version = ClusterVersion { version: format!("{wanted}.0"), ..Default::default() };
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

    /// Compares this member's feature version with the cluster's, and with those that the peers
    /// last reported.
    fn upgrade(&self) -> Upgrade {
        let state = self.state.read();
        let own_version = self.context.settings.feature_version;
        if state.members.feature_version() >= own_version {
            return Upgrade::InUse;
        }

        let mut upgrade = Upgrade::Complete;
        for member in state.members.iter() {
            match self.peers.last_info(member.id) {
                Some(info) if info.feature_version < own_version => return Upgrade::Incomplete,
                None if member.id != self.context.settings.member_id => upgrade = Upgrade::Unknown,
                Some(_) | None => {}
            }
        }
        upgrade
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
