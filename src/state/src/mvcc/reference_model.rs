//! Extends the shared KV model with what the store's tests also check: which error takes
//! precedence, which records survive compaction, and the resulting size, HashKV and history.

use crate::mvcc::change::{Change, RangeResult};
use bytes::Bytes;
use detcd_proto::etcdserverpb::range_request::SortTarget;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use kv_model::{Keys, Revisions};
use prost::Message;

/// One version, as a `KeyValue`; a tombstone has version 0.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) sub: i64,
    pub(super) kv: KeyValue,
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    keys: Keys,
    /// The records that have survived compaction, in write order.
    pub(super) entries: Vec<Entry>,
    pub(super) revision: i64,
    pub(super) compacted: i64,
}

/// The errors of a transaction, in the order of its operations.
#[derive(Default)]
struct TxnErrors {
    puts: Vec<Error>,
    ranges: Vec<Error>,
}

/// The result of one operation of a transaction: the keys found or deleted, and their total number.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum OpResult {
    Range(RangeResult),
    Put(Option<KeyValue>),
    Delete(i64, Vec<KeyValue>),
    Txn(bool, Vec<OpResult>),
}

/// Strips the headers, which the model does not predict.
pub(super) fn op_result(response: &Response) -> OpResult {
    match response {
        Response::ResponseRange(r) => {
            OpResult::Range(RangeResult { kvs: r.kvs.clone(), more: r.more, count: r.count })
        }
        Response::ResponsePut(r) => OpResult::Put(r.prev_kv.clone()),
        Response::ResponseDeleteRange(r) => OpResult::Delete(r.deleted, r.prev_kvs.clone()),
        Response::ResponseTxn(r) => {
            let responses = r.responses.iter().map(|op| op_result(op.response.as_ref().unwrap()));
            OpResult::Txn(r.succeeded, responses.collect())
        }
    }
}

impl Model {
    pub(super) fn new() -> Model {
        Model { keys: Keys::default(), entries: Vec::new(), revision: 1, compacted: -1 }
    }

    /// All live keys at `main` within a range, in key order.
    pub(super) fn live(&self, start: &[u8], end: &[u8], main: i64) -> Vec<KeyValue> {
        self.keys.live(&Bytes::copy_from_slice(start), end, main)
    }

    fn revisions(&self) -> Revisions {
        Revisions { compacted: self.compacted, newest: self.revision }
    }

    pub(super) fn range(&self, request: &RangeRequest) -> Result<RangeResult> {
        if SortTarget::try_from(request.sort_target).is_err() {
            return Err(Error::InvalidSortOption);
        }
        if let Some(error) = self.revisions().rejection(request.revision) {
            return Err(error);
        }

        let response = self.keys.range(request, self.revision);
        Ok(RangeResult { kvs: response.kvs, more: response.more, count: response.count })
    }

    /// Writes at the next revision, which `commit` completes.
    pub(super) fn put(
        &mut self,
        request: &PutRequest,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<OpResult> {
        let op = Request::RequestPut(request.clone());

        // Outside a transaction, a missing lease takes precedence over a missing key.
        match self.keys.rejections(&op, self.revisions(), lease_exists).pop() {
            Some(error) => Err(error),
            None => Ok(self.execute(&op)),
        }
    }

    /// Deletes at the next revision, which `commit` completes.
    pub(super) fn delete(&mut self, request: &DeleteRangeRequest) -> OpResult {
        self.execute(&Request::RequestDeleteRange(request.clone()))
    }

    /// Executes and commits a transaction. An error leaves no change behind.
    pub(super) fn txn(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(i64) -> bool,
    ) -> Result<(OpResult, Vec<Change>)> {
        let mut errors = TxnErrors::default();
        self.dry_run(request, lease_exists, &mut errors);
        self.keys.undo_to(self.revision);

        // Put errors take precedence over range errors.
        if let Some(error) = errors.puts.into_iter().chain(errors.ranges).next() {
            return Err(error);
        }

        let response = self.execute(&Request::RequestTxn(request.clone()));
        Ok((response, self.commit()))
    }

    /// Collects a transaction's errors. These transactions are not validated and may write a key
    /// twice, so each put must see the earlier writes, which the caller then rolls back.
    fn dry_run(
        &mut self,
        request: &TxnRequest,
        lease_exists: &dyn Fn(i64) -> bool,
        errors: &mut TxnErrors,
    ) {
        let (_, ops) = self.keys.branch(request, self.revision);
        for op in ops {
            match op {
                Request::RequestRange(range) => {
                    if SortTarget::try_from(range.sort_target).is_err() {
                        errors.ranges.push(Error::InvalidSortOption);
                    }
                    errors.ranges.extend(self.keys.rejections(op, self.revisions(), lease_exists));
                }
                Request::RequestPut(_) => {
                    let with_writes = Revisions { newest: self.revision + 1, ..self.revisions() };
                    errors.puts.extend(self.keys.rejections(op, with_writes, lease_exists));
                    self.execute(op);
                }
                Request::RequestDeleteRange(_) => {
                    self.execute(op);
                }
                Request::RequestTxn(nested) => self.dry_run(nested, lease_exists, errors),
            }
        }
    }

    fn execute(&mut self, op: &Request) -> OpResult {
        op_result(&self.keys.execute(op, self.revision))
    }

    /// Returns the changes since the last commit, and advances the revision if there are any.
    pub(super) fn commit(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (sub, event) in (0..).zip(self.keys.events_at(self.revision + 1)) {
            let kv = event.kv.clone().unwrap();
            let prev = event.prev_kv.clone();
            self.entries.push(Entry { sub, kv: kv.clone() });
            let deleted = kv.version == 0;
            changes.push(Change { deleted, kv, cold_value: None, prev, cold_prev: None, sub });
        }

        self.revision = self.keys.revision();
        changes
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<()> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        self.compacted = revision;

        // Drop the entries that were superseded by `revision`, and the tombstones before it.
        let all = self.entries.clone();
        self.entries.retain(|entry| {
            let newer = all.iter().any(|other| {
                other.kv.key == entry.kv.key
                    && (other.kv.mod_revision, other.sub) > (entry.kv.mod_revision, entry.sub)
                    && other.kv.mod_revision <= revision
            });
            let dead = entry.kv.version == 0 && entry.kv.mod_revision < revision;
            !newer && !dead || entry.kv.mod_revision > revision
        });
        Ok(())
    }

    /// Keys, values and overhead of all entries.
    pub(super) fn live_bytes(&self, overhead: u64) -> u64 {
        let size = |entry: &Entry| (entry.kv.key.len() + entry.kv.value.len()) as u64 + overhead;
        self.entries.iter().map(size).sum()
    }

    /// Computes HashKV by following etcd's description literally, using a set of revisions to keep
    /// and three rules.
    pub(super) fn hash(&self, revision: i64) -> u32 {
        let keep: Vec<i64> =
            self.live(b"", b"\0", revision).iter().map(|kv| kv.mod_revision).collect();
        let mut bytes = b"key".to_vec();
        for entry in &self.entries {
            let main = entry.kv.mod_revision;
            let tombstone = entry.kv.version == 0;
            let newest = self.live(&entry.kv.key, b"", revision).pop();
            let kept = newest.is_some_and(|kv| kv.mod_revision == main);
            // Skip later revisions, compacted records that are not live at `revision` (unless no
            // key is), and tombstones at the compact revision.
            if main > revision
                || (main <= self.compacted && !keep.is_empty() && !kept)
                || (main == self.compacted && tombstone)
            {
                continue;
            }
            bytes.extend(main.to_be_bytes());
            bytes.push(b'_');
            bytes.extend(entry.sub.to_be_bytes());
            let mut kv = entry.kv.clone();
            if tombstone {
                bytes.push(b't');
                kv = KeyValue { key: kv.key, ..KeyValue::default() };
            }
            bytes.extend(kv.encode_to_vec());
        }
        crc32c::crc32c(&bytes)
    }

    /// Returns all changes starting at revision `from`, each with the version that it superseded if
    /// that version is still readable.
    pub(super) fn history(&self, from: i64) -> Vec<(i64, Vec<Change>)> {
        let mut revisions: Vec<(i64, Vec<Change>)> = Vec::new();
        for entry in &self.entries {
            let main = entry.kv.mod_revision;
            if main < from.max(self.compacted) {
                continue;
            }
            let position = (main, entry.sub);
            let before = |other: &&Entry| {
                other.kv.key == entry.kv.key && (other.kv.mod_revision, other.sub) < position
            };
            let ended = self.entries.iter().rfind(before).filter(|other| other.kv.version > 0);
            let visible = main > self.compacted;
            let prev = ended.filter(|_| visible).map(|other| other.kv.clone());
            let change = Change {
                kv: entry.kv.clone(),
                cold_value: None,
                prev,
                cold_prev: None,
                deleted: entry.kv.version == 0,
                sub: entry.sub,
            };
            match revisions.last_mut() {
                Some((last, changes)) if *last == main => changes.push(change),
                _ => revisions.push((main, vec![change])),
            }
        }
        revisions
    }
}
