//! Demands a cause for each call that fails in a way that the model does not predict, or is slow.

use crate::api::calls::{Request, Response};
use crate::api::check::predicts;
use crate::api::history::{Call, Context, GAVE_UP, History, Stream};
use crate::api::refusals::{NOT_SENT, has_no_effect, is_error};
use crate::causes::conditions::{Condition, Conditions, Leadership};
use crate::checker::raft::has;
use crate::checker::{Guarantee, Violation};
use crate::coverage::Coverage;
use crate::options::Options;
use crate::time::{MILLISECOND, Nanos, SECOND};
use detcd_proto::Error;
use std::ops::Range;

/// So many calls at once do not slow each other down noticeably.
const CONCURRENT_CALLS: usize = 8;
/// A member sends so many backups at once.
const BACKUPS_MAX: usize = 4;
/// With fewer puts, their median says little.
const TIMED_PUTS_MIN: usize = 10;

struct Judge<'a> {
    options: &'a Options,
    history: &'a History,
    conditions: &'a Conditions,
}

pub(crate) fn check(
    options: &Options,
    history: &History,
    conditions: &Conditions,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let judge = Judge { options, history, conditions };
    for call in &history.calls {
        judge.call(call, coverage)?;
    }

    for Stream { context, error, .. } in &history.streams {
        if let Some(text) = error
            && conditions.is_calm(context.member, context.time())
        {
            let text =
                format!("nothing explains the end of a watch stream: {text}, with {context:?}");
            return Err(Violation::new(Guarantee::CalmSucceeds, context.returned, text));
        }
    }
    judge.typical_put(coverage)
}

impl Judge<'_> {
    fn call(&self, call: &Call, coverage: &mut Coverage) -> Result<(), Violation> {
        let Context { member, is_balanced, .. } = call.context;
        let time = call.context.time();
        let calm_time = self.conditions.calm_time(member, time.clone());

        if self.conditions.during(time.clone()).any(|condition| may_be_lost(call, condition)) {
            if calm_time > self.conditions.timing.request_timeout && !may_wait(&call.request) {
                return Err(call.breaks(Guarantee::CallsReturn, "it does not even time out"));
            }
            coverage.judge(Guarantee::CallsReturn);
            return Ok(());
        }

        let is_disturbed = self.conditions.during(time).any(|condition| condition.is_degraded);
        let guarantee = if is_balanced && is_disturbed {
            Guarantee::Balancing
        } else {
            Guarantee::CalmSucceeds
        };
        if call.error().is_some_and(|text| !self.explains(call, text)) {
            return Err(call.breaks(guarantee, "nothing explains its failure"));
        }

        // The member's clock may be a tenth slow.
        let latest = call.context.deadline.map(|it| it * 10 / 9 + self.conditions.timing.response);
        if latest.is_some_and(|latest| calm_time > latest) && may_wait(&call.request) {
            return Err(call.breaks(Guarantee::CallsReturn, "its member ignores its deadline"));
        }

        let is_slow = calm_time > self.conditions.timing.response && !may_wait(&call.request);
        if is_slow && calm_time > self.time_limit(call) {
            let why = format!("nothing explains {} ms of its time", calm_time / MILLISECOND);
            return Err(call.breaks(guarantee, &why));
        }
        coverage.judge(guarantee);
        Ok(())
    }

    /// Whether an error is right, although neither the member nor a quorum is disturbed.
    fn explains(&self, call: &Call, text: &str) -> bool {
        // The time that a client has waited in vain is judged like that of a response.
        if text == GAVE_UP || predicts(call, &self.history.limits) {
            return true;
        }
        if is_error(text, Error::TooManyRequests) && self.is_overloaded(call) {
            return true;
        }

        self.conditions.during(call.context.time()).any(|condition| match condition.leadership {
            Leadership::Steady => condition.has_old_build && is_error(text, Error::NotCapable),
            Leadership::Handover => {
                is_error(text, Error::LeaderChanged)
                    || is_error(text, Error::NotLeader)
                    || is_error(text, Error::NoLeader) && call.context.requires_leader
            }
            Leadership::Failover | Leadership::Outage => true,
        })
    }

    /// Whether clients have sent about as many requests as the plan lets a member hold. One that
    /// got no response keeps its place until it times out.
    fn is_overloaded(&self, call: &Call) -> bool {
        let time = call.context.time();
        let held = self.history.calls.iter().filter(|other| {
            let Range { start, mut end } = other.context.time();
            if !other.is_decided() && !other.error().is_some_and(has_no_effect) {
                end = end.saturating_add(self.conditions.timing.request_timeout);
            }
            start <= time.end && time.start <= end
        });

        if call.request == Request::Stream("Snapshot") {
            return held.filter(|other| other.request == call.request).count() > BACKUPS_MAX;
        }

        let limits = ["max_waiting_reads", "max_apply_lag"].iter();
        let limits = limits.filter_map(|name| self.options.limits.get(*name));
        let limit = limits.fold(self.options.pending_max, |least, it| least.min(*it as usize));
        held.count() + CONCURRENT_CALLS >= limit
    }

    /// The calls that were open when this one reached its member, beyond the usual few.
    fn queued_before(&self, call: &Call) -> u64 {
        let called = call.context.called;
        let arrived = called + self.conditions.timing.write;
        let times = self.history.calls.iter().map(|other| other.context.time());
        let open = times.filter(|time| time.start <= arrived && called <= time.end);
        open.count().saturating_sub(CONCURRENT_CALLS) as u64
    }

    fn time_limit(&self, call: &Call) -> Nanos {
        let timing = &self.conditions.timing;
        let work = match call.request {
            // It waits until the disk has freed the space, perhaps behind another reclaim.
            Request::Defragment(_) => SECOND + 2 * self.options.disks.freeing_ms * MILLISECOND,
            Request::Compact(compact) if compact.physical => SECOND,
            // The response to a wrong password is held back.
            Request::Authenticate(_) if call.response().is_none() => SECOND * 10 / 9,
            _ => 0,
        };
        timing.response + work + self.queued_before(call) * timing.write
    }

    /// Most puts take only their messages and syncs. They do not wait for a heartbeat, for example.
    fn typical_put(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        let mut times = Vec::new();
        for call in &self.history.calls {
            let time = call.context.time();
            if matches!(call.response(), Some(Response::Put(_)))
                && self.conditions.is_calm(call.context.member, time.clone())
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
            let text =
                format!("half of the puts take {median} ns, and their messages and syncs {limit}");
            return Err(Violation::new(Guarantee::PromptWrites, None, text));
        }
        coverage.judge(Guarantee::PromptWrites);
        Ok(())
    }
}

/// Whether a condition excuses any outcome of a call.
fn may_be_lost(call: &Call, condition: &Condition) -> bool {
    // etcd's client never balances this call: it is about one member, which may stop meanwhile.
    let is_balanced = call.context.is_balanced && !matches!(call.request, Request::Defragment(_));
    let is_sent_by_balancer = is_balanced && call.error() != Some(NOT_SENT);
    let excused = if is_sent_by_balancer { condition.unreliable } else { condition.disturbed };
    condition.leadership == Leadership::Outage
        || has(excused, call.context.member)
        || call.request.is_of_members() && condition.is_degraded
}

/// Whether a call takes as long as clients make it take. `api/locks.rs` judges those in a queue.
fn may_wait(request: &Request) -> bool {
    matches!(request, Request::Lock(_) | Request::Campaign(_) | Request::Stream(_))
}

#[cfg(test)]
mod tests;
