//! Checks that an injected fault explains each slow call, and each error that the model does not
//! predict.

use crate::api::check::{encoded_bytes, is_predicted_by_model};
use crate::causes::conditions::{Condition, Conditions, Leadership};
use crate::coverage::Coverage;
use crate::guarantee::{DETAILS, Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::rejections::{NOT_SENT, has_no_effect, is_error};
use crate::history::{CLIENT_TIMED_OUT, Call, Context, History, Stream};
use crate::member_set::has;
use crate::model::{is_local, only_reads};
use crate::scope::ClientKind;
use detcd_proto::Error;
use sim_machine::time::{MILLISECOND, Nanos, SECOND};
use sim_plan::options::Options;
use sim_plan::settings;
use std::ops::Range;

/// Up to this many concurrent calls do not slow each other down noticeably.
const CONCURRENT_CALLS: usize = 8;
/// Minimum number of puts for the median latency check.
const TIMED_PUTS_MIN: usize = 10;
/// Minimum size charged for a write in the member's queue.
const WRITE_BYTES_MIN: usize = 1 << 10;

/// Whether a guarantee applies to the calls of a kind of client.
type Applies<'a> = dyn Fn(Guarantee, ClientKind) -> bool + 'a;

/// Compares the errors and latencies of calls with the faults that were active during them.
struct Checker<'a> {
    options: &'a Options,
    history: &'a History,
    conditions: &'a Conditions,
    applies: &'a Applies<'a>,
}

/// Checks that no call or watch stream failed, and no call was slow, without an injected fault that
/// explains it. Also checks the median latency of puts.
///
/// # Errors
/// Returns a violation for the first unexplained failure or delay.
pub(crate) fn check(
    options: &Options,
    history: &History,
    conditions: &Conditions,
    applies: &Applies<'_>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let checker = Checker { options, history, conditions, applies };
    for call in &history.calls {
        checker.check_call(call, coverage)?;
    }

    for Stream { context, error, .. } in &history.streams {
        if let Some(text) = error
            && conditions.is_fault_free(context.member, context.time())
        {
            let text = format!("watch stream ended unexpectedly: {text}{DETAILS}{context:?}");
            return Err(Violation::new(
                Guarantee::SteadyStateAvailability,
                context.returned_at,
                text,
            ));
        }
    }
    checker.check_median_put_latency(coverage)
}

impl Checker<'_> {
    /// Checks that any failure or delay of a request is explained by concurrent faults.
    fn check_call(&self, call: &Call, coverage: &mut Coverage) -> Result<(), Violation> {
        let Context { member, is_balanced, .. } = call.context;
        let time = call.context.time();
        // The part of the call's duration in which no fault affected its member.
        let fault_free_time = self.conditions.fault_free_time(member, time.clone());

        // If a fault may have dropped the request, the call only needs to time out after the fault
        // ends.
        if self.conditions.during(time.clone()).any(|condition| may_be_lost(call, condition)) {
            if fault_free_time > self.conditions.timing.request_timeout && !may_wait(&call.request)
            {
                return Err(call.violation(
                    Guarantee::RequestsTerminate,
                    "the request neither completed nor timed out",
                ));
            }
            coverage.mark_exercised(Guarantee::RequestsTerminate);
            return Ok(());
        }

        let is_degraded = self.conditions.during(time).any(|condition| condition.is_degraded);
        let guarantee = if is_balanced && is_degraded {
            Guarantee::LoadBalancing
        } else {
            Guarantee::SteadyStateAvailability
        };
        if !(self.applies)(guarantee, call.context.kind) {
            return Ok(());
        }
        if call.error().is_some_and(|text| !self.explains(call, text)) {
            return Err(call.violation(guarantee, "no fault explains the failure"));
        }

        // The member's clock may run 10% slow.
        let latest = call
            .context
            .deadline
            .map(|deadline| deadline * 10 / 9 + self.conditions.timing.response);
        if latest.is_some_and(|latest| fault_free_time > latest) && may_wait(&call.request) {
            return Err(call.violation(
                Guarantee::RequestsTerminate,
                "the member ignored the request deadline",
            ));
        }

        let waited = self.conditions.serving_time(member, call.context.time());
        // The cheap comparison comes first, because `time_limit` scans the whole history.
        let is_slow = waited > self.conditions.timing.response && !may_wait(&call.request);
        if is_slow && waited > self.time_limit(call) {
            let reason = format!("{} ms of latency is unexplained", waited / MILLISECOND);
            return Err(call.violation(guarantee, &reason));
        }
        coverage.mark_exercised(guarantee);
        Ok(())
    }

    /// Whether an error is acceptable although no fault affects the called member or a quorum.
    fn explains(&self, call: &Call, text: &str) -> bool {
        // If the client timed out, check only the duration.
        if text == CLIENT_TIMED_OUT
            || is_predicted_by_model(call, &self.history.limits_of(&call.context))
        {
            return true;
        }

        // A burst of requests may queue for longer than a lowered timeout, so the same applies once
        // that timeout has passed. The member's clock may run 10% fast.
        let time = call.context.time();
        let timeout = settings::request_timeout_ms(self.options) * MILLISECOND * 9 / 10;
        if self.options.thresholds.short_timeouts
            && is_error(text, Error::Timeout)
            && time.end - time.start >= timeout
        {
            return true;
        }

        // A Lock or Campaign request that has written its key must not claim to have had no effect.
        let is_rejected = is_error(text, Error::TooManyRequests)
            || (call.request.is_lock_or_election() && is_error(text, Error::Timeout));
        if is_rejected && self.is_overloaded(call) {
            return true;
        }

        // Only the leader transfers leadership, and another transfer may just have replaced it.
        if matches!(call.request, Request::MoveLeader(_))
            && is_error(text, Error::NotLeader)
            && !self.has_led_throughout(&call.context)
        {
            return true;
        }

        // Any error is acceptable during a failover or an outage. Otherwise the only one left is
        // "not capable", while a member may run an old build.
        self.conditions.during(call.context.time()).any(|condition| match condition.leadership {
            Leadership::Steady | Leadership::Transfer => {
                condition.has_old_build && is_error(text, Error::NotCapable)
            }
            Leadership::Failover | Leadership::Outage => true,
        })
    }

    /// Whether the called member was the leader from the start of a call to its end.
    fn has_led_throughout(&self, context: &Context) -> bool {
        let last_election =
            self.history.elections.iter().rfind(|(at, _)| *at <= context.time().end);
        context.had_leader && last_election.is_some_and(|(_, winner)| *winner == context.member)
    }

    /// The calls that overlap `call`, including `call` itself. A request with an unknown outcome
    /// counts as in flight until the server-side timeout.
    fn in_flight_with(&self, call: &Call) -> impl Iterator<Item = &Call> {
        let time = call.context.time();
        self.history.calls.iter().filter(move |other| {
            let Range { start, mut end } = other.context.time();
            if has_unknown_outcome(other) {
                end = end.saturating_add(self.conditions.timing.request_timeout);
            }
            start <= time.end && time.start <= end
        })
    }

    /// Whether the member's write queue has no room for this request because of earlier writes that
    /// a fault may have lost. Those stay queued until they time out.
    fn waits_behind_lost_writes(&self, call: &Call) -> bool {
        if is_read(&call.request) {
            return false;
        }

        let mut lost_bytes = 0;
        let mut largest_bytes = 0;
        for other in self.in_flight_with(call) {
            if other.context.member != call.context.member || is_read(&other.request) {
                continue;
            }

            let bytes = encoded_bytes(&other.request).max(WRITE_BYTES_MIN);
            let mut conditions = self.conditions.during(other.context.time());
            if has_unknown_outcome(other) && conditions.any(|it| may_be_lost(other, it)) {
                lost_bytes += bytes;
            } else {
                // A large write at the head of the queue also holds up the small ones behind it.
                largest_bytes = largest_bytes.max(bytes);
            }
        }

        // Client writes may use half of the pending request slots. Lowered thresholds may leave
        // room for only one write.
        let mut capacity = self.options.pending_max * WRITE_BYTES_MIN / 2;
        if self.options.thresholds.may_throttle {
            capacity = WRITE_BYTES_MIN;
        }
        lost_bytes > 0 && lost_bytes + largest_bytes > capacity
    }

    /// Whether enough requests were in flight during a call to reach a member's limits.
    fn is_overloaded(&self, call: &Call) -> bool {
        let mut lowest_limit = self.options.pending_max;
        for name in ["max_waiting_reads", "max_apply_lag"] {
            if let Some(limit) = self.options.limits.get(name) {
                lowest_limit = lowest_limit.min(*limit as usize);
            }
        }
        self.in_flight_with(call).count() >= lowest_limit
    }

    /// Estimates how many calls this one had to queue behind: those in flight when it reached its
    /// member, minus the `CONCURRENT_CALLS` that cause no noticeable delay.
    fn queued_before(&self, call: &Call) -> u64 {
        let called_at = call.context.called_at;
        let arrived = called_at + self.conditions.timing.write;
        let times = self.history.calls.iter().map(|other| other.context.time());
        let open = times.filter(|time| time.start <= arrived && called_at <= time.end);
        open.count().saturating_sub(CONCURRENT_CALLS) as u64
    }

    /// How long a call may take without any fault.
    fn time_limit(&self, call: &Call) -> Nanos {
        let timing = &self.conditions.timing;
        let work = match call.request {
            // Defragment waits for the disk to free the space, and may queue behind another
            // reclaim.
            Request::Defragment(_) => {
                SECOND + 2 * self.options.disks.reclaim_delay_ms * MILLISECOND
            }
            Request::Compact(compact) if compact.physical => SECOND / 2,
            // The server delays the response to a wrong password. Its clock may run 10% slow.
            Request::Authenticate(_) if call.response().is_none() => SECOND * 10 / 9,
            _ => 0,
        };
        let blocked = if self.waits_behind_lost_writes(call) { timing.request_timeout } else { 0 };
        timing.response + work + blocked + self.queued_before(call) * timing.write
    }

    /// Checks that the median put without faults or load takes only the time of its messages and
    /// syncs. This catches a write path that waits for a heartbeat, for example.
    fn check_median_put_latency(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        let mut times = Vec::new();
        for call in &self.history.calls {
            let time = call.context.time();
            if matches!(call.response(), Some(Response::Put(_)))
                && (self.applies)(Guarantee::TimelyWrites, call.context.kind)
                && self.conditions.is_fault_free(call.context.member, time.clone())
                && self.queued_before(call) == 0
            {
                times.push(time.end - time.start);
            }
        }
        if times.len() < TIMED_PUTS_MIN {
            return Ok(());
        }

        times.sort_unstable();
        let median = times[times.len() / 2];
        let limit = self.conditions.timing.write;
        if median > limit {
            let text = format!(
                "median put latency is {median} ns, but messages and fsyncs explain only \
                     {limit}"
            );
            return Err(Violation::new(Guarantee::TimelyWrites, None, text));
        }
        coverage.mark_exercised(Guarantee::TimelyWrites);
        Ok(())
    }
}

/// Whether the faults that `condition` describes allow a call to fail, or to get no response.
fn may_be_lost(call: &Call, condition: &Condition) -> bool {
    // A load balancer avoids members that are not ready, so fewer members may fail its calls.
    let is_sent_by_balancer = call.context.is_balanced && call.error() != Some(NOT_SENT);
    let members_that_may_fail =
        if is_sent_by_balancer { condition.unreliable } else { condition.disturbed };

    // Before a new operation is first used, every member must confirm that it supports the
    // operation.
    let needs_all_members = call.request.is_membership_change()
        || (condition.has_old_build
            && call.error().is_some_and(|it| is_error(it, Error::NotCapable)));

    condition.leadership == Leadership::Outage
        || has(members_that_may_fail, call.context.member)
        || (needs_all_members && condition.is_degraded)
}

/// Whether a call may block for as long as clients want, such as Lock behind another holder.
/// `api/locks.rs` checks the waits for locks and elections.
fn may_wait(request: &Request) -> bool {
    matches!(
        request,
        Request::Lock(_) | Request::Campaign(_) | Request::Observe(_) | Request::Stream(_)
    )
}

/// Whether a request is served without an entry in the log.
fn is_read(request: &Request) -> bool {
    match request {
        Request::Range(_) | Request::RangeStream(_) | Request::LeaseTimeToLive(_) => true,
        Request::Txn(txn) => only_reads(txn),
        other => is_local(other),
    }
}

/// Whether the client cannot tell if its request took effect, as after a timeout.
fn has_unknown_outcome(call: &Call) -> bool {
    !call.has_definite_outcome() && !call.error().is_some_and(has_no_effect)
}

#[cfg(test)]
mod tests;
