//! Interleaves writes, compactions, new watchers, slow reads and bounded catch-up steps. Each
//! watcher must eventually receive every event in its range, without gaps, unless a compaction
//! cancels it.
#![no_main]

use bytes::Bytes;
use detcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, WatchCreateRequest, WatchResponse,
};
use detcd_proto::mvccpb::event::EventType;
use detcd_state::mvcc::{Change, Store, Transaction};
use detcd_state::watch::{Hub, HubOptions, StepBudget, StreamId};
use libfuzzer_sys::fuzz_target;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const STEPS_MAX: usize = 400;
const WATCHERS_MAX: usize = 12;
const KEY_COUNT: u8 = 8;

/// An event, as a watcher sees it.
#[derive(Debug, PartialEq)]
struct Event {
    revision: i64,
    key: Bytes,
    is_delete: bool,
}

/// A stream with one watcher, and the events that it has received.
struct Reader {
    stream: StreamId,
    keys: Range<Bytes>,
    start_revision: i64,
    received: Vec<Event>,
    /// Whether the watcher was canceled by a compaction.
    is_cancelled: bool,
}

impl Reader {
    /// Reads up to `count_max` responses, and returns how many there were.
    fn read(&mut self, hub: &mut Hub, count_max: usize) -> usize {
        for count in 0..count_max {
            let Some(response) = hub.next(self.stream) else { return count };
            self.receive(response);
        }
        count_max
    }

    fn receive(&mut self, response: WatchResponse) {
        assert!(!self.is_cancelled, "response after cancellation: {response:?}");
        self.is_cancelled = response.canceled;

        for event in response.events {
            let is_delete = event.r#type() == EventType::Delete;
            let kv = event.kv.expect("an event has a key");
            self.received.push(Event { revision: kv.mod_revision, key: kv.key, is_delete });
        }
    }

    /// Asserts that the received events are a prefix of the matching events in `history`. Returns
    /// the number still missing.
    fn check(&self, history: &[Event]) -> usize {
        let expected: Vec<&Event> = history.iter().filter(|event| self.wants(event)).collect();
        let received: Vec<&Event> = self.received.iter().collect();
        assert!(expected.starts_with(&received), "expected {expected:?}, received {received:?}");

        expected.len() - received.len()
    }

    fn wants(&self, event: &Event) -> bool {
        event.revision >= self.start_revision && self.keys.contains(&event.key)
    }
}

/// A store with its hub and its watchers.
struct World {
    store: Store,
    hub: Hub,
    /// All events so far, including compacted ones.
    history: Vec<Event>,
    readers: Vec<Reader>,
}

impl World {
    fn new() -> World {
        // The queues are tiny, so that watchers often fall behind.
        let options =
            HubOptions { queue_items: 4, queue_items_per_watcher: 1, ..HubOptions::default() };
        World {
            store: Store::new(),
            hub: Hub::new(options, 1),
            history: Vec::new(),
            readers: Vec::new(),
        }
    }

    /// Executes one input step, consisting of a kind and two arguments.
    fn step(&mut self, [kind, a, b]: [u8; 3]) {
        match kind % 10 {
            0..4 => self.put(key(a % KEY_COUNT), vec![b].into()),
            4 => self.delete(key(a % KEY_COUNT), key(b % KEY_COUNT)),
            5 if self.readers.len() < WATCHERS_MAX => {
                let first = a % KEY_COUNT;
                let start_revision = (self.store.revision() + 2 - i64::from(b % 32)).max(0);
                self.watch(key(first)..key(first + 1 + b % 4), start_revision);
            }
            6 => {
                // Ignore the error if the revision is already compacted.
                let _ = self.store.compact(self.store.revision() - i64::from(a % 16));
            }
            7 => {
                let budget = StepBudget {
                    changes: 1 + usize::from(a % 8),
                    items: 1 + usize::from(b % 8),
                    ..StepBudget::default()
                };
                self.hub.catch_up(&self.store, budget);
            }
            _ if !self.readers.is_empty() => {
                let index = usize::from(a) % self.readers.len();
                let reader = &mut self.readers[index];
                reader.read(&mut self.hub, 1 + usize::from(b % 4));
                reader.check(&self.history);
            }
            _ => {}
        }
    }

    /// Drains every reader and asserts that no events are missing.
    fn finish(&mut self) {
        for _ in 0..STEPS_MAX * 4 {
            let has_more = self.hub.catch_up(&self.store, StepBudget::default());

            // Reading frees queue space, which lets parked watchers resume.
            let mut response_count = 0;
            for reader in &mut self.readers {
                response_count += reader.read(&mut self.hub, usize::MAX);
            }
            if !has_more && response_count == 0 {
                break;
            }
        }

        for reader in &self.readers {
            let missing_count = reader.check(&self.history);
            assert!(
                missing_count == 0 || reader.is_cancelled,
                "{missing_count} events are missing"
            );
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        let request = PutRequest { key, value, ..Default::default() };
        let put = self.store.put(&request, &|_| false).unwrap();
        self.publish(put.changes);
    }

    fn delete(&mut self, key: Bytes, range_end: Bytes) {
        let request = DeleteRangeRequest { key, range_end, ..Default::default() };
        let deletion = Transaction::deletion(request);
        let (changes, _) = self.store.write_whole(deletion, &|_| false).unwrap();
        self.publish(changes);
    }

    fn publish(&mut self, changes: Arc<Vec<Change>>) {
        let Some(first) = changes.first() else { return };
        let revision = first.kv.mod_revision;

        for change in changes.iter() {
            let key = change.kv.key.clone();
            self.history.push(Event { revision, key, is_delete: change.deleted });
        }
        self.hub.publish(revision, &changes);
    }

    fn watch(&mut self, keys: Range<Bytes>, start_revision: i64) {
        let stream = self.hub.open_stream();
        let request = WatchCreateRequest {
            key: keys.start.clone(),
            range_end: keys.end.clone(),
            start_revision,
            prev_kv: start_revision % 2 == 0,
            ..Default::default()
        };
        self.hub.create(stream, &request, Duration::ZERO);

        // In a request, 0 means the next revision.
        let start_revision =
            if start_revision == 0 { self.store.revision() + 1 } else { start_revision };
        let received = Vec::new();
        self.readers.push(Reader { stream, keys, start_revision, received, is_cancelled: false });
    }
}

/// Keys are single letters, starting at `a`.
fn key(index: u8) -> Bytes {
    vec![b'a' + index].into()
}

fuzz_target!(|bytes: &[u8]| {
    let mut world = World::new();

    let (steps, _rest) = bytes.as_chunks();
    for &step in steps.iter().take(STEPS_MAX) {
        world.step(step);
    }
    world.finish();
});
