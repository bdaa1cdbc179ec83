//! Evaluation of transaction compares.

use crate::mvcc::index::Walk;
use crate::mvcc::log::Version;
use crate::mvcc::revision::{KeyRange, Point};
use crate::mvcc::store::Store;
use crate::work::BYTES_PER_KEY;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::Result;
use detcd_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use std::cmp::Ordering;
use std::ops::Bound;

/// After a value could not be read, this much work goes into requesting the following ones.
const REQUESTED_KEYS: Threshold = Threshold::new("compare/requested-keys", 512, 1);

/// The progress of a transaction's compares, including those of nested transactions.
#[derive(Debug, Default)]
pub(super) struct Compares {
    /// The outcome of each transaction whose compares are complete. The outermost comes first, then
    /// those nested in the branch that it chose, in order.
    pub(super) path: Vec<bool>,
    /// How many compares were evaluated.
    pub(super) count: u64,
    /// The index of the next compare in the first transaction that is not decided yet.
    next: usize,
    /// The last key visited by the current compare, if it is a range compare.
    after: Option<Bytes>,
    /// The range has at least one live key.
    found: bool,
}

impl Compares {
    /// Resumes evaluating a transaction's compares at `point`, visiting about `budget` keys in
    /// ranges. Returns true once all outcomes are known.
    ///
    /// # Errors
    /// `Unreadable` when a value can't be read now. The next call tries again.
    pub(super) fn evaluate(
        &mut self,
        store: &Store,
        request: &TxnRequest,
        point: Point,
        budget: &mut usize,
    ) -> Result<bool> {
        store.check_not_swept(point)?;

        let mut path_index = 0;
        self.evaluate_nested(store, request, point, &mut path_index, budget)
    }

    /// Evaluates the compares of one transaction, then of those nested in the branch that it takes.
    /// `path_index` is its position in `path`. Returns false if the budget runs out.
    fn evaluate_nested(
        &mut self,
        store: &Store,
        request: &TxnRequest,
        point: Point,
        path_index: &mut usize,
        budget: &mut usize,
    ) -> Result<bool> {
        // An earlier call may have decided this transaction already.
        if *path_index == self.path.len() {
            let mut succeeded = true;
            while succeeded && let Some(compare) = request.compare.get(self.next) {
                let outcome = self.holds(store, compare, point, budget);
                if outcome.is_err() {
                    self.request_following_values(store, &request.compare, point);
                }
                let Some(holds) = outcome? else { return Ok(false) };
                self.next += 1;
                self.after = None;
                self.found = false;
                succeeded = holds;
                self.count += 1;
            }
            self.next = 0;
            self.path.push(succeeded);
        }

        let succeeded = self.path[*path_index];
        *path_index += 1;
        for op in chosen_ops(request, succeeded) {
            if let Some(Request::RequestTxn(nested)) = &op.request
                && !self.evaluate_nested(store, nested, point, path_index, budget)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tries to read the values that the next compares need, so that those on disk are fetched
    /// together.
    fn request_following_values(&self, store: &Store, compares: &[Compare], point: Point) {
        let mut budget = REQUESTED_KEYS.get();
        for (index, compare) in compares.iter().enumerate().skip(self.next) {
            if compare.target() != CompareTarget::Value {
                continue;
            }

            let range = KeyRange::new(&compare.key, &compare.range_end);
            let (lower, upper) = range.bounds();
            let lower = match &self.after {
                Some(after) if index == self.next => Bound::Excluded(&after[..]),
                _ => lower,
            };
            store.index.visit(&store.keys, (lower, upper), Walk::Ascending, &mut |id| {
                budget = budget.saturating_sub(2);
                if let Some(record) = store.visible_at(id, point) {
                    budget = budget.saturating_sub(value_cost(compare, record));
                    let _requested = store.value(&record.value);
                }
                budget > 0
            });
            if budget == 0 {
                return;
            }
        }
    }

    /// Whether all keys in the range satisfy the compare, or `None` if the budget runs out. An
    /// empty range is treated as an absent key whose version, revisions and lease are 0. A value
    /// compare on an absent key always fails, even with NOT_EQUAL.
    fn holds(
        &mut self,
        store: &Store,
        compare: &Compare,
        point: Point,
        budget: &mut usize,
    ) -> Result<Option<bool>> {
        let range = KeyRange::new(&compare.key, &compare.range_end);
        if let KeyRange::One(key) = &range {
            return holds_for_key(store, compare, key, point, budget);
        }

        // Resume after the last key that an earlier call has compared.
        let (mut lower, upper) = range.bounds();
        if let Some(after) = &self.after {
            lower = Bound::Excluded(after);
        }

        let mut last = None;
        let mut found = self.found;
        let mut outcome = Ok(Some(true));
        let walk = if point == store.uncommitted_point() { Walk::Live } else { Walk::Ascending };
        store.index.visit(&store.keys, (lower, upper), walk, &mut |id| {
            if *budget == 0 {
                outcome = Ok(None);
                return false;
            }
            *budget -= 1;
            if let Some(record) = store.visible_at(id, point) {
                *budget = budget.saturating_sub(value_cost(compare, record));
                outcome = holds_for(store, compare, record).map(Some);
                found |= outcome.is_ok();
            }
            // A key whose value can't be read now is visited again by the next call.
            if outcome.is_ok() {
                last = Some(id);
            }
            outcome == Ok(Some(true))
        });

        if let Some(id) = last {
            self.after = Some(store.keys.bytes(id));
        }
        self.found = found;

        if outcome == Ok(Some(true)) && !found {
            return Ok(Some(holds_for_absent(compare)));
        }
        outcome
    }
}

/// The numbers of keys in the ranges of a transaction's compares.
#[derive(Default)]
struct RangeSizes {
    total: u64,
    largest: u64,
}

impl Store {
    /// The total number of keys in the ranges that a transaction compares, for limiting its cost.
    /// The largest range is not counted, so that one scan of all keys is always allowed.
    pub fn compared_keys(&self, request: &TxnRequest) -> u64 {
        let mut sizes = RangeSizes::default();
        sizes.add(self, request);
        sizes.total - sizes.largest
    }
}

impl RangeSizes {
    /// Adds the ranges of all compares, including those nested in either branch.
    fn add(&mut self, store: &Store, request: &TxnRequest) {
        for compare in &request.compare {
            if compare.range_end.is_empty() {
                continue;
            }
            let range = KeyRange::new(&compare.key, &compare.range_end);
            let keys = store.index.live_within(&store.keys, range.bounds());
            self.total += keys;
            self.largest = self.largest.max(keys);
        }

        for op in request.success.iter().chain(&request.failure) {
            if let Some(Request::RequestTxn(nested)) = &op.request {
                self.add(store, nested);
            }
        }
    }
}

/// Like `Compares::holds`, for a single key.
fn holds_for_key(
    store: &Store,
    compare: &Compare,
    key: &[u8],
    point: Point,
    budget: &mut usize,
) -> Result<Option<bool>> {
    let id = store.index.get(&store.keys, key);
    let Some(record) = id.and_then(|id| store.visible_at(id, point)) else {
        return Ok(Some(holds_for_absent(compare)));
    };

    let cost = value_cost(compare, record);
    if *budget == 0 && cost > 0 {
        return Ok(None);
    }
    *budget = budget.saturating_sub(cost);
    holds_for(store, compare, record).map(Some)
}

/// Returns the transaction's `success` or `failure` operations, depending on `succeeded`.
pub(super) fn chosen_ops(request: &TxnRequest, succeeded: bool) -> &[RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// The cost of reading the value for a compare, as an equivalent number of visited keys.
fn value_cost(compare: &Compare, record: &Version) -> usize {
    if compare.target() == CompareTarget::Value { record.value.len() / BYTES_PER_KEY } else { 0 }
}

/// Evaluates a compare for a key that does not exist.
fn holds_for_absent(compare: &Compare) -> bool {
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => return false,
        Ok(target) => 0.cmp(&operand(compare, target)),
        Err(_) => Ordering::Equal,
    };
    satisfies(compare, ordering)
}

/// Evaluates a compare for one version of a key.
fn holds_for(store: &Store, compare: &Compare, record: &Version) -> Result<bool> {
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => {
            let expected = match &compare.target_union {
                Some(TargetUnion::Value(value)) => value.clone(),
                _ => Bytes::new(),
            };
            store.value(&record.value)?.cmp(&expected)
        }
        Ok(target) => {
            let meta = store.log.meta(record);
            let actual = match target {
                CompareTarget::Version => meta.version,
                CompareTarget::Create => meta.create_revision,
                CompareTarget::Mod => record.main,
                CompareTarget::Lease => meta.lease,
                CompareTarget::Value => unreachable!("matched above"),
            };
            actual.cmp(&operand(compare, target))
        }
        // etcd treats an unknown target as equal.
        Err(_) => Ordering::Equal,
    };
    Ok(satisfies(compare, ordering))
}

/// The number to compare with. It is 0 if the request has no operand for this target.
fn operand(compare: &Compare, target: CompareTarget) -> i64 {
    match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

fn satisfies(compare: &Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        // etcd treats an unknown result as satisfied.
        Err(_) => true,
    }
}
