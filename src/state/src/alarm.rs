//! Cluster alarms and the storage quota.
//!
//! Alarms are replicated state. Each member raises its own, and every member enforces an alarm from
//! the same log index until it is disarmed. The quota is a local setting: it affects which requests
//! a member proposes, but never how an entry is applied.

use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, PutRequest, RequestOp, TxnRequest,
};
use prost::{DecodeError, Message};
use std::collections::BTreeSet;

/// etcd's estimate of the per-key overhead.
const KEY_OVERHEAD_BYTES: u64 = 256;
/// etcd's estimate of the size of a lease.
pub(crate) const LEASE_COST_BYTES: u64 = 64;

/// A member disarms its alarm when the data is below this many tenths of the quota.
const DISARM_TENTHS: u64 = 9;

/// The limit on uncompacted data size, above which a member rejects writes that add data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    setting: i64,
}

impl Quota {
    /// The value of `--quota-backend-bytes`, with 0 already replaced by the default. A negative
    /// value means no quota.
    pub fn new(setting: i64) -> Quota {
        Quota { setting }
    }

    /// The quota in bytes, or a negative value if there is none.
    pub fn setting(self) -> i64 {
        self.setting
    }

    /// The quota in bytes, or `u64::MAX` if there is none.
    fn bytes(self) -> u64 {
        u64::try_from(self.setting).unwrap_or(u64::MAX)
    }

    /// Whether a request with this cost fits into the quota.
    pub fn admits(self, live_bytes: u64, cost_bytes: u64) -> bool {
        live_bytes.saturating_add(cost_bytes) < self.bytes()
    }

    /// Whether the data has reached the quota.
    pub fn is_exceeded(self, live_bytes: u64) -> bool {
        !self.admits(live_bytes, 0)
    }

    /// Whether the data is far enough below the quota to disarm the alarm. The margin keeps the
    /// next write from raising it again.
    pub fn may_disarm(self, live_bytes: u64) -> bool {
        live_bytes < self.bytes() / 10 * DISARM_TENTHS
    }
}

/// The raised alarms, each as its type and member, sorted in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    raised: BTreeSet<(i32, u64)>,
    /// The raised alarms that a client has asked for, and that no member may disarm by itself.
    held: BTreeSet<(i32, u64)>,
}

impl Alarms {
    /// Raises an alarm for a member. Returns true if it is new. As in etcd, an alarm of type NONE
    /// is ignored.
    pub fn activate(&mut self, member: u64, kind: AlarmType) -> bool {
        kind != AlarmType::None && self.raised.insert((kind as i32, member))
    }

    /// Disarms an alarm. Returns true if it was raised.
    pub(crate) fn deactivate(&mut self, member: u64, kind: AlarmType) -> bool {
        self.held.remove(&(kind as i32, member));
        self.raised.remove(&(kind as i32, member))
    }

    /// Keeps a raised NOSPACE alarm until a client disarms it. Members disarm no other type.
    pub(crate) fn hold(&mut self, member: u64, kind: AlarmType) {
        if kind == AlarmType::Nospace && self.is_raised_by(member, kind) {
            self.held.insert((kind as i32, member));
        }
    }

    /// Whether only a client may disarm this alarm.
    pub fn is_held(&self, member: u64, kind: AlarmType) -> bool {
        self.held.contains(&(kind as i32, member))
    }

    /// Encodes the held alarms for a checkpoint. The result is empty if there are none.
    pub(crate) fn encode_held(&self) -> Vec<u8> {
        let alarms = self.held.iter().map(|&(alarm, member)| alarm_member(member, alarm));
        AlarmResponse { header: None, alarms: alarms.collect() }.encode_to_vec()
    }

    /// The inverse of `encode_held`.
    pub(crate) fn decode_held(&mut self, encoded: &[u8]) -> Result<(), DecodeError> {
        for alarm in AlarmResponse::decode(encoded)?.alarms {
            self.hold(alarm.member_id, alarm.alarm());
        }
        Ok(())
    }

    /// Whether this member has raised this alarm.
    pub fn is_raised_by(&self, member: u64, kind: AlarmType) -> bool {
        self.raised.contains(&(kind as i32, member))
    }

    /// Whether any member has raised this alarm, in which case all members must enforce it.
    pub fn is_raised(&self, kind: AlarmType) -> bool {
        let kind = kind as i32;
        self.raised.range((kind, 0)..=(kind, u64::MAX)).next().is_some()
    }

    /// The alarms of one type, or all alarms for `AlarmType::None`.
    pub fn list(&self, kind: AlarmType) -> Vec<AlarmMember> {
        self.raised
            .iter()
            .filter(|(alarm, _)| kind == AlarmType::None || *alarm == kind as i32)
            .map(|&(alarm, member_id)| alarm_member(member_id, alarm))
            .collect()
    }

    /// The alarms as stored in a checkpoint; `restore` is the inverse.
    pub(crate) fn to_checkpoint(&self) -> Vec<AlarmMember> {
        self.list(AlarmType::None)
    }

    /// Builds the set from a stored list.
    pub fn restore(alarms: &[AlarmMember]) -> Alarms {
        let mut restored = Alarms::default();
        for alarm in alarms {
            let kind = AlarmType::try_from(alarm.alarm).expect("written by to_checkpoint");
            restored.activate(alarm.member_id, kind);
        }
        restored
    }
}

fn alarm_member(member_id: u64, alarm: i32) -> AlarmMember {
    AlarmMember { member_id, alarm }
}

/// The quota cost of a put.
pub(crate) fn put_cost_bytes(put: &PutRequest) -> u64 {
    KEY_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The quota cost of a transaction's more expensive branch, including nested transactions. A
/// transaction without puts costs nothing and is accepted while NOSPACE is raised.
pub(crate) fn txn_cost_bytes(txn: &TxnRequest) -> u64 {
    branch_cost_bytes(&txn.success).max(branch_cost_bytes(&txn.failure))
}

fn branch_cost_bytes(ops: &[RequestOp]) -> u64 {
    ops.iter().map(op_cost_bytes).sum()
}

fn op_cost_bytes(op: &RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestPut(put)) => put_cost_bytes(put),
        Some(Request::RequestTxn(txn)) => txn_cost_bytes(txn),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), ..Default::default() }
    }

    fn op(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    #[test]
    fn quota_is_exceeded_at_limit_and_disarms_with_margin() {
        let quota = Quota::new(1000);
        assert!(quota.admits(700, 299) && !quota.admits(700, 300));
        assert!(!quota.is_exceeded(999) && quota.is_exceeded(1000));
        assert!(quota.may_disarm(899) && !quota.may_disarm(900));
    }

    #[test]
    fn negative_quota_is_unlimited() {
        let unlimited = Quota::new(-1);
        assert!(unlimited.admits(u64::MAX - 1, 0));
        assert!(unlimited.may_disarm(1 << 60));
    }

    #[test]
    fn alarm_applies_cluster_wide_until_disarmed() {
        let mut alarms = Alarms::default();
        assert!(!alarms.is_raised(AlarmType::Nospace));

        alarms.activate(7, AlarmType::Nospace);
        alarms.activate(3, AlarmType::Nospace);
        assert!(alarms.is_raised(AlarmType::Nospace));
        assert!(!alarms.is_raised(AlarmType::Corrupt));

        alarms.deactivate(7, AlarmType::Nospace);
        assert!(alarms.is_raised(AlarmType::Nospace), "member 3 still has its alarm");

        alarms.deactivate(3, AlarmType::Nospace);
        assert!(!alarms.is_raised(AlarmType::Nospace));
    }

    #[test]
    fn activate_and_deactivate_return_whether_anything_changed() {
        let mut alarms = Alarms::default();
        assert!(alarms.activate(7, AlarmType::Nospace));
        assert!(alarms.activate(3, AlarmType::Nospace));
        assert!(!alarms.activate(7, AlarmType::Nospace));
        assert!(!alarms.activate(7, AlarmType::None));

        assert!(alarms.deactivate(7, AlarmType::Nospace));
        assert!(!alarms.deactivate(7, AlarmType::Nospace));
    }

    #[test]
    fn alarms_are_sorted_and_survive_a_checkpoint() {
        let mut alarms = Alarms::default();
        alarms.activate(9, AlarmType::Corrupt);
        alarms.activate(9, AlarmType::Nospace);
        alarms.activate(2, AlarmType::Nospace);
        let all = alarms.list(AlarmType::None);
        let pairs: Vec<_> = all.iter().map(|a| (a.member_id, a.alarm)).collect();

        // The pairs are (member, type), where type 1 is NOSPACE and 2 is CORRUPT.
        assert_eq!(pairs, [(2, 1), (9, 1), (9, 2)]);
        assert_eq!(alarms.list(AlarmType::Corrupt).len(), 1);
        assert_eq!(Alarms::restore(&alarms.to_checkpoint()), alarms);
    }

    #[test]
    fn txn_cost_is_the_larger_branch_cost() {
        let nested = TxnRequest {
            success: vec![op(Request::RequestPut(put("abc", "0123456789")))],
            ..Default::default()
        };
        let txn = TxnRequest {
            success: vec![op(Request::RequestPut(put("a", "1")))],
            failure: vec![
                op(Request::RequestTxn(nested)),
                op(Request::RequestDeleteRange(Default::default())),
                op(Request::RequestRange(Default::default())),
            ],
            ..Default::default()
        };

        // Each put costs 256 bytes of overhead, plus its key and value.
        assert_eq!(put_cost_bytes(&put("a", "1")), 258);
        assert_eq!(txn_cost_bytes(&txn), 256 + 13);
        assert_eq!(txn_cost_bytes(&TxnRequest::default()), 0);
    }
}
