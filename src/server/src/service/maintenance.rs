//! The Maintenance service: status, alarms, hashes, backups and downgrades.

use super::backup::{BackupChunks, Backups};
use super::defragment::Defragmenter;
use super::permissions::{Caller, Permissions};
use super::proposer::Proposer;
use crate::consensus::{Consensus, RaftStatus};
use crate::context::Context;
use crate::metrics::CLUSTER_VERSION;
use crate::space::Space;
use crate::state::State;
use detcd_env::MonotonicTime;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_proto::etcdserverpb::{AlarmType, DowngradeRequest, DowngradeResponse};
use detcd_proto::raftpb::Downgrade;
use detcd_proto::{ETCD_VERSION, Error, Result, etcdserverpb as api};
use detcd_raft::NodeId;
use detcd_state::apply::operations::RequiredAccess;
use detcd_state::apply::request::Op;
use detcd_state::apply::{Response, StateMachine};
use detcd_state::auth::Identity;
use detcd_state::membership::Members;
use detcd_state::mvcc::{HashCursor, HashResult};
use std::fmt;
use std::sync::Arc;

/// The maximum number of records hashed per acquisition of the state lock.
const HASH_STEP_RECORDS: Threshold = Threshold::new("maintenance/hash-step-records", 2_000, 1);
/// The size of an empty etcd database.
const EMPTY_DB_BYTES: u64 = 20 << 10;

/// The database size that the status reports. It is never 0, because some tools divide by it.
pub fn db_size(live_bytes: u64) -> i64 {
    i64::try_from(EMPTY_DB_BYTES.saturating_add(live_bytes)).unwrap_or(i64::MAX)
}

/// The storage version in etcd's sense. It always equals the cluster version.
pub fn storage_version(members: &Members) -> &str {
    match members.cluster_version() {
        "" => CLUSTER_VERSION,
        version => version,
    }
}

/// Where the result of HashKV comes from.
enum KvHash {
    /// The store saved the hash during a compaction.
    Cached(HashResult),
    /// The hash must be computed from the records.
    Pending(HashCursor),
}

/// Handles maintenance requests.
pub struct MaintenanceService {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) space: Arc<Space>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) permissions: Arc<Permissions>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) defragmenter: Defragmenter,
}

impl MaintenanceService {
    /// The status of this member; never waits for another member.
    ///
    /// # Errors
    /// Fails if authentication is enabled and the caller is not a valid user.
    pub fn status(&self, caller: &Caller) -> Result<api::StatusResponse> {
        let view = self.status.view();
        let state = self.state.read();
        state.authorizer(&caller.identity).check(&RequiredAccess::User)?;

        let size = db_size(state.store.live_bytes());
        let errors = self.status_errors(&state, view.leader);
        Ok(api::StatusResponse {
            header: Some(self.status.header_at(state.store.revision())),
            version: ETCD_VERSION.to_string(),
            db_size: size,
            leader: view.leader.unwrap_or(0),
            raft_index: view.commit,
            raft_term: view.term,
            raft_applied_index: state.applied().index,
            errors,
            db_size_in_use: size,
            is_learner: view.is_learner,
            storage_version: storage_version(&state.members).to_string(),
            db_size_quota: self.space.quota().setting(),
            downgrade_info: Some(api::DowngradeInfo {
                enabled: state.members.downgrade_target().is_some(),
                target_version: state.members.downgrade_target().unwrap_or("").to_string(),
            }),
        })
    }

    /// The operator-facing error messages for the status response.
    fn status_errors(&self, state: &StateMachine, leader: Option<NodeId>) -> Vec<String> {
        let mut errors = Vec::new();
        if leader.is_none() {
            errors.push("etcdserver: no leader".to_string());
        }
        if self.space.is_disk_full() {
            errors.push("the disk of this member is full".to_string());
        } else if self.space.lacks_space() {
            errors.push(
                "the disk of this member has no space for a snapshot or a repair".to_string(),
            );
        }
        for alarm in state.alarms.list(AlarmType::None) {
            let name = alarm.alarm().as_str_name();
            errors.push(format!("memberID:{} alarm:{name} ", alarm.member_id));
        }
        errors
    }

    /// Lists, raises or disarms alarms.
    ///
    /// # Errors
    /// Fails if the request is invalid, the caller lacks permission, or the proposal fails.
    pub async fn alarm(
        &self,
        caller: &Caller,
        request: api::AlarmRequest,
    ) -> Result<api::AlarmResponse> {
        // The `alarm()` accessor would map an unknown type to `None`.
        let raises_nothing = request.alarm == AlarmType::None as i32
            && request.action() == api::alarm_request::AlarmAction::Activate;
        // Activating the alarm type `None` changes nothing, so it needs no log entry.
        if raises_nothing {
            self.permissions.check_admin(caller).await?;
            let header = self.status.header();
            return Ok(api::AlarmResponse { header: Some(header), alarms: Vec::new() });
        }

        match self.proposer.propose(caller, Op::Alarm(request)).await? {
            Response::Alarms(mut response) => {
                self.status.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("unexpected alarm response: {other:?}"),
        }
    }

    /// Incrementally hashes all data visible at a revision (0 means the latest). The hash is the
    /// same on every member, and matches etcd's for the same data.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future.
    pub async fn hash_kv(&self, revision: i64) -> Result<api::HashKvResponse> {
        loop {
            if let Some(response) = self.try_hash_kv(revision).await? {
                return Ok(response);
            }
        }
    }

    /// Returns `None` if an installed snapshot replaces the store during the hash.
    async fn try_hash_kv(&self, revision: i64) -> Result<Option<api::HashKvResponse>> {
        let started_at = self.context.clock.now();
        // The header reports the revision at which hashing started.
        let (header, hash) = {
            let state = self.state.read();
            let hash = match state.store.hash_before_compaction(revision) {
                Some(kept) => KvHash::Cached(kept),
                None => KvHash::Pending(HashCursor::new(&state.store, revision)?),
            };
            (Some(self.status.header_at(state.store.revision())), hash)
        };

        let result = match hash {
            KvHash::Cached(kept) => kept,
            KvHash::Pending(mut cursor) => loop {
                let step = cursor.step(&self.state.read().store, HASH_STEP_RECORDS.get());
                let Ok(step) = step else { return Ok(None) };
                if let Some(result) = step {
                    break result;
                }
                detcd_env::yield_now().await;
            },
        };

        let took = (self.context.clock.now() - started_at).as_secs_f64();
        self.context.metrics.mvcc_hash_rev_duration_seconds.observe(took);
        Ok(Some(api::HashKvResponse {
            header,
            hash: result.hash,
            compact_revision: result.compact_revision,
            hash_revision: result.hash_revision,
        }))
    }

    /// Transfers leadership to `target`, or to a member chosen by the leader if there is none.
    ///
    /// # Errors
    /// Fails like `move_leader`.
    pub async fn transfer_leadership(&self, caller: &Caller, target: Option<NodeId>) -> Result<()> {
        self.permissions.check_admin(caller).await?;
        self.consensus.transfer_leadership(target).await
    }

    /// Transfers leadership from this member to another voter, as MoveLeader does in etcd.
    ///
    /// # Errors
    /// Returns `NotLeader` if this member is not the leader, `BadLeaderTransferee` if there is no
    /// valid target, or `Timeout` if the transfer does not finish in time. Also fails if the caller
    /// is not an administrator.
    pub async fn move_leader(&self, caller: &Caller, target: NodeId) -> Result<()> {
        self.permissions.check_admin(caller).await?;
        if !self.status.view().is_leader {
            return Err(Error::NotLeader);
        }
        if !self.state.read().members.voters().contains(&target) {
            return Err(Error::BadLeaderTransferee);
        }
        self.consensus.transfer_leadership(Some(target)).await
    }

    /// Validates, starts or cancels a cluster downgrade.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, the request is malformed, the cluster has no
    /// version, or there is no quorum. Validating or starting also fails if the target is not the
    /// previous minor version or a downgrade is already in progress.
    pub async fn downgrade(
        &self,
        caller: &Caller,
        request: &DowngradeRequest,
    ) -> Result<DowngradeResponse> {
        self.permissions.check_admin(caller).await?;

        let action = DowngradeAction::try_from(request.action)
            .map_err(|_| Error::UnknownEnum("downgrade action"))?;
        let target = match action {
            DowngradeAction::Cancel => None,
            DowngradeAction::Validate | DowngradeAction::Enable => {
                let target = Version::parse(&request.version);
                Some(target.ok_or(Error::WrongDowngradeFormat)?)
            }
        };

        // A lagging member may only now learn that authentication is enabled.
        self.consensus.linearizable_barrier().await?;
        self.permissions
            .check(caller, |authorizer| authorizer.check(&RequiredAccess::Admin))
            .await?;

        let (current, is_in_progress) = {
            let state = self.state.read();
            let current = Version::parse(state.members.cluster_version());
            let is_in_progress = state.members.downgrade_target().is_some();
            (current.ok_or(Error::NoClusterVersion)?, is_in_progress)
        };
        if let Some(target) = target {
            check_downgrade(current, target, is_in_progress)?;
        }

        // As in etcd 3.7, it is not an error if there is nothing to cancel.
        let cancels = action == DowngradeAction::Cancel && is_in_progress;
        if action == DowngradeAction::Enable || cancels {
            let downgrade = Downgrade {
                enabled: target.is_some(),
                target_version: target.map(|target| format!("{target}.0")).unwrap_or_default(),
            };
            self.proposer.propose(caller, Op::Downgrade(downgrade)).await?;
        }

        let header = Some(self.status.header());
        Ok(DowngradeResponse { header, version: current.to_string() })
    }

    /// Reclaims the disk space of all compacted data.
    ///
    /// # Errors
    /// Returns `NoSpace` if a checkpoint does not fit even with the disk reserve. Also fails if the
    /// caller is not an administrator or the member stops serving.
    pub async fn defragment(&self, caller: &Caller) -> Result<()> {
        // Defragmenting may resolve an outage caused by full disks. Logging in is impossible during
        // such an outage, so the operator uses a certificate.
        if caller.identity.has_token() {
            self.permissions.check_admin(caller).await?;
        } else {
            self.permissions.check_admin_despite_outage(caller).await?;
        }
        self.defragmenter.run().await
    }

    /// Starts a backup of this member's current state.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, too many backups are running, the state is not
    /// trusted, this member can't catch up with a quorum that it can reach, or the server has
    /// stopped.
    pub async fn backup(&self, caller: &Caller) -> Result<BackupChunks> {
        // A lagging member may not know that authentication is enabled. For a user, the permission
        // check itself catches up.
        if !matches!(caller.identity, Identity::User(_)) && self.reaches_quorum().await {
            self.consensus.linearizable_barrier().await?;
        }
        self.permissions.check_admin_despite_outage(caller).await?;
        self.backups.begin().await
    }

    /// Whether a quorum confirms the leader within an election timeout. The limit keeps a leader
    /// that has just lost its quorum from delaying the caller for a whole request timeout.
    async fn reaches_quorum(&self) -> bool {
        if !self.status.has_leader() {
            return false;
        }

        let deadline = self.context.clock.now() + self.context.settings.election_timeout;
        tokio::select! {
            biased;
            confirmed = self.consensus.confirm_leader() => confirmed.is_ok(),
            () = self.context.clock.sleep_until(deadline) => false,
        }
    }

    /// Hashes everything that a backup would contain.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, too many backups are running, a value can't be
    /// read, or the state is untrusted or replaced by a snapshot.
    pub async fn hash(&self, caller: &Caller) -> Result<api::HashResponse> {
        self.permissions.check_admin_despite_outage(caller).await?;
        let started_at = self.context.clock.now();
        let (hash, revision) = self.backups.hash().await?;
        self.context
            .metrics
            .mvcc_hash_duration_seconds
            .observe((self.context.clock.now() - started_at).as_secs_f64());
        Ok(api::HashResponse { header: Some(self.status.header_at(revision)), hash })
    }

    /// Checks that a backup's recipient is still authorized, without waiting for the leader.
    ///
    /// # Errors
    /// Fails if authentication is enabled and the caller no longer has the `root` role.
    pub fn authorize_backup_chunk(&self, caller: &Caller) -> Result<()> {
        self.state.read().auth.check_admin(&caller.identity)
    }

    /// Records the duration of a backup that has just finished.
    pub fn observe_backup(&self, started_at: MonotonicTime) {
        let took = self.context.clock.now() - started_at;
        self.context.metrics.backend_snapshot_duration_seconds.observe(took.as_secs_f64());
    }
}

/// A version without its patch number, which may differ between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    major: u64,
    minor: u64,
}

impl Version {
    /// Parses `3.6` or `3.6.5`.
    pub(crate) fn parse(text: &str) -> Option<Version> {
        let numbers: Option<Vec<u64>> = text.split('.').map(|part| part.parse().ok()).collect();
        match numbers?[..] {
            [major, minor] | [major, minor, _] => Some(Version { major, minor }),
            _ => None,
        }
    }

    /// The only version to which a cluster with this version can be downgraded.
    fn previous_minor(self) -> Option<Version> {
        self.minor.checked_sub(1).map(|minor| Version { minor, ..self })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Whether a downgrade to `target` can start.
fn check_downgrade(current: Version, target: Version, is_in_progress: bool) -> Result<()> {
    if current.previous_minor() != Some(target) {
        return Err(Error::InvalidDowngradeTarget);
    }
    if is_in_progress {
        return Err(Error::DowngradeInProcess);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_database_size_matches_etcd() {
        assert_eq!((db_size(0), db_size(10)), (20_480, 20_490));
        assert_eq!(db_size(u64::MAX), i64::MAX);
    }

    fn version(text: &str) -> Version {
        Version::parse(text).unwrap()
    }

    #[test]
    fn version_parses_two_or_three_components() {
        assert_eq!(version("3.6"), version("3.6.5"));
        assert!(version("3.10") > version("3.6"));
        for other in ["", "3", "3.", "v3.5", "3.5.0.1", "3.5.0-rc.0"] {
            assert_eq!(Version::parse(other), None, "{other}");
        }
    }

    #[test]
    fn downgrade_requires_previous_minor_and_none_in_progress() {
        let now = version("3.6");
        assert_eq!(check_downgrade(now, version("3.5"), false), Ok(()));
        assert_eq!(check_downgrade(now, version("3.5"), true), Err(Error::DowngradeInProcess));
        for far in ["3.4", "3.6", "3.7", "2.5"] {
            let checked = check_downgrade(now, version(far), true);
            assert_eq!(checked, Err(Error::InvalidDowngradeTarget), "{far}");
        }
    }
}
