//! Routes the servers' `tracing` events to the log of the process that emitted them.

use crate::event_log::tracer::Tracer;
use detcd_daemon::Logs;
use madsim::task::NodeId;
use std::cell::RefCell;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

thread_local! {
    /// The logs of the processes of the run on this thread.
    static LOGS: RefCell<Vec<(NodeId, Logs, Option<Tracer>)>> = const { RefCell::new(Vec::new()) };
}

/// Sends the events of the current node to `logs`, instead of those of its previous process.
pub(super) fn route_to(logs: &Logs, tracer: Option<Tracer>) {
    let node = madsim::plugin::node();
    LOGS.with_borrow_mut(|all| {
        all.retain(|(other, ..)| *other != node);
        all.push((node, logs.clone(), tracer));
    });
}

/// Passes each event of the server to the log of its process.
pub(crate) struct ProcessLogs;

impl Subscriber for ProcessLogs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("detcd")
    }

    fn event(&self, event: &Event<'_>) {
        let node = madsim::plugin::node();
        LOGS.with_borrow(|all| {
            for (owner, logs, tracer) in all {
                if *owner == node && *event.metadata().level() <= logs.level() {
                    logs.push(event);
                    if let Some(tracer) = tracer {
                        tracer.log(event);
                    }
                }
            }
        });
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
