//! The cluster version, which is the lowest version of all members.
//!
//! The members ask each other for their versions (`prober`). The leader proposes the cluster
//! version that follows (etcd, `etcdserver/version/monitor.go`).
//!
//! etcd's versions are one thing, and the feature versions of detcd another: they say what all
//! members can read. A new cluster begins with the feature version of its members (`publish`).
//! After an upgrade the feature version rises by itself, but late: until then, members can go back
//! to their earlier version.

use crate::member::{Lifecycle, RaftStatus, Settings, State};
use crate::service::{Caller, Proposer, Version};
use crate::transport::streams::Peers;
use detcd_env::Clock;
use detcd_proto::ETCD_VERSION;
use detcd_proto::raftpb::{ClusterVersion, InfoResponse};
use detcd_state::apply::request::Op;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader checks whether the cluster version must change.
const INTERVAL: Duration = Duration::from_secs(4);

/// The cluster version that should be set: the target of a downgrade, or else the lowest version of
/// the members once all are known.
fn wanted(current: Version, target: Option<Version>, versions: &[Option<Version>]) -> Version {
    if let Some(target) = target {
        return target.min(current);
    }
    let known: Option<Vec<Version>> = versions.iter().copied().collect();
    known.and_then(|known| known.into_iter().min()).unwrap_or(current).max(current)
}

/// The task that raises the cluster version and the feature version.
pub(crate) struct VersionMonitor {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) proposer: Arc<Proposer>,
}

impl VersionMonitor {
    /// Updates the cluster version and the feature version while this member leads; runs until the
    /// server stops. The feature version rises when all members have been upgraded for
    /// `rollback_time`.
    pub(crate) async fn run(self, rollback_time: Duration) {
        // Since when this member has led with all members upgraded and the cluster at the old
        // feature version.
        let mut upgraded_since = None;
        while self.lifecycle.stop_reason().is_none() {
            self.clock.sleep(INTERVAL).await;
            if !self.status.view().is_leader {
                upgraded_since = None;
                continue;
            }
            let now = self.clock.now();
            upgraded_since = upgraded_since.or(Some(now)).filter(|_| self.is_upgraded());
            if upgraded_since.is_some_and(|since| now - since >= rollback_time) {
                // The next check tries again.
                let _again =
                    self.proposer.await_feature_version(self.settings.feature_version).await;
            }
            let (current, wanted) = {
                let state = self.state.read();
                let version = |id| match id == self.settings.member_id {
                    true => Version::parse(ETCD_VERSION),
                    false => {
                        self.peers.last_info(id).and_then(|info| Version::parse(&info.version))
                    }
                };
                let versions: Vec<_> =
                    state.members.iter().map(|member| version(member.id)).collect();
                let target = state.members.downgrade_target().and_then(Version::parse);
                // There is no cluster version yet; `publish` sets the first one.
                let Some(current) = Version::parse(state.members.cluster_version()) else {
                    continue;
                };
                (current, wanted(current, target, &versions))
            };
            if wanted != current {
                tracing::info!(%current, %wanted, "changing the cluster version");
                let op = Op::ClusterVersion(ClusterVersion {
                    version: format!("{wanted}.0"),
                    feature_version: 0,
                });
                // The next check tries again.
                let _again = self.proposer.propose(&Caller::server(), op).await;
            }
        }
    }

    /// Whether every member knows this member's feature version, and the cluster does not use it
    /// yet.
    fn is_upgraded(&self) -> bool {
        let state = self.state.read();
        let knows = |id| {
            self.peers.last_info(id).is_some_and(|InfoResponse { feature_version, .. }| {
                feature_version >= self.settings.feature_version
            })
        };
        state.members.feature_version() < self.settings.feature_version
            && state
                .members
                .iter()
                .all(|member| member.id == self.settings.member_id || knows(member.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Version {
        Version::parse(text).expect("a version")
    }

    #[test]
    fn the_cluster_speaks_the_least_version_and_never_less_than_before_unless_told() {
        let (old, new) = (version("3.5"), version("3.6"));
        assert_eq!(wanted(old, None, &[Some(new), Some(new)]), new);
        assert_eq!(wanted(old, None, &[Some(new), Some(old)]), old);
        assert_eq!(wanted(old, None, &[Some(new), None]), old);
        assert_eq!(wanted(new, None, &[Some(new), Some(old)]), new);
        assert_eq!(wanted(new, Some(old), &[Some(new)]), old);
        assert_eq!(wanted(old, Some(old), &[Some(new)]), old);
    }
}
