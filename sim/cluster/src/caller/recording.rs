//! Records calls in the history, together with the state of the called member during each call.

use super::{Caller, Login};
use crate::members::cluster::Cluster;
use crate::probes::backlog;
use detcd_env::Clock;
use sim_check::history::calls::{Request, Response};
use sim_check::history::{CLIENT_TIMED_OUT, Context, Limits, Window};
use sim_check::observation::Observation;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer;
use sim_plan::fault::Fault;
use tonic::Status;

/// The error that is recorded instead of a response which may contain a value that the simulator
/// has corrupted.
const TAINTED: &str = "the state of its member was corrupt";

/// A call in progress. Dropping it writes `outcome` to the history, so that a call is completed
/// there even if its future is canceled.
pub(super) struct OpenCall {
    cluster: Cluster,
    /// The index of the call in the history.
    number: usize,
    pub(super) outcome: Result<Response, Status>,
}

impl OpenCall {
    /// Records the outcome, unless it may come from a state that the simulator has corrupted.
    pub(super) fn finish(mut self, outcome: Result<Response, Status>) {
        let view = self.cluster.event_log().view();
        let Context { member, called_at, .. } = view.history.calls[self.number].context;
        let is_tainted = view.corruption[member].taints(called_at);
        drop(view);
        self.outcome = if is_tainted { Err(Status::unknown(TAINTED)) } else { outcome };
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        // Nothing is recorded while the run is torn down.
        if madsim::runtime::Handle::try_current().is_err() || std::thread::panicking() {
            return;
        }

        let event_log = self.cluster.event_log();
        let mut context = event_log.view().history.calls[self.number].context.clone();
        complete(&self.cluster, &mut context);
        event_log.record_return(self.number, context, &self.outcome);
    }
}

impl Caller {
    /// The context of a call that begins now.
    pub fn context(&self, member: usize) -> Context {
        let view = self.event_log().view();
        let token = match &self.login {
            Login::Root => self.cluster.run_state().root_token.clone(),
            Login::Own(token) => token.clone(),
        };
        let committed = view.log.commit_index;

        Context {
            client: self.client,
            member,
            member_id: view.id_of(member),
            called_at: self.event_log().now(),
            clocks: view.clocks(),
            logged_in_at: token.as_ref().map_or(0, |(_, at)| *at),
            token: token.map(|(token, _)| token),
            window: Window {
                local: view.members[member].applied,
                first: committed,
                last: committed,
            },
            kind: self.kind,
            requires_leader: self.scripted.is_some_and(|metadata| metadata.requires_leader),
            ..Context::default()
        }
    }

    /// Adds a call to the history. It counts as timed out unless it gets another outcome before it
    /// is dropped.
    pub(super) fn open_call(&self, context: Context, request: Request) -> OpenCall {
        let number = self.event_log().record_call(context, request);
        let outcome = Err(Status::unknown(CLIENT_TIMED_OUT));
        OpenCall { cluster: self.cluster.clone(), number, outcome }
    }

    /// Waits for the outcome of a request until the caller's timeout, and records both.
    ///
    /// # Errors
    /// Returns the request's error, or `Unknown` if it times out or may have read corrupted state.
    pub async fn record(
        &mut self,
        context: Context,
        request: Request,
        sent: impl Future<Output = Result<Response, Status>>,
    ) -> Result<Response, Status> {
        let Context { member, called_at, .. } = context;
        let mut call = self.open_call(context, request.clone());
        let backlog_at_call = backlog::sample(&self.cluster, member);

        if let Ok(outcome) = timer::timeout(self.timeout, sent).await {
            call.outcome = outcome;
        }
        if let Ok(response) = &call.outcome {
            let backlogs = [backlog_at_call, backlog::sample(&self.cluster, member)];
            self.event_log().observe(Observation::Answered {
                number: call.number,
                response,
                backlogs,
            });
        }

        // A response that may come from corrupted state cannot be checked against the model, so it
        // is recorded as unknown.
        if self.event_log().view().corruption[member].taints(called_at) {
            call.outcome = Err(Status::unknown(TAINTED));
        }

        if let Ok(response) = &call.outcome {
            self.generator.learn(&request, response);
        }
        call.outcome.clone()
    }
}

/// Completes the context of a call or stream that has just ended. Records the end time, the log
/// indexes that it may have observed, and whether the member had to accept its token.
pub(super) fn complete(cluster: &Cluster, context: &mut Context) {
    let options = cluster.options(context.member);
    let now = cluster.event_log().now();
    let view = cluster.event_log().view().members[context.member].clone();

    context.returned_at = Some(now);
    context.had_leader = view.up && view.leader.is_some() && view.role_since < context.called_at;
    context.limits = cluster.plan().is_scripted.then(|| Limits::of(&options));
    context.window.last = cluster.event_log().view().log.commit_index;

    // A member that restarts or loads a state during the call may go back to an earlier index.
    if !view.up || view.loaded_at >= context.called_at {
        context.window.local = 0;
    }
    // A pod may have rejoined with another ID during the call.
    if context.member_id != cluster.event_log().view().id_of(context.member) {
        context.member_id = None;
    }

    // Token age is indeterminate if wall clocks jump.
    if context.token.is_none()
        || cluster.has_fault(|fault| matches!(fault, Fault::ClockJump { .. }))
    {
        return;
    }

    // A token's apparent age includes the skew between two members' wall clocks, each of which may
    // run at half to twice the true rate.
    let wall_times =
        (0..cluster.slot_count()).map(|member| cluster.clock(member).wall().as_nanos() as Nanos);
    let skew = wall_times.clone().max().unwrap_or(0) - wall_times.min().unwrap_or(0);
    let ttl = options.number("auth-token-ttl", 300) * SECOND;
    // An unused token must have expired after 2.2 TTLs: two for the slowest clock, plus a margin.
    context.token_idle_max = Some(ttl * 22 / 10 + 2 * skew);

    // The member must accept the token if it is too young to have expired.
    // The fastest clock expires a token after half its TTL, so 40% leaves a margin.
    let is_young =
        view.loaded_at < context.logged_in_at && now - context.logged_in_at + skew < ttl * 4 / 10;
    context.knows_token = view.up && is_young;
}
