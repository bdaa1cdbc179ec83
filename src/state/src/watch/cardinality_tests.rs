//! Checks that the work of each hub operation is bounded, or linear in the number of watchers.

use super::model::ModelStore;
use super::{Hub, HubOptions, StepBudget, StreamId};
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

const WATCHERS: usize = 500;

fn key(number: usize) -> Bytes {
    format!("key {number:04}").into()
}

/// Opens a stream with `count` watchers, and reads the `created` responses.
fn watch(hub: &mut Hub, count: usize, request: impl Fn(usize) -> WatchCreateRequest) -> StreamId {
    let stream = hub.open_stream();
    for number in 0..count {
        hub.create(stream, &request(number), Duration::ZERO);
    }
    while hub.next(stream).is_some() {}
    hub.work().take();
    stream
}

/// A request for key 0, whatever the watcher's number.
fn same_key(_: usize) -> WatchCreateRequest {
    WatchCreateRequest { key: key(0), ..Default::default() }
}

/// A request for all keys from this number on.
fn from_key(number: usize) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key(number),
        range_end: Bytes::from_static(&[0]),
        ..Default::default()
    }
}

/// Puts the given keys in one revision, and publishes it.
fn put(hub: &mut Hub, store: &mut ModelStore, numbers: impl Iterator<Item = usize>) {
    let puts: Vec<_> = numbers.map(|number| (key(number), Some(Bytes::new()))).collect();
    let revision = store.write(&puts).unwrap();
    hub.publish(revision.main, &revision.changes);
}

#[test]
fn closing_a_stream_removes_its_watchers_in_bounded_steps() {
    // The queue is tiny, so that the put parks most watchers.
    let mut hub = Hub::new(HubOptions { queue_bytes: 1000, ..HubOptions::default() }, 1);
    let mut store = ModelStore::default();
    let stream = watch(&mut hub, WATCHERS, same_key);
    put(&mut hub, &mut store, 0..1);
    assert!(hub.stats().slow_watchers > WATCHERS / 2, "most watchers should be parked");
    hub.work().take();

    // No step may take work in proportion to the 500 watchers, even with writes in between.
    hub.close_stream(stream);
    assert!(hub.work().take() <= 20);

    while hub.has_backlog() {
        put(&mut hub, &mut store, 0..1);
        hub.work().take();
        hub.remove_closed(10);
        assert!(hub.work().take() <= 20);
    }
    let stats = hub.stats();
    assert_eq!((stats.streams, stats.watchers, stats.slow_watchers, stats.pending), (0, 0, 0, 0));
}

#[test]
fn watchers_of_closed_streams_do_not_accumulate() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    for _ in 0..10 {
        let stream = watch(&mut hub, WATCHERS, same_key);
        hub.close_stream(stream);
        assert!(hub.watchers() <= WATCHERS);
    }
}

#[test]
fn publishing_does_not_visit_each_change_for_each_watcher() {
    // There are fewer changes than ranges in the first case, and more in the second.
    for changes in [WATCHERS / 2, 2 * WATCHERS] {
        let mut hub = Hub::new(HubOptions { queue_bytes: usize::MAX, ..HubOptions::default() }, 1);
        let stream = watch(&mut hub, WATCHERS, from_key);

        put(&mut hub, &mut ModelStore::default(), (0..changes).rev());
        assert!(hub.work().take() <= 3 * WATCHERS as u64);

        // Watcher `n` gets the keys from `n` on, in the order in which they were written.
        let mut responses = 0;
        while let Some(response) = hub.next(stream) {
            let keys = response.events.into_iter().map(|event| event.kv.unwrap().key);
            assert!(keys.eq((response.watch_id as usize..changes).rev().map(key)));
            responses += 1;
        }
        assert_eq!(responses, changes.min(WATCHERS));
    }
}

#[test]
fn mass_expiry_does_not_publish_each_revision_to_each_watcher() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let mut store = ModelStore::default();
    let streams: Vec<StreamId> = (0..WATCHERS).map(|_| watch(&mut hub, 1, same_key)).collect();
    for _ in 0..256 {
        store.write(&[(key(0), Some(Bytes::new()))]);
    }

    // Publishing everything would visit each watcher 256 times.
    hub.publish_all(store.past.iter().map(|revision| (revision.main, &revision.changes)));
    assert!(hub.work().take() < 100 * WATCHERS as u64);

    // The watchers read the skipped revisions from history, and miss none.
    while hub.catch_up(&store, StepBudget::default()) {}
    for stream in streams {
        let events = hub.next(stream).unwrap().events;
        assert!(events.into_iter().map(|event| event.kv.unwrap().mod_revision).eq(2..258));
    }
}

#[test]
fn compaction_after_a_mass_expiry_does_not_cancel_unaffected_watchers() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let mut store = ModelStore::default();
    put(&mut hub, &mut store, 0..256);
    let other_key =
        watch(&mut hub, 1, |_| WatchCreateRequest { key: key(300), ..Default::default() });
    let no_deletes = watch(&mut hub, 1, |_| WatchCreateRequest {
        filters: vec![FilterType::Nodelete.into()],
        ..from_key(0)
    });
    for _ in 0..WATCHERS {
        watch(&mut hub, 1, from_key);
    }

    for number in 0..256 {
        store.write(&[(key(number), None)]);
    }
    hub.publish_all(store.past[1..].iter().map(|revision| (revision.main, &revision.changes)));
    assert!(hub.is_behind(), "the expiry should exceed the work limit");
    store.compact(store.revision());
    while hub.catch_up(&store, StepBudget::default()) {}

    put(&mut hub, &mut store, 300..301);
    for stream in [other_key, no_deletes] {
        let response = hub.next(stream).unwrap();
        assert_eq!((response.canceled, response.events.len()), (false, 1));
    }
}

#[derive(Default)]
struct WakeCount(AtomicUsize);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn write_wakes_readers_in_bounded_steps() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let woken = Arc::new(WakeCount::default());
    for _ in 0..WATCHERS {
        let stream = watch(&mut hub, 1, same_key);
        assert_eq!(hub.poll_next(stream, &Waker::from(woken.clone()), &mut |_| true), None);
    }

    // The write itself wakes only some of the readers. The rest are left in the backlog.
    put(&mut hub, &mut ModelStore::default(), 0..1);
    assert!((1..WATCHERS).contains(&woken.0.load(Ordering::Relaxed)));

    while hub.has_backlog() {
        hub.wake_readers();
    }
    assert_eq!(woken.0.load(Ordering::Relaxed), WATCHERS);
}

#[test]
fn catching_up_does_not_visit_synced_watchers() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let mut store = ModelStore::default();
    for _ in 0..10 {
        put(&mut hub, &mut store, 0..1);
    }
    watch(&mut hub, WATCHERS, same_key);
    let stream = watch(&mut hub, 10, |_| WatchCreateRequest { start_revision: 2, ..same_key(0) });

    // Only the ten watchers that start in the past may be visited.
    assert!(!hub.catch_up(&store, StepBudget::default()));

    assert!(hub.work().take() < WATCHERS as u64);
    assert_eq!(hub.next(stream).unwrap().events.len(), 10);
}

#[test]
fn compaction_cancels_lagging_watchers_in_bounded_steps() {
    let count = 10_000;
    let mut hub = Hub::new(HubOptions::default(), 1);
    let mut store = ModelStore::default();
    put(&mut hub, &mut store, 0..1);
    store.compact(2);
    let stream =
        watch(&mut hub, count, |_| WatchCreateRequest { start_revision: 1, ..same_key(0) });

    assert!(hub.catch_up(&store, StepBudget::default()));
    assert!(hub.work().take() < count as u64 / 2);

    while hub.catch_up(&store, StepBudget::default()) {}
    let responses = std::iter::from_fn(|| hub.next(stream));
    assert_eq!(responses.filter(|response| response.compact_revision == 2).count(), count);
}

#[test]
fn lagging_watchers_catch_up_in_bounded_steps() {
    let count = 10_000;
    let mut hub = Hub::new(HubOptions::default(), 1);
    let mut store = ModelStore::default();
    put(&mut hub, &mut store, 0..1);
    let other_key = WatchCreateRequest { key: key(1), start_revision: 2, ..Default::default() };
    watch(&mut hub, count, |_| other_key.clone());

    assert!(hub.catch_up(&store, StepBudget::default()));
    assert!(hub.work().take() < count as u64 / 2);

    while hub.catch_up(&store, StepBudget::default()) {}
    assert_eq!(hub.stats().slow_watchers, 0);
}

/// Their queues are private if they catch up one after another, or if they watch different keys.
#[test]
fn stalled_streams_lose_their_queues_but_no_events() {
    for (start_revision, value_bytes) in [(2, 2 << 20), (0, 2 << 20), (0, 100_000)] {
        let mut hub = Hub::new(HubOptions { all_queues_bytes: 1 << 20, ..Default::default() }, 1);
        let mut store = ModelStore::default();
        let mut streams = Vec::new();
        for number in 0..100 {
            let request = WatchCreateRequest { key: key(number), start_revision, ..same_key(0) };
            let revision =
                store.write(&[(key(number), Some(vec![0; value_bytes].into()))]).unwrap();
            if start_revision == 0 {
                streams.push(watch(&mut hub, 1, |_| request.clone()));
            }
            hub.publish(revision.main, &revision.changes);
            if start_revision > 0 {
                streams.push(watch(&mut hub, 1, |_| request.clone()));
                while hub.catch_up(&store, StepBudget::default()) {}
            }
            assert!((hub.stats().pending - 1) * value_bytes <= 1 << 20);
        }

        for stream in streams {
            let queued = hub.next(stream);
            while hub.catch_up(&store, StepBudget::default()) {}
            assert_eq!(queued.or_else(|| hub.next(stream)).unwrap().events.len(), 1);
        }
    }
}

/// The readers poll only after catch-up has run out of work, as on a busy connection thread.
#[test]
fn replays_finish_although_together_they_exceed_the_memory() {
    let mut hub = Hub::new(HubOptions { all_queues_bytes: 5000, ..Default::default() }, 1);
    let mut store = ModelStore::default();
    (0..300).for_each(|number| put(&mut hub, &mut store, number % 3..number % 3 + 1));
    let replay = |number| WatchCreateRequest { key: key(number), start_revision: 2, ..same_key(0) };
    let streams = [0, 1, 2].map(|number| watch(&mut hub, 1, |_| replay(number)));

    let mut events = 0;
    for _ in 0..300 {
        while hub.catch_up(&store, StepBudget::default()) {}
        for stream in streams {
            events += std::iter::from_fn(|| hub.next(stream)).flat_map(|it| it.events).count();
        }
    }
    assert_eq!(events, 300);
}

#[test]
fn streams_that_share_a_large_revision_keep_it() {
    let mut hub = Hub::new(HubOptions { all_queues_bytes: 1 << 20, ..Default::default() }, 1);
    (0..100).for_each(|_| _ = watch(&mut hub, 1, same_key));

    let revision = ModelStore::default().write(&[(key(0), Some(vec![0; 2 << 20].into()))]).unwrap();
    hub.publish(revision.main, &revision.changes);
    assert_eq!(hub.stats().pending, 100);
}

#[test]
fn watcher_without_memory_lets_the_others_pass() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let stream = watch(&mut hub, 2, same_key);
    put(&mut hub, &mut ModelStore::default(), 0..1);

    let passed = hub.poll_next(stream, Waker::noop(), &mut |batch| batch.watch_id == 1);
    assert_eq!(passed.unwrap().watch_id, 1);
    assert_eq!(hub.next(stream).unwrap().watch_id, 0);
}

/// Later events wait for the notification, so it must not wait for the cancellations.
#[test]
fn cancellations_leave_a_queued_progress_notification_in_place() {
    let mut hub = Hub::new(HubOptions::default(), 1);
    let stream = watch(&mut hub, WATCHERS, same_key);
    hub.request_progress(stream);

    for watch_id in 1..WATCHERS {
        hub.cancel(stream, watch_id as i64);
    }

    let canceled = std::iter::from_fn(|| hub.next(stream)).map(|response| response.canceled);
    assert!(canceled.eq((0..WATCHERS).map(|position| position > 0)));
}
