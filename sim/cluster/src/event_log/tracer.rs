//! Adds a member's Raft messages and log lines to a full trace.
//!
//! Tracing must not change the run, so this code spawns no tasks and uses no random numbers.

use super::{EventLog, SharedEventLog};
use detcd_env::locks::Mutex;
use detcd_env::recorder::{Event, Recorder};
use sim_machine::time::Nanos;
use std::fmt::{Debug, Display, Write};
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use tracing::field::Field;

/// Traces one member.
pub(crate) struct Tracer {
    member: usize,
    /// Weak because the thread-local log routing outlives the run.
    event_log: Weak<Mutex<EventLog>>,
    start: Instant,
}

impl Tracer {
    /// Returns `None` unless the run keeps its full trace.
    pub(crate) fn new(shared: &SharedEventLog, member: usize) -> Option<Tracer> {
        if !shared.lock().trace.keeps_all() {
            return None;
        }
        Some(Tracer { member, event_log: Arc::downgrade(&shared.event_log), start: shared.start })
    }

    /// Traces a log line at the simulated time, which the member's own clock may not match.
    pub(crate) fn log(&self, event: &tracing::Event<'_>) {
        let text = format!("log m{} {}", self.member, log_line(event));
        self.update(|event_log| event_log.trace.detail(self.now(), format_args!("{text}")));
    }

    /// Like [`log`](Self::log), for the instance `client`. The timeline gets the line too.
    pub(crate) fn log_instance(&self, client: u64, event: &tracing::Event<'_>) {
        let text = log_line(event);
        self.update(|event_log| {
            let name = &event_log.client_names[&client];
            event_log.trace.detail(self.now(), format_args!("log {name} {text}"));
            event_log.add_instance_line(client, self.now(), text);
        });
    }

    /// Writes the format that [`sim_check::trace::Line::message`] parses.
    fn message(&self, arrow: &str, peer_id: u64, message: &dyn Display) {
        let member = self.member;
        self.update(|EventLog { trace, oracle, traced_ids, .. }| {
            let peer = match oracle.view().ids.get(&peer_id).or(traced_ids.get(&peer_id)) {
                Some(peer) => format!("m{peer}"),
                None => format!("{peer_id:x}"),
            };
            trace.detail(self.now(), format_args!("raft m{member} {arrow} {peer} {message}"));
        });
    }

    fn now(&self) -> Nanos {
        self.start.elapsed().as_nanos() as Nanos
    }

    fn update(&self, change: impl FnOnce(&mut EventLog)) {
        // The lock is held if a checker is calling server code, which is not the member's activity.
        if let Some(event_log) = self.event_log.upgrade()
            && let Some(mut event_log) = event_log.try_lock()
        {
            change(&mut event_log);
        }
    }
}

/// The level, the message and the fields of an event.
fn log_line(event: &tracing::Event<'_>) -> String {
    let mut text = event.metadata().level().to_string();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        let written = match field.name() {
            "message" => write!(text, " {value:?}"),
            name => write!(text, " {name}={value:?}"),
        };
        written.expect("writing to a String cannot fail");
    });
    detcd_env::escape::printable(&text).to_string()
}

impl Recorder for Tracer {
    fn record(&self, event: &Event) {
        if let Event::Recovered { member: id, .. } = *event {
            self.update(|event_log| {
                event_log.traced_ids.insert(id, self.member);
            });
        }
    }

    fn message_sent(&self, to: u64, message: &dyn Display) {
        self.message("->", to, message);
    }

    fn message_received(&self, from: u64, message: &dyn Display) {
        self.message("<-", from, message);
    }
}
