//! `Watcher`: one watcher's position and pending events.

use super::memory::QueuedChanges;
use super::owner::Owner;
use super::ranges::KeyRange;
use crate::mvcc::events::Events;
use crate::mvcc::{Change, ResponseSize};
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::etcdserverpb::watch_create_request::FilterType;
use detcd_proto::mvccpb::KeyValue;
use std::collections::VecDeque;
use std::ops::Range;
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

/// The changes of one revision that are in a watcher's key range.
#[derive(Clone, Debug)]
pub(crate) struct Hits {
    /// The indexes of the revision's changes sorted by key, or `None` if they are in key order.
    pub(crate) order: Option<Arc<[u32]>>,
    /// The part of that order that is in the range.
    pub(crate) positions: Range<u32>,
}

impl Hits {
    /// The indexes of the changes, in the order in which they were made.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = usize> + use<> {
        // Only one of the two yields anything: if there is an `order`, `in_order` is drained into
        // `reordered`.
        let mut reordered = Vec::new();
        let mut in_order = self.positions.clone();
        if let Some(order) = &self.order {
            reordered.extend(in_order.by_ref().map(|position| order[position as usize]));
            reordered.sort_unstable();
        }
        in_order.chain(reordered).map(|index| index as usize)
    }
}

/// The events of one revision for one watcher. The changes may be shared with other watchers that
/// get them in the same step.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) revision: i64,
    pub(crate) queued: Arc<QueuedChanges>,
    pub(crate) hits: Hits,
    /// The number of hits that pass the watcher's filters.
    pub(crate) event_count: usize,
    /// The size of the events in a response.
    pub(crate) size_bytes: usize,
    /// What the item counts toward its stream's byte limit.
    pub(crate) charged_bytes: usize,
    /// Whether a value of the events is on disk.
    pub(crate) has_cold_values: bool,
    /// Whether the item was published while it or an earlier item needed the disk. Only the byte
    /// limit applies to such items, because the client is not the reason why they wait.
    pub(crate) waits_for_disk: bool,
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
    /// The memory that the events take while they wait.
    pub queued_bytes: usize,
    /// This watcher's part of `queued_bytes`. A revision's memory is split among all watchers that
    /// have it queued.
    pub share_bytes: usize,
    /// The number of pending items in the batch.
    pub(crate) items: usize,
    /// Whether the events need a load before they can be sent.
    pub has_cold_values: bool,
}

/// One watcher of one stream.
///
/// Invariants:
/// - the revisions in `pending` increase, and are below `next` unless the watcher is synced;
/// - the watcher gets no more events from history for a revision below `next`;
/// - `has_turn` says whether the watcher is in its stream's `turns`, `held`, `cold`, `refused` or
///   `loading`. That is so at least whenever it `is_announced` and `has_output`.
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
    /// The total `charged_bytes` of `pending`.
    pub(crate) pending_bytes: usize,
    /// The first revision of the events that have left `pending`, and are being loaded.
    pub(crate) loading_from: Option<i64>,
    /// Whether the `created` response has been sent.
    pub(crate) is_announced: bool,
    pub(crate) has_turn: bool,
    /// No event was sent since the stream's progress timer last fired.
    pub(crate) quiet: bool,
    /// Whether a progress notification for this watcher is queued in the stream's `control`.
    pub(crate) is_progress_queued: bool,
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
            pending_bytes: 0,
            loading_from: None,
            is_announced: false,
            has_turn: false,
            quiet: true,
            is_progress_queued: false,
        }
    }

    /// Whether the watcher's filters pass deletes, or else puts.
    pub(crate) fn passes_filter(&self, is_delete: bool) -> bool {
        if is_delete { !self.no_delete } else { !self.no_put }
    }

    /// Whether the watcher is behind and needs this revision.
    pub(crate) fn needs_from_history(&self, revision: i64) -> bool {
        self.state == WatcherState::Behind && self.next <= revision
    }

    /// Whether the watcher has events to send, or its cancellation by a compaction.
    pub(crate) fn has_output(&self) -> bool {
        !self.pending.is_empty() || matches!(self.state, WatcherState::Compacted { .. })
    }

    /// The revision up to which all events of this watcher were sent. `revision` is the hub's.
    pub(crate) fn position(&self, revision: i64) -> i64 {
        match self.loading_from.or(self.pending.front().map(|item| item.revision)) {
            Some(unsent) => unsent - 1,
            None if self.state == WatcherState::Synced => revision,
            None => self.next - 1,
        }
    }

    /// Selects as many pending items up to `revision_max` as fit in a response of about
    /// `bytes_max`.
    pub(crate) fn next_batch(&self, bytes_max: usize, revision_max: i64) -> Batch {
        let mut batch = Batch { watch_id: self.id, ..Batch::default() };
        for item in &self.pending {
            let is_full = batch.items > 0 && batch.size.bytes + item.size_bytes > bytes_max;
            if is_full || item.revision > revision_max {
                break;
            }

            batch.items += 1;
            batch.revision = item.revision;
            batch.size += ResponseSize { keys: item.event_count, bytes: item.size_bytes };
            batch.queued_bytes += item.queued.bytes;
            batch.share_bytes += item.queued.bytes / Arc::strong_count(&item.queued);
            batch.has_cold_values |= item.has_cold_values;
        }
        batch
    }

    /// The events of a batch that `next_batch` has selected.
    pub(crate) fn events(&self, batch: Batch) -> Events {
        let mut events = Events::with_capacity(batch.size.keys);
        for item in self.pending.iter().take(batch.items) {
            for change in self.wanted(&item.queued.changes, &item.hits) {
                events.push(change, self.prev_kv);
            }
        }
        events
    }

    /// The hits that pass the watcher's filters, in the order in which they were made.
    pub(crate) fn wanted<'a>(
        &'a self,
        changes: &'a [Change],
        hits: &Hits,
    ) -> impl Iterator<Item = &'a Change> + use<'a> {
        let changes = hits.indexes().map(|index| &changes[index]);
        changes.filter(|change| self.passes_filter(change.deleted))
    }
}

/// The size of a key and value in an event, in bytes. A value on disk is not included.
pub(super) fn encoded_bytes(kv: &KeyValue) -> usize {
    kv.key.len() + kv.value.len() + EVENT_OVERHEAD_BYTES
}
