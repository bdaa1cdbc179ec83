//! The calls about a server and its cluster: status, members, alarms, hashes and backups.

use super::backup::{self, Pieces};
use super::handle::{Caller, Handle};
use crate::metrics::CLUSTER_VERSION;
use detcd_proto::ETCD_VERSION;
use detcd_proto::error::{Error, Result};
use detcd_proto::etcdserverpb::{self as api, AlarmType, ResponseHeader};
use detcd_proto::raftpb;
use detcd_state::apply::operations::Needs;
use detcd_state::apply::outcome::Response;
use detcd_state::apply::request::Op;
use detcd_state::membership::Members;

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

impl Handle {
    /// The status of this member; never waits for another member.
    ///
    /// # Errors
    /// When authentication is on and the caller is not a user.
    pub fn status(&self, caller: &Caller) -> Result<api::StatusResponse> {
        let shared = self.shared();
        let view = shared.view();
        let state = shared.state();
        state.authorizer(&caller.who).check(&Needs::User)?;
        let size = db_size(state.store.live_bytes());
        let mut errors = Vec::new();
        if view.leader == 0 {
            errors.push("etcdserver: no leader".to_string());
        }
        if shared.space.is_disk_full() {
            errors.push("the disk of this member is full".to_string());
        }
        for alarm in state.alarms.list(AlarmType::None) {
            let name = alarm.alarm().as_str_name();
            errors.push(format!("memberID:{} alarm:{name} ", alarm.member_id));
        }
        Ok(api::StatusResponse {
            header: Some(shared.header_at(state.store.revision())),
            version: ETCD_VERSION.to_string(),
            db_size: size,
            leader: view.leader,
            raft_index: view.commit,
            raft_term: view.term,
            raft_applied_index: state.applied().index,
            errors,
            db_size_in_use: size,
            is_learner: view.is_learner,
            storage_version: storage_version(&state.members).to_string(),
            db_size_quota: shared.space.quota().setting(),
            downgrade_info: Some(api::DowngradeInfo {
                enabled: state.members.downgrade_target().is_some(),
                target_version: state.members.downgrade_target().unwrap_or("").to_string(),
            }),
        })
    }

    /// The members of the cluster. With `linearizable`, they are at least as new as this call.
    pub async fn members(
        &self,
        caller: &Caller,
        linearizable: bool,
    ) -> Result<(ResponseHeader, Vec<raftpb::Member>)> {
        if linearizable {
            self.linearizable_barrier().await?;
        }
        self.check_user(caller).await?;
        let members = self.shared().state().members.iter().cloned().collect();
        Ok((self.cluster_header(), members))
    }

    /// The version of the cluster; empty until one is decided.
    pub fn cluster_version(&self) -> String {
        self.shared().state().members.cluster_version().to_string()
    }

    /// Lists, raises or disarms alarms.
    pub async fn alarm(
        &self,
        caller: &Caller,
        request: api::AlarmRequest,
    ) -> Result<api::AlarmResponse> {
        let raises_nothing = request.alarm() == AlarmType::None
            && request.action() == api::alarm_request::AlarmAction::Activate;
        if raises_nothing {
            self.check_admin(caller).await?;
            let header = self.shared().header_at(self.shared().state().store.revision());
            return Ok(api::AlarmResponse { header: Some(header), alarms: Vec::new() });
        }
        match self.propose(caller, Op::Alarm(request)).await? {
            Response::Alarms(mut response) => {
                self.complete(&mut response.header);
                Ok(response)
            }
            other => unreachable!("a question for alarms was answered with {other:?}"),
        }
    }

    /// The hash of all data that is visible at a revision (0 means the latest). It is the same on
    /// every member, and the same as in an etcd with the same data.
    pub fn hash_kv(&self, revision: i64) -> Result<api::HashKvResponse> {
        let shared = self.shared();
        let state = shared.state();
        let (hash, compact_revision, hash_revision) = state.store.hash_kv(revision)?;
        Ok(api::HashKvResponse {
            header: Some(shared.header_at(state.store.revision())),
            hash,
            compact_revision,
            hash_revision,
        })
    }

    /// Starts a backup of this member's current state.
    pub async fn backup(&self, caller: &Caller) -> Result<Pieces> {
        self.check_admin(caller).await?;
        backup::begin(self).await
    }

    /// The hash of everything that a backup would contain.
    pub async fn hash(&self, caller: &Caller) -> Result<api::HashResponse> {
        self.check_admin(caller).await?;
        let (hash, revision) = backup::hash(self).await?;
        Ok(api::HashResponse { header: Some(self.shared().header_at(revision)), hash })
    }

    /// Returns an error if this member is a learner.
    pub fn check_voter(&self) -> Result<()> {
        match self.view().is_learner {
            true => Err(Error::NotSupportedForLearner),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_database_has_the_size_of_a_new_one_of_etcd() {
        assert_eq!((db_size(0), db_size(10)), (20_480, 20_490));
        assert_eq!(db_size(u64::MAX), i64::MAX);
    }
}
