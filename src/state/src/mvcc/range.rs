//! Range requests, which read one point in history either in a single call or in bounded chunks.

use crate::mvcc::change::RangeResult;
use crate::mvcc::index::Walk;
use crate::mvcc::key_index::KeyId;
use crate::mvcc::log::Version;
use crate::mvcc::pins::Pin;
use crate::mvcc::queue::{End, QUEUE_KEYS_MIN, Queue};
use crate::mvcc::revision::{KeyRange, Point};
use crate::mvcc::sort::{Candidate, SortKey, Sorter};
use crate::mvcc::store::Store;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use std::collections::BTreeSet;
use std::ops::Bound;

/// A range request in progress, which reads at one point of the history.
///
/// `count` and `more` are final once `Store::next_chunk` has returned `None`.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    request: RangeRequest,
    range: KeyRange,
    point: Point,
    /// Pins the versions visible to this read. Without a pin, a compaction may abort the read.
    pin: Option<Pin>,
    order: Order,
    /// The last key that was visited.
    after: Option<Bytes>,
    phase: Phase,
    /// `count` is known from the index, without visiting every key.
    has_exact_count: bool,
    /// The create revision of each visited key. Collected only if the store may cache the range's
    /// creation order.
    queue: Option<Vec<(i64, KeyId)>>,
    /// Keys returned so far.
    returned: i64,
    /// The total length of the returned keys' values, even if the request is for keys only.
    pub(super) value_bytes: usize,
    /// Keys looked at so far.
    pub(super) visited: usize,
    /// The number of keys in the range, ignoring the limit.
    pub count: i64,
    /// Whether the limit truncated the result.
    pub more: bool,
}

/// The keys of a range in the order of their creation, as a cursor found them; see
/// `Store::cache_queue`.
#[derive(Debug)]
pub struct CreationOrder {
    range: KeyRange,
    point: Point,
    pin: Pin,
    keys: BTreeSet<(i64, KeyId)>,
}

impl RangeCursor {
    /// Releases the pin, so that a slow client cannot block compaction. A later compaction may then
    /// abort this read.
    pub fn unpin(&mut self) {
        self.pin = None;
    }

    /// The memory used by keys buffered for sorting.
    pub(super) fn unsorted_bytes(&self) -> usize {
        if let Phase::Gather(sorter) = &self.phase { sorter.bytes() } else { 0 }
    }

    /// The keys in the order of their creation, once all of them have been visited.
    pub fn take_creation_orders(&mut self) -> Option<CreationOrder> {
        let keys = self.queue.take()?;
        if !matches!(self.phase, Phase::Emit(_) | Phase::Done) {
            return None;
        }

        let pin = self.pin.clone()?;
        let keys = BTreeSet::from_iter(keys);
        Some(CreationOrder { range: self.range.clone(), point: self.point, pin, keys })
    }
}

/// The order in which keys are returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Order {
    /// By key: keys are returned as they are visited.
    Ascending,
    Descending,
    /// By another field: all keys are visited before the first is returned.
    By(SortTarget),
}

#[derive(Clone, Debug)]
enum Phase {
    /// Visits keys and returns them.
    Walk,
    /// Visits all keys and keeps those that belong to the response.
    Gather(Sorter),
    /// Returns the keys that were kept.
    Emit(std::vec::IntoIter<Candidate>),
    /// Visits the keys after the limit, to count them.
    Count,
    Done,
}

/// The maximum number of later changes to replay when correcting a range's key count or cached
/// creation order. With more, the keys are counted by a scan, and the order is not cached. (Small
/// in tests, to cover both cases.)
const COUNTED_CHANGES_MAX: Threshold =
    Threshold::new("range/counted-changes-max", if cfg!(test) { 4 } else { 8192 }, 4);

/// The maximum bytes of values that a sort by value reads, or fetches from disk, at a time.
const PREFETCH_BYTES_MAX: Threshold = Threshold::new("range/asked-bytes-max", 1 << 20, 16);

/// Rejects an unknown sort target, which crashes etcd. An unknown sort order falls back to key
/// order, as in etcd.
fn check_sort(request: &RangeRequest) -> Result<()> {
    if SortTarget::try_from(request.sort_target).is_err() {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

/// The point in history at which a request reads: after its revision, or `latest` if it has none.
pub(super) fn requested_point(request: &RangeRequest, latest: Point) -> Point {
    if request.revision <= 0 { latest } else { Point::after(request.revision) }
}

fn order(request: &RangeRequest) -> Order {
    let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
    match (SortOrder::try_from(request.sort_order), target) {
        (Ok(SortOrder::Descend), SortTarget::Key) => Order::Descending,
        (Err(_), _) | (_, SortTarget::Key) => Order::Ascending,
        // A target without an order sorts ascending.
        (Ok(_), target) => Order::By(target),
    }
}

/// Whether a record passes the request's revision filters. A value of 0 disables a filter.
fn passes_filters(store: &Store, request: &RangeRequest, record: &Version) -> bool {
    let created = store.log.meta(record).create_revision;
    let modified = record.main;
    (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
        && (request.min_mod_revision == 0 || modified >= request.min_mod_revision)
        && (request.max_create_revision == 0 || created <= request.max_create_revision)
        && (request.min_create_revision == 0 || created >= request.min_create_revision)
}

/// The maximum number of keys to sort, which is normally unlimited. However, if a request has a
/// limit but no sort order or filter, etcd sorts only the first `limit + 1` keys in the range
/// (`executeRange`, txn/range.go).
fn sorted_keys_max(request: &RangeRequest) -> u64 {
    let unordered = request.sort_order == SortOrder::None as i32;
    let filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    let truncates_before_sort = unordered && !filtered && request.limit > 0;
    if truncates_before_sort { request.limit.unsigned_abs().saturating_add(1) } else { u64::MAX }
}

/// Recognizes a request for only the first or the last created key of a range, which a `Queue` can
/// answer without a scan. None for any other request.
fn queue_end(request: &RangeRequest, order: Order) -> Option<End> {
    let wants_one_key = request.limit == 1 && !request.count_only;
    let sorts_by_creation =
        order == Order::By(SortTarget::Create) && request.sort_order != SortOrder::None as i32;
    let filters_by_mod = request.min_mod_revision != 0 || request.max_mod_revision != 0;
    if !wants_one_key || !sorts_by_creation || filters_by_mod {
        return None;
    }

    Some(End {
        last: request.sort_order == SortOrder::Descend as i32,
        min_create: request.min_create_revision,
        max_create: request.max_create_revision,
    })
}

/// What `RangeCursor::advance` does after it has passed a key to its visitor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum VisitAction {
    Continue,
    /// Stops after this key.
    Stop,
    /// Stops before this key; the next visit begins with it.
    Retry,
    /// Like `Retry`, but first passes the following keys to the visitor too, so that all their
    /// values are fetched from disk together.
    Prefetch,
}

impl Store {
    /// The point after everything written so far, including the changes of a transaction under way.
    pub(super) fn uncommitted_point(&self) -> Point {
        Point { main: self.revision + 1, sub: self.unfinished }
    }

    /// The point after the last complete transaction.
    pub(super) fn committed_point(&self) -> Point {
        Point::after(self.revision)
    }

    /// Reads the whole response to a range request.
    ///
    /// # Errors
    /// Fails like `open_range`, or with `Unreadable` if a value on disk is not currently available.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResult> {
        if request.range_end.is_empty() {
            let point = self.read_point(request, self.committed_point())?;
            return self.range_one(request, point);
        }

        let mut cursor = self.open_range(request)?;
        let mut kvs = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut cursor, usize::MAX, usize::MAX)? {
            if kvs.is_empty() {
                kvs = chunk;
            } else {
                kvs.extend(chunk);
            }
        }
        Ok(RangeResult { kvs, more: cursor.more, count: cursor.count })
    }

    /// Caches a range's creation order, so that its oldest or newest key can be found without a
    /// scan. Replays the changes since the range was read, or caches nothing if there are too many.
    pub fn cache_queue(&mut self, found: CreationOrder) {
        let CreationOrder { range, point, pin, mut keys } = found;
        // The key ids are valid only in the store that was read, and the changes since then must
        // be complete and not compacted.
        if !self.pins.owns(&pin) || point.main <= self.compacted || self.unfinished > 0 {
            return;
        }
        for (seen, record) in self.log.from(point.main, point.sub).enumerate() {
            let id = record.key;
            if seen == COUNTED_CHANGES_MAX.get() {
                return;
            }
            if range.contains(self.keys.key(id)) {
                if let Some(before) = self.visible_at(id, point) {
                    keys.remove(&(self.log.meta(before).create_revision, id));
                }
                if let Some(now) = self.visible_at(id, self.uncommitted_point()) {
                    keys.insert((self.log.meta(now).create_revision, id));
                }
            }
        }
        self.queues.insert(Queue { range, keys });
    }

    /// Reads a range of a single key without a cursor.
    pub(super) fn range_one(&self, request: &RangeRequest, point: Point) -> Result<RangeResult> {
        self.check_not_swept(point)?;

        let id = self.index.get(&self.keys, &request.key);
        let Some(record) = id.and_then(|id| self.visible_at(id, point)) else {
            return Ok(RangeResult::default());
        };
        let mut found = RangeResult { kvs: Vec::new(), more: false, count: 1 };
        if !request.count_only && passes_filters(self, request, record) {
            found.kvs.push(response_kv(self, request, record)?);
        }
        Ok(found)
    }

    /// Validates a request and returns the point to read at: `latest` if it has no revision.
    pub(super) fn read_point(&self, request: &RangeRequest, latest: Point) -> Result<Point> {
        check_sort(request)?;
        if request.revision > latest.revision() {
            return Err(Error::FutureRevision);
        }
        let point = requested_point(request, latest);
        if point.main <= self.compacted {
            return Err(Error::Compacted);
        }
        Ok(point)
    }

    /// Checks a range request in a transaction as etcd's `checkRange` does (apply.go): unlike
    /// outside of transactions, a negative revision is compared with the compact revision.
    pub(super) fn check_range_of_txn(&self, request: &RangeRequest) -> Result<()> {
        check_sort(request)?;
        if request.revision > self.revision {
            return Err(Error::FutureRevision);
        }
        if request.revision != 0 && request.revision < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(())
    }

    /// Validates the request, pins its revision and returns a cursor for `next_chunk`.
    ///
    /// # Errors
    /// Returns `InvalidSortOption` for an unknown sort target, and `Compacted` or `FutureRevision`
    /// if the revision is unavailable.
    pub fn open_range(&self, request: &RangeRequest) -> Result<RangeCursor> {
        let point = self.read_point(request, self.committed_point())?;
        Ok(self.open_range_at(request, point))
    }

    /// Begins a range at a point that is not compacted, or that the caller has pinned.
    pub(super) fn open_range_at(&self, request: &RangeRequest, point: Point) -> RangeCursor {
        let range = KeyRange::new(&request.key, &request.range_end);
        let count = self.count_from_index(&range, point);
        let order = order(request);

        // Locks and elections ask for the first or the last created key. A queue (the range's keys
        // cached in creation order) answers that without a scan. If a large range has no queue yet,
        // this scan collects one.
        let end = if point == self.uncommitted_point() { queue_end(request, order) } else { None };
        let queue = if end.is_some() { self.queues.find(&range) } else { None };
        let collects_queue =
            end.is_some() && queue.is_none() && count >= Some(QUEUE_KEYS_MIN.get() as i64);

        let mut more = false;
        let phase = if let (Some(queue), Some(end)) = (queue, end) {
            let (id, has_others) = queue.end(&self.keys, end);
            more = has_others;
            let newest = id.map(|id| self.keys.entry(id).newest());
            let candidates = newest.map(|mark| Candidate::single((mark.main, mark.sub)));
            Phase::Emit(Vec::from_iter(candidates).into_iter())
        } else if request.count_only {
            if count.is_some() { Phase::Done } else { Phase::Count }
        } else if let Order::By(_) = order {
            let descending = request.sort_order == SortOrder::Descend as i32;
            Phase::Gather(Sorter::new(usize::try_from(request.limit).unwrap_or(0), descending))
        } else {
            Phase::Walk
        };

        RangeCursor {
            request: request.clone(),
            range,
            point,
            // The point is before or within revision `main`, so the read needs the versions that
            // are visible at the revision before it.
            pin: Some(self.pins.pin(point.main - 1)),
            order,
            after: None,
            phase,
            has_exact_count: count.is_some(),
            queue: if collects_queue { Some(Vec::new()) } else { None },
            returned: 0,
            value_bytes: 0,
            visited: 0,
            count: count.unwrap_or(0),
            more,
        }
    }

    /// Computes the exact number of keys in a range at a given point, by adjusting the current
    /// count for later changes. Returns `None` if this cannot be done cheaply.
    fn count_from_index(&self, range: &KeyRange, point: Point) -> Option<i64> {
        if matches!(range, KeyRange::One(_)) {
            return None;
        }
        let live = self.index.live_within(&self.keys, range.bounds());
        let mut count = i64::try_from(live).expect("keys fit into memory");
        if point == self.uncommitted_point() {
            return Some(count);
        }

        // Adjust the count once per key modified after `point`, at that key's first change.
        for (seen, record) in self.log.from(point.main, point.sub).enumerate() {
            if seen == COUNTED_CHANGES_MAX.get() {
                return None;
            }
            let entry = self.keys.entry(record.key);
            let before = entry.before(record.main, record.sub);
            let is_first_change =
                before.is_none_or(|mark| (mark.main, mark.sub) < (point.main, point.sub));
            if is_first_change && range.contains(self.keys.key(record.key)) {
                let was_live = before.is_some_and(|mark| !mark.tombstone);
                let is_live = !entry.newest().tombstone;
                count += i64::from(was_live) - i64::from(is_live);
            }
        }
        Some(count)
    }

    /// Continues a range. Visits at most `max_keys` keys and returns about `max_bytes` of keys and
    /// values, but at least one key. A chunk may be empty; `None` means that the range is complete.
    ///
    /// A chunk ends before a value that can't be read now. If it would be empty, the call returns
    /// the error instead, and the next call tries again.
    ///
    /// # Errors
    /// Returns `Compacted` if the cursor's revision has been compacted and either the cursor is
    /// unpinned or this store has replaced the one that it was opened on.
    pub fn next_chunk(
        &self,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<KeyValue>>> {
        assert!(max_keys > 0, "a chunk without keys never ends");
        let store_was_replaced = match &mut cursor.pin {
            Some(pin) => self.renew_pin(pin)?,
            None if cursor.point.main <= self.compacted => return Err(Error::Compacted),
            None => false,
        };
        self.check_not_swept(cursor.point)?;
        if store_was_replaced {
            // The collected key ids are valid only in the old store.
            cursor.queue = None;
        }

        match cursor.phase {
            Phase::Walk => cursor.walk(self, max_keys, max_bytes).map(Some),
            Phase::Gather(_) => cursor.gather(self, max_keys).map(Some),
            Phase::Emit(_) => cursor.emit(self, max_keys, max_bytes),
            Phase::Count => {
                cursor.count(self, max_keys);
                Ok(Some(Vec::new()))
            }
            Phase::Done => Ok(None),
        }
    }

    /// Moves a pin to this store if a snapshot has replaced the store that created the pin. Returns
    /// whether the pin was moved, or `Compacted` if this store no longer has the pinned revision.
    pub(super) fn renew_pin(&self, pin: &mut Pin) -> Result<bool> {
        if self.pins.owns(pin) {
            return Ok(false);
        }
        if pin.revision() < self.compacted {
            return Err(Error::Compacted);
        }
        *pin = self.pins.pin(pin.revision());
        Ok(true)
    }
}

// The phases of a range, which `Store::next_chunk` selects.
impl RangeCursor {
    /// Moves the cursor over up to `max` keys, and passes those that exist at the cursor's point to
    /// `visitor`. Returns true at the end of the range.
    fn advance(
        &mut self,
        store: &Store,
        max: usize,
        visitor: &mut dyn FnMut(&mut RangeCursor, &Version) -> VisitAction,
    ) -> bool {
        // Resume after the last key that was visited.
        let after = self.after.take();
        let range = self.range.clone();
        let (mut lower, mut upper) = range.bounds();
        let descending = self.order == Order::Descending;
        if let Some(after) = &after {
            let bound = if descending { &mut upper } else { &mut lower };
            *bound = Bound::Excluded(after);
        }
        // Nothing is left of the range.
        if let (Bound::Included(lower), Bound::Excluded(upper)) = (lower, upper)
            && lower >= upper
        {
            return true;
        }

        let mut visited = 0;
        let mut prefetched = 0;
        let mut ended = true;
        let mut last = None;
        let walk = if descending { Walk::Descending } else { Walk::Ascending };
        store.index.visit(&store.keys, (lower, upper), walk, &mut |id| {
            let record = store.visible_at(id, self.point);
            let next = record.map_or(VisitAction::Continue, |record| visitor(self, record));
            if next == VisitAction::Retry {
                ended = false;
                return false;
            }

            // Once a value is missing, the cursor stays before it. Later keys are only prefetched.
            if next == VisitAction::Prefetch || prefetched > 0 {
                ended = false;
                prefetched += 1;
                return prefetched < max;
            }

            visited += 1;
            last = Some(id);
            if next == VisitAction::Stop || visited >= max {
                ended = false;
                return false;
            }
            true
        });

        self.visited += visited;
        self.after = match last {
            Some(id) => Some(store.keys.bytes(id)),
            None => after,
        };
        ended
    }

    /// Reads the next chunk of a range in key order.
    fn walk(&mut self, store: &Store, max_keys: usize, max_bytes: usize) -> Result<Vec<KeyValue>> {
        let mut kvs = Vec::new();
        let mut bytes = 0_usize;
        let mut failure = None;
        let mut is_over_limit = false;
        let ended = self.advance(store, max_keys, &mut |cursor, record| {
            if failure.is_some() {
                return prefetch(store, record, &mut bytes, max_bytes);
            }

            let passes = passes_filters(store, &cursor.request, record);
            let is_full = cursor.request.limit > 0 && cursor.returned == cursor.request.limit;
            if passes && is_full {
                is_over_limit = true;
                cursor.more = true;
            } else if passes {
                let kv = match response_kv(store, &cursor.request, record) {
                    Ok(kv) => kv,
                    Err(error) => {
                        failure = Some(error);
                        return if kvs.is_empty() {
                            VisitAction::Prefetch
                        } else {
                            VisitAction::Retry
                        };
                    }
                };
                // 32 bytes approximate the encoding of the other fields.
                bytes = bytes.saturating_add(kv.key.len() + kv.value.len() + 32);
                cursor.returned += 1;
                cursor.value_bytes += record.value.len();
                kvs.push(kv);
            }

            if !cursor.has_exact_count {
                cursor.count += 1;
            }
            if is_over_limit || bytes >= max_bytes {
                VisitAction::Stop
            } else {
                VisitAction::Continue
            }
        });

        // Return the keys read so far. The next call retries the unreadable value.
        if kvs.is_empty()
            && let Some(error) = failure
        {
            return Err(error);
        }

        if ended || matches!(self.range, KeyRange::One(_)) {
            self.phase = Phase::Done;
        } else if is_over_limit {
            self.phase = if self.has_exact_count { Phase::Done } else { Phase::Count };
        }
        Ok(kvs)
    }

    /// Offers the next keys of a sorted range to its sorter. The chunk is always empty: `emit`
    /// returns the keys once all are sorted.
    fn gather(&mut self, store: &Store, max_keys: usize) -> Result<Vec<KeyValue>> {
        let Phase::Gather(mut sorter) = std::mem::replace(&mut self.phase, Phase::Done) else {
            unreachable!("the caller matched the phase")
        };
        let Order::By(target) = self.order else { unreachable!("only sorted ranges gather") };
        let offers_max = sorted_keys_max(&self.request);
        let step_bytes_max = sorter.bytes() + PREFETCH_BYTES_MAX.get();

        let mut failure = None;
        let mut prefetched_bytes = 0;
        let mut has_enough = false;
        let ended = self.advance(store, max_keys, &mut |cursor, record| {
            if failure.is_some() {
                return prefetch(store, record, &mut prefetched_bytes, PREFETCH_BYTES_MAX.get());
            }

            let passes = passes_filters(store, &cursor.request, record);
            if passes && sorter.candidate_count() >= offers_max {
                // The remaining keys matter only if they must be counted.
                has_enough = cursor.has_exact_count;
            } else if passes {
                match sort_key(store, record, target) {
                    Ok(key) => sorter.offer(key, (record.main, record.sub)),
                    Err(error) => {
                        failure = Some(error);
                        return VisitAction::Prefetch;
                    }
                }
            }

            if !cursor.has_exact_count {
                cursor.count += 1;
            }
            if let Some(queue) = &mut cursor.queue {
                queue.push((store.log.meta(record).create_revision, record.key));
            }
            if has_enough || sorter.bytes() > step_bytes_max {
                VisitAction::Stop
            } else {
                VisitAction::Continue
            }
        });

        if ended || has_enough {
            let (candidates, more) = sorter.finish();
            self.more = more;
            self.phase = Phase::Emit(candidates.into_iter());
        } else {
            self.phase = Phase::Gather(sorter);
        }
        match failure {
            Some(error) => Err(error),
            None => Ok(Vec::new()),
        }
    }

    /// Reads the next chunk of the sorted keys. Returns None when there are no more.
    fn emit(
        &mut self,
        store: &Store,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<KeyValue>>> {
        let Phase::Emit(candidates) = &mut self.phase else {
            unreachable!("the caller matched the phase")
        };

        let mut kvs = Vec::new();
        let mut bytes = 0_usize;
        while kvs.len() < max_keys && bytes < max_bytes {
            let Some(next) = candidates.as_slice().first() else {
                self.phase = Phase::Done;
                return Ok(if kvs.is_empty() { None } else { Some(kvs) });
            };

            let (main, sub) = next.revision;
            let record = store.log.find(main, sub).expect("a pinned revision keeps its records");
            let kv = match response_kv(store, &self.request, record) {
                Ok(kv) => kv,
                Err(error) if kvs.is_empty() => {
                    prefetch_candidates(store, candidates.as_slice(), max_keys, max_bytes);
                    return Err(error);
                }
                // Return the keys read so far. The next call retries this value.
                Err(_) => break,
            };

            candidates.next();
            self.value_bytes += record.value.len();
            // 32 bytes approximate the encoding of the other fields.
            bytes = bytes.saturating_add(kv.key.len() + kv.value.len() + 32);
            kvs.push(kv);
        }
        Ok(Some(kvs))
    }

    /// Counts the next keys of a range without returning them.
    fn count(&mut self, store: &Store, max_keys: usize) {
        let ended = self.advance(store, max_keys, &mut |cursor, _| {
            cursor.count += 1;
            VisitAction::Continue
        });
        if ended {
            self.phase = Phase::Done;
        }
    }
}

/// Tries to read a value and discards the result. A read that fails adds the value to the next
/// fetch from disk. Adds its length to `bytes`, and stops prefetching at `max_bytes`.
fn prefetch(store: &Store, record: &Version, bytes: &mut usize, max_bytes: usize) -> VisitAction {
    let _requested = store.value(&record.value);
    *bytes = bytes.saturating_add(record.value.len());
    if *bytes < max_bytes { VisitAction::Prefetch } else { VisitAction::Retry }
}

/// Converts a record to a `KeyValue` for the response, omitting the value for a keys-only
/// request.
fn response_kv(store: &Store, request: &RangeRequest, record: &Version) -> Result<KeyValue> {
    if request.keys_only { Ok(store.without_value(record)) } else { store.key_value(record) }
}

fn sort_key(store: &Store, record: &Version, target: SortTarget) -> Result<SortKey> {
    Ok(match target {
        SortTarget::Key => unreachable!("key order needs no sorting"),
        SortTarget::Version => SortKey::Number(store.log.meta(record).version),
        SortTarget::Create => SortKey::Number(store.log.meta(record).create_revision),
        SortTarget::Mod => SortKey::Number(record.main),
        SortTarget::Value => SortKey::Value(store.value(&record.value)?),
    })
}

/// Requests the values of the next chunk of sorted keys, so that they are fetched together.
fn prefetch_candidates(store: &Store, candidates: &[Candidate], max_keys: usize, max_bytes: usize) {
    let mut bytes = 0;
    for next in candidates.iter().take(max_keys) {
        let (main, sub) = next.revision;
        if let Some(record) = store.log.find(main, sub)
            && prefetch(store, record, &mut bytes, max_bytes) != VisitAction::Prefetch
        {
            break;
        }
    }
}
