//! Builds the events of a watch response, and reads those of their values that are on disk.

use crate::mvcc::change::{Change, ColdValue};
use crate::mvcc::store::Store;
use crate::mvcc::value_reads::ValueReads;
use detcd_proto::Result;
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;

/// The events of one response. Their cold values are empty until `read_values` has returned true.
#[derive(Debug)]
pub(crate) struct Events {
    events: Vec<Event>,
    /// The value of event `n` has position `2 * n`, and its previous value `2 * n + 1`.
    unread: ValueReads,
    /// The compact revision for which the compacted previous values were last removed.
    compacted: i64,
}

impl Events {
    pub(crate) fn with_capacity(count: usize) -> Events {
        Events { events: Vec::with_capacity(count), unread: ValueReads::default(), compacted: 0 }
    }

    /// Adds the event for a change. It includes the previous version if `prev_kv` is set.
    pub(crate) fn push(&mut self, change: &Change, prev_kv: bool) {
        let position = 2 * self.events.len();
        if let Some(ColdValue { sub, len: 1.. }) = change.cold_value {
            self.unread.push((change.kv.mod_revision, sub), position);
        }

        let prev_kv = if prev_kv { change.prev.clone() } else { None };
        if let (Some(prev), Some(ColdValue { sub, len: 1.. })) = (&prev_kv, change.cold_prev) {
            self.unread.push((prev.mod_revision, sub), position + 1);
        }

        let kind = if change.deleted { EventType::Delete } else { EventType::Put };
        self.events.push(Event { r#type: kind as i32, kv: Some(change.kv.clone()), prev_kv });
    }

    /// Reads cold values, and returns true once all are read. As in etcd, an event loses a previous
    /// version that has been compacted before it was read.
    ///
    /// # Errors
    /// Fails like `ValueReads::read`. `Compacted` means that an event's own value is gone.
    pub(crate) fn read_values(&mut self, store: &Store, budget: &mut usize) -> Result<bool> {
        if store.compact_revision() > self.compacted {
            self.compacted = store.compact_revision();
            self.drop_compacted_previous_versions();
        }

        self.unread.read(store, budget, |position, _, value| {
            let event = &mut self.events[position / 2];
            let kv = if position.is_multiple_of(2) { &mut event.kv } else { &mut event.prev_kv };
            kv.as_mut().expect("an unread value belongs to a version").value = value;
        })?;
        Ok(self.unread.is_empty())
    }

    fn drop_compacted_previous_versions(&mut self) {
        self.unread.retain(|position| {
            let event = &mut self.events[position / 2];
            let is_prev = !position.is_multiple_of(2);
            let is_compacted =
                is_prev && event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= self.compacted);
            if is_compacted {
                event.prev_kv = None;
            }
            !is_compacted
        });
    }

    /// The events, which must have all of their values.
    pub(crate) fn finish(self) -> Vec<Event> {
        assert!(self.unread.is_empty(), "the values of some events were not read");
        self.events
    }
}
