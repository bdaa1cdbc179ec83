//! The cluster version, which is the lowest version of all members, and the downgrade by an
//! operator.
//!
//! The members ask each other for their versions (`prober`). The leader proposes the cluster
//! version that follows (etcd, `etcdserver/version/monitor.go`).
//!
//! etcd's versions are one thing, and the levels of detcd another: they say what all members can
//! read. A new cluster begins with the level of its members (`publish`). After an upgrade the level
//! rises by itself, but late: until then, members can go back to their earlier version.

use crate::service::handle::{Caller, Handle};
use crate::service::maintenance::storage_version;
use detcd_proto::ETCD_VERSION;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use detcd_proto::raftpb::{ClusterVersion, Downgrade};
use detcd_state::apply::request::Op;
use std::fmt;
use std::time::Duration;

/// How often the leader checks whether the cluster version must change.
const INTERVAL: Duration = Duration::from_secs(4);

/// A version without its patch number, which may differ between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    major: u64,
    minor: u64,
}

impl Version {
    /// Parses `3.6` or `3.6.5`.
    fn parse(text: &str) -> Option<Version> {
        let numbers: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
        match numbers?[..] {
            [major, minor] | [major, minor, _] => Some(Version { major, minor }),
            _ => None,
        }
    }

    /// The only version to which a cluster with this version can be downgraded.
    fn one_lower(self) -> Option<Version> {
        self.minor.checked_sub(1).map(|minor| Version { minor, ..self })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The cluster version that should be set: the target of a downgrade, or else the lowest version of
/// the members once all are known.
fn wanted(current: Version, target: Option<Version>, versions: &[Option<Version>]) -> Version {
    if let Some(target) = target {
        return target.min(current);
    }
    let known: Option<Vec<Version>> = versions.iter().copied().collect();
    known.and_then(|known| known.into_iter().min()).unwrap_or(current).max(current)
}

/// Updates the cluster version and the level while this member leads; runs until the server stops.
/// The level rises when all members have been upgraded for `rollback_time`.
pub async fn run(handle: Handle, rollback_time: Duration) {
    let shared = handle.shared().clone();
    // Since when this member has led with all members upgraded and the cluster at the old level.
    let mut upgraded_since = None;
    while shared.stop_reason().is_none() {
        shared.env.clock.sleep(INTERVAL).await;
        if !handle.view().is_leader {
            upgraded_since = None;
            continue;
        }
        let now = shared.env.clock.now();
        upgraded_since = upgraded_since.or(Some(now)).filter(|_| is_upgraded(&handle));
        if upgraded_since.is_some_and(|since| now - since >= rollback_time) {
            // The next check tries again.
            let _again = handle.await_feature_version(shared.feature_version).await;
        }
        let (current, wanted) = {
            let state = shared.state();
            let version = |id| match id == shared.member_id {
                true => Version::parse(ETCD_VERSION),
                false => {
                    handle.peers().version(id).and_then(|(version, _)| Version::parse(&version))
                }
            };
            let versions: Vec<_> = state.members.iter().map(|member| version(member.id)).collect();
            let target = state.members.downgrade_target().and_then(Version::parse);
            // There is no cluster version yet; `publish` sets the first one.
            let Some(current) = Version::parse(state.members.cluster_version()) else { continue };
            (current, wanted(current, target, &versions))
        };
        if wanted != current {
            tracing::info!(%current, %wanted, "changing the cluster version");
            let op = Op::ClusterVersion(ClusterVersion {
                version: format!("{wanted}.0"),
                feature_version: 0,
            });
            // The next check tries again.
            let _again = handle.propose(&Caller::server(), op).await;
        }
    }
}

/// Whether every member knows this member's level, and the cluster does not use it yet.
fn is_upgraded(handle: &Handle) -> bool {
    let (shared, state) = (handle.shared(), handle.shared().state());
    let knows = |id| {
        handle
            .peers()
            .version(id)
            .is_some_and(|(_, feature_version)| feature_version >= shared.feature_version)
    };
    state.members.feature_version() < shared.feature_version
        && state.members.iter().all(|member| member.id == shared.member_id || knows(member.id))
}

impl Handle {
    /// The storage version in etcd's sense.
    pub fn storage_version(&self) -> String {
        storage_version(&self.shared().state().members).to_string()
    }

    /// Validates, starts or cancels a downgrade of the cluster.
    pub async fn downgrade(
        &self,
        caller: &Caller,
        request: &DowngradeRequest,
    ) -> Result<DowngradeResponse> {
        self.check_admin(caller).await?;
        let action = DowngradeAction::try_from(request.action)
            .map_err(|_| Error::UnknownEnum("downgrade action"))?;
        let target = match action {
            DowngradeAction::Cancel => None,
            DowngradeAction::Validate | DowngradeAction::Enable => {
                let target = Version::parse(&request.version);
                Some(target.ok_or(Error::WrongDowngradeFormat)?)
            }
        };
        self.linearizable_barrier().await?;
        let (current, is_under_way) = {
            let state = self.shared().state();
            let current = Version::parse(state.members.cluster_version());
            let is_under_way = state.members.downgrade_target().is_some();
            (current.ok_or(Error::NoClusterVersion)?, is_under_way)
        };
        check(current, target, is_under_way)?;
        if action != DowngradeAction::Validate {
            let downgrade = Downgrade {
                enabled: target.is_some(),
                target_version: target.map(|target| format!("{target}.0")).unwrap_or_default(),
            };
            self.propose(caller, Op::Downgrade(downgrade)).await?;
        }
        let header = Some(self.header());
        Ok(DowngradeResponse { header, version: current.to_string() })
    }
}

/// Whether a downgrade to `target` can start, or can be cancelled if `target` is `None`.
fn check(current: Version, target: Option<Version>, is_under_way: bool) -> Result<()> {
    match target {
        None if !is_under_way => Err(Error::NoInflightDowngrade),
        None => Ok(()),
        Some(target) if current.one_lower() != Some(target) => Err(Error::InvalidDowngradeTarget),
        Some(_) if is_under_way => Err(Error::DowngradeInProcess),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(text: &str) -> Version {
        Version::parse(text).expect("a version")
    }

    #[test]
    fn versions_have_two_numbers_or_three() {
        assert_eq!(version("3.6"), version("3.6.5"));
        assert!(version("3.10") > version("3.6"));
        for other in ["", "3", "3.", "v3.5", "3.5.0.1", "3.5.0-rc.0"] {
            assert_eq!(Version::parse(other), None, "{other}");
        }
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

    #[test]
    fn a_downgrade_goes_one_minor_down_and_one_at_a_time() {
        let now = version("3.6");
        assert_eq!(check(now, Some(version("3.5")), false), Ok(()));
        assert_eq!(check(now, Some(version("3.5")), true), Err(Error::DowngradeInProcess));
        for far in ["3.4", "3.6", "3.7", "2.5"] {
            let checked = check(now, Some(version(far)), true);
            assert_eq!(checked, Err(Error::InvalidDowngradeTarget), "{far}");
        }
        assert_eq!(check(now, None, true), Ok(()));
        assert_eq!(check(now, None, false), Err(Error::NoInflightDowngrade));
    }
}
