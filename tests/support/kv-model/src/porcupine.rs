//! The JSON format of `tests/external/porcupine`, an independent linearizability checker.

use crate::calls::{Request, Response, as_op};
use crate::responses::parts;
use detcd_proto::etcdserverpb::compare::TargetUnion;
use detcd_proto::etcdserverpb::range_request::SortOrder;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::{Compare, RequestOp};
use detcd_proto::mvccpb::KeyValue;
use serde_json::{Value, json};

/// One call of a history. Times are in nanoseconds.
pub struct Operation<'a> {
    pub client: u64,
    pub called_at: u64,
    pub returned_at: u64,
    pub request: &'a Request,
    /// `None` if the outcome is unknown.
    pub response: Option<&'a Response>,
}

/// Formats a history with our own verdict. Omits requests that are not KV operations.
///
/// # Panics
/// If a transaction compares a lease or lacks an operand, which the checker does not support.
pub fn to_json(verdict: &str, operations: &[Operation]) -> String {
    let operations: Vec<Value> = operations.iter().filter_map(operation).collect();
    json!({ "verdict": verdict, "operations": operations }).to_string()
}

fn operation(operation: &Operation) -> Option<Value> {
    let op = as_op(operation.request)?;
    let reply = operation
        .response
        .map(|response| json!({ "revision": response.revision(), "answer": answer(response) }));
    Some(json!({
        "client": operation.client,
        "called": operation.called_at,
        "returned": operation.returned_at,
        "request": request(&op),
        "reply": reply,
    }))
}

fn request(op: &Op) -> Value {
    match op {
        Op::RequestRange(range) => json!({ "Range": {
            "span": span(&range.key, &range.range_end),
            "revision": range.revision,
            "limit": range.limit,
            "count_only": range.count_only,
            "keys_only": range.keys_only,
            "descending": range.sort_order() == SortOrder::Descend,
        } }),
        Op::RequestPut(put) => json!({ "Put": {
            "key": text(&put.key),
            "value": text(&put.value),
            "prev_kv": put.prev_kv,
        } }),
        Op::RequestDeleteRange(delete) => json!({ "Delete": {
            "span": span(&delete.key, &delete.range_end),
            "prev_kv": delete.prev_kv,
        } }),
        Op::RequestTxn(txn) => json!({ "Txn": {
            "compares": Vec::from_iter(txn.compare.iter().map(comparison)),
            "success": branch(&txn.success),
            "failure": branch(&txn.failure),
        } }),
    }
}

fn comparison(compare: &Compare) -> Value {
    let operand = match &compare.target_union {
        Some(TargetUnion::Version(version)) => json!({ "Version": version }),
        Some(TargetUnion::CreateRevision(revision)) => json!({ "Create": revision }),
        Some(TargetUnion::ModRevision(revision)) => json!({ "Mod": revision }),
        Some(TargetUnion::Value(value)) => json!({ "Value": text(value) }),
        Some(TargetUnion::Lease(_)) | None => panic!("unsupported comparison: {compare:?}"),
    };
    let relation = format!("{:?}", compare.result());
    json!({ "key": text(&compare.key), "relation": relation, "operand": operand })
}

fn branch(ops: &[RequestOp]) -> Vec<Value> {
    ops.iter().filter_map(|op| op.request.as_ref()).map(request).collect()
}

fn answer(response: &Response) -> Value {
    match response {
        Response::Range(range) => json!({ "Range": {
            "kvs": Vec::from_iter(range.kvs.iter().map(key_value)),
            "count": range.count,
            "more": range.more,
        } }),
        Response::Put(put) => json!({ "Put": { "prev": put.prev_kv.as_ref().map(key_value) } }),
        Response::DeleteRange(delete) => json!({ "Delete": {
            "deleted": delete.deleted,
            "prevs": Vec::from_iter(delete.prev_kvs.iter().map(key_value)),
        } }),
        Response::Txn(txn) => json!({ "Txn": {
            "succeeded": txn.succeeded,
            "answers": Vec::from_iter(parts(txn).map(|part| answer(&part))),
        } }),
        other => unreachable!("not the response to a KV operation: {other:?}"),
    }
}

fn key_value(kv: &KeyValue) -> Value {
    json!({
        "key": text(&kv.key),
        "value": text(&kv.value),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease,
    })
}

fn span(key: &[u8], end: &[u8]) -> Value {
    json!({ "key": text(key), "end": text(end) })
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
