//! The events that watchers received, stream by stream.

use crate::model::{Span, WatchEvent};
use crate::time::Nanos;

/// One message of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub(crate) at: Nanos,
    pub(crate) events: Vec<WatchEvent>,
    /// A progress report: everything up to this revision was delivered.
    pub(crate) progress: Option<i64>,
}

/// The kinds of changes that a watcher filters out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Filter {
    /// All events arrive.
    #[default]
    None,
    /// Only deletions arrive.
    NoPut,
    /// Only puts arrive.
    NoDelete,
}

impl Filter {
    /// Whether a watcher with this filter gets `event`.
    pub(crate) fn passes(self, event: &WatchEvent) -> bool {
        match self {
            Filter::None => true,
            Filter::NoPut => event.kv.is_none(),
            Filter::NoDelete => event.kv.is_some(),
        }
    }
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
    /// The filter of the request.
    pub filter: Filter,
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
    /// simulator waited for them.
    pub owed: Option<i64>,
    /// The time at which the server cancelled it without a request.
    pub cut_off: Option<Nanos>,
    /// The watcher asked to be kept informed: after this time without a message it must have heard
    /// of the newest revision, even if nothing has changed.
    pub informed_within: Nanos,
}

impl Stream {
    /// The highest revision in an event or a progress report of the stream.
    pub fn seen(&self) -> i64 {
        let of = |d: &Delivery| {
            d.events.iter().map(|e| e.revision).max().unwrap_or(0).max(d.progress.unwrap_or(0))
        };
        self.deliveries.iter().map(of).max().unwrap_or(0).max(self.start - 1)
    }
}
