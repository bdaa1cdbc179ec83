//! Explains a trace with the history of its run: what each log entry did, and to which keys.
//!
//! This happens after the run, so it neither costs a sweep anything nor affects the trace hash.

mod key_filter;
mod subjects;
#[cfg(test)]
mod tests;

pub use key_filter::KeyFilter;

use crate::history::summary::LeaseId;
use crate::history::{Entry, History};
use crate::model::{Model, request_of};
use crate::trace::Line;
use detcd_proto::mvccpb::Event;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::raftpb::request::Op;
use kv_model::revision_of;
use std::fmt::Display;

/// The maximum number of keys or leases that one description names.
const LISTED_MAX: usize = 8;

/// A history, with the effects of its log according to the reference model.
pub struct Explanation<'a> {
    history: &'a History,
    model: Model,
}

impl<'a> Explanation<'a> {
    pub fn new(history: &'a History) -> Explanation<'a> {
        Explanation { history, model: Model::of(history) }
    }

    /// Describes the entry whose application `line` reports, such as `LeaseRevoke 7b, deletes
    /// lock/7b`. `None` for other lines, and for entries that the history does not have.
    pub fn describe(&self, line: &Line<'_>) -> Option<String> {
        let index = self.index_of(line)?;
        Some(describe_entry(self.history, &self.model, index))
    }

    /// The index of the entry whose application `line` reports, if the history has that entry.
    fn index_of(&self, line: &Line<'_>) -> Option<u64> {
        let (index, term) = line.applied_entry()?;
        let entry = self.history.entries.get(&index)?;

        // A restored or forced cluster reuses indexes.
        (entry.term == term && entry.at / 1_000 <= line.at_us?).then_some(index)
    }
}

/// Describes the operation of a log entry, and the keys that it changes in `model`.
pub(crate) fn describe_entry(history: &History, model: &Model, index: u64) -> String {
    let mut text = match history.entries.get(&index).and_then(operation) {
        Some(op) => describe_operation(op),
        None if history.configurations.contains_key(&index) => "membership change".into(),
        None => "empty entry".into(),
    };
    if model.writes.get(&index).is_some_and(|write| write.expected.is_err()) {
        text += ", rejected";
    }

    for (kind, verb) in [(EventType::Put, "writes"), (EventType::Delete, "deletes")] {
        let events = changes(model, index).iter().filter(|event| event.r#type() == kind);
        let keys = list(events.flat_map(|event| &event.kv).map(|kv| kv.key.escape_ascii()));
        if !keys.is_empty() {
            text += &format!(", {verb} {keys}");
        }
    }
    text
}

fn operation(entry: &Entry) -> Option<&Op> {
    entry.request.as_ref()?.op.as_ref()
}

fn describe_operation(op: &Op) -> String {
    if let Op::LeaseExpire(expire) = op {
        return format!("LeaseExpire {}", list(expire.ids.iter().map(|id| LeaseId(*id))));
    }
    match request_of(op) {
        Some(request) => request.to_string(),
        // An internal operation is shown by its name.
        None => format!("{op:?}").chars().take_while(char::is_ascii_alphanumeric).collect(),
    }
}

/// The changes to keys that the entry at `index` makes.
fn changes(model: &Model, index: u64) -> &[Event] {
    let events = &model.keys.events;
    let count_up_to = |index: u64| {
        let newest = model.states[index as usize].revisions.newest;
        events.partition_point(|event| revision_of(event) <= newest)
    };
    &events[count_up_to(index - 1)..count_up_to(index)]
}

/// Lists the first items, and counts the rest.
pub(crate) fn list(mut items: impl Iterator<Item = impl Display>) -> String {
    let listed = Vec::from_iter(items.by_ref().take(LISTED_MAX).map(|item| item.to_string()));
    match items.count() {
        0 => listed.join(" "),
        rest => format!("{} and {rest} more", listed.join(" ")),
    }
}
