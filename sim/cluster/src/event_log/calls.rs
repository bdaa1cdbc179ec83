//! Records calls and their outcomes.

use super::{EventLog, SharedEventLog, points};
use sim_check::history::calls::{Request, Response};
use sim_check::history::{Call, Context};
use sim_check::observation::Observation;
use sim_plan::fault::trigger::TriggerEvent;
use std::collections::BTreeMap;
use std::fmt::{Arguments, Display};
use tonic::Status;

/// Displays a client as `c3`, or as `c3/holder` if a script has named it.
fn client_label(names: &BTreeMap<u64, String>, client: u64) -> impl Display {
    std::fmt::from_fn(move |f| match names.get(&client) {
        Some(name) => write!(f, "c{client}/{name}"),
        None => write!(f, "c{client}"),
    })
}

impl SharedEventLog {
    /// Adds a call that begins now to the history, and returns its number.
    pub fn record_call(&self, context: Context, request: Request) -> usize {
        let number = self.view().history.calls.len();
        let context = Context { number: Some(number), ..context };
        self.client_detail(&context, "->", format_args!("#{number} {request}"));
        self.observe(Observation::Called(Call { context, request, outcome: None }));
        number
    }

    /// Adds a message between a client and a member to a full trace. `arrow` is `->` or `<-`.
    pub(crate) fn client_detail(&self, context: &Context, arrow: &str, text: Arguments<'_>) {
        let event_log = &mut *self.lock();
        let client = client_label(&event_log.client_names, context.client);
        let member = context.member;
        event_log.trace.detail(self.now(), format_args!("{client} {arrow} m{member} {text}"));
    }

    /// Like `client_detail`, but the line is part of every trace, and of its hash.
    pub(crate) fn client_line(&self, context: &Context, arrow: &str, text: &str) {
        let event_log = &mut *self.lock();
        let client = client_label(&event_log.client_names, context.client);
        let member = context.member;
        event_log.trace.line(self.now(), format_args!("{client} {arrow} m{member} {text}"));
    }

    /// Records the outcome and the completed `context` of call `number` in the history and the
    /// trace. A success may trigger a waiting fault.
    pub fn record_return(
        &self,
        number: usize,
        context: Context,
        outcome: &Result<Response, Status>,
    ) {
        let Context { client, member, .. } = context;
        let context = Context { number: Some(number), ..context };
        let mut guard = self.lock_now();
        let EventLog { oracle, trace, client_names, .. } = &mut *guard;
        let newest = oracle.view().acknowledged_revision;
        let violations = oracle.observe(Observation::Returned { number, context, outcome });

        let call = &oracle.view().history.calls[number];
        let client = client_label(client_names, client);
        trace.line(self.now(), format_args!("{client} <- m{member} #{number} {call}"));
        if let Some(point) = points::of_call(call, newest) {
            oracle.reach(point);
        }
        drop(client);
        drop(guard);

        self.announce(violations);
        if let Ok(Response::LeaseKeepAlive(_)) = outcome {
            self.fire_triggers(member, TriggerEvent::LeaseRenewed);
        }
    }
}
