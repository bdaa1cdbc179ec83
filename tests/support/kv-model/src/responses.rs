//! Inspects responses, including those that are nested in a transaction's response.

use crate::calls::Response;
use detcd_proto::etcdserverpb::response_op::Response::{
    ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn,
};
use detcd_proto::etcdserverpb::{ResponseHeader, TxnResponse};
use detcd_proto::mvccpb::KeyValue;

impl Response {
    /// Whether this is the response to a KV request that created a revision.
    pub fn wrote(&self) -> bool {
        match self {
            Response::Put(_) => true,
            Response::DeleteRange(delete) => delete.deleted > 0,
            Response::Txn(txn) => parts(txn).any(|part| part.wrote()),
            _ => false,
        }
    }

    /// All key versions in the response to a KV request.
    pub fn key_values(&self) -> Vec<KeyValue> {
        match self {
            Response::Range(range) => range.kvs.clone(),
            Response::Put(put) => Vec::from_iter(put.prev_kv.clone()),
            Response::DeleteRange(delete) => delete.prev_kvs.clone(),
            Response::Txn(txn) => parts(txn).flat_map(|part| part.key_values()).collect(),
            _ => Vec::new(),
        }
    }

    /// Applies `edit` to the header of this response and of all nested ones.
    pub fn edit_headers(&mut self, edit: fn(&mut Option<ResponseHeader>)) {
        match self {
            Response::Txn(txn) => edit_txn_headers(txn, edit),
            other => edit(other.header()),
        }
    }
}

/// The responses to the operations of a transaction.
pub(crate) fn parts(txn: &TxnResponse) -> impl Iterator<Item = Response> {
    txn.responses.iter().filter_map(|op| op.response.clone()).map(Response::from)
}

fn edit_txn_headers(txn: &mut TxnResponse, edit: fn(&mut Option<ResponseHeader>)) {
    edit(&mut txn.header);
    for part in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match part {
            ResponseRange(range) => edit(&mut range.header),
            ResponsePut(put) => edit(&mut put.header),
            ResponseDeleteRange(delete) => edit(&mut delete.header),
            ResponseTxn(nested) => edit_txn_headers(nested, edit),
        }
    }
}
