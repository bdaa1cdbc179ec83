//! The operation table. For each kind of logged request, it defines the name, quota cost, blocking
//! alarms, required permission and the feature version that introduced it.
//!
//! Adding an operation without a row here is a compile error.

use super::request::Op;
use crate::alarm::{LEASE_COST_BYTES, put_cost_bytes, txn_cost_bytes};
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

/// The latest feature version that this build supports. It is incremented when an operation is
/// added or changes its effect, or when members handle each other's messages or files differently.
/// A feature version is not used until every member supports it.
pub const FEATURE_VERSION: u32 = 9;
/// The feature version of revision jumps. A jump cannot wait for all members to report their
/// versions, so it raises the feature version itself, which stops any older member.
pub const REVISION_JUMPS: u32 = 9;
/// The feature version from which only a client can disarm a NOSPACE alarm that a client raised.
pub(crate) const HELD_ALARMS: u32 = 9;
/// The feature version from which checkpoints do not list the keys attached to each lease.
pub(crate) const LEASES_WITHOUT_KEYS: u32 = 8;
/// The feature version from which a key whose lease was missing is attached to a later lease with
/// the same ID. Loading a checkpoint that lists no keys has this effect, so the two go together.
pub(crate) const ATTACHED_ORPHANS: u32 = LEASES_WITHOUT_KEYS;
/// The feature version from which the auth store's part of the state hash is updated incrementally.
pub(crate) const INCREMENTAL_AUTH_HASH: u32 = 8;
/// The feature version that allows negative lease IDs. A cluster may remain below it even though
/// all members support it, for example for a day if one member was down at initial startup.
pub const NEGATIVE_LEASE_IDS: u32 = 6;

/// The feature version from which every member keeps the history's origin.
pub(crate) const STAMPED_HISTORY: u32 = 9;

/// The feature version that an operation requires or enables.
pub(crate) fn feature_version_needed(op: &Op) -> u32 {
    match op {
        Op::ClusterVersion(version) => of(op).feature_version.max(version.feature_version),
        _ => of(op).feature_version,
    }
}

/// The properties of an operation that are checked or reported when it is proposed and applied.
pub struct Operation<'a> {
    /// The name in etcd's metrics.
    pub name: &'static str,
    /// Whether the operation reads or writes keys or leases. If so, the CORRUPT alarm blocks it,
    /// and a member whose state may be corrupt does not respond to it.
    pub touches_data: bool,
    /// The cost charged against the quota.
    pub cost: Cost<'a>,
    /// The permission required of the caller.
    pub required_access: RequiredAccess<'a>,
    /// The lowest feature version that supports the operation.
    pub feature_version: u32,
}

/// An operation's quota cost. Zero-cost operations are still allowed while NOSPACE is raised (etcd,
/// `etcdserver/apply`, `quotaApplier`).
pub enum Cost<'a> {
    /// No cost.
    Nothing,
    /// The fixed cost of a lease.
    Lease,
    /// The size of this put.
    Put(&'a PutRequest),
    /// The size of the puts in the transaction's larger branch.
    Txn(&'a TxnRequest),
}

/// The permission that an operation requires.
pub enum RequiredAccess<'a> {
    /// No permission is required.
    Nothing,
    /// Only a member may propose the operation, never a client.
    Server,
    /// Any authenticated user.
    User,
    /// A user with the `root` role.
    Admin,
    /// Permission for the key and the lease of this put.
    Put(&'a PutRequest),
    /// Permission for the range of this deletion.
    Delete(&'a DeleteRangeRequest),
    /// Permission for all parts of this transaction.
    Txn(&'a TxnRequest),
    /// Permission to write every key attached to this lease.
    Lease(i64),
}

impl Cost<'_> {
    /// The cost in bytes.
    pub fn bytes(&self) -> u64 {
        match self {
            Cost::Nothing => 0,
            Cost::Lease => LEASE_COST_BYTES,
            Cost::Put(put) => put_cost_bytes(put),
            Cost::Txn(txn) => txn_cost_bytes(txn),
        }
    }
}

/// Looks up the name, cost, required permission and feature version of an operation.
pub fn of(op: &Op) -> Operation<'_> {
    match op {
        Op::Put(put) => data("Put", Cost::Put(put), RequiredAccess::Put(put)),
        Op::DeleteRange(delete) => {
            data("DeleteRange", Cost::Nothing, RequiredAccess::Delete(delete))
        }
        Op::Txn(txn) => data("Txn", Cost::Txn(txn), RequiredAccess::Txn(txn)),
        Op::Compaction(_) => data("Compaction", Cost::Nothing, RequiredAccess::Admin),
        Op::LeaseGrant(lease) => Operation {
            feature_version: feature_version_of_lease(lease.id),
            ..data("LeaseGrant", Cost::Lease, RequiredAccess::User)
        },
        Op::LeaseRevoke(lease) => {
            data("LeaseRevoke", Cost::Nothing, RequiredAccess::Lease(lease.id))
        }
        Op::LeaseExpire(_) => cluster("LeaseExpire", RequiredAccess::Server),
        Op::LeaseCheckpoint(_) => cluster("LeaseCheckpoint", RequiredAccess::Server),
        Op::Alarm(alarm) => match alarm.action() {
            AlarmAction::Get => cluster("Alarm", RequiredAccess::User),
            AlarmAction::Activate | AlarmAction::Deactivate => {
                cluster("Alarm", RequiredAccess::Admin)
            }
        },
        Op::MemberAttributes(_) => cluster("ClusterMemberAttrSet", RequiredAccess::Server),
        Op::ClusterVersion(_) => cluster("ClusterVersionSet", RequiredAccess::Server),
        Op::Downgrade(_) => cluster("DowngradeInfoSet", RequiredAccess::Admin),
        Op::MemberUpdate(_) => cluster("MemberUpdate", RequiredAccess::Admin),
        Op::AuthEnable(_) => cluster("AuthEnable", RequiredAccess::Admin),
        Op::AuthDisable(_) => cluster("AuthDisable", RequiredAccess::Admin),
        Op::AuthUserAdd(_) => cluster("AuthUserAdd", RequiredAccess::Admin),
        Op::AuthUserDelete(_) => cluster("AuthUserDelete", RequiredAccess::Admin),
        Op::AuthUserChangePassword(_) => cluster("AuthUserChangePassword", RequiredAccess::Admin),
        Op::AuthUserGrantRole(_) => cluster("AuthUserGrantRole", RequiredAccess::Admin),
        Op::AuthUserRevokeRole(_) => cluster("AuthUserRevokeRole", RequiredAccess::Admin),
        Op::AuthRoleAdd(_) => cluster("AuthRoleAdd", RequiredAccess::Admin),
        Op::AuthRoleDelete(_) => cluster("AuthRoleDelete", RequiredAccess::Admin),
        Op::AuthRoleGrantPermission(_) => cluster("AuthRoleGrantPermission", RequiredAccess::Admin),
        Op::AuthRoleRevokePermission(_) => {
            cluster("AuthRoleRevokePermission", RequiredAccess::Admin)
        }
        // The proposing member has already verified the password.
        Op::AuthToken(_) => cluster("Authenticate", RequiredAccess::Nothing),
    }
}

/// The lowest feature version that allows this lease ID.
pub fn feature_version_of_lease(id: i64) -> u32 {
    if id < 0 { NEGATIVE_LEASE_IDS } else { 1 }
}

/// An operation on keys or leases.
fn data<'a>(
    name: &'static str,
    cost: Cost<'a>,
    required_access: RequiredAccess<'a>,
) -> Operation<'a> {
    Operation { name, touches_data: true, cost, required_access, feature_version: 1 }
}

/// An operation on the cluster itself, or on its users and roles.
fn cluster<'a>(name: &'static str, required_access: RequiredAccess<'a>) -> Operation<'a> {
    Operation {
        name,
        touches_data: false,
        cost: Cost::Nothing,
        required_access,
        feature_version: 1,
    }
}
