//! Checks a stream's responses against the watch guarantees. The model is a list of all events that
//! a watcher must receive, with a pointer to the next one.
//!
//! It has two drivers, `properties.rs` and the `watch_hub` fuzz target. The fuzz target includes
//! this file by path, so it may use only the crate's public items.

use crate::mvcc::Change;
use crate::watch::{NO_WATCH_ID, Revision};
use detcd_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_proto::mvccpb::KeyValue;
use std::collections::{BTreeMap, VecDeque};

/// Everything that was written to the store.
#[derive(Clone, Copy)]
pub(super) struct Past<'a> {
    /// All revisions from 2 on, including compacted ones.
    pub(super) revisions: &'a [Revision],
    /// The revisions whose previous values are not compared. After a compaction at one of them, an
    /// event has its previous value only if it was already queued.
    pub(super) prev_optional_at: &'a [i64],
}

impl Past<'_> {
    /// Formats the parts of an event that are compared.
    fn describe(self, kv: &KeyValue, prev: Option<&KeyValue>, is_delete: bool) -> String {
        if self.prev_optional_at.contains(&kv.mod_revision) {
            return format!("{kv:?} {is_delete}");
        }
        format!("{kv:?} {:?} {is_delete}", prev.map(|prev| prev.mod_revision))
    }
}

/// The client's view of one watcher.
struct Client {
    request: WatchCreateRequest,
    canceled: bool,
    /// The first revision whose events have not arrived yet.
    next: i64,
    /// The revision of the last event received, or 0.
    last_event: i64,
    /// While a fragmented response is incomplete, the revision of the last event received.
    fragment_of: Option<i64>,
}

impl Client {
    fn wants(&self, change: &Change) -> bool {
        // Filter 0 (NOPUT) excludes puts, and filter 1 (NODELETE) excludes deletes.
        let filter = i32::from(change.deleted);
        let WatchCreateRequest { key, range_end, .. } = &self.request;
        let is_in_range = change.kv.key == key || (key..range_end).contains(&&change.kv.key);
        is_in_range && !self.request.filters.contains(&filter)
    }

    /// The formatted events that the watcher must receive for one revision.
    fn expected_events(&self, past: Past, revision: i64) -> Vec<String> {
        // `past.revisions` starts at revision 2.
        let Some(at) = usize::try_from(revision - 2).ok().and_then(|n| past.revisions.get(n))
        else {
            return Vec::new();
        };

        let mut events = Vec::new();
        for change in at.changes.iter().filter(|change| self.wants(change)) {
            let prev = if self.request.prev_kv { change.prev.as_ref() } else { None };
            events.push(past.describe(&change.kv, prev, change.deleted));
        }
        events
    }
}

/// The client's view of one stream. Its checks panic if a guarantee is violated.
#[derive(Default)]
pub(super) struct StreamModel {
    clients: BTreeMap<i64, Client>,
    /// Unacknowledged create requests in order, each with the hub's revision at the time.
    pending_creates: VecDeque<(WatchCreateRequest, i64)>,
}

impl StreamModel {
    /// Records a create request for one key or a bounded range, sent at the hub's `revision`.
    pub(super) fn create(&mut self, request: WatchCreateRequest, revision: i64) {
        self.pending_creates.push_back((request, revision));
    }

    /// Records a cancel request, and returns whether the driver should send it. Only acknowledged
    /// watchers are canceled, so that the model knows which one has this ID.
    pub(super) fn try_cancel(&mut self, id: i64) -> bool {
        if self.pending_creates.is_empty()
            && let Some(client) = self.clients.get_mut(&id)
        {
            client.canceled = true;
            return true;
        }
        false
    }

    /// Checks the stream's next response.
    pub(super) fn receive(&mut self, response: &WatchResponse, past: Past) {
        let is_control = response.created || response.canceled;
        assert!(!is_control || response.events.is_empty(), "unexpected events: {response:?}");

        let revision = response.header.as_ref().unwrap().revision;
        if response.created {
            let (request, at) = self.pending_creates.pop_front().unwrap();
            if response.canceled {
                assert_eq!(response.watch_id, NO_WATCH_ID);
                return;
            }
            let is_valid = request.range_end.is_empty() || request.key < request.range_end;
            assert!(is_valid, "an empty range was accepted");

            let next = if request.start_revision == 0 { at + 1 } else { request.start_revision };
            let client =
                Client { request, canceled: false, next, last_event: 0, fragment_of: None };
            assert!(
                self.clients.insert(response.watch_id, client).is_none(),
                "one id, two watchers"
            );
        } else if response.canceled {
            let client = self.clients.remove(&response.watch_id).expect("Reliable: unknown id");
            let compacted = response.compact_revision;
            assert!(compacted == 0 || client.next < compacted, "ended without need");
        } else if response.watch_id == NO_WATCH_ID {
            assert!(response.events.is_empty());
            self.clients.values().for_each(|client| check_progress(client, past, revision));
        } else {
            let client = self.clients.get_mut(&response.watch_id).expect("created before events");
            // The remaining fragments of a response may still arrive after a cancellation.
            let rest = client.fragment_of.is_some();
            assert!(
                !client.canceled || rest,
                "watcher {} continued after its cancellation",
                response.watch_id
            );
            if response.events.is_empty() {
                check_progress(client, past, revision);
                client.next = client.next.max(revision + 1);
            } else {
                check_events(client, past, response);
                client.last_event = revision;
            }
        }
    }

    /// Checks that nothing is missing from a drained stream, given the hub's `revision`.
    pub(super) fn check_complete(&self, past: Past, revision: i64) {
        assert!(self.pending_creates.is_empty(), "a create has no reply");
        for client in self.clients.values() {
            assert!(!client.canceled, "a cancel has no reply");
            assert!(client.fragment_of.is_none(), "a response lacks its last fragment");
            check_progress(client, past, revision.max(client.next - 1));
        }
    }

    /// Whether all watchers of a drained stream have reached their start at the hub's `revision`.
    pub(super) fn have_all_started(&self, revision: i64) -> bool {
        self.clients.values().all(|client| client.request.start_revision <= revision)
    }
}

/// Bookmarkable: all events up to a reported revision have arrived, and no later one.
fn check_progress(client: &Client, past: Past, revision: i64) {
    assert!(client.fragment_of.is_none(), "progress between fragments");
    assert!(client.last_event <= revision, "Bookmarkable: a client would repeat an event");
    assert!(client.request.start_revision <= revision || client.next > revision);
    for expected_events in client.next..=revision {
        assert!(
            client.expected_events(past, expected_events).is_empty(),
            "Bookmarkable: {expected_events} of {revision} is owed"
        );
    }
}

/// Ordered, Unique, Atomic, Reliable: the events are exactly the next ones that the watcher must
/// get, with all events of each revision.
fn check_events(client: &mut Client, past: Past, response: &WatchResponse) {
    let mut actual: VecDeque<(i64, String)> = VecDeque::new();
    for event in &response.events {
        let kv = event.kv.as_ref().unwrap();
        let text = past.describe(kv, event.prev_kv.as_ref(), event.r#type == 1);
        actual.push_back((kv.mod_revision, text));
    }
    if response.fragment || client.fragment_of.is_some() {
        assert!(client.request.fragment, "Atomic: a fragment that was not allowed");
        let first = actual.front().unwrap().0;
        assert!(first >= client.next, "Unique");
        // Fragments are checked only by revision.
        for expected_events in client.next..first {
            assert!(
                client.expected_events(past, expected_events).is_empty(),
                "Reliable: {expected_events} is left out"
            );
        }
        let last = actual.back().unwrap().0;
        // The next fragment may continue with the same revision.
        client.next = if response.fragment { last } else { last + 1 };
        client.fragment_of = response.fragment.then_some(last);
        return;
    }
    while let Some(&(revision, _)) = actual.front() {
        assert!(revision >= client.next, "Ordered, Unique: {response:?} at {}", client.next);
        for expected_events in client.next..revision {
            assert!(
                client.expected_events(past, expected_events).is_empty(),
                "Reliable: {expected_events} is left out"
            );
        }
        let expected_events = client.expected_events(past, revision);
        assert!(actual.len() >= expected_events.len(), "Atomic: {response:?}");
        let part: Vec<String> =
            actual.drain(..expected_events.len()).map(|(_, event)| event).collect();
        assert_eq!(part, expected_events, "Atomic: {response:?}");
        client.next = revision + 1;
    }
    let revision = response.header.as_ref().unwrap().revision;
    assert_eq!(client.next, revision + 1, "the header's revision is the last event's");
}
