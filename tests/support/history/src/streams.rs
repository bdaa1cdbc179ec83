//! The events that watchers received, stream by stream.

use crate::Nanos;
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::mvccpb::event::EventType;
use detcd_proto::mvccpb::{Event, KeyValue};

/// The keys of a watch, in the API's encoding.
#[derive(Clone, Debug)]
pub struct Span {
    /// The first key.
    pub key: Bytes,
    /// The `range_end` of the API.
    pub end: Bytes,
}

impl Span {
    /// The entire keyspace.
    pub fn all() -> Span {
        Span { key: "\0".into(), end: "\0".into() }
    }
}

/// A change as delivered to a watcher.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WatchEvent {
    pub(crate) key: Bytes,
    pub(crate) revision: i64,
    /// `None` is a deletion.
    pub(crate) kv: Option<KeyValue>,
    /// The previous version, if there was one and it was sent.
    pub(crate) prev: Option<KeyValue>,
}

impl From<Event> for WatchEvent {
    fn from(event: Event) -> WatchEvent {
        let is_deletion = event.r#type() == EventType::Delete;
        let kv = event.kv.expect("event should have a key");
        WatchEvent {
            key: kv.key.clone(),
            revision: kv.mod_revision,
            kv: if is_deletion { None } else { Some(kv) },
            prev: event.prev_kv,
        }
    }
}

/// One message of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Delivery {
    pub(crate) at: Nanos,
    pub(crate) events: Vec<WatchEvent>,
    /// A progress notification: all events up to this revision have been delivered.
    pub(crate) progress: Option<i64>,
}

impl Delivery {
    /// Converts a watch response that was received at time `at`.
    pub fn new(at: Nanos, response: WatchResponse) -> Delivery {
        let revision = response.header.map_or(0, |header| header.revision);
        let events = Vec::from_iter(response.events.into_iter().map(WatchEvent::from));
        let progress = if events.is_empty() { Some(revision) } else { None };
        Delivery { at, events, progress }
    }
}

/// The messages of one stream.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The watcher's client ID.
    pub client: u64,
    /// The member that served the stream.
    pub member: usize,
    /// The watched keys.
    pub span: Span,
    /// Whether the watcher requested previous values.
    pub prev_kv: bool,
    /// The first revision that the watcher must get.
    pub start: i64,
    /// When the stream was opened, in nanoseconds since the run began.
    pub opened: Nanos,
    /// When it was closed.
    pub closed: Nanos,
    /// The messages, in order.
    pub deliveries: Vec<Delivery>,
    /// The revision that the stream had to reach before closing, if the watcher waited for one.
    pub final_revision: Option<i64>,
    /// When the server canceled the stream unprompted, if it did.
    pub canceled_at: Option<Nanos>,
}

impl Stream {
    /// The highest revision seen in any event or progress notification.
    pub fn seen(&self) -> i64 {
        let events = self.deliveries.iter().flat_map(|delivery| &delivery.events);
        let reports = self.deliveries.iter().filter_map(|delivery| delivery.progress);
        let highest = events.map(|event| event.revision).chain(reports).max();
        highest.unwrap_or(0).max(self.start - 1)
    }
}
