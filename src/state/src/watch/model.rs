//! A minimal store and a response formatter for watch tests.

use super::history::{History, Revision, Revisions};
use crate::mvcc::{Change, HistoryQuery, Selection};
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::mvccpb::{Event, KeyValue};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

/// A store that keeps every revision in memory. Compaction only moves `compacted`.
#[derive(Default)]
pub(crate) struct ModelStore {
    live: BTreeMap<Bytes, KeyValue>,
    pub(crate) past: Vec<Revision>,
    pub(crate) compacted: i64,
}

impl ModelStore {
    pub(crate) fn revision(&self) -> i64 {
        1 + self.past.len() as i64
    }

    /// Applies a transaction, in which a value of `None` deletes its key. Returns `None` if nothing
    /// changes.
    pub(crate) fn write(&mut self, ops: &[(Bytes, Option<Bytes>)]) -> Option<Revision> {
        let main = self.revision() + 1;
        let mut changes = Vec::new();
        for (key, value) in ops {
            let prev = self.live.remove(key);
            if value.is_none() && prev.is_none() {
                continue;
            }
            let mut kv = KeyValue { key: key.clone(), mod_revision: main, ..Default::default() };
            if let Some(value) = value {
                kv.create_revision = prev.as_ref().map_or(main, |prev| prev.create_revision);
                kv.version = prev.as_ref().map_or(1, |prev| prev.version + 1);
                kv.value = value.clone();
                self.live.insert(key.clone(), kv.clone());
            }
            changes.push(Change {
                kv,
                cold_value: None,
                prev,
                deleted: value.is_none(),
                cold_prev: None,
                sub: changes.len() as i64,
            });
        }
        if changes.is_empty() {
            return None;
        }
        self.past.push(Revision { main, changes: Arc::new(changes) });
        self.past.last().cloned()
    }

    pub(crate) fn compact(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }
}

impl History for ModelStore {
    fn compact_revision(&self) -> i64 {
        self.compacted
    }

    fn history(&self, query: HistoryQuery) -> Revisions {
        let HistoryQuery { from, to, max_changes, select } = query;
        assert!(from >= self.compacted, "asked for {from}, compacted at {}", self.compacted);
        assert!(to <= self.revision(), "asked for the future");

        let mut selected = Vec::new();
        let mut visited = 0;
        for Revision { main, changes } in &self.past {
            if !(from..=to).contains(main) {
                continue;
            }
            if visited >= max_changes {
                return Revisions { selected, last: main - 1 };
            }
            visited += changes.len();

            let changes = changes.iter().cloned().filter_map(|change| {
                match select(&change.kv.key, change.deleted) {
                    Selection::Nothing => None,
                    Selection::Change => Some(Change { prev: None, ..change }),
                    Selection::ChangeAndPrev => Some(change),
                }
            });
            let changes = Arc::new(Vec::from_iter(changes));
            if !changes.is_empty() {
                selected.push(Revision { main: *main, changes });
            }
        }
        Revisions { selected, last: to }
    }
}

/// Formats a response on one line, omitting fields that have their default value.
pub(crate) fn print(response: &WatchResponse) -> String {
    let revision = response.header.as_ref().unwrap().revision;
    let mut line = format!("w{} rev={revision}", response.watch_id);
    if response.created {
        line += " created";
    }
    if response.canceled {
        line += " canceled";
    }
    if response.compact_revision != 0 {
        write!(line, " compact={}", response.compact_revision).unwrap();
    }
    if !response.cancel_reason.is_empty() {
        write!(line, " reason={:?}", response.cancel_reason).unwrap();
    }
    if response.fragment {
        line += " fragment";
    }
    for event in &response.events {
        line += &print_event(event);
    }
    line
}

fn print_event(event: &Event) -> String {
    let kv = event.kv.as_ref().unwrap();
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut line = if event.r#type == 1 {
        format!(" [del {}@{}", text(&kv.key), kv.mod_revision)
    } else {
        format!(" [put {}={}@{} v{}", text(&kv.key), text(&kv.value), kv.mod_revision, kv.version)
    };
    if let Some(prev) = &event.prev_kv {
        write!(line, " was {}@{}", text(&prev.value), prev.mod_revision).unwrap();
    }
    line + "]"
}
