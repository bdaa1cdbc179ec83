//! Transaction execution: compares, validation and writes.
//!
//! A transaction may touch a million keys, so it runs in bounded steps to avoid blocking other
//! tasks. Between steps, readers see the previous revision. Its ranges are read afterward, and only
//! by the member serving the client (see `response`).

use crate::mvcc::change::Change;
use crate::mvcc::compare::{Compares, chosen_ops};
use crate::mvcc::index::Walk;
use crate::mvcc::key_index::KeyId;
use crate::mvcc::log::Version;
use crate::mvcc::owned::owned;
use crate::mvcc::range::requested_point;
use crate::mvcc::response::{Part, PendingResponse};
use crate::mvcc::revision::KeyRange;
use crate::mvcc::store::Store;
use bytes::Bytes;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use detcd_proto::{Error, Result};
use std::collections::{BTreeSet, btree_set};
use std::slice::Iter;
use std::sync::Arc;
use std::vec::IntoIter;

/// Whether a lease exists.
pub(crate) type LeaseExists<'a> = &'a dyn Fn(i64) -> bool;

/// The result of a write.
#[derive(Debug)]
pub struct Written {
    /// The changes in order, all at one revision.
    pub changes: Arc<Vec<Change>>,
    /// One of the changes attaches a key to a lease or detaches it from one.
    pub changes_lease_keys: bool,
    /// The response, whose ranges and previous values are still to be read.
    pub response: PendingResponse,
}

/// A write that is executed in steps.
///
/// All changes share one main revision, and a write without changes creates none. There is no
/// rollback, so all validation precedes the first change.
#[derive(Debug)]
pub struct Transaction {
    stage: Stage,
    changes: Vec<Change>,
    parts: Vec<Part>,
    /// How many compares were evaluated.
    compared: u64,
    attaches_keys: bool,
}

#[derive(Debug)]
enum Stage {
    /// The compares are evaluated; nothing is written yet.
    Compare(TxnRequest, Compares),
    /// The operations that the compares chose are executed in order.
    Write(IntoIter<Step>),
}

/// One operation.
#[derive(Debug)]
enum Step {
    /// Begins a transaction. The next `operations` steps, with those nested in them, belong to it.
    Begin {
        succeeded: bool,
        operations: usize,
    },
    /// A put and, if `ignore_value` is set, the key's value from before the transaction.
    Put(PutRequest, Option<Bytes>),
    /// A deletion, with the number of keys deleted so far.
    Delete(DeleteRangeRequest, usize),
    /// Deletes the given keys in order, skipping any that do not exist.
    DeleteKeys(btree_set::IntoIter<Bytes>),
    Range(RangeRequest),
}

impl Transaction {
    /// A transaction that has not begun.
    pub fn new(request: TxnRequest) -> Transaction {
        Transaction::at(Stage::Compare(request, Compares::default()))
    }

    /// Deletes the existing keys of a range.
    pub fn deletion(request: DeleteRangeRequest) -> Transaction {
        Transaction::at(Stage::Write(vec![Step::Delete(request, 0)].into_iter()))
    }

    /// Deletes the existing `keys` in key order. Used when a lease expires or is revoked.
    pub(crate) fn deletion_of(keys: BTreeSet<Bytes>) -> Transaction {
        Transaction::at(Stage::Write(vec![Step::DeleteKeys(keys.into_iter())].into_iter()))
    }

    /// The changes made so far.
    pub(crate) fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Whether the operations that the compares have chosen may attach a key to a lease.
    pub(crate) fn attaches_keys(&self) -> bool {
        self.attaches_keys
    }

    fn at(stage: Stage) -> Transaction {
        Transaction {
            stage,
            changes: Vec::new(),
            parts: Vec::new(),
            compared: 0,
            attaches_keys: false,
        }
    }
}

impl Store {
    /// Resumes a write, subtracting the visited or changed keys from `budget`. Returns `None` if
    /// the budget runs out first. On completion, advances the store to the write's revision.
    ///
    /// Validation uses only the logical state, so members agree regardless of sweep progress.
    ///
    /// # Errors
    /// Fails if the request is rejected, or with `Unreadable` if it depends on a value that is not
    /// currently available, in which case the next call retries. Nothing is written on error.
    pub fn resume_write(
        &mut self,
        transaction: &mut Transaction,
        lease_exists: LeaseExists,
        budget: &mut usize,
    ) -> Result<Option<Written>> {
        let Transaction { stage, changes, parts, compared, attaches_keys } = transaction;

        // First stage: evaluate the compares, and turn the chosen branches into a list of steps.
        if let Stage::Compare(request, compares) = stage {
            if !compares.evaluate(self, request, self.committed_point(), budget)? {
                return Ok(None);
            }
            *compared = compares.count;

            // A write can't be undone, so check everything that may fail first.
            let path = &compares.path;
            let preserved_values = PutChecker::check_all(self, lease_exists, request, path)?;
            self.check_ranges(request, &mut path.iter())?;

            let mut steps = Vec::new();
            plan_steps(
                std::mem::take(request),
                &mut path.iter(),
                &mut preserved_values.into_iter(),
                &mut steps,
            );
            *attaches_keys =
                steps.iter().any(|step| matches!(step, Step::Put(put, _) if put.lease != 0));
            *stage = Stage::Write(steps.into_iter());
        }

        // Second stage: execute the steps. An incomplete step stays at the front of the list.
        let Stage::Write(steps) = stage else { unreachable!("the compares are done") };
        while let Some(step) = steps.as_mut_slice().first_mut() {
            if *budget == 0 {
                return Ok(None);
            }
            if let Some(part) = self.execute(step, changes, budget) {
                *budget = budget.saturating_sub(1);
                parts.push(part);
                steps.next();
            }
        }

        let mut written = self.commit(std::mem::take(changes), std::mem::take(parts));
        written.response.compared = *compared;
        Ok(Some(written))
    }

    /// Applies a single put as its own transaction.
    ///
    /// # Errors
    /// As for `resume_write`.
    pub fn put(&mut self, request: &PutRequest, lease_exists: LeaseExists) -> Result<Written> {
        // etcd looks at the lease before the key (apply.go, Put).
        if request.lease != 0 && !lease_exists(request.lease) {
            return Err(Error::LeaseNotFound);
        }

        let mut preserved_value = None;
        if request.ignore_value || request.ignore_lease {
            let prev = self.newest(&request.key).ok_or(Error::KeyNotFound)?;
            if request.ignore_value {
                preserved_value = Some(self.value(&prev.value)?);
            }
        }

        let mut changes = Vec::with_capacity(1);
        let part = self.execute_put(request, preserved_value, &mut changes);
        Ok(self.commit(changes, vec![part]))
    }

    /// Executes the whole write and reads the response. For simulations and tests.
    ///
    /// # Errors
    /// As for `resume_write`.
    pub fn write_to_completion(
        &mut self,
        mut transaction: Transaction,
        lease_exists: LeaseExists,
    ) -> Result<(Arc<Vec<Change>>, Response)> {
        let mut budget = usize::MAX;
        let written = self.resume_write(&mut transaction, lease_exists, &mut budget)?;
        let Written { changes, mut response, .. } = written.expect("budget is unlimited");
        while !response.resume_read(self, &mut budget.clone())? {}
        Ok((changes, response.finish()))
    }

    /// Completes a write. If it has changed anything, the store moves to its revision.
    fn commit(&mut self, changes: Vec<Change>, parts: Vec<Part>) -> Written {
        if self.unfinished > 0 {
            self.revision += 1;
        }
        self.unfinished = 0;
        self.totals.finish_write();

        let changes = Arc::new(changes);
        let response = PendingResponse::new(self.revision, parts, Arc::clone(&changes));
        Written {
            changes,
            changes_lease_keys: std::mem::take(&mut self.changes_lease_keys),
            response,
        }
    }

    /// Executes a step, or a part of it. Returns None if the step is not complete. The caller makes
    /// sure that `budget` is not 0.
    fn execute(
        &mut self,
        step: &mut Step,
        changes: &mut Vec<Change>,
        budget: &mut usize,
    ) -> Option<Part> {
        match step {
            &mut Step::Begin { succeeded, operations } => {
                Some(Part::Begin { succeeded, operations })
            }
            Step::Put(request, preserved_value) => {
                Some(self.execute_put(request, preserved_value.take(), changes))
            }
            Step::Delete(request, deleted) => self.delete_range(request, deleted, changes, budget),
            Step::DeleteKeys(keys) => self.delete_keys(keys, changes, budget),
            Step::Range(request) => {
                let revision = self.uncommitted_point().revision();
                let point = requested_point(request, self.uncommitted_point());
                Some(Part::Range { revision, request: std::mem::take(request), point })
            }
        }
    }

    /// Deletes up to `budget` keys of a range, and adds their number to `deleted`. Returns None if
    /// keys remain.
    fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        deleted: &mut usize,
        changes: &mut Vec<Change>,
        budget: &mut usize,
    ) -> Option<Part> {
        // No cursor is needed: the keys that earlier calls have deleted are no longer live.
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut found = Vec::new();
        let mut has_more = false;
        self.index.visit(&self.keys, range.bounds(), Walk::Live, &mut |id| {
            if found.len() == *budget {
                has_more = true;
                return false;
            }
            found.push(id);
            true
        });

        // Preallocate, because growing a list of a million changes is slow.
        if has_more && *deleted == 0 {
            let all = self.index.live_within(&self.keys, range.bounds());
            changes.reserve(usize::try_from(all).expect("keys fit into memory"));
        }

        *budget -= found.len();
        *deleted += found.len();
        for id in found {
            self.delete(id, changes);
        }
        if has_more {
            return None;
        }

        let first = changes.len() - *deleted;
        Some(Part::Delete {
            revision: self.uncommitted_point().revision(),
            changes: first..changes.len(),
            prev_kvs: request.prev_kv,
        })
    }

    /// Takes up to `budget` keys, and deletes those that are live. Returns None if keys remain.
    fn delete_keys(
        &mut self,
        keys: &mut btree_set::IntoIter<Bytes>,
        changes: &mut Vec<Change>,
        budget: &mut usize,
    ) -> Option<Part> {
        while *budget > 0
            && let Some(key) = keys.next()
        {
            *budget -= 1;
            if let Some(id) = self.index.get(&self.keys, &key)
                && !self.keys.entry(id).newest().tombstone
            {
                self.delete(id, changes);
            }
        }
        if keys.len() > 0 {
            return None;
        }

        let revision = self.uncommitted_point().revision();
        Some(Part::Delete { revision, changes: 0..changes.len(), prev_kvs: false })
    }

    /// Assigns the (main, sub) revision of the next change in the transaction under way.
    fn next_revision(&mut self) -> (i64, u32) {
        if self.unfinished == 0 {
            self.totals.begin_write();
        }
        let sub = self.unfinished;
        self.unfinished += 1;
        (self.revision + 1, sub)
    }

    fn delete(&mut self, id: KeyId, changes: &mut Vec<Change>) {
        let revision = self.next_revision();
        let change = self.write_delete(revision, id);
        self.changes_lease_keys |= change.prev_lease() != 0;
        changes.push(change);
    }

    /// Writes a version. `preserved_value` is the value of the key before the transaction, for a
    /// put with `ignore_value`.
    fn execute_put(
        &mut self,
        request: &PutRequest,
        preserved_value: Option<Bytes>,
        changes: &mut Vec<Change>,
    ) -> Part {
        let mut lease = request.lease;
        let mut value = preserved_value;
        if request.ignore_value || request.ignore_lease {
            let newest = self.newest(&request.key).expect("checked before the first write");
            if request.ignore_lease {
                lease = self.log.meta(newest).lease;
            }
            // If this transaction has already written the key, `preserved_value` is out of date.
            // The new value is in memory, so reading it can't fail.
            if request.ignore_value && newest.main > self.revision {
                value = self.value(&newest.value).ok();
            }
        }
        let value = value.unwrap_or_else(|| owned(&request.value));

        let at = self.next_revision();
        let change = self.write_put(at, &request.key, value, lease);
        self.changes_lease_keys |= change.prev_lease() != lease;
        changes.push(change);

        Part::Put {
            revision: self.uncommitted_point().revision(),
            change: changes.len() - 1,
            prev_kv: request.prev_kv,
        }
    }

    /// The newest version of a key, if the key exists.
    fn newest(&self, key: &[u8]) -> Option<&Version> {
        let id = self.index.get(&self.keys, key)?;
        self.visible_at(id, self.uncommitted_point())
    }

    /// Checks the ranges of a transaction, including nested transactions.
    fn check_ranges(&self, request: &TxnRequest, path: &mut Iter<'_, bool>) -> Result<()> {
        let succeeded = *path.next().expect("the path has an outcome for each transaction");
        for op in chosen_ops(request, succeeded) {
            // An operation without a request fails with the same error as in etcd.
            match op.request.as_ref().ok_or(Error::KeyNotFound)? {
                Request::RequestRange(request) => self.check_range_of_txn(request)?,
                Request::RequestPut(_) | Request::RequestDeleteRange(_) => {}
                Request::RequestTxn(request) => self.check_ranges(request, path)?,
            }
        }
        Ok(())
    }
}

/// Flattens the branches selected by the compares into a list of steps. `preserved_values` holds
/// the existing values for puts with `ignore_value`, in order.
fn plan_steps(
    request: TxnRequest,
    path: &mut Iter<'_, bool>,
    preserved_values: &mut IntoIter<Option<Bytes>>,
    steps: &mut Vec<Step>,
) {
    let succeeded = *path.next().expect("the path has an outcome for each transaction");
    let ops = if succeeded { request.success } else { request.failure };
    steps.push(Step::Begin { succeeded, operations: ops.len() });
    for op in ops {
        match op.request.expect("checked before the first write") {
            Request::RequestRange(request) => steps.push(Step::Range(request)),
            Request::RequestPut(request) => {
                let preserved_value =
                    if request.ignore_value { preserved_values.next().flatten() } else { None };
                steps.push(Step::Put(request, preserved_value));
            }
            Request::RequestDeleteRange(request) => steps.push(Step::Delete(request, 0)),
            Request::RequestTxn(request) => plan_steps(request, path, preserved_values, steps),
        }
    }
}

/// Checks the puts of a transaction.
struct PutChecker<'a> {
    store: &'a Store,
    lease_exists: LeaseExists<'a>,
    /// The writes of the operations that were checked so far, in order.
    written: Vec<PlannedWrite>,
    /// The values for the puts with `ignore_value`. They are read before the first change, because
    /// reading them may fail.
    preserved_values: Vec<Option<Bytes>>,
}

/// The keys that an earlier put or deletion of the transaction affects.
struct PlannedWrite {
    range: KeyRange,
    is_put: bool,
}

impl PutChecker<'_> {
    /// Checks all puts, and returns the values for those with `ignore_value`.
    fn check_all(
        store: &Store,
        lease_exists: LeaseExists,
        request: &TxnRequest,
        path: &[bool],
    ) -> Result<Vec<Option<Bytes>>> {
        let mut check =
            PutChecker { store, lease_exists, written: Vec::new(), preserved_values: Vec::new() };
        check.check_txn(request, &mut path.iter())?;
        Ok(check.preserved_values)
    }

    /// Checks the puts of the branches that will run. `path` yields the result of the compares for
    /// this transaction, and then for each nested one.
    fn check_txn(&mut self, request: &TxnRequest, path: &mut Iter<'_, bool>) -> Result<()> {
        let succeeded = *path.next().expect("the path has an outcome for each transaction");
        for op in chosen_ops(request, succeeded) {
            // An operation without a request fails with the same error as in etcd.
            match op.request.as_ref().ok_or(Error::KeyNotFound)? {
                Request::RequestRange(_) => {}
                Request::RequestPut(request) => self.check_put(request)?,
                Request::RequestDeleteRange(request) => {
                    let range = KeyRange::new(&request.key, &request.range_end);
                    self.written.push(PlannedWrite { range, is_put: false });
                }
                Request::RequestTxn(request) => self.check_txn(request, path)?,
            }
        }
        Ok(())
    }

    /// Checks that a put's lease exists and, with `ignore_value` or `ignore_lease`, that its key
    /// exists. Reads the current value for `ignore_value`.
    fn check_put(&mut self, request: &PutRequest) -> Result<()> {
        if (request.ignore_value || request.ignore_lease) && !self.will_exist(&request.key) {
            return Err(Error::KeyNotFound);
        }
        if request.ignore_value {
            let prev = self.store.newest(&request.key);
            self.preserved_values.push(prev.map(|prev| self.store.value(&prev.value)).transpose()?);
        }
        if request.lease != 0 && !(self.lease_exists)(request.lease) {
            return Err(Error::LeaseNotFound);
        }
        self.written.push(PlannedWrite { range: KeyRange::One(request.key.clone()), is_put: true });
        Ok(())
    }

    /// Whether `key` exists when the operation under check is executed. An earlier operation of
    /// the transaction may have deleted it.
    fn will_exist(&self, key: &Bytes) -> bool {
        if let Some(write) = self.written.iter().rev().find(|write| write.range.contains(key)) {
            return write.is_put;
        }
        self.store.newest(key).is_some()
    }
}
