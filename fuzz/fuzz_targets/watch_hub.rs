//! Interleaves writes, compactions, new watchers, slow reads and bounded catch-up steps. Each
//! watcher must eventually receive every event in its range, without gaps, unless a compaction
//! cancels it.
#![no_main]

#[path = "../../src/state/src/watch/reference_model.rs"]
#[expect(dead_code, reason = "this driver sends no cancel or progress requests")]
mod reference_model;

use bytes::Bytes;
use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, WatchCreateRequest};
use detcd_state::mvcc::{self, Change, Store, Transaction};
use detcd_state::watch::{self, Hub, HubOptions, Revision, StepBudget, StreamId};
use libfuzzer_sys::fuzz_target;
use reference_model::{Past, StreamModel};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const STEPS_MAX: usize = 400;
const WATCHERS_MAX: usize = 12;
const KEY_COUNT: u8 = 8;

/// A stream with one watcher.
struct Reader {
    stream: StreamId,
    model: StreamModel,
}

impl Reader {
    /// Reads and checks up to `count_max` responses, and returns how many there were.
    fn read(&mut self, hub: &mut Hub, past: Past, count_max: usize) -> usize {
        for count in 0..count_max {
            let Some(response) = hub.next(self.stream) else { return count };
            self.model.receive(&response, past);
        }
        count_max
    }
}

/// A store with its hub and its watchers.
struct World {
    store: Store,
    hub: Hub,
    /// All revisions so far, including compacted ones.
    history: Vec<Revision>,
    /// The revisions at which the store was compacted.
    compactions: Vec<i64>,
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
            compactions: Vec::new(),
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
                let revision = self.store.revision() - i64::from(a % 16);
                if self.store.compact(revision).is_ok() {
                    self.compactions.push(revision);
                }
            }
            7 => {
                let budget =
                    StepBudget { changes: 1 + usize::from(a % 8), items: 1 + usize::from(b % 8) };
                self.hub.catch_up(&self.store, budget);
            }
            _ if !self.readers.is_empty() => {
                let index = usize::from(a) % self.readers.len();
                let past = Past { revisions: &self.history, prev_optional_at: &self.compactions };
                self.readers[index].read(&mut self.hub, past, 1 + usize::from(b % 4));
            }
            _ => {}
        }
    }

    /// Drains every reader and asserts that no events are missing.
    fn finish(&mut self) {
        let past = Past { revisions: &self.history, prev_optional_at: &self.compactions };
        for _ in 0..STEPS_MAX * 4 {
            let has_more = self.hub.catch_up(&self.store, StepBudget::default());

            // Reading frees queue space, which lets parked watchers resume.
            let mut response_count = 0;
            for reader in &mut self.readers {
                response_count += reader.read(&mut self.hub, past, usize::MAX);
            }
            if !has_more && response_count == 0 {
                break;
            }
        }

        for reader in &self.readers {
            reader.model.check_complete(past, self.store.revision());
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
        let (changes, _) = self.store.write_to_completion(deletion, &|_| false).unwrap();
        self.publish(changes);
    }

    fn publish(&mut self, changes: Arc<Vec<Change>>) {
        let Some(first) = changes.first() else { return };
        let revision = first.kv.mod_revision;

        self.hub.publish(revision, &changes);
        self.history.push(Revision { main: revision, changes });
    }

    fn watch(&mut self, keys: Range<Bytes>, start_revision: i64) {
        let stream = self.hub.open_stream();
        let request = WatchCreateRequest {
            key: keys.start,
            range_end: keys.end,
            start_revision,
            prev_kv: start_revision % 2 == 0,
            ..Default::default()
        };
        self.hub.create(stream, &request, Duration::ZERO);

        let mut model = StreamModel::default();
        model.create(request, self.store.revision());
        self.readers.push(Reader { stream, model });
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
