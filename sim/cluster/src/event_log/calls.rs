//! Records calls, their outcomes, and the coverage points that they reach.

use super::SharedEventLog;
use detcd_proto::{Error, from_message};
use sim_check::guarantee::Guarantee;
use sim_check::history::calls::{Request, Response};
use sim_check::history::{Call, Context};
use sim_check::invariants::raft::has;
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
    pub(crate) fn record_call(&self, context: Context, request: Request) -> usize {
        let number = self.lock().history.calls.len();
        let context = Context { number: Some(number), ..context };
        self.client_detail(&context, "->", format_args!("#{number} {request}"));
        self.lock().history.calls.push(Call { context, request, outcome: None });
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
    /// trace. A success also advances `acknowledged_revision`, and may trigger a waiting fault.
    ///
    /// Fails the run if an added member has served data before applying its own addition.
    pub fn record_return(
        &self,
        number: usize,
        context: Context,
        outcome: &Result<Response, Status>,
    ) {
        let Context { client, member, .. } = context;
        let now = self.now();
        let mut guard = self.lock();
        let event_log = &mut *guard;

        let call = &mut event_log.history.calls[number];
        call.context = Context { number: Some(number), ..context };
        call.outcome =
            Some(outcome.clone().map_err(|status| (status.code(), status.message().to_string())));

        event_log.trace.line(
            now,
            format_args!(
                "{} <- m{member} #{number} {call}",
                client_label(&event_log.client_names, client)
            ),
        );
        if let Some(point) = coverage_point(call, event_log.acknowledged_revision) {
            event_log.coverage.reach(point);
        }

        // The rest applies only to successful calls.
        let Ok(response) = outcome else { return };
        event_log.acknowledged_revision = event_log.acknowledged_revision.max(response.revision());

        // Slots from `initial_members` on belong to members that were added during the run.
        let is_joining = member >= event_log.initial_members && !has(event_log.joined, member);

        // `fire_triggers` and `fail` lock the event log themselves.
        drop(guard);

        match response {
            Response::LeaseKeepAlive(_) => self.fire_triggers(member, TriggerEvent::LeaseRenewed),
            // A joining member starts with an empty state in which authentication is off, so it
            // could not have checked the client's permissions.
            Response::Range(_) | Response::Txn(_) if is_joining => {
                let text = format!("member {member} answered before it had the cluster's users");
                self.fail(Guarantee::Authorized, text);
            }
            _ => {}
        }
    }
}

/// The coverage point that a completed call reaches, if any. `newest` is the highest revision that
/// any client has seen.
fn coverage_point(call: &Call, newest: i64) -> Option<&'static str> {
    if let Some(text) = call.error() {
        return match from_message(text)? {
            Error::NoSpace => Some("rejected: no space"),
            Error::NotServing => Some("rejected: member not serving"),
            Error::NoLeader => Some("rejected: no leader"),
            Error::Timeout => Some("timed out on the server"),
            Error::TooManyRequests => Some("rejected: too many requests"),
            Error::Compacted => Some("rejected: revision compacted"),
            Error::PermissionDenied => Some("permission denied"),
            _ => None,
        };
    }

    match (&call.request, call.response()?) {
        (Request::Range(range), read) if range.serializable && read.revision() < newest => {
            Some("stale serializable read")
        }
        (Request::Range(range), read) if (1..read.revision()).contains(&range.revision) => {
            Some("read of an old revision")
        }
        (_, Response::Txn(txn)) if !txn.succeeded => Some("compare-and-swap failed"),
        (_, Response::Compact(_)) => Some("compacted"),
        _ => None,
    }
}
