//! The events that watchers received, stream by stream.

use crate::Nanos;
use crate::model::{Span, WatchEvent};

/// One message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub(crate) at: Nanos,
    pub(crate) events: Vec<WatchEvent>,
    /// A progress report: everything up to this revision was delivered.
    pub(crate) progress: Option<i64>,
}

/// The messages of one stream.
#[derive(Clone, Debug)]
pub struct Stream {
    /// The number of the watcher.
    pub client: u64,
    /// The member that served the stream.
    pub member: usize,
    /// The watched keys.
    pub span: Span,
    /// The watcher asked for previous values.
    pub prev_kv: bool,
    /// The first revision that the watcher must get.
    pub start: i64,
    /// When the stream was opened, in nanoseconds since the run began.
    pub opened: Nanos,
    /// When it was closed.
    pub closed: Nanos,
    /// The messages, in order.
    pub deliveries: Vec<Delivery>,
    /// The revision up to which all events had to be there when the stream was closed, if the
    /// watcher waited for them.
    pub owed: Option<i64>,
    /// The time at which the server cancelled it without a request.
    pub cut_off: Option<Nanos>,
}

impl Stream {
    /// The highest revision in an event or a progress report of the stream.
    pub fn seen(&self) -> i64 {
        let events = self.deliveries.iter().flat_map(|delivery| &delivery.events);
        let reports = self.deliveries.iter().filter_map(|delivery| delivery.progress);
        let highest = events.map(|event| event.revision).chain(reports).max();
        highest.unwrap_or(0).max(self.start - 1)
    }
}
