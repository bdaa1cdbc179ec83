//! Constructors for common requests.

use crate::calls::{Request, as_op};
use bytes::Bytes;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::*;

pub fn get(key: impl Into<Bytes>) -> Request {
    Request::Range(RangeRequest { key: key.into(), ..Default::default() })
}

pub fn get_all() -> Request {
    Request::Range(RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() })
}

pub fn put(key: impl Into<Bytes>, value: Bytes) -> Request {
    Request::Put(PutRequest { key: key.into(), value, ..Default::default() })
}

pub fn delete(key: impl Into<Bytes>) -> Request {
    Request::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })
}

pub fn delete_all() -> Request {
    let request = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    Request::DeleteRange(request)
}

/// A condition on one key, whose target matches the operand.
pub fn compare(key: impl Into<Bytes>, result: CompareResult, operand: TargetUnion) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: Bytes::new(),
        target_union: Some(operand),
    }
}

/// A transaction whose branches consist of KV requests.
pub fn txn(compare: Vec<Compare>, success: &[Request], failure: &[Request]) -> Request {
    Request::Txn(TxnRequest { compare, success: branch(success), failure: branch(failure) })
}

fn branch(requests: &[Request]) -> Vec<RequestOp> {
    requests.iter().map(|request| RequestOp { request: as_op(request) }).collect()
}

pub fn compact(revision: i64) -> Request {
    Request::Compact(CompactionRequest { revision, physical: false })
}

pub fn revoke(id: i64) -> Request {
    Request::LeaseRevoke(LeaseRevokeRequest { id })
}

pub fn time_to_live(id: i64) -> Request {
    Request::LeaseTimeToLive(LeaseTimeToLiveRequest { id, keys: true })
}

/// Lists, raises or clears NOSPACE alarms.
pub fn space_alarm(action: AlarmAction, member_id: u64) -> Request {
    let alarm = AlarmType::Nospace.into();
    Request::Alarm(AlarmRequest { action: action.into(), member_id, alarm })
}
