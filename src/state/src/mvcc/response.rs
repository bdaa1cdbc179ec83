//! The response to a request, read in bounded steps.
//!
//! A transaction may read any amount of data between its writes, but must apply quickly on every
//! member. Apply therefore only records each read and its point in history. The member serving the
//! client performs the reads afterward.

use crate::mvcc::change::{Change, RangeResult};
use crate::mvcc::compare::Compares;
use crate::mvcc::memory::ResponseSize;
use crate::mvcc::pins::Pin;
use crate::mvcc::range::{CHUNK_BYTES, CreationOrder, RangeCursor, requested_point};
use crate::mvcc::revision::Point;
use crate::mvcc::store::Store;
use crate::mvcc::value_reads::FoundKeys;
use crate::work::BYTES_PER_KEY;
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::range_request::SortTarget;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::{Error, Result};
use std::ops::Range;
use std::sync::Arc;
use std::vec::IntoIter;

/// The cost charged for opening a range, as a number of visited keys. It covers correcting the
/// range's key count for the changes made since its revision.
const OPEN_KEYS: Threshold = Threshold::new("response/open-keys", 256, 1);

/// One part of a response, in the order in which the request was executed.
#[derive(Debug)]
pub(super) enum Part {
    /// A transaction. The next `operations` parts, with those nested in them, belong to it.
    Begin {
        succeeded: bool,
        operations: usize,
    },
    Put {
        revision: i64,
        change: usize,
        prev_kv: bool,
    },
    /// A deletion, with the changes that it made.
    Delete {
        revision: i64,
        changes: Range<usize>,
        prev_kvs: bool,
    },
    /// A range that reads at `point`. `revision` goes into its response header.
    Range {
        revision: i64,
        request: RangeRequest,
        point: Point,
    },
}

/// The number of operations of each kind in a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Range requests.
    pub ranges: u64,
    /// Put requests.
    pub puts: u64,
    /// DeleteRange requests.
    pub deletes: u64,
    /// Puts that return the previous value.
    pub puts_with_prev: u64,
    /// Deletions that return the previous values.
    pub deletes_with_prev: u64,
    /// Compares that were evaluated.
    pub compares: u64,
    /// The request is a transaction.
    pub is_txn: bool,
}

/// A transaction whose response is incomplete.
#[derive(Debug)]
struct Frame {
    response: TxnResponse,
    operations_left: usize,
}

/// A read-only transaction whose compares are not complete.
#[derive(Debug)]
struct PendingCompares {
    request: TxnRequest,
    compares: Compares,
    point: Point,
}

impl PendingCompares {
    /// The parts of the response, after the compares are complete.
    fn parts(self, store: &Store) -> Result<Vec<Part>> {
        let PendingCompares { request, compares, point } = self;
        let succeeded = compares.path[0];
        let ops = if succeeded { request.success } else { request.failure };

        let mut parts = vec![Part::Begin { succeeded, operations: ops.len() }];
        for op in ops {
            let Some(Request::RequestRange(request)) = op.request else {
                panic!("read-only transaction contains {op:?}");
            };
            store.check_range_of_txn(&request)?;

            // The store may have reached this revision while the compares were evaluated.
            let revision = point.revision();
            if request.revision > revision {
                return Err(Error::FutureRevision);
            }
            let point = requested_point(&request, point);
            parts.push(Part::Range { revision, request, point });
        }
        Ok(parts)
    }
}

/// A response that is being read.
#[derive(Debug)]
pub struct PendingResponse {
    /// The revision of the state after the write, or of the state that was read.
    revision: i64,
    pending_compares: Option<Box<PendingCompares>>,
    /// How many compares were evaluated, and how many ranges were read.
    pub(super) compared: u64,
    ranges_read: u64,
    parts: IntoIter<Part>,
    changes: Arc<Vec<Change>>,
    /// The responses of the transactions around the current part, the outermost first.
    frames: Vec<Frame>,
    /// The range that is being read, if the current part is one.
    reading: Option<Box<RangeCursor>>,
    /// The previous versions found so far, if the current part is a deletion that returns them.
    prev_kvs: Option<Box<FoundKeys>>,
    pin: Option<Pin>,
    creation_orders: Vec<CreationOrder>,
    size: ResponseSize,
    /// See `measure_only`.
    is_measuring: bool,
    finished: Option<Response>,
}

impl PendingResponse {
    pub(super) fn new(
        revision: i64,
        parts: Vec<Part>,
        changes: Arc<Vec<Change>>,
    ) -> PendingResponse {
        PendingResponse {
            revision,
            pending_compares: None,
            compared: 0,
            ranges_read: 0,
            parts: parts.into_iter(),
            changes,
            frames: Vec::new(),
            reading: None,
            prev_kvs: None,
            pin: None,
            creation_orders: Vec::new(),
            size: ResponseSize::default(),
            is_measuring: false,
            finished: None,
        }
    }

    /// Begins the response to a range request.
    ///
    /// # Errors
    /// `InvalidSortOption`, `FutureRevision` or `Compacted`.
    pub fn to_range(store: &Store, request: RangeRequest) -> Result<PendingResponse> {
        let point = store.read_point(&request, store.committed_point())?;
        let revision = store.revision();
        let parts = vec![Part::Range { revision, request, point }];
        Ok(PendingResponse::new(revision, parts, Arc::default()))
    }

    /// Begins the response to a transaction that contains only ranges. All of it is read at one
    /// point.
    pub fn to_txn(store: &Store, request: TxnRequest) -> PendingResponse {
        let mut response = PendingResponse::new(store.revision(), Vec::new(), Arc::default());
        let pending_compares = PendingCompares {
            request,
            compares: Compares::default(),
            point: store.committed_point(),
        };
        response.pending_compares = Some(Box::new(pending_compares));
        response
    }

    /// Resumes reading, subtracting the visited keys from `budget`. Returns true once the response
    /// is complete. The caller must pin the response before yielding to writers.
    ///
    /// # Errors
    /// Fails if a range in the transaction is rejected. Returns `Unreadable` if a value is not
    /// currently available, in which case the next call retries. Returns `Compacted` if the store
    /// was replaced by one compacted past the revision.
    pub fn resume_read(&mut self, store: &Store, budget: &mut usize) -> Result<bool> {
        if let Some(pin) = &mut self.pin {
            store.renew_pin(pin)?;
        }

        // A read-only transaction must first evaluate its compares to know what to read.
        if let Some(pending_compares) = &mut self.pending_compares {
            let PendingCompares { request, compares, point } = &mut **pending_compares;
            if !compares.evaluate(store, request, *point, budget)? {
                return Ok(false);
            }
            let pending_compares = self.pending_compares.take().expect("item was just peeked");
            self.compared = pending_compares.compares.count;
            self.parts = pending_compares.parts(store)?.into_iter();

            // The ranges may ask for an older revision than the compares have pinned.
            if self.pin.is_some() {
                self.pin(store);
            }
        }

        while self.finished.is_none() {
            // Close the innermost transaction once all its operations have a response.
            if let Some(frame) = self.frames.pop_if(|frame| frame.operations_left == 0) {
                self.push_response(Response::ResponseTxn(frame.response));
                continue;
            }
            if *budget == 0 {
                return Ok(false);
            }
            if let Some(response) = self.read_part(store, budget)? {
                *budget = budget.saturating_sub(1);
                self.parts.next();
                if matches!(response, Response::ResponseRange(_)) {
                    self.ranges_read += 1;
                }
                self.push_response(response);
            }
        }

        // Release the changes now. There may be millions, which the applier then frees in steps.
        self.changes = Arc::default();
        Ok(true)
    }

    /// Pins the oldest revision that is still to be read, so that the sweep keeps its records.
    pub fn pin(&mut self, store: &Store) {
        // A point is before or within revision `main`, so it needs the revision before that. So do
        // the previous values of the changes.
        let points = self.parts.as_slice().iter().filter_map(|part| match part {
            Part::Range { point, .. } => Some(point.main - 1),
            Part::Begin { .. } | Part::Put { .. } | Part::Delete { .. } => None,
        });
        let written = self.changes.first().map(|change| change.kv.mod_revision - 1);
        let pending_compares =
            self.pending_compares.as_ref().map(|pending_compares| pending_compares.point.main - 1);
        let oldest = points.chain(written).chain(pending_compares).min();
        self.pin = oldest.map(|revision| store.pins.pin(revision));
    }

    /// Makes `resume_read` compute only the `size` of each range, without reading values or
    /// retaining keys. The resulting response must not be sent.
    pub fn measure_only(&mut self) {
        self.is_measuring = true;
    }

    /// The size of what was found so far, including the values that have yet to be read.
    pub fn size(&self) -> ResponseSize {
        let mut size = self.size;
        if let Some(cursor) = &self.reading {
            size += cursor.size();
        }
        if let Some(found) = &self.prev_kvs {
            size += found.size();
        }
        size
    }

    /// Takes the keys that range scans have collected in creation order, for `Store::cache_queue`
    /// to cache.
    pub fn take_creation_orders(&mut self) -> Vec<CreationOrder> {
        std::mem::take(&mut self.creation_orders)
    }

    /// The operations that have no response yet: all of them before the first call of
    /// `resume_read`.
    pub fn operations(&self) -> Operations {
        let mut operations = Operations { compares: self.compared, ..Operations::default() };
        for part in self.parts.as_slice() {
            match part {
                Part::Begin { .. } => operations.is_txn = true,
                Part::Put { prev_kv, .. } => {
                    operations.puts += 1;
                    operations.puts_with_prev += u64::from(*prev_kv);
                }
                Part::Delete { prev_kvs, .. } => {
                    operations.deletes += 1;
                    operations.deletes_with_prev += u64::from(*prev_kvs);
                }
                Part::Range { .. } => operations.ranges += 1,
            }
        }
        operations
    }

    /// How many compares were evaluated, and how many ranges were read so far.
    pub fn reads(&self) -> (u64, u64) {
        (self.compared, self.ranges_read)
    }

    /// Whether everything is read.
    pub fn is_complete(&self) -> bool {
        self.finished.is_some()
    }

    /// The complete response. As in etcd, its header and the headers inside have only the revision.
    pub fn finish(self) -> Response {
        assert!(!self.is_measuring, "a response that was only measured lacks its keys");
        self.finished.expect("the response was read to its end")
    }

    /// Adds the response of an operation to its transaction, or makes it the whole response.
    fn push_response(&mut self, response: Response) {
        let Some(frame) = self.frames.last_mut() else {
            let header = Some(ResponseHeader { revision: self.revision, ..Default::default() });
            self.finished = Some(match response {
                Response::ResponseTxn(txn) => Response::ResponseTxn(TxnResponse { header, ..txn }),
                other => other,
            });
            return;
        };
        frame.operations_left -= 1;
        frame.response.responses.push(ResponseOp { response: Some(response) });
    }

    /// Reads the current part, or some of it. Returns None if the part is not complete. The caller
    /// makes sure that `budget` is not 0.
    fn read_part(&mut self, store: &Store, budget: &mut usize) -> Result<Option<Response>> {
        let part = self.parts.as_slice().first().expect("the last part finishes the response");
        match *part {
            Part::Begin { succeeded, operations: operations_left } => {
                let header = Some(ResponseHeader::default());
                let responses = Vec::with_capacity(operations_left);
                let response = TxnResponse { header, succeeded, responses };
                self.frames.push(Frame { response, operations_left });
                self.parts.next();
                Ok(None)
            }
            Part::Put { revision, change, prev_kv } => {
                let prev_kv = if prev_kv { self.prev(store, change, budget)? } else { None };
                let header = header(revision);
                Ok(Some(Response::ResponsePut(PutResponse { header, prev_kv })))
            }
            Part::Delete { revision, ref changes, prev_kvs } => {
                let changes = changes.clone();
                let deleted = i64::try_from(changes.len()).expect("changes fit into memory");
                if prev_kvs && !self.read_deleted(store, changes, budget)? {
                    return Ok(None);
                }

                let header = header(revision);
                let prev_kvs = self.prev_kvs.take().map_or(Vec::new(), |mut found| {
                    self.size += found.size();
                    found.take()
                });
                let response = DeleteRangeResponse { header, deleted, prev_kvs };
                Ok(Some(Response::ResponseDeleteRange(response)))
            }
            Part::Range { .. } if self.is_measuring => self.measure_range(store, budget),
            Part::Range { .. } => self.read_range(store, budget),
        }
    }

    /// Continues to read the versions that a deletion has ended into `prev_kvs`. Returns false if
    /// the budget runs out first.
    fn read_deleted(
        &mut self,
        store: &Store,
        changes: Range<usize>,
        budget: &mut usize,
    ) -> Result<bool> {
        let changes = &self.changes[changes];
        let found = self.prev_kvs.get_or_insert_default();
        for change in &changes[found.size().keys..] {
            if *budget == 0 {
                return Ok(false);
            }

            let bytes_before = found.size().bytes;
            found.push(change.prev.clone().expect("a deletion ends a version"), change.cold_prev);
            let bytes = found.size().bytes - bytes_before;
            *budget = budget.saturating_sub((bytes / BYTES_PER_KEY).max(1));
        }

        if !found.is_complete() {
            store.check_prev_not_swept(&changes[0])?;
        }
        found.read_values(store, budget)
    }

    /// The version that the change with this index replaced, with its value.
    fn prev(
        &mut self,
        store: &Store,
        change: usize,
        budget: &mut usize,
    ) -> Result<Option<KeyValue>> {
        let change = &self.changes[change];
        let prev = store.read_prev(change)?;
        charge(&mut self.size, prev.as_slice(), budget);
        Ok(prev)
    }

    /// Continues to read the current part, a range. Returns None if the budget runs out first.
    fn read_range(&mut self, store: &Store, budget: &mut usize) -> Result<Option<Response>> {
        let Some(Part::Range { revision, request, point }) = self.parts.as_slice().first() else {
            unreachable!("the caller matched the part")
        };
        let header = header(*revision);

        // A single key needs no cursor.
        if request.range_end.is_empty() {
            let RangeResult { kvs, more, count } = store.range_one(request, *point)?;
            charge(&mut self.size, &kvs, budget);
            return Ok(Some(Response::ResponseRange(RangeResponse { header, kvs, more, count })));
        }

        let cursor = self.reading.get_or_insert_with(|| {
            // Reading at an earlier point has an extra cost, because the key count must be adjusted
            // for later changes.
            let cost = if *point == store.uncommitted_point() { 0 } else { OPEN_KEYS.get() };
            // Keep at least one key of budget, so that this call makes progress.
            *budget = budget.saturating_sub(cost).max(1);
            Box::new(store.open_range_at(request, *point))
        });
        if !store.resume_range(cursor, budget)? {
            return Ok(None);
        }

        self.size += cursor.size();
        self.creation_orders.extend(cursor.take_creation_orders());
        let kvs = cursor.take_keys();
        let response = RangeResponse { header, kvs, more: cursor.more, count: cursor.count };
        self.reading = None;
        Ok(Some(Response::ResponseRange(response)))
    }

    /// Like `read_range`, but only adds to `size`, and returns an empty response.
    fn measure_range(&mut self, store: &Store, budget: &mut usize) -> Result<Option<Response>> {
        let Some(Part::Range { request, point, .. }) = self.parts.as_slice().first() else {
            unreachable!("the caller matched the part")
        };
        let cursor = self.reading.get_or_insert_with(|| {
            let mut keys = RangeRequest { keys_only: true, ..request.clone() };
            // Sorting would take memory, and without a limit it does not change the size. Sorting
            // by value would read the values, so the size in key order serves as an estimate.
            if keys.limit <= 0 || keys.sort_target() == SortTarget::Value {
                keys.set_sort_target(SortTarget::Key);
            }
            *budget = budget.saturating_sub(OPEN_KEYS.get()).max(1);
            Box::new(store.open_range_at(&keys, *point))
        });

        while *budget > 0 {
            let visited = cursor.visited;
            let Some(keys) = store.next_chunk(cursor, *budget, CHUNK_BYTES.get())? else {
                if !request.keys_only {
                    self.size.bytes += cursor.value_bytes;
                }
                self.reading = None;
                return Ok(Some(Response::ResponseRange(RangeResponse::default())));
            };
            *budget = budget.saturating_sub(cursor.visited - visited + keys.len());
            self.size += ResponseSize::of(&keys);
        }
        Ok(None)
    }
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

/// Adds `kvs` to the response size, and charges `budget` for any bytes in excess of `BYTES_PER_KEY`
/// per key.
fn charge(size: &mut ResponseSize, kvs: &[KeyValue], budget: &mut usize) {
    let more = ResponseSize::of(kvs);
    *size += more;
    *budget = budget.saturating_sub((more.bytes / BYTES_PER_KEY).saturating_sub(more.keys));
}
