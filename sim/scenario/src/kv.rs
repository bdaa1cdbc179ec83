//! Key-value requests and transactions.

use crate::client::{Client, Error, bytes, prefix_range, revision};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::mvccpb::KeyValue;

/// The result of reading one key. It compares equal to the key's value: `assert_eq!(value, "v1")`.
#[derive(Clone, Debug, PartialEq)]
pub struct Value {
    /// The key with its revisions and lease, or `None` if it does not exist.
    pub kv: Option<KeyValue>,
}

impl Value {
    /// Whether the key exists.
    pub fn exists(&self) -> bool {
        self.kv.is_some()
    }
}

impl<T: AsRef<[u8]>> PartialEq<T> for Value {
    fn eq(&self, value: &T) -> bool {
        self.kv.as_ref().is_some_and(|kv| kv.value == value.as_ref())
    }
}

/// # Keys
impl Client {
    /// Writes a key, and returns the new revision.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Writes a key that is attached to a lease, and returns the new revision.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: i64,
    ) -> Result<i64, Error> {
        let request = pb::PutRequest { lease, ..put_request(key, value) };
        Ok(revision(self.call(request).await?.header))
    }

    /// Reads a key linearizably.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Value, Error> {
        self.get_one(get_request(key)).await
    }

    /// Reads a key from the member's local state, which may be stale.
    pub async fn get_serializable(&self, key: impl AsRef<[u8]>) -> Result<Value, Error> {
        self.get_one(pb::RangeRequest { serializable: true, ..get_request(key) }).await
    }

    /// Reads all keys with a prefix linearizably, in key order.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        let (key, range_end) = prefix_range(prefix);
        Ok(self.call(pb::RangeRequest { range_end, ..get_request(key) }).await?.kvs)
    }

    /// Deletes a key, and returns the store's revision afterward.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        Ok(revision(self.call(delete_request(key)).await?.header))
    }

    /// Deletes all keys with a prefix, and returns the store's revision afterward.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, Error> {
        let (key, range_end) = prefix_range(prefix);
        let request = pb::DeleteRangeRequest { range_end, ..delete_request(key) };
        Ok(revision(self.call(request).await?.header))
    }

    /// Runs a transaction. The response's `succeeded` tells whether all conditions held.
    pub async fn txn(&self, txn: Txn) -> Result<pb::TxnResponse, Error> {
        self.call(txn.request).await
    }

    /// The store's current revision, read linearizably.
    pub async fn revision(&self) -> Result<i64, Error> {
        Ok(revision(self.txn(Txn::new().then_get("\0")).await?.header))
    }

    /// Discards the history before `revision`.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        self.call(pb::CompactionRequest { revision, physical: false }).await.map(drop)
    }

    async fn get_one(&self, request: pb::RangeRequest) -> Result<Value, Error> {
        Ok(Value { kv: self.call(request).await?.kvs.pop() })
    }
}

/// A builder for common transactions: `Txn::new().if_absent("k").then_put("k", "v")`. For others,
/// pass a `pb::TxnRequest` to [`Client::call`].
#[derive(Clone, Debug, Default)]
#[must_use = "pass the transaction to `Client::txn`"]
pub struct Txn {
    request: pb::TxnRequest,
}

impl Txn {
    /// A transaction without conditions or operations.
    pub fn new() -> Txn {
        Txn::default()
    }

    /// Requires that a key does not exist.
    pub fn if_absent(self, key: impl AsRef<[u8]>) -> Txn {
        self.if_equal(key, CompareTarget::Create, TargetUnion::CreateRevision(0))
    }

    /// Requires that a key exists and has this value.
    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Txn {
        self.if_equal(key, CompareTarget::Value, TargetUnion::Value(bytes(value)))
    }

    /// Requires that a key was last written at this revision.
    pub fn if_mod_revision(self, key: impl AsRef<[u8]>, revision: i64) -> Txn {
        self.if_equal(key, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Writes a key if all conditions hold.
    pub fn then_put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Txn {
        self.then(Op::RequestPut(put_request(key, value)))
    }

    /// Deletes a key if all conditions hold.
    pub fn then_delete(self, key: impl AsRef<[u8]>) -> Txn {
        self.then(Op::RequestDeleteRange(delete_request(key)))
    }

    /// Reads a key if all conditions hold.
    pub fn then_get(self, key: impl AsRef<[u8]>) -> Txn {
        self.then(Op::RequestRange(get_request(key)))
    }

    fn if_equal(mut self, key: impl AsRef<[u8]>, target: CompareTarget, to: TargetUnion) -> Txn {
        self.request.compare.push(pb::Compare {
            key: bytes(key),
            target: target.into(),
            target_union: Some(to),
            ..Default::default()
        });
        self
    }

    fn then(mut self, op: Op) -> Txn {
        self.request.success.push(pb::RequestOp { request: Some(op) });
        self
    }
}

fn put_request(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

fn get_request(key: impl AsRef<[u8]>) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), ..Default::default() }
}

fn delete_request(key: impl AsRef<[u8]>) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), ..Default::default() }
}
