//! `Watcher`: one watcher's position and pending events.

use super::owner::Owner;
use super::ranges::{KeyRange, Slot};
use crate::mvcc::{Change, ResponseSize};
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};
use std::collections::VecDeque;
use std::sync::Arc;

/// An upper bound on the encoded size of an event, excluding its key and value.
const EVENT_OVERHEAD_BYTES: usize = 64;

/// The source of a watcher's next events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatcherState {
    /// From each revision as it is published.
    Synced,
    /// From history. The hub lists it in `behind`, at `next`.
    Behind,
    /// From history, once its stream has space. The stream lists it in `parked`.
    Parked,
    /// A required revision has been compacted. The watcher receives no new events and is canceled
    /// once its pending events are sent.
    Compacted { compact_revision: i64 },
}

/// The changes of one revision that match a watcher, as indexes into that revision's changes.
#[derive(Clone, Debug)]
pub(crate) enum Hits {
    All,
    One(u32),
    /// In ascending order.
    Some(Box<[u32]>),
}

/// The events of one revision for one watcher. The changes are shared with all other watchers
/// and with the store's history.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) revision: i64,
    pub(crate) changes: Arc<Vec<Change>>,
    pub(crate) hits: Hits,
    /// The size of the events in a response.
    pub(crate) size_bytes: usize,
    /// The item lacks previous values, because they are too large to read. It must never be sent.
    pub(crate) is_incomplete: bool,
}

/// The events that a stream is about to send in one response.
#[derive(Clone, Copy, Debug, Default)]
pub struct Batch {
    /// The receiving watcher.
    pub watch_id: i64,
    /// The revision of the last event.
    pub revision: i64,
    /// The number of events and their total size.
    pub size: ResponseSize,
    /// This watcher's share of the revisions' memory, which is split among all watchers that have
    /// them queued.
    pub queued_bytes: usize,
    /// The number of pending items in the batch.
    pub(crate) items: usize,
}

/// One watcher of one stream.
///
/// Invariants:
/// - the revisions in `pending` increase, and are below `next` unless the watcher is synced;
/// - the watcher gets no more events from history for a revision below `next`;
/// - `in_outbox` says whether the stream's `outbox` has an `Events` entry for this watcher. It
///   has one whenever `pending` is not empty.
pub(crate) struct Watcher {
    /// Distinguishes this watcher from earlier ones in the same slot.
    pub(crate) serial: u64,
    pub(crate) stream: u32,
    pub(crate) id: i64,
    pub(crate) range: KeyRange,
    pub(crate) owner: Option<Box<Owner>>,
    no_put: bool,
    no_delete: bool,
    pub(crate) prev_kv: bool,
    pub(crate) fragment: bool,
    pub(crate) progress_notify: bool,
    /// The requested start revision, or 0. Progress below it is not reported.
    pub(crate) start: i64,
    /// The first revision that the watcher still needs. Not updated while the watcher is synced.
    pub(crate) next: i64,
    pub(crate) state: WatcherState,
    pub(crate) pending: VecDeque<Item>,
    pub(crate) in_outbox: bool,
    /// No event was sent since the stream's progress timer last fired.
    pub(crate) quiet: bool,
    /// Whether a progress notification for this watcher is queued in the stream's `outbox`.
    pub(crate) progress_in_outbox: bool,
    /// Used during `publish` and `catch_up`: the matching changes found so far in the current
    /// revision.
    pub(crate) hits: Vec<u32>,
    /// Used during `catch_up`: the watcher takes part in the current step.
    pub(crate) in_step: bool,
}

impl Watcher {
    pub(crate) fn new(
        serial: u64,
        stream: u32,
        id: i64,
        range: KeyRange,
        request: &WatchCreateRequest,
    ) -> Watcher {
        Watcher {
            serial,
            stream,
            id,
            range,
            owner: None,
            no_put: request.filters.contains(&(FilterType::Noput as i32)),
            no_delete: request.filters.contains(&(FilterType::Nodelete as i32)),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            start: request.start_revision,
            next: request.start_revision,
            state: WatcherState::Synced,
            pending: VecDeque::new(),
            in_outbox: false,
            quiet: true,
            progress_in_outbox: false,
            hits: Vec::new(),
            in_step: false,
        }
    }

    /// Whether a change passes the watcher's filters. Its key is not checked.
    pub(crate) fn wants(&self, change: &Change) -> bool {
        if change.deleted { !self.no_delete } else { !self.no_put }
    }

    /// Whether the watcher takes part in the current step of `catch_up`, and needs this revision.
    pub(crate) fn needs_from_history(&self, revision: i64) -> bool {
        self.in_step && self.state == WatcherState::Behind && self.next <= revision
    }

    /// Records that change `index` of the current revision matches. At the first match, adds the
    /// watcher's `slot` to `touched`.
    pub(crate) fn add_hit(&mut self, index: u32, slot: Slot, touched: &mut Vec<Slot>) {
        if self.hits.is_empty() {
            touched.push(slot);
        }
        self.hits.push(index);
    }

    /// The revision up to which all events of this watcher were sent.
    pub(crate) fn position(&self, revision: i64) -> i64 {
        match self.pending.front() {
            Some(item) => item.revision - 1,
            None if self.state == WatcherState::Synced => revision,
            None => self.next - 1,
        }
    }

    /// Builds an item from the matching changes, and clears their list.
    pub(crate) fn take_hits(&mut self, revision: i64, changes: &Arc<Vec<Change>>) -> Item {
        let hits = match self.hits.len() {
            count if count == changes.len() => Hits::All,
            1 => Hits::One(self.hits[0]),
            _ => Hits::Some(self.hits.as_slice().into()),
        };
        self.hits.clear();
        // Keep a small buffer for reuse, but release any extra capacity left by a large revision.
        self.hits.shrink_to(8);

        let mut item = Item {
            revision,
            changes: Arc::clone(changes),
            hits,
            size_bytes: 0,
            is_incomplete: false,
        };
        item.is_incomplete = self.prev_kv && item.iter().any(|change| change.prev_is_cold);
        item.size_bytes = item.iter().map(|change| self.size_of(change)).sum();
        item
    }

    /// Selects as many leading pending items as fit in a response of about `bytes_max`.
    pub(crate) fn next_batch(&self, bytes_max: usize) -> Batch {
        let mut batch = Batch { watch_id: self.id, ..Batch::default() };
        for item in &self.pending {
            let is_full = batch.items > 0 && batch.size.bytes + item.size_bytes > bytes_max;
            if is_full || item.is_incomplete {
                break;
            }

            batch.items += 1;
            batch.revision = item.revision;
            batch.size += ResponseSize { keys: item.len(), bytes: item.size_bytes };

            // A revision's changes are shared, so each holder accounts for an equal part.
            let revision_bytes = item.size_bytes + item.changes.len() * size_of::<Change>();
            batch.queued_bytes += revision_bytes / Arc::strong_count(&item.changes);
        }
        batch
    }

    /// The size of a change's event in a response to this watcher, in bytes.
    fn size_of(&self, change: &Change) -> usize {
        let mut bytes = encoded_bytes(&change.kv);
        if self.prev_kv
            && let Some(prev) = &change.prev
        {
            bytes += encoded_bytes(prev);
        }
        bytes
    }

    pub(crate) fn event(&self, change: &Change) -> Event {
        let kind = if change.deleted { EventType::Delete } else { EventType::Put };
        Event {
            r#type: kind as i32,
            kv: Some(change.kv.clone()),
            prev_kv: if self.prev_kv { change.prev.clone() } else { None },
        }
    }
}

fn encoded_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + EVENT_OVERHEAD_BYTES
}

impl Item {
    pub(crate) fn len(&self) -> usize {
        match &self.hits {
            Hits::All => self.changes.len(),
            Hits::One(_) => 1,
            Hits::Some(hits) => hits.len(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Change> {
        (0..self.len()).map(|n| match &self.hits {
            Hits::All => &self.changes[n],
            Hits::One(hit) => &self.changes[*hit as usize],
            Hits::Some(hits) => &self.changes[hits[n] as usize],
        })
    }
}
