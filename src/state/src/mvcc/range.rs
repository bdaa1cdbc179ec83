//! Range requests: what they find at one point of the history, at once or in bounded chunks.

use crate::mvcc::change::RangeResult;
use crate::mvcc::index::Walk;
use crate::mvcc::key_index::KeyId;
use crate::mvcc::log::Version;
use crate::mvcc::pins::Pin;
use crate::mvcc::queue::{End, QUEUE_KEYS_MIN, Queue};
use crate::mvcc::revision::{KeyRange, Point};
use crate::mvcc::sort::{Best, Picked, SortKey};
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
    /// Keeps the versions that are visible at the point. Without a pin, a compaction may end the
    /// range.
    pin: Option<Pin>,
    order: Order,
    /// The last key that was visited.
    after: Option<Bytes>,
    phase: Phase,
    /// `count` is known from the index, without visiting every key.
    counted: bool,
    /// The create revision of each visited key, if the store may keep the order of the range.
    queue: Option<Vec<(i64, KeyId)>>,
    /// Keys returned so far.
    returned: i64,
    /// The length of their values, even if the request is for keys only.
    pub(super) value_bytes: usize,
    /// Keys looked at so far.
    pub(super) visited: usize,
    /// The number of keys in the range, whatever the limit.
    pub count: i64,
    /// The limit has left keys out.
    pub more: bool,
}

/// The keys of a range in the order of their creation, as a cursor found them; see
/// `Store::keep_queue`.
#[derive(Debug)]
pub struct Creations {
    range: KeyRange,
    point: Point,
    pin: Pin,
    keys: BTreeSet<(i64, KeyId)>,
}

impl RangeCursor {
    /// Removes the pin, so that a compaction can end this range. A client that reads slowly must
    /// not hold back compactions.
    pub fn unpin(&mut self) {
        self.pin = None;
    }

    /// The memory of the keys that wait to be sorted.
    pub(super) fn unsorted_bytes(&self) -> usize {
        if let Phase::Gather(best) = &self.phase { best.bytes() } else { 0 }
    }

    /// The keys in the order of their creation, once all of them have been visited.
    pub fn take_creations(&mut self) -> Option<Creations> {
        let whole = matches!(self.phase, Phase::Emit(_) | Phase::Done);
        let keys = self.queue.take().filter(|_| whole)?;
        let (range, point, pin) = (self.range.clone(), self.point, self.pin.clone()?);
        Some(Creations { range, point, pin, keys: BTreeSet::from_iter(keys) })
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
    Gather(Best),
    /// Returns the keys that were kept.
    Emit(std::vec::IntoIter<Picked>),
    /// Visits the keys after the limit, to count them.
    Count,
    Done,
}

/// If more changes than this were made since the revision of a range, its keys are counted in
/// chunks instead. (Small in tests, so that both ways are taken.)
const COUNTED_CHANGES_MAX: Threshold =
    Threshold::new("range/counted-changes-max", if cfg!(test) { 4 } else { 8192 }, 4);

/// Limit for the values that are fetched from disk together for a sort by value.
const ASKED_BYTES_MAX: Threshold = Threshold::new("range/asked-bytes-max", 1 << 20, 16);

/// Refuses a sort target that does not exist; etcd crashes on it. A sort order that does not exist
/// leaves the keys in key order, as in etcd.
fn check_sort(request: &RangeRequest) -> Result<()> {
    SortTarget::try_from(request.sort_target).map(|_| ()).map_err(|_| Error::InvalidSortOption)
}

/// The point for the revision in a request, or `latest` if the request has none.
pub(super) fn point_named(request: &RangeRequest, latest: Point) -> Point {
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

/// Whether a record passes the request's filters by revision. A filter of 0 is off.
fn passes(store: &Store, request: &RangeRequest, record: &Version) -> bool {
    let (created, modified) = (store.log.numbers(record).create_revision, record.main);
    (request.max_mod_revision == 0 || modified <= request.max_mod_revision)
        && (request.min_mod_revision == 0 || modified >= request.min_mod_revision)
        && (request.max_create_revision == 0 || created <= request.max_create_revision)
        && (request.min_create_revision == 0 || created >= request.min_create_revision)
}

/// The number of keys that are sorted if a request has a limit and a sort target, but no sort
/// order. As in etcd, these are the first keys by key and one more, which are then sorted and cut
/// to the limit (`executeRange`, txn/range.go). With a filter, all keys are sorted.
fn cut_before_sort(request: &RangeRequest) -> u64 {
    let unordered = request.sort_order == SortOrder::None as i32;
    let filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    let cut = unordered && !filtered && request.limit > 0;
    if cut { request.limit.unsigned_abs().saturating_add(1) } else { u64::MAX }
}

/// If a request only asks for the first or the last key by creation: which one.
fn queue_end(request: &RangeRequest, order: Order) -> Option<End> {
    let only_created = request.min_mod_revision == 0 && request.max_mod_revision == 0;
    let ordered = request.sort_order != SortOrder::None as i32;
    let one = request.limit == 1 && !request.count_only && only_created && ordered;
    (one && order == Order::By(SortTarget::Create)).then_some(End {
        last: request.sort_order == SortOrder::Descend as i32,
        min_create: request.min_create_revision,
        max_create: request.max_create_revision,
    })
}

/// The next step of a visit after a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    GoOn,
    /// Stops after this key.
    Stop,
    /// Stops before this key; the next visit begins with it.
    Again,
    /// Like `Again`, but the visit first shows the following keys too, so that all their values are
    /// fetched from disk together.
    Ask,
}

impl Store {
    /// The point after everything written so far, including the changes of a transaction under way.
    pub(super) fn tip(&self) -> Point {
        Point { main: self.revision + 1, sub: self.unfinished }
    }

    /// The point after the last complete transaction.
    pub(super) fn present(&self) -> Point {
        Point::after(self.revision)
    }

    /// Reads the whole response to a range request.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResult> {
        if request.range_end.is_empty() {
            let point = self.point_of(request, self.present())?;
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

    /// Keeps the order in which the keys of a range were created, so that its first or last key is
    /// found without visiting all. Changes since the range was read are added; if there are too
    /// many of them, the order is not kept.
    pub fn keep_queue(&mut self, found: Creations) {
        let Creations { range, point, pin, mut keys } = found;
        // Another store gives other numbers to its keys.
        if !self.pins.hold(&pin) || point.main <= self.compacted || self.unfinished > 0 {
            return;
        }
        for (seen, record) in self.log.from(point.main, point.sub).enumerate() {
            let id = record.key;
            if seen == COUNTED_CHANGES_MAX.get() {
                return;
            }
            if range.contains(self.keys.key(id)) {
                if let Some(before) = self.visible_at(id, point) {
                    keys.remove(&(self.log.numbers(before).create_revision, id));
                }
                if let Some(now) = self.visible_at(id, self.tip()) {
                    keys.insert((self.log.numbers(now).create_revision, id));
                }
            }
        }
        self.queues.keep(Queue { range, keys });
    }

    /// Reads a range of a single key without a cursor.
    pub(super) fn range_one(&self, request: &RangeRequest, point: Point) -> Result<RangeResult> {
        let id = self.index.get(&self.keys, &request.key);
        let Some(record) = id.and_then(|id| self.visible_at(id, point)) else {
            return Ok(RangeResult::default());
        };
        let mut found = RangeResult { kvs: Vec::new(), more: false, count: 1 };
        if !request.count_only && passes(self, request, record) {
            let bare = request.keys_only;
            found.kvs.push(if bare { self.bare(record) } else { self.key_value(record)? });
        }
        Ok(found)
    }

    /// Validates a request and returns the point to read at: `latest` if it has no revision.
    pub(super) fn point_of(&self, request: &RangeRequest, latest: Point) -> Result<Point> {
        check_sort(request)?;
        if request.revision > latest.revision() {
            return Err(Error::FutureRevision);
        }
        let point = point_named(request, latest);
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

    /// Begins a range that `next_chunk` continues. Validates the request and pins the revision.
    pub fn open_range(&self, request: &RangeRequest) -> Result<RangeCursor> {
        let point = self.point_of(request, self.present())?;
        Ok(self.open_range_at(request, point))
    }

    /// Begins a range at a point that is not compacted, or that the caller has pinned.
    pub(super) fn open_range_at(&self, request: &RangeRequest, point: Point) -> RangeCursor {
        let range = KeyRange::new(&request.key, &request.range_end);
        let known = self.count_from_index(&range, point);
        let order = order(request);
        let end = queue_end(request, order).filter(|_| point == self.tip());
        let queue = end.and_then(|end| self.queues.find(&range).map(|queue| (queue, end)));
        let visits = end.is_some() && queue.is_none() && known >= Some(QUEUE_KEYS_MIN.get() as i64);
        let mut more = false;
        let phase = match order {
            Order::By(_) if queue.is_some() => {
                let (queue, end) = queue.expect("it was just seen");
                let (id, others) = queue.end(&self.keys, end);
                more = others;
                let newest = id.map(|id| self.keys.entry(id).newest());
                let picked = newest.map(|mark| Picked::alone((mark.main, mark.sub)));
                Phase::Emit(Vec::from_iter(picked).into_iter())
            }
            _ if request.count_only && known.is_some() => Phase::Done,
            _ if request.count_only => Phase::Count,
            Order::Ascending | Order::Descending => Phase::Walk,
            Order::By(_) => {
                let descending = request.sort_order == SortOrder::Descend as i32;
                Phase::Gather(Best::new(usize::try_from(request.limit).unwrap_or(0), descending))
            }
        };
        RangeCursor {
            request: request.clone(),
            range,
            point,
            pin: Some(self.pins.pin(point.main - 1)),
            order,
            after: None,
            phase,
            counted: known.is_some(),
            queue: visits.then(Vec::new),
            returned: 0,
            value_bytes: 0,
            visited: 0,
            count: known.unwrap_or(0),
            more,
        }
    }

    /// The exact count of a range, if it can be found cheaply: the number of keys that exist now,
    /// corrected by the changes since the point. Otherwise None.
    fn count_from_index(&self, range: &KeyRange, point: Point) -> Option<i64> {
        if matches!(range, KeyRange::One(_)) {
            return None;
        }
        let live = self.index.live_within(&self.keys, range.bounds());
        let mut count = i64::try_from(live).expect("keys fit into memory");
        if point == self.tip() {
            return Some(count);
        }
        for (seen, record) in self.log.from(point.main, point.sub).enumerate() {
            if seen == COUNTED_CHANGES_MAX.get() {
                return None;
            }
            let entry = self.keys.entry(record.key);
            let before = entry.before(record.main, record.sub);
            let first_since =
                before.is_none_or(|mark| (mark.main, mark.sub) < (point.main, point.sub));
            if first_since && range.contains(self.keys.key(record.key)) {
                count += i64::from(before.is_some_and(|mark| !mark.tombstone));
                count -= i64::from(!entry.newest().tombstone);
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
    /// `Compacted` when a compaction has overtaken a cursor without a pin, or when this store has
    /// replaced the one that was read and is compacted beyond the revision.
    pub fn next_chunk(
        &self,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<KeyValue>>> {
        assert!(max_keys > 0, "a chunk without keys never ends");
        let is_elsewhere = match &mut cursor.pin {
            Some(pin) => self.renew(pin)?,
            None if cursor.point.main <= self.compacted => return Err(Error::Compacted),
            None => false,
        };
        if is_elsewhere {
            // The key numbers came from another store.
            cursor.queue = None;
        }
        match cursor.phase {
            Phase::Walk => self.walk(cursor, max_keys, max_bytes).map(Some),
            Phase::Gather(_) => self.gather(cursor, max_keys).map(Some),
            Phase::Emit(_) => self.emit(cursor, max_keys, max_bytes),
            Phase::Count => {
                self.count(cursor, max_keys);
                Ok(Some(Vec::new()))
            }
            Phase::Done => Ok(None),
        }
    }

    /// Makes sure that a pin holds in this store. Returns true if the pin came from another store,
    /// which this one has replaced.
    pub(super) fn renew(&self, pin: &mut Pin) -> Result<bool> {
        if self.pins.hold(pin) {
            return Ok(false);
        }
        if pin.revision() < self.compacted {
            return Err(Error::Compacted);
        }
        *pin = self.pins.pin(pin.revision());
        Ok(true)
    }

    /// Visits up to `max` keys, and calls `f` with those that exist at the cursor's point until it
    /// says to stop. Returns true at the end of the range.
    fn advance(
        &self,
        cursor: &mut RangeCursor,
        max: usize,
        f: &mut dyn FnMut(&mut RangeCursor, &Version) -> Next,
    ) -> bool {
        let after = cursor.after.take();
        let range = cursor.range.clone();
        let (mut lower, mut upper) = range.bounds();
        let descending = cursor.order == Order::Descending;
        if let Some(after) = &after {
            let bound = if descending { &mut upper } else { &mut lower };
            *bound = Bound::Excluded(after);
        }
        if let (Bound::Included(lower), Bound::Excluded(upper)) = (lower, upper)
            && lower >= upper
        {
            return true;
        }
        let (mut visited, mut asked) = (0, 0);
        let mut ended = true;
        let mut last = None;
        let walk = if descending { Walk::Descending } else { Walk::Ascending };
        self.index.visit(&self.keys, (lower, upper), walk, &mut |id| {
            let record = self.visible_at(id, cursor.point);
            let next = record.map_or(Next::GoOn, |record| f(cursor, record));
            asked += usize::from(next == Next::Ask || asked > 0);
            if asked == 0 && next != Next::Again {
                visited += 1;
                last = Some(id);
            }
            ended = asked == 0 && next == Next::GoOn && visited < max;
            ended || (next != Next::Again && (1..max).contains(&asked))
        });
        cursor.visited += visited;
        cursor.after = match last {
            Some(id) => Some(self.keys.bytes(id)),
            None => after,
        };
        ended
    }

    /// Requests a value after one that must be fetched from disk first, so that all are fetched
    /// together.
    fn ask(&self, record: &Version, bytes: &mut usize, max_bytes: usize) -> Next {
        let _noted = self.value(&record.value);
        *bytes = bytes.saturating_add(record.value.len());
        if *bytes < max_bytes { Next::Ask } else { Next::Again }
    }

    fn walk(
        &self,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Vec<KeyValue>> {
        let mut kvs = Vec::new();
        let mut bytes = 0_usize;
        let mut failure = None;
        let mut cut = false;
        let ended = self.advance(cursor, max_keys, &mut |cursor, record| {
            if failure.is_some() {
                return self.ask(record, &mut bytes, max_bytes);
            }
            if passes(self, &cursor.request, record) {
                cut = cursor.request.limit > 0 && cursor.returned == cursor.request.limit;
                if !cut {
                    match self.result(cursor, record) {
                        Ok(kv) => {
                            bytes = bytes.saturating_add(kv.key.len() + kv.value.len() + 32);
                            cursor.returned += 1;
                            cursor.value_bytes += record.value.len();
                            kvs.push(kv);
                        }
                        Err(error) => {
                            failure = Some(error);
                            return if kvs.is_empty() { Next::Ask } else { Next::Again };
                        }
                    }
                }
            }
            cursor.more |= cut;
            cursor.count += i64::from(!cursor.counted);
            if cut || bytes >= max_bytes { Next::Stop } else { Next::GoOn }
        });
        if let Some(error) = failure.filter(|_| kvs.is_empty()) {
            return Err(error);
        }
        if ended || matches!(cursor.range, KeyRange::One(_)) || (cut && cursor.counted) {
            cursor.phase = Phase::Done;
        } else if cut {
            cursor.phase = Phase::Count;
        }
        Ok(kvs)
    }

    fn result(&self, cursor: &RangeCursor, record: &Version) -> Result<KeyValue> {
        if cursor.request.keys_only { Ok(self.bare(record)) } else { self.key_value(record) }
    }

    fn gather(&self, cursor: &mut RangeCursor, max_keys: usize) -> Result<Vec<KeyValue>> {
        let done = Phase::Done;
        let Phase::Gather(mut best) = std::mem::replace(&mut cursor.phase, done) else {
            unreachable!("the caller matched the phase")
        };
        let Order::By(target) = cursor.order else { unreachable!("only sorted ranges gather") };
        let offers_max = cut_before_sort(&cursor.request);
        let (mut failure, mut asked_bytes) = (None, 0);
        let mut cut = false;
        let step_bytes_max = best.bytes() + ASKED_BYTES_MAX.get();
        let ended = self.advance(cursor, max_keys, &mut |cursor, record| {
            if failure.is_some() {
                return self.ask(record, &mut asked_bytes, ASKED_BYTES_MAX.get());
            }
            let passes = passes(self, &cursor.request, record);
            cut = passes && cursor.counted && best.offered() >= offers_max;
            if passes && best.offered() < offers_max {
                let key = match target {
                    SortTarget::Key => unreachable!("an order by key walks"),
                    SortTarget::Version => SortKey::Number(self.log.numbers(record).version),
                    SortTarget::Create => SortKey::Number(self.log.numbers(record).create_revision),
                    SortTarget::Mod => SortKey::Number(record.main),
                    SortTarget::Value => match self.value(&record.value) {
                        Ok(value) => SortKey::Value(value),
                        Err(error) => {
                            failure = Some(error);
                            return Next::Ask;
                        }
                    },
                };
                best.offer(key, (record.main, record.sub));
            }
            cursor.count += i64::from(!cursor.counted);
            if let Some(queue) = &mut cursor.queue {
                queue.push((self.log.numbers(record).create_revision, record.key));
            }
            if cut || best.bytes() > step_bytes_max { Next::Stop } else { Next::GoOn }
        });
        if ended || cut {
            let (picked, more) = best.finish();
            cursor.more = more;
            cursor.phase = Phase::Emit(picked.into_iter());
        } else {
            cursor.phase = Phase::Gather(best);
        }
        failure.map_or(Ok(Vec::new()), Err)
    }

    fn emit(
        &self,
        cursor: &mut RangeCursor,
        max_keys: usize,
        max_bytes: usize,
    ) -> Result<Option<Vec<KeyValue>>> {
        let mut kvs = Vec::new();
        let mut bytes = 0_usize;
        while kvs.len() < max_keys && bytes < max_bytes {
            let Phase::Emit(picked) = &cursor.phase else {
                unreachable!("the caller matched the phase")
            };
            let Some(next) = picked.as_slice().first() else {
                cursor.phase = Phase::Done;
                break;
            };
            let (main, sub) = next.revision;
            let record = self.log.find(main, sub).expect("a pinned revision keeps its records");
            let kv = match self.result(cursor, record) {
                Ok(kv) => kv,
                Err(error) if kvs.is_empty() => {
                    for next in picked.as_slice().iter().take(max_keys) {
                        if let Some(record) = self.log.find(next.revision.0, next.revision.1)
                            && self.ask(record, &mut bytes, max_bytes) != Next::Ask
                        {
                            break;
                        }
                    }
                    return Err(error);
                }
                Err(_) => break,
            };
            let Phase::Emit(picked) = &mut cursor.phase else {
                unreachable!("the caller matched the phase")
            };
            picked.next();
            cursor.value_bytes += record.value.len();
            bytes = bytes.saturating_add(kv.key.len() + kv.value.len() + 32);
            kvs.push(kv);
        }
        let done = kvs.is_empty() && matches!(cursor.phase, Phase::Done);
        Ok((!done).then_some(kvs))
    }

    fn count(&self, cursor: &mut RangeCursor, max_keys: usize) {
        let ended = self.advance(cursor, max_keys, &mut |cursor, _| {
            cursor.count += 1;
            Next::GoOn
        });
        if ended {
            cursor.phase = Phase::Done;
        }
    }
}
