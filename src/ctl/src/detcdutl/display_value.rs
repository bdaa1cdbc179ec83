//! Formats log entry contents as human-readable text, or as JSON with base64 bytes like etcd.

use base64::prelude::{BASE64_STANDARD, Engine};
use detcd_env::escape::printable;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::raftpb::{ConfChange, LeaseRemaining, Member};
use detcd_state::apply::operations;
use detcd_state::apply::request::Op;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use serde_json::{Map, Value};
use std::fmt;

/// The maximum bytes of a value shown in text output.
const TEXT_BYTES: usize = 64;

/// A value that can be shown as text or as JSON.
pub(crate) enum DisplayValue {
    Bytes(Vec<u8>),
    Text(String),
    Number(i128),
    List(Vec<DisplayValue>),
    /// Named fields, excluding empty ones.
    Fields(Vec<(&'static str, DisplayValue)>),
}

impl DisplayValue {
    fn is_empty(&self) -> bool {
        match self {
            DisplayValue::Bytes(bytes) => bytes.is_empty(),
            DisplayValue::Text(text) => text.is_empty(),
            DisplayValue::Number(number) => *number == 0,
            DisplayValue::List(list) => list.is_empty(),
            DisplayValue::Fields(_) => false,
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            DisplayValue::Bytes(bytes) => Value::String(BASE64_STANDARD.encode(bytes)),
            DisplayValue::Text(text) => Value::String(text.clone()),
            DisplayValue::Number(number) => match i64::try_from(*number) {
                Ok(number) => number.into(),
                Err(_) => u64::try_from(*number).map_or(Value::Null, Value::from),
            },
            DisplayValue::List(list) => list.iter().map(DisplayValue::to_json).collect(),
            DisplayValue::Fields(fields) => {
                let fields = fields.iter().map(|(name, value)| (name.to_string(), value.to_json()));
                Value::Object(fields.collect::<Map<_, _>>())
            }
        }
    }
}

impl fmt::Display for DisplayValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DisplayValue::Bytes(bytes) if bytes.len() > TEXT_BYTES => {
                let begin = bytes[..TEXT_BYTES].escape_ascii();
                let length = bytes.len();
                write!(f, "\"{begin}\"... ({length} bytes)")
            }
            DisplayValue::Bytes(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            DisplayValue::Text(text) => f.write_str(&printable(text)),
            DisplayValue::Number(number) => write!(f, "{number}"),
            DisplayValue::List(list) => {
                let list: Vec<String> = list.iter().map(DisplayValue::to_string).collect();
                write!(f, "[{}]", list.join(", "))
            }
            DisplayValue::Fields(fields) => {
                let texts = fields.iter().map(|(name, value)| match value {
                    DisplayValue::Fields(_) => format!("{name} {{ {value} }}"),
                    _ => format!("{name}={value}"),
                });
                write!(f, "{}", texts.collect::<Vec<_>>().join(" "))
            }
        }
    }
}

impl From<&[u8]> for DisplayValue {
    fn from(bytes: &[u8]) -> DisplayValue {
        DisplayValue::Bytes(bytes.to_vec())
    }
}

impl From<&bytes::Bytes> for DisplayValue {
    fn from(bytes: &bytes::Bytes) -> DisplayValue {
        DisplayValue::Bytes(bytes.to_vec())
    }
}

impl From<&str> for DisplayValue {
    fn from(text: &str) -> DisplayValue {
        DisplayValue::Text(text.to_string())
    }
}

impl From<&String> for DisplayValue {
    fn from(text: &String) -> DisplayValue {
        DisplayValue::Text(text.clone())
    }
}

impl From<i64> for DisplayValue {
    fn from(number: i64) -> DisplayValue {
        DisplayValue::Number(number.into())
    }
}

impl From<u64> for DisplayValue {
    fn from(number: u64) -> DisplayValue {
        DisplayValue::Number(number.into())
    }
}

impl From<bool> for DisplayValue {
    fn from(flag: bool) -> DisplayValue {
        DisplayValue::Number(flag.into())
    }
}

fn list<T>(items: &[T], value: impl Fn(&T) -> DisplayValue) -> DisplayValue {
    DisplayValue::List(items.iter().map(value).collect())
}

/// Builds a list of named fields, omitting empty ones.
fn fields<const N: usize>(all: [(&'static str, DisplayValue); N]) -> DisplayValue {
    DisplayValue::Fields(all.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

/// A single field, which is shown even if it is empty.
fn named(name: &'static str, value: DisplayValue) -> DisplayValue {
    DisplayValue::Fields(vec![(name, value)])
}

/// A request. For authentication requests only the name is shown, because they contain password
/// hashes.
pub(crate) fn request(op: &Op) -> DisplayValue {
    match op {
        Op::Put(put) => named("put", put_fields(put)),
        Op::DeleteRange(delete) => named("delete_range", delete_fields(delete)),
        Op::Txn(txn) => named("txn", txn_fields(txn)),
        Op::Compaction(compaction) => named(
            "compaction",
            fields([
                ("revision", compaction.revision.into()),
                ("physical", compaction.physical.into()),
            ]),
        ),
        Op::LeaseGrant(grant) => {
            named("lease_grant", fields([("ID", grant.id.into()), ("TTL", grant.ttl.into())]))
        }
        Op::LeaseRevoke(revoke) => named("lease_revoke", fields([("ID", revoke.id.into())])),
        Op::LeaseExpire(expire) => named(
            "lease_expire",
            fields([("term", expire.term.into()), ("IDs", list(&expire.ids, |id| (*id).into()))]),
        ),
        Op::LeaseCheckpoint(checkpoint) => named(
            "lease_checkpoint",
            fields([("leases", list(&checkpoint.leases, lease_remaining))]),
        ),
        Op::Alarm(alarm) => named(
            "alarm",
            fields([
                ("action", alarm.action().as_str_name().into()),
                ("memberID", alarm.member_id.into()),
                ("alarm", alarm.alarm().as_str_name().into()),
            ]),
        ),
        Op::MemberAttributes(attributes) => named(
            "cluster_member_attr_set",
            fields([
                ("member_ID", hex(attributes.id)),
                ("name", (&attributes.name).into()),
                ("client_urls", list(&attributes.client_urls, |url| url.into())),
            ]),
        ),
        Op::ClusterVersion(set) if set.jump_revision > 0 => named(
            "cluster_version_set",
            fields([("ver", (&set.version).into()), ("jump_revision", set.jump_revision.into())]),
        ),
        Op::ClusterVersion(set) => {
            named("cluster_version_set", fields([("ver", (&set.version).into())]))
        }
        Op::Downgrade(set) => named(
            "downgrade_info_set",
            fields([("enabled", set.enabled.into()), ("ver", (&set.target_version).into())]),
        ),
        Op::MemberUpdate(change) => named("member_update", conf_change(change)),
        Op::AuthEnable(_)
        | Op::AuthDisable(_)
        | Op::AuthUserAdd(_)
        | Op::AuthUserDelete(_)
        | Op::AuthUserChangePassword(_)
        | Op::AuthUserGrantRole(_)
        | Op::AuthUserRevokeRole(_)
        | Op::AuthRoleAdd(_)
        | Op::AuthRoleDelete(_)
        | Op::AuthRoleGrantPermission(_)
        | Op::AuthRoleRevokePermission(_)
        | Op::AuthToken(_) => named("auth", operations::of(op).name.into()),
    }
}

fn lease_remaining(lease: &LeaseRemaining) -> DisplayValue {
    DisplayValue::Fields(vec![
        ("ID", lease.id.into()),
        ("remaining_TTL", lease.remaining_ttl.into()),
    ])
}

/// A membership change.
pub(crate) fn conf_change(change: &ConfChange) -> DisplayValue {
    let member = change.member.as_ref().map_or(DisplayValue::List(Vec::new()), member);
    fields([("kind", change.kind().as_str_name().into()), ("member", member)])
}

fn member(member: &Member) -> DisplayValue {
    fields([
        ("ID", hex(member.id)),
        ("name", (&member.name).into()),
        ("peer_urls", list(&member.peer_urls, |url| url.into())),
        ("is_learner", member.is_learner.into()),
    ])
}

fn hex(id: u64) -> DisplayValue {
    DisplayValue::Text(format!("{id:x}"))
}

fn put_fields(put: &pb::PutRequest) -> DisplayValue {
    fields([
        ("key", (&put.key).into()),
        ("value", (&put.value).into()),
        ("lease", put.lease.into()),
        ("prev_kv", put.prev_kv.into()),
        ("ignore_value", put.ignore_value.into()),
        ("ignore_lease", put.ignore_lease.into()),
    ])
}

fn delete_fields(delete: &pb::DeleteRangeRequest) -> DisplayValue {
    fields([
        ("key", (&delete.key).into()),
        ("range_end", (&delete.range_end).into()),
        ("prev_kv", delete.prev_kv.into()),
    ])
}

fn range_fields(range: &pb::RangeRequest) -> DisplayValue {
    fields([
        ("key", (&range.key).into()),
        ("range_end", (&range.range_end).into()),
        ("limit", range.limit.into()),
        ("revision", range.revision.into()),
        ("keys_only", range.keys_only.into()),
        ("count_only", range.count_only.into()),
    ])
}

fn txn_fields(txn: &pb::TxnRequest) -> DisplayValue {
    fields([
        ("compare", list(&txn.compare, compare)),
        ("success", list(&txn.success, operation)),
        ("failure", list(&txn.failure, operation)),
    ])
}

fn operation(operation: &pb::RequestOp) -> DisplayValue {
    match &operation.request {
        Some(Request::RequestPut(put)) => named("request_put", put_fields(put)),
        Some(Request::RequestDeleteRange(delete)) => {
            named("request_delete_range", delete_fields(delete))
        }
        Some(Request::RequestRange(range)) => named("request_range", range_fields(range)),
        Some(Request::RequestTxn(txn)) => named("request_txn", txn_fields(txn)),
        None => DisplayValue::Fields(Vec::new()),
    }
}

fn compare(compare: &pb::Compare) -> DisplayValue {
    let operand = match &compare.target_union {
        Some(TargetUnion::Version(number)) => ("version", (*number).into()),
        Some(TargetUnion::CreateRevision(number)) => ("create_revision", (*number).into()),
        Some(TargetUnion::ModRevision(number)) => ("mod_revision", (*number).into()),
        Some(TargetUnion::Lease(number)) => ("lease", (*number).into()),
        Some(TargetUnion::Value(value)) => ("value", value.into()),
        None => ("version", 0_i64.into()),
    };
    fields([
        ("result", compare.result().as_str_name().into()),
        ("target", compare.target().as_str_name().into()),
        ("key", (&compare.key).into()),
        ("range_end", (&compare.range_end).into()),
        operand,
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_output_omits_empty_fields() {
        let put =
            pb::PutRequest { key: "k".into(), value: vec![0xff].into(), ..Default::default() };
        let request_put = pb::RequestOp { request: Some(Request::RequestPut(put)) };
        let compare = pb::Compare {
            key: "k".into(),
            target_union: Some(TargetUnion::Version(3)),
            ..Default::default()
        };
        let txn =
            pb::TxnRequest { compare: vec![compare], success: vec![request_put], failure: vec![] };
        let value = request(&Op::Txn(txn));
        assert_eq!(
            value.to_string(),
            "txn { compare=[result=EQUAL target=VERSION key=\"k\" version=3] \
             success=[request_put { key=\"k\" value=\"\\xff\" }] }"
        );
        assert_eq!(
            value.to_json().to_string(),
            concat!(
                r#"{"txn":{"compare":[{"key":"aw==","result":"EQUAL","target":"VERSION","#,
                r#""version":3}],"success":[{"request_put":{"key":"aw==","value":"/w=="}}]}}"#
            )
        );
    }
}
