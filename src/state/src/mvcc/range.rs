//! Range requests, which read one point in history either in a single call or in bounded chunks.

use crate::mvcc::change::RangeResult;
use crate::mvcc::count::COUNTED_CHANGES_MAX;
use crate::mvcc::index::Walk;
use crate::mvcc::key_index::{KeyId, KeyRevision};
use crate::mvcc::leaf::LEAF_KEYS;
use crate::mvcc::log::Version;
use crate::mvcc::memory::ResponseSize;
use crate::mvcc::pins::Pin;
use crate::mvcc::queue::{End, QUEUE_KEYS_MIN, Queue};
use crate::mvcc::revision::{KeyRange, Point};
use crate::mvcc::sort::{Candidate, SortKey, Sorter};
use crate::mvcc::store::Store;
use crate::mvcc::value_reads::{FoundKeys, ValueReads};
use crate::work::BYTES_PER_KEY;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::RangeRequest;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

/// The approximate maximum bytes of keys and values that a response finds at a time.
pub(super) const CHUNK_BYTES: Threshold = Threshold::new("response/chunk-bytes", 1 << 20, 64);
/// The work, in keys, after which `Store::next_chunk` stops reading values. Each value may be in a
/// different block, and the caller holds the state lock and all of those blocks meanwhile.
const VALUE_STEP_KEYS: Threshold = Threshold::new("range/value-step-keys", 512, 1);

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
    /// The keys of the response that the caller has not taken yet.
    found: FoundKeys,
    /// `count` is known without visiting every key.
    has_exact_count: bool,
    /// The range is a page of a listing, and its count may be kept for the next page.
    is_listing: bool,
    /// The last key of such a page.
    last_listed: Option<Bytes>,
    /// The create revision of each visited key. Collected only if the store may cache the range's
    /// creation order.
    queue: Option<Vec<(i64, KeyId)>>,
    /// The keys so far that were returned, or that passed the filters of a sorted range.
    selected: usize,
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
        // Without a pin, the cursor can't tell whether the store has been replaced.
        self.is_listing = false;
    }

    /// The size of the keys that the cursor holds, including those buffered for sorting.
    pub fn size(&self) -> ResponseSize {
        let mut size = self.found.size();
        if let Phase::Gather(sorter, unread) | Phase::SortValues(sorter, unread) = &self.phase {
            size.bytes += sorter.bytes() + unread.bytes();
        }
        size
    }

    /// Whether the cursor holds keys whose values it has yet to read.
    pub fn has_unread_values(&self) -> bool {
        !self.found.is_complete()
    }

    /// Takes the keys of the response, once `Store::resume_range` has returned true.
    pub(super) fn take_keys(&mut self) -> Vec<KeyValue> {
        self.found.take()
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
    /// Visits all keys and keeps those that belong to the response. A sort by value only lists the
    /// values to read.
    Gather(Sorter, ValueReads),
    /// Reads those values and offers them to the sorter.
    SortValues(Sorter, ValueReads),
    /// Returns the keys that were kept.
    Emit(std::vec::IntoIter<Candidate>),
    /// Visits the keys after the limit, to count them.
    Count,
    Done,
}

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

/// The maximum number of keys in the response, if the request has a limit.
fn limit(request: &RangeRequest) -> Option<usize> {
    usize::try_from(request.limit).ok().filter(|limit| *limit > 0)
}

fn has_filters(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Whether a version passes the request's revision filters. A value of 0 disables a filter. Only
/// the filters on the create revision need the record.
fn passes_filters(store: &Store, request: &RangeRequest, mark: KeyRevision) -> bool {
    let is_within = |revision: i64, min: i64, max: i64| {
        (min == 0 || revision >= min) && (max == 0 || revision <= max)
    };
    if !is_within(mark.main, request.min_mod_revision, request.max_mod_revision) {
        return false;
    }
    if request.min_create_revision == 0 && request.max_create_revision == 0 {
        return true;
    }
    is_within(created(store, mark), request.min_create_revision, request.max_create_revision)
}

fn created(store: &Store, mark: KeyRevision) -> i64 {
    store.log.meta(store.record(mark)).create_revision
}

/// The maximum number of keys to sort, which is normally unlimited. However, if a request has a
/// limit but no sort order or filter, etcd sorts only the first `limit + 1` keys in the range
/// (`executeRange`, txn/range.go).
fn sorted_keys_max(request: &RangeRequest) -> usize {
    let is_unordered = request.sort_order == SortOrder::None as i32;
    match limit(request) {
        Some(limit) if is_unordered && !has_filters(request) => limit.saturating_add(1),
        _ => usize::MAX,
    }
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
        let mut budget = usize::MAX;
        while !self.resume_range(&mut cursor, &mut budget)? {
            budget = usize::MAX;
        }
        Ok(RangeResult { kvs: cursor.take_keys(), more: cursor.more, count: cursor.count })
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
        let Some(mark) = id.and_then(|id| self.revision_at(id, point)) else {
            return Ok(RangeResult::default());
        };
        let mut found = RangeResult { kvs: Vec::new(), more: false, count: 1 };
        if !request.count_only && passes_filters(self, request, mark) {
            let record = self.record(mark);
            let kv = if request.keys_only {
                self.without_value(record)
            } else {
                self.key_value(record)?
            };
            found.kvs.push(kv);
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
        if point.main <= self.compacted || self.jumps.skips(request.revision) {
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
        let is_compacted = request.revision != 0 && request.revision < self.compacted;
        if is_compacted || self.jumps.skips(request.revision) {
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
        let order = order(request);
        let is_past = point != self.uncommitted_point();

        // A range without a limit visits all of its keys anyway.
        let needs_count = request.count_only || limit(request).is_some();
        let count = if needs_count { self.count_without_scan(&range, point) } else { None };

        // Locks and elections ask for the first or the last created key. A queue (the range's keys
        // cached in creation order) answers that without a scan. If a large range has no queue yet,
        // this scan collects one.
        let end = if is_past { None } else { queue_end(request, order) };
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
            Phase::Gather(
                Sorter::new(limit(request).unwrap_or(0), descending),
                ValueReads::default(),
            )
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
            found: FoundKeys::default(),
            has_exact_count: count.is_some(),
            is_listing: is_past && order == Order::Ascending && !has_filters(request),
            last_listed: None,
            queue: if collects_queue { Some(Vec::new()) } else { None },
            selected: 0,
            value_bytes: 0,
            visited: 0,
            count: count.unwrap_or(0),
            more,
        }
    }

    /// Continues a range. Visits at most `max_keys` keys and returns about `max_bytes` of keys and
    /// values, but at least one key. A chunk may be empty, for example if its values take several
    /// calls to read. `None` means that the range is complete.
    ///
    /// # Errors
    /// Returns `Unreadable` if a value can't be read now, in which case the next call continues
    /// with the same chunk. Returns `Compacted` if the cursor's revision has been compacted and
    /// either the cursor is unpinned or this store has replaced the one that it was opened on.
    pub fn next_chunk(
        &self,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<KeyValue>>> {
        assert!(max_keys > 0, "a chunk without keys never ends");
        self.check_cursor(cursor)?;
        if cursor.found.is_complete() {
            if matches!(cursor.phase, Phase::Done) {
                return Ok(None);
            }
            cursor.find_keys(self, max_keys, max_bytes)?;
        }

        let is_complete = cursor.found.read_values(self, &mut VALUE_STEP_KEYS.get())?;
        Ok(Some(if is_complete { cursor.take_keys() } else { Vec::new() }))
    }

    /// Continues a range that is returned as a whole, subtracting the work from `budget`. Returns
    /// true once it is complete. Fails like `next_chunk`.
    pub(super) fn resume_range(
        &self,
        cursor: &mut RangeCursor,
        budget: &mut usize,
    ) -> Result<bool> {
        self.check_cursor(cursor)?;
        while !matches!(cursor.phase, Phase::Done) {
            if *budget == 0 {
                return Ok(false);
            }
            let work = cursor.find_keys(self, *budget, CHUNK_BYTES.get())?;
            *budget = budget.saturating_sub(work);
        }
        cursor.found.read_values(self, budget)
    }

    /// Checks that this store has the records that a cursor needs.
    fn check_cursor(&self, cursor: &mut RangeCursor) -> Result<()> {
        let store_was_replaced = match &mut cursor.pin {
            Some(pin) => self.renew_pin(pin)?,
            None if cursor.point.main <= self.compacted => return Err(Error::Compacted),
            None => false,
        };
        if store_was_replaced {
            // The collected key ids are valid only in the old store, which may also have been
            // corrupt, so this store must not cache its results.
            cursor.queue = None;
            cursor.is_listing = false;
        }
        self.check_not_swept(cursor.point)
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

/// Receives a key that exists at the cursor's point, with the revision that is visible there.
type Visitor<'a> = &'a mut dyn FnMut(&mut RangeCursor, KeyId, KeyRevision) -> ControlFlow<()>;

fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

// The phases of a range.
impl RangeCursor {
    /// Continues the current phase with up to `max_keys` keys, and adds about `max_bytes` to
    /// `found` at most. Returns the work done, in keys.
    fn find_keys(&mut self, store: &Store, max_keys: usize, max_bytes: usize) -> Result<usize> {
        let visited = self.visited;
        let before = self.found.size();
        let bytes_max = before.bytes.saturating_add(max_bytes);

        match &mut self.phase {
            Phase::Walk => self.walk(store, max_keys, bytes_max),
            Phase::Gather(..) => self.gather(store, max_keys),
            Phase::SortValues(sorter, unread) => {
                let mut budget = max_keys;
                unread.read(store, &mut budget, |position, record, value| {
                    sorter.offer(SortKey::Value(value), position, (record.main, record.sub));
                })?;
                self.finish_sort();
                return Ok(max_keys - budget);
            }
            Phase::Emit(_) => self.emit(store, max_keys, bytes_max)?,
            Phase::Count => self.count(store, max_keys),
            Phase::Done => unreachable!("the caller checked the phase"),
        }

        let keys = self.found.size().keys - before.keys;
        let bytes = self.found.size().bytes - before.bytes;
        Ok(self.visited - visited + keys.max(bytes / BYTES_PER_KEY))
    }

    /// The next keys in the index, at most `max`.
    fn next_ids(&self, store: &Store, max: usize) -> Vec<KeyId> {
        // Resume after the last key that was visited.
        let (mut lower, mut upper) = self.range.bounds();
        let descending = self.order == Order::Descending;
        if let Some(after) = &self.after {
            let bound = if descending { &mut upper } else { &mut lower };
            *bound = Bound::Excluded(after);
        }
        // Nothing is left of the range.
        if let (Bound::Included(lower), Bound::Excluded(upper)) = (lower, upper)
            && lower >= upper
        {
            return Vec::new();
        }

        let walk = if descending {
            Walk::Descending
        } else if self.point == store.uncommitted_point() {
            Walk::Live
        } else {
            Walk::Ascending
        };
        let mut ids = Vec::with_capacity(max.min(LEAF_KEYS));
        store.index.visit(&store.keys, (lower, upper), walk, &mut |id| {
            ids.push(id);
            ids.len() < max
        });
        ids
    }

    /// Moves the cursor over up to `max` keys, until `visitor` breaks. Returns true at the end of
    /// the range.
    fn advance(&mut self, store: &Store, max: usize, visitor: Visitor) -> bool {
        // Keys that were not written in order are scattered in memory. A separate pass lets the CPU
        // overlap their cache misses.
        let ids = self.next_ids(store, max);
        let marks: Vec<_> = ids.iter().map(|id| store.revision_at(*id, self.point)).collect();

        // These lookups are work even if `visitor` stops before it reaches their keys.
        self.visited += ids.len();

        let mut ended = ids.len() < max;
        let mut last = None;
        for (id, mark) in ids.into_iter().zip(marks) {
            last = Some(id);
            let Some(mark) = mark else { continue };
            if !self.has_exact_count {
                self.count += 1;
            }
            if visitor(self, id, mark).is_break() {
                ended = false;
                break;
            }
        }

        if let Some(id) = last {
            self.after = Some(store.keys.bytes(id));
        }
        ended
    }

    /// Finds the next keys of a range in key order, until `found` has `bytes_max`.
    fn walk(&mut self, store: &Store, max_keys: usize, bytes_max: usize) {
        // One key beyond the limit decides `more`. If filters or deletions leave too few keys, each
        // call visits twice as many as the last.
        let limit = limit(&self.request).unwrap_or(usize::MAX);
        let max_keys = max_keys.min(limit.saturating_add(self.visited + 1));

        let ended = self.advance(store, max_keys, &mut |cursor, id, mark| {
            if !passes_filters(store, &cursor.request, mark) {
                return ControlFlow::Continue(());
            }
            if cursor.selected == limit {
                cursor.more = true;
                return ControlFlow::Break(());
            }

            cursor.add_to_response(store, store.record(mark), None);
            cursor.selected += 1;
            if cursor.selected == limit && cursor.is_listing {
                cursor.last_listed = Some(store.keys.bytes(id));
            }
            break_if(cursor.found.size().bytes >= bytes_max)
        });

        if ended || matches!(self.range, KeyRange::One(_)) || (self.more && self.has_exact_count) {
            self.finish_walk(store);
        } else if self.more {
            self.phase = Phase::Count;
        }
    }

    /// Counts the next keys of a range without returning them.
    fn count(&mut self, store: &Store, max_keys: usize) {
        if self.advance(store, max_keys, &mut |_, _, _| ControlFlow::Continue(())) {
            self.finish_walk(store);
        }
    }

    /// Ends a range in key order, and keeps the number of remaining keys for the next page.
    fn finish_walk(&mut self, store: &Store) {
        self.phase = Phase::Done;
        if self.is_listing
            && self.more
            && let Some(last_key) = &self.last_listed
        {
            let remaining = self.count - self.request.limit;
            store.next_pages.insert(self.point, &self.range, last_key, remaining);
        }
    }

    /// Adds a record to `found`. `value` is its value, if that has been read already.
    fn add_to_response(&mut self, store: &Store, record: &Version, value: Option<Bytes>) {
        self.value_bytes += record.value.len();
        if self.request.keys_only {
            self.found.push(store.without_value(record), None);
        } else if let Some(value) = value {
            self.found.push(KeyValue { value, ..store.without_value(record) }, None);
        } else {
            let (kv, cold) = store.with_resident_value(record);
            self.found.push(kv, cold);
        }
    }

    /// Offers the next keys of a sorted range to its sorter. `emit` returns the keys once all are
    /// sorted.
    fn gather(&mut self, store: &Store, max_keys: usize) {
        let Phase::Gather(mut sorter, mut unread) = std::mem::replace(&mut self.phase, Phase::Done)
        else {
            unreachable!("the caller matched the phase")
        };
        let Order::By(target) = self.order else { unreachable!("only sorted ranges gather") };
        let selected_max = sorted_keys_max(&self.request);

        let mut has_enough = false;
        let ended = self.advance(store, max_keys, &mut |cursor, id, mark| {
            if let Some(queue) = &mut cursor.queue {
                queue.push((created(store, mark), id));
            }
            if !passes_filters(store, &cursor.request, mark) {
                return ControlFlow::Continue(());
            }
            if cursor.selected == selected_max {
                // The remaining keys matter only if they must be counted.
                has_enough = cursor.has_exact_count;
                return break_if(has_enough);
            }

            match sort_number(store, mark, target) {
                Some(number) => {
                    sorter.offer(SortKey::Number(number), cursor.selected, (mark.main, mark.sub));
                }
                None => unread.push((mark.main, mark.sub), cursor.selected),
            }
            cursor.selected += 1;
            ControlFlow::Continue(())
        });

        if ended || has_enough {
            self.phase = Phase::SortValues(sorter, unread);
            self.finish_sort();
        } else {
            self.phase = Phase::Gather(sorter, unread);
        }
    }

    /// Sorts the keys, unless values remain to be read.
    fn finish_sort(&mut self) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::SortValues(sorter, unread) if unread.is_empty() => {
                let (candidates, more) = sorter.finish();
                self.more = more;
                Phase::Emit(candidates.into_iter())
            }
            unfinished => unfinished,
        };
    }

    /// Moves the next sorted keys to `found`, until it has `bytes_max`.
    fn emit(&mut self, store: &Store, max_keys: usize, bytes_max: usize) -> Result<()> {
        for _ in 0..max_keys {
            let Phase::Emit(candidates) = &mut self.phase else {
                unreachable!("the caller matched the phase")
            };
            let Some(&Candidate { revision: (main, sub), .. }) = candidates.as_slice().first()
            else {
                break;
            };

            let record = store.record_found_earlier(main, sub)?;
            let value = candidates.next().and_then(Candidate::into_value);
            self.add_to_response(store, record, value);
            if self.found.size().bytes >= bytes_max {
                break;
            }
        }

        if matches!(&self.phase, Phase::Emit(candidates) if candidates.len() == 0) {
            self.phase = Phase::Done;
        }
        Ok(())
    }
}

/// The number by which a version is sorted, or `None` in a sort by value.
fn sort_number(store: &Store, mark: KeyRevision, target: SortTarget) -> Option<i64> {
    match target {
        SortTarget::Key => unreachable!("key order needs no sorting"),
        SortTarget::Version => Some(store.log.meta(store.record(mark)).version),
        SortTarget::Create => Some(created(store, mark)),
        SortTarget::Mod => Some(mark.main),
        SortTarget::Value => None,
    }
}
