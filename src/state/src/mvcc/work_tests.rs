//! Counts the work of reads: the values and blocks that they load, and the keys and records that
//! they visit.

use crate::mvcc::record::{ColdValues, Location};
use crate::mvcc::{PendingResponse, Revision, Store, Transaction};
use crate::watch::{Hub, HubOptions, NO_WATCH_ID, StepBudget, StreamId};
use bytes::Bytes;
use detcd_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_proto::etcdserverpb::response_op::Response;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, WatchCreateRequest, WatchResponse,
};
use detcd_proto::mvccpb::{Event, KeyValue};
use detcd_proto::{Error, Result};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

const KEYS: usize = 1000;
const BLOCK_VALUES: usize = 10;
const BLOCKS: usize = KEYS / BLOCK_VALUES;

/// A disk with a cache of one block. The offset of a location is an index into `values`.
#[derive(Default)]
struct Disk {
    values: Vec<Bytes>,
    cached_block: Option<usize>,
    value_reads: usize,
    block_reads: usize,
    /// The blocks that can't be read until they are fetched, and those of them that were requested.
    absent: BTreeSet<usize>,
    requested: BTreeSet<usize>,
}

impl Disk {
    fn fetch(&mut self) {
        assert!(!self.requested.is_empty(), "the read failed without requesting a block");
        self.absent = &self.absent - &std::mem::take(&mut self.requested);
    }
}

impl ColdValues for Mutex<Disk> {
    fn read(&self, location: Location) -> Result<Bytes> {
        let mut disk = self.lock().unwrap();
        let block = location.offset as usize / BLOCK_VALUES;
        if disk.absent.contains(&block) {
            disk.requested.insert(block);
            return Err(Error::Unreadable);
        }

        disk.value_reads += 1;
        if disk.cached_block.replace(block) != Some(block) {
            disk.block_reads += 1;
        }
        Ok(disk.values[location.offset as usize].clone())
    }
}

/// A store whose values are all on disk.
struct ColdStore {
    store: Store,
    disk: Arc<Mutex<Disk>>,
}

impl ColdStore {
    /// Writes all keys `rounds` times, in a scattered order.
    fn new(rounds: usize) -> ColdStore {
        let mut cold = ColdStore { store: Store::new(), disk: Arc::default() };
        cold.store.set_cold(cold.disk.clone());
        for number in 0..rounds * KEYS {
            cold.put(key(number * 617 % KEYS));
        }
        cold.store.take_work();
        cold
    }

    fn put(&mut self, key: Bytes) {
        let revision = self.store.revision() + 1;
        let value = value(&key, revision);
        let request = PutRequest { key, value: value.clone(), ..Default::default() };
        self.store.put(&request, &|_| false).unwrap();

        let offset = self.disk().values.len() as u64;
        let location = Location { file: 1, offset, len: value.len() as u32, crc: 0 };
        self.disk().values.push(value);
        self.store.relocate(Revision::new(revision, 0), location);
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap()
    }

    /// Reads a response in small steps, as the server does. Also returns the number of fetches.
    fn read(&self, mut response: PendingResponse) -> (Response, usize) {
        let mut fetches = 0;
        let mut has_failed = false;
        loop {
            match response.resume_read(&self.store, &mut 100) {
                Ok(true) => return (response.finish(), fetches),
                Ok(false) => has_failed = false,
                Err(error) => {
                    assert_eq!(error, Error::Unreadable);
                    // The server applies one timeout to all attempts of a step.
                    assert!(!has_failed, "a step failed again after its fetch");
                    has_failed = true;
                    self.disk().fetch();
                    fetches += 1;
                }
            }
        }
    }

    fn range(&self, request: RangeRequest) -> RangeResponse {
        match self.read(PendingResponse::to_range(&self.store, request).unwrap()) {
            (Response::ResponseRange(response), _) => response,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Catches up one watcher. Returns its events, and the number of steps.
    fn watch(&self, request: &WatchCreateRequest) -> (Vec<Event>, usize) {
        let mut hub = Hub::new(HubOptions::default(), self.store.revision());
        let stream = hub.open_stream();
        hub.create(stream, request, Duration::ZERO);

        let mut events = Vec::new();
        let mut steps = 0;
        while hub.is_behind() {
            hub.catch_up(&self.store, StepBudget { changes: 10, ..StepBudget::default() });
            events.extend(self.drain(&mut hub, stream).into_iter().flat_map(|next| next.events));
            steps += 1;
        }
        (events, steps)
    }

    /// Reads all responses of a stream, with their values.
    fn drain(&self, hub: &mut Hub, stream: StreamId) -> Vec<WatchResponse> {
        let mut responses = Vec::new();
        loop {
            responses.extend(std::iter::from_fn(|| hub.next(stream)));
            let Some(mut load) = hub.start_load(stream, &mut |_| true) else { return responses };
            let outcome = loop {
                match load.resume(&self.store, &mut 500) {
                    Ok(false) => {}
                    Err(Error::Unreadable) => self.disk().fetch(),
                    outcome => break outcome,
                }
            };
            hub.finish_load(stream, load, outcome.is_ok());
        }
    }

    /// Updates a key in memory, and publishes the change.
    fn update(&mut self, hub: &mut Hub, key: Bytes) {
        let put = self.store.put(&PutRequest { key, ..Default::default() }, &|_| false).unwrap();
        hub.publish(self.store.revision(), &put.changes);
    }

    /// A stream with these watchers, whose `created` responses have been read.
    fn open(&self, requests: &[WatchCreateRequest]) -> (Hub, StreamId) {
        let options = HubOptions { queue_items: 16, ..HubOptions::default() };
        let mut hub = Hub::new(options, self.store.revision());
        let stream = hub.open_stream();
        for request in requests {
            hub.create(stream, request, Duration::ZERO);
            assert!(hub.next(stream).unwrap().created);
        }
        (hub, stream)
    }
}

fn key(number: usize) -> Bytes {
    format!("key {number:04}").into()
}

fn value(key: &[u8], revision: i64) -> Bytes {
    [key, &revision.to_be_bytes()].concat().into()
}

fn has_its_value(kv: &KeyValue) -> bool {
    kv.value == value(&kv.key, kv.mod_revision)
}

fn assert_all_keys(kvs: &[KeyValue]) {
    assert_eq!(kvs.len(), KEYS);
    assert!(kvs.iter().all(has_its_value));
}

fn all_keys() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() }
}

fn sorted_by(target: SortTarget, order: SortOrder) -> RangeRequest {
    RangeRequest { sort_target: target.into(), sort_order: order.into(), ..all_keys() }
}

fn watch_all_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        start_revision,
        ..Default::default()
    }
}

#[test]
fn range_reads_each_block_once_in_any_order() {
    for request in [
        all_keys(),
        sorted_by(SortTarget::Key, SortOrder::Descend),
        sorted_by(SortTarget::Version, SortOrder::Ascend),
        sorted_by(SortTarget::Value, SortOrder::Ascend),
    ] {
        let cold = ColdStore::new(1);
        assert_all_keys(&cold.range(request.clone()).kvs);
        let disk = cold.disk();
        assert_eq!((disk.value_reads, disk.block_reads), (KEYS, BLOCKS), "{request:?}");
    }
}

#[test]
fn streamed_chunk_reads_each_block_once_in_bounded_steps() {
    let cold = ColdStore::new(1);
    let mut cursor = cold.store.open_range(&all_keys()).unwrap();

    let mut chunk = Vec::new();
    while chunk.is_empty() {
        let reads_before = cold.disk().value_reads;
        chunk = cold.store.next_chunk(&mut cursor, KEYS, usize::MAX).unwrap().unwrap();
        let reads = cold.disk().value_reads - reads_before;
        assert!(reads <= 256, "one step read {reads} values");
    }

    assert_all_keys(&chunk);
    assert_eq!(cold.disk().block_reads, BLOCKS);
}

#[test]
fn deletion_reads_each_block_of_previous_values_once() {
    let mut cold = ColdStore::new(1);
    let request = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let mut deletion = Transaction::deletion(request);
    let written = cold.store.resume_write(&mut deletion, &|_| false, &mut (2 * KEYS)).unwrap();

    cold.store.take_work();

    let (response, _) = cold.read(written.unwrap().response);
    assert_eq!(cold.store.take_work(), KEYS as u64, "each record should be looked up once");
    let Response::ResponseDeleteRange(response) = response else { panic!("{response:?}") };
    assert_all_keys(&response.prev_kvs);
    assert_eq!(cold.disk().block_reads, BLOCKS);
}

#[test]
fn absent_blocks_are_fetched_in_batches_and_no_value_is_read_twice() {
    let cold = ColdStore::new(1);
    cold.disk().absent = (0..BLOCKS).filter(|block| block % 3 > 0).collect();

    let (response, fetches) =
        cold.read(PendingResponse::to_range(&cold.store, all_keys()).unwrap());
    let Response::ResponseRange(response) = response else { panic!("{response:?}") };
    assert_all_keys(&response.kvs);
    assert!(fetches <= BLOCKS / 4, "{fetches} fetches");
    assert_eq!(cold.disk().value_reads, KEYS);
}

#[test]
fn counts_and_mod_revisions_need_no_records() {
    // Revision 1001 is too old for its count to be derived from the present one.
    let cold = ColdStore::new(2);
    let old = RangeRequest { revision: KEYS as i64 + 1, ..all_keys() };
    for request in [
        RangeRequest { count_only: true, ..old.clone() },
        RangeRequest { limit: 5, ..old.clone() },
        RangeRequest { max_mod_revision: 6, ..old },
        RangeRequest { limit: 5, ..sorted_by(SortTarget::Mod, SortOrder::Descend) },
    ] {
        assert_eq!(cold.range(request.clone()).count, KEYS as i64);
        let records = cold.store.log.work.take();
        assert!(records <= 20, "{records} records for {request:?}");
    }
}

#[test]
fn listing_at_an_old_revision_counts_its_keys_once() {
    let mut cold = ColdStore::new(1);
    let mut request = RangeRequest { revision: cold.store.revision(), limit: 50, ..all_keys() };
    (KEYS..2 * KEYS).for_each(|number| cold.put(key(number)));

    let mut kvs = Vec::new();
    while kvs.len() < KEYS {
        let page = cold.range(request.clone());
        assert_eq!(page.count as usize, KEYS - kvs.len());
        kvs.extend(page.kvs);
        request.key = [&kvs.last().unwrap().key[..], &[0]].concat().into();
    }

    // The first page visits all keys to count them, and the last one visits the newer keys again.
    assert_all_keys(&kvs);
    let visited = cold.store.index.work.take();
    assert!(visited < 5 * KEYS as u64, "{visited} keys were visited");
}

#[test]
fn small_range_does_not_replay_later_changes() {
    let cold = ColdStore::new(1);
    let revision = cold.store.revision() - 3;
    let request = RangeRequest { key: key(0), range_end: key(1), revision, ..Default::default() };
    assert_eq!(cold.range(RangeRequest { count_only: true, ..request }).count, 1);

    // One lookup finds the number of later changes.
    assert_eq!(cold.store.log.work.take(), 1);
}

#[test]
fn present_range_skips_deleted_keys() {
    let mut cold = ColdStore::new(1);
    let request = DeleteRangeRequest { key: key(0), range_end: key(KEYS - 1), prev_kv: false };
    cold.store.write_to_completion(Transaction::deletion(request), &|_| false).unwrap();
    cold.store.take_work();

    assert_eq!(cold.range(all_keys()).kvs.len(), 1);
    assert_eq!(cold.store.index.work.take(), 1);
}

#[test]
fn watcher_of_one_key_reads_only_its_values() {
    let cold = ColdStore::new(2);
    let request =
        WatchCreateRequest { key: key(7), start_revision: 2, prev_kv: true, ..Default::default() };
    let (events, steps) = cold.watch(&request);

    // Two puts, of which the second has a previous value.
    assert_eq!(events.len(), 2);
    assert_eq!(events[1].prev_kv, events[0].kv);
    assert_eq!(cold.disk().value_reads, 3);
    assert!(steps < 20, "{steps} steps");
}

#[test]
fn watcher_without_prev_kv_reads_no_previous_values() {
    let cold = ColdStore::new(2);
    let (events, _) = cold.watch(&watch_all_from(KEYS as i64 + 2));

    assert_all_keys(&Vec::from_iter(events.into_iter().filter_map(|event| event.kv)));
    let disk = cold.disk();
    assert_eq!((disk.value_reads, disk.block_reads), (KEYS, BLOCKS));
}

#[test]
fn watcher_that_filters_out_puts_reads_no_values() {
    let cold = ColdStore::new(2);
    let filters = vec![FilterType::Noput.into()];
    let (events, _) =
        cold.watch(&WatchCreateRequest { filters, prev_kv: true, ..watch_all_from(2) });
    assert_eq!((events.len(), cold.disk().value_reads), (0, 0));
}

#[test]
fn watcher_misses_no_event_while_blocks_are_fetched() {
    let cold = ColdStore::new(2);
    let start = KEYS as i64 + 2;
    let request =
        WatchCreateRequest { range_end: key(100), prev_kv: true, ..watch_all_from(start) };
    let (expected, _) = cold.watch(&request);
    assert_eq!(expected.len(), 100);
    assert!(expected.iter().all(|event| event.prev_kv.as_ref().is_some_and(has_its_value)));

    cold.disk().absent = (0..2 * BLOCKS).collect();
    assert_eq!(cold.watch(&request).0, expected);
}

#[test]
fn live_watcher_keeps_its_place_and_loses_only_compacted_previous_values() {
    let mut cold = ColdStore::new(1);
    let (mut hub, stream) = cold.open(&[WatchCreateRequest { prev_kv: true, ..watch_all_from(0) }]);

    // These are far more revisions than a slow client could queue.
    (0..KEYS).for_each(|number| cold.update(&mut hub, key(number)));
    cold.store.compact(cold.store.revision() - 100).unwrap();
    assert_eq!((hub.stats().slow_watchers, cold.disk().value_reads), (0, 0));

    let responses = cold.drain(&mut hub, stream);
    let events = responses.iter().flat_map(|response| &response.events);
    let has_prev = events.map(|event| event.prev_kv.as_ref().is_some_and(has_its_value));
    assert!(has_prev.eq((0..KEYS).map(|number| number >= KEYS - 100)));
}

#[test]
fn watcher_that_waits_for_the_disk_lets_others_pass_but_not_progress() {
    let mut cold = ColdStore::new(1);
    let with_prev = WatchCreateRequest { prev_kv: true, ..watch_all_from(0) };
    let (mut hub, stream) = cold.open(&[with_prev, watch_all_from(0)]);
    cold.update(&mut hub, key(0));
    hub.request_progress(stream);

    assert_eq!(hub.next(stream).unwrap().watch_id, 1);
    assert_eq!(hub.next(stream), None);
    let ids = cold.drain(&mut hub, stream).into_iter().map(|response| response.watch_id);
    assert!(ids.eq([0, NO_WATCH_ID]));
}

#[test]
fn replay_that_waits_for_the_disk_does_not_keep_a_live_watcher_parked() {
    let mut cold = ColdStore::new(1);
    let (mut hub, stream) = cold.open(&[watch_all_from(2), watch_all_from(0)]);
    while hub.catch_up(&cold.store, StepBudget::default()) {}
    (0..100).for_each(|number| cold.update(&mut hub, key(number)));

    let mut live_events = 0;
    for _ in 0..100 {
        live_events += std::iter::from_fn(|| hub.next(stream)).flat_map(|it| it.events).count();
        while hub.catch_up(&cold.store, StepBudget::default()) {}
    }
    assert_eq!((live_events, cold.disk().value_reads), (100, 0));
}

#[test]
fn canceling_a_watcher_ends_its_load() {
    let cold = ColdStore::new(1);
    let (mut hub, stream) = cold.open(&[watch_all_from(2)]);
    hub.catch_up(&cold.store, StepBudget::default());
    assert_eq!(hub.next(stream), None);
    let _load = hub.start_load(stream, &mut |_| true).unwrap();
    assert!(hub.is_loading(stream));

    hub.cancel(stream, 0);
    assert!(!hub.is_loading(stream));
}

#[test]
fn replay_is_canceled_once_its_queued_values_are_swept() {
    let mut cold = ColdStore::new(2);
    let (mut hub, stream) = cold.open(&[watch_all_from(2)]);
    hub.catch_up(&cold.store, StepBudget::default());
    cold.store.compact(cold.store.revision()).unwrap();
    for _ in 0..10 {
        cold.store.compact_step(KEYS);
    }

    assert_eq!(cold.drain(&mut hub, stream), []);
    hub.catch_up(&cold.store, StepBudget::default());
    assert_eq!(hub.next(stream).unwrap().compact_revision, cold.store.revision());
}

/// A rebuild replaces a corrupt store, whose records the new one may not have.
#[test]
fn read_fails_if_a_replacement_store_lacks_its_values() {
    let mut cold = ColdStore::new(1);
    cold.disk().absent = (0..BLOCKS).collect();
    let range = PendingResponse::to_range(&cold.store, all_keys()).unwrap();
    let put = PutRequest { key: key(0), prev_kv: true, ..Default::default() };
    let put = cold.store.put(&put, &|_| false).unwrap().response;

    for mut response in [range, put] {
        assert_eq!(response.resume_read(&cold.store, &mut (10 * KEYS)), Err(Error::Unreadable));
        assert_eq!(response.resume_read(&Store::new(), &mut 100), Err(Error::Compacted));
    }
}
