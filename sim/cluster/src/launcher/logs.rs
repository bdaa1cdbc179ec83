//! Routes each `tracing` event to the log of the process that emitted it.

use crate::event_log::SharedEventLog;
use crate::event_log::tracer::Tracer;
use detcd_daemon::Logs;
use madsim::task::NodeId;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use tracing::dispatcher::DefaultGuard;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Event, Level, Metadata, Subscriber};

/// Where the events of one node go.
enum Route {
    /// The log of a daemon, and the trace if it is kept.
    Daemon(Logs, Option<Tracer>),
    /// The trace and the timeline, for the application with this client number.
    Application(u64, Tracer),
}

thread_local! {
    /// The routes of the run on this thread.
    static ROUTES: RefCell<BTreeMap<NodeId, Route>> = const { RefCell::new(BTreeMap::new()) };
}

/// Sends the events of the current node to `logs`, instead of those of its previous process.
pub(super) fn route_to(logs: &Logs, tracer: Option<Tracer>) {
    let route = Route::Daemon(logs.clone(), tracer);
    ROUTES.with_borrow_mut(|routes| routes.insert(madsim::plugin::node(), route));
}

/// Adds the events of the application on `node` to a full trace, up to the level INFO.
pub fn trace_application(event_log: &SharedEventLog, node: NodeId, client: u64) {
    if let Some(tracer) = Tracer::new(event_log, /* member */ 0) {
        let route = Route::Application(client, tracer);
        ROUTES.with_borrow_mut(|routes| routes.insert(node, route));
    }
}

/// Routes the events of this thread until the result is dropped. The program's global subscriber,
/// if it has one, stays in place for other threads.
pub(crate) fn subscribe() -> DefaultGuard {
    // With only one dispatcher, `tracing` asks the current thread whether an event is of interest,
    // and caches the answer for all threads. With two it asks the dispatchers themselves.
    static DISPATCHERS: LazyLock<[Dispatch; 2]> =
        LazyLock::new(|| [Dispatch::new(ProcessLogs), Dispatch::new(ProcessLogs)]);
    tracing::dispatcher::set_default(&DISPATCHERS[0])
}

struct ProcessLogs;

impl Subscriber for ProcessLogs {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        let is_notable = *metadata.level() <= Level::INFO && !target.starts_with("madsim");
        metadata.is_event() && (target.starts_with("detcd") || is_notable)
    }

    fn event(&self, event: &Event<'_>) {
        let metadata = event.metadata();
        ROUTES.with_borrow(|routes| match routes.get(&madsim::plugin::node()) {
            Some(Route::Daemon(logs, tracer))
                if metadata.target().starts_with("detcd") && *metadata.level() <= logs.level() =>
            {
                logs.push(event);
                if let Some(tracer) = tracer {
                    tracer.log(event);
                }
            }
            Some(Route::Application(client, tracer)) => tracer.log_instance(*client, event),
            _ => {}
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
