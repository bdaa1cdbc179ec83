//! Compares a hub with its model (`reference_model`) on random histories.

use super::catch_up::StepBudget;
use super::hub::{Hub, NO_WATCH_ID, StreamId};
use super::model::ModelStore;
use super::options::HubOptions;
use super::reference_model::{Past, StreamModel};
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An operation on the hub or the store. A write is a key, with true for a put or false for a
/// delete. `Compact` counts back from the current revision, and `Install` writes a revision without
/// publishing it, as a snapshot does.
#[derive(Clone, Debug)]
enum Step {
    Open,
    Close(usize),
    Create { stream: usize, key: u8, end: u8, start: i64, flags: u8, id: i64 },
    Cancel { stream: usize, id: i64 },
    Progress(usize),
    Publish(Vec<(u8, bool)>),
    Compact(i64),
    CatchUp { changes: usize, items: usize },
    Read { stream: usize, count: usize },
    Tick,
    Install(Vec<(u8, bool)>),
}

fn writes() -> impl Strategy<Value = Vec<(u8, bool)>> {
    prop::collection::vec((0..6u8, prop::bool::weighted(0.7)), 1..4)
}

fn step() -> impl Strategy<Value = Step> {
    let stream = 0..3usize;
    prop_oneof![
        1 => Just(Step::Open),
        1 => stream.clone().prop_map(Step::Close),
        4 => (stream.clone(), 0..6u8, 0..8u8, 0..12i64, any::<u8>(), 0..4i64).prop_map(
            |(stream, key, end, start, flags, id)| {
                Step::Create { stream, key, end, start, flags, id }
            }
        ),
        1 => (stream.clone(), 0..4i64).prop_map(|(stream, id)| Step::Cancel { stream, id }),
        3 => stream.clone().prop_map(Step::Progress),
        10 => writes().prop_map(Step::Publish),
        1 => (0..4i64).prop_map(Step::Compact),
        5 => (1..6usize, 1..6usize).prop_map(|(changes, items)| Step::CatchUp { changes, items }),
        6 => (stream, 1..5usize).prop_map(|(stream, count)| Step::Read { stream, count }),
        1 => Just(Step::Tick),
        1 => writes().prop_map(Step::Install),
    ]
}

struct World {
    hub: Hub,
    store: ModelStore,
    streams: BTreeMap<usize, (StreamId, StreamModel)>,
    /// The streams whose last progress request has no response yet.
    awaiting_progress: BTreeSet<usize>,
    now: Duration,
    events: usize,
}

impl World {
    fn new() -> World {
        // Tiny limits, so that short histories fill queues and split responses.
        let options = HubOptions {
            queue_items: 4,
            queue_items_per_watcher: 0,
            queue_bytes: 3000,
            all_queues_bytes: 2500,
            response_bytes: 200,
            fragment_bytes: 80,
            progress_interval: Duration::from_secs(10),
            ..HubOptions::default()
        };
        World {
            hub: Hub::new(options, 1),
            store: ModelStore::default(),
            streams: BTreeMap::new(),
            awaiting_progress: BTreeSet::new(),
            now: Duration::ZERO,
            events: 0,
        }
    }

    fn run(&mut self, step: Step) {
        match step {
            Step::Open => {
                let free = (0..3).find(|n| !self.streams.contains_key(n));
                if let Some(n) = free {
                    self.streams.insert(n, (self.hub.open_stream(), StreamModel::default()));
                }
            }
            Step::Close(n) => {
                if let Some((id, _)) = self.streams.remove(&n) {
                    self.hub.close_stream(id);
                    self.awaiting_progress.remove(&n);
                }
            }
            Step::Create { stream, key, end, start, flags, id } => {
                let Some((stream_id, model)) = self.streams.get_mut(&stream) else { return };
                // `start` is in ninths of the current revision, so it can be in the past or the
                // future. The bits of `flags` select the options.
                let request = WatchCreateRequest {
                    key: key_of(key),
                    range_end: if end < 2 { Bytes::new() } else { key_of(end) },
                    start_revision: start * self.hub.revision() / 9,
                    progress_notify: flags & 1 > 0,
                    filters: if flags & 6 == 6 { vec![i32::from(flags & 8 > 0)] } else { vec![] },
                    prev_kv: flags & 16 > 0,
                    watch_id: id,
                    fragment: flags & 32 > 0,
                };
                self.hub.create(*stream_id, &request, self.now);
                model.create(request, self.hub.revision());
            }
            Step::Cancel { stream, id } => {
                let Some((stream_id, model)) = self.streams.get_mut(&stream) else { return };
                if model.try_cancel(id) {
                    self.hub.cancel(*stream_id, id);
                }
            }
            Step::Progress(n) => {
                let Some(&(id, _)) = self.streams.get(&n) else { return };
                self.hub.request_progress(id);
                self.awaiting_progress.extend((self.hub.watchers_of(id).0 > 0).then_some(n));
            }
            Step::Publish(ops) => {
                if let Some(revision) = self.store.write(&ops_of(ops)) {
                    self.hub.publish(revision.main, &revision.changes);
                }
            }
            Step::Compact(behind) => self.store.compact(self.hub.revision() - behind),
            Step::CatchUp { changes, items } => {
                self.hub.catch_up(&self.store, StepBudget { changes, items });
            }
            Step::Read { stream, count } => {
                (0..count).all(|_| self.read(stream));
            }
            Step::Tick => {
                self.now += Duration::from_secs(6);
                self.hub.tick_progress(self.now);
            }
            Step::Install(ops) => {
                self.store.write(&ops_of(ops));
                self.hub.skip_to(self.store.revision());
            }
        }
    }

    /// Reads one response of stream `n` and checks it. Returns false if there was none.
    fn read(&mut self, n: usize) -> bool {
        let Some((id, model)) = self.streams.get_mut(&n) else { return false };
        let Some(response) = self.hub.next(*id) else { return false };
        model.receive(&response, past(&self.store));
        if response.watch_id == NO_WATCH_ID && !response.created {
            self.awaiting_progress.remove(&n);
        }
        self.events += response.events.len();
        true
    }

    /// Runs until quiescent, then checks that no event is missing.
    fn settle(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "Reliable: never comes to rest");
            let budget = StepBudget { changes: 3, items: 3 };
            self.hub.catch_up(&self.store, budget);
            let mut any = false;
            for n in 0..3 {
                while self.read(n) {
                    any = true;
                }
            }
            if !any && !self.hub.is_behind() {
                break;
            }
        }

        for (_, model) in self.streams.values() {
            model.check_complete(past(&self.store), self.hub.revision());
        }

        // Every watcher is synced now, so only one that starts in the future may hold back the
        // response to an earlier progress request, or to a new one.
        for n in 0..3 {
            let Some((_, model)) = self.streams.get(&n) else { continue };
            let have_started = model.have_all_started(self.hub.revision());
            assert!(!have_started || !self.awaiting_progress.contains(&n), "a request was lost");

            self.run(Step::Progress(n));
            let is_due = have_started && self.awaiting_progress.contains(&n);
            assert_eq!(self.read(n), is_due, "Bookmarkable: all synced, so there is progress");
        }
    }
}

fn key_of(n: u8) -> Bytes {
    Bytes::from(vec![b'a' + n])
}

fn ops_of(ops: Vec<(u8, bool)>) -> Vec<(Bytes, Option<Bytes>)> {
    // Keys may repeat and come in any order, as in a nested transaction.
    let value = Bytes::from_static(b"some value");
    ops.into_iter().map(|(key, put)| (key_of(key), put.then(|| value.clone()))).collect()
}

/// `ModelStore` keeps previous values even after a compaction, so events must always have them.
fn past(store: &ModelStore) -> Past<'_> {
    Past { revisions: &store.past, prev_optional_at: &[] }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, ..ProptestConfig::default() })]

    #[test]
    fn watch_guarantees_hold_on_random_histories(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new();
        world.run(Step::Open);
        for step in steps {
            world.run(step);
            let stats = world.hub.stats();
            // There are at most three streams, each with a queue limit of four items.
            prop_assert!(stats.pending <= 3 * 5, "a queue grew to {}", stats.pending);
        }
        world.settle();
    }
}

/// The checks above would also pass on a hub that never sends anything.
#[test]
fn hub_delivers_events() {
    let mut world = World::new();
    world.run(Step::Open);
    let create = Step::Create { stream: 0, key: 0, end: 7, start: 0, flags: 0, id: 0 };
    world.run(create);
    (0..50).for_each(|_| world.run(Step::Publish(vec![(0, true), (1, true)])));
    world.settle();
    assert_eq!(world.events, 100);
}
