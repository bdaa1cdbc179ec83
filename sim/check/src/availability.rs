//! Checks a run in `availability` mode against its plan's requirements.
//!
//! This checker is independent of the injected faults and their tolerances.

use crate::coverage::Coverage;
use crate::guarantee::{Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::rejections::has_no_effect;
use crate::history::{Call, History, Stream};
use detcd_proto::raftpb::request::Op;
use sim_machine::time::{MILLISECOND, Nanos, SECOND};
use sim_plan::Plan;
use sim_plan::availability::{Bounds, Degradation, Period, requirements};
use std::ops::Range;

/// The ID of a lease that clients keep renewing although it does not exist.
pub const MISSING_LEASE: i64 = 404;
/// The ID of a lease that is granted just before the condition begins, and never renewed.
pub const ABANDONED_LEASE: i64 = 410;

/// Checks the leaders, calls, leases and watches of a run. Returns the positions in
/// `history.calls` of the calls that had to succeed; none if the plan has no persistent
/// degradation.
///
/// # Errors
/// Returns a violation if the run misses an availability requirement.
pub fn check(
    plan: &Plan,
    history: &History,
    coverage: &mut Coverage,
) -> Result<Vec<usize>, Violation> {
    let Some(condition) = &plan.condition else { return Ok(Vec::new()) };
    let periods = requirements(condition, &plan.options).expect("plan should have been validated");
    let bounds = Bounds::of(condition, &plan.options);
    let call_time = bounds.call_ms * MILLISECOND;
    let transfer_time = bounds.transfer_ms * MILLISECOND;

    let mut required_calls = Vec::new();
    let mut changes_max = 0;
    for (number, period) in periods.iter().enumerate() {
        let end_ms = periods.get(number + 1).map_or(plan.duration_ms, |next| next.begin_ms);
        let end = end_ms * MILLISECOND;
        let checker = Checker { condition, period, history, call_time, transfer_time, end };

        // A leader change triggered by one event may finish after the next.
        changes_max += period.changes_max;
        checker.check_changes(changes_max)?;
        checker.check_forwarded_writes()?;

        for leader_period in checker.leader_periods()? {
            required_calls.extend(checker.check_calls(&leader_period)?);
            checker.check_expiry(&leader_period)?;
            for stream in &history.streams {
                checker.check_stream(&leader_period, stream)?;
            }
        }
    }

    for call in &history.calls {
        let is_change = matches!(call.request, Request::MemberAdd(_) | Request::MemberRemove(_));
        if is_change && call.response().is_none() {
            let reason = "the membership change should have succeeded";
            return Err(call.violation(Guarantee::DegradedAvailability, reason));
        }
    }

    coverage.mark_exercised(Guarantee::DegradedAvailability);
    Ok(required_calls)
}

/// Checks one period of a run.
struct Checker<'a> {
    condition: &'a Degradation,
    period: &'a Period,
    history: &'a History,
    /// How long a call may take.
    call_time: Nanos,
    transfer_time: Nanos,
    end: Nanos,
}

/// A period with a stable leader and no change in progress.
struct LeaderPeriod {
    leader: usize,
    time: Range<Nanos>,
}

impl Checker<'_> {
    /// The new leaders within `time`, each with the time of its election.
    fn elections(&self, time: Range<Nanos>) -> impl Iterator<Item = &(Nanos, usize)> {
        self.history.elections.iter().filter(move |(at, _)| time.contains(at))
    }

    /// Checks how often the leader has changed since the condition began.
    fn check_changes(&self, changes_max: u64) -> Result<(), Violation> {
        let mut elections = self.elections(self.condition.begin_ms * MILLISECOND..self.end);
        // `nth` counts from 0, so this is the first election beyond the limit.
        let Some((at, member)) = elections.nth(changes_max as usize) else { return Ok(()) };

        let text =
            format!("m{member} was elected, exceeding the limit of {changes_max} leader changes");
        Err(Violation::new(Guarantee::DegradedAvailability, Some(*at), text))
    }

    /// Checks the puts that must succeed even before the cluster has settled.
    fn check_forwarded_writes(&self) -> Result<(), Violation> {
        let time = self.period.begin_ms * MILLISECOND..self.end.saturating_sub(self.call_time);
        for call in &self.history.calls {
            let must_succeed = matches!(call.request, Request::Put(_))
                && self.period.is_viable
                && time.contains(&call.context.called_at)
                && self.condition.never_loses_writes_of(call.context.member);
            if must_succeed && call.response().is_none() {
                return Err(
                    call.violation(Guarantee::DegradedAvailability, "the forwarded write was lost")
                );
            }
        }
        Ok(())
    }

    /// Returns the leaders after the cluster should have settled, checking that each is acceptable.
    /// There are two if the first performs its permitted transfer late.
    fn leader_periods(&self) -> Result<Vec<LeaderPeriod>, Violation> {
        let settled = self.period.settled_ms * MILLISECOND;
        if settled >= self.end {
            return Ok(Vec::new());
        }

        let first = self.acceptable_leader(settled)?;
        if !self.period.allows_transfer {
            if let Some((at, member)) = self.elections(settled..self.end).next() {
                let text =
                    format!("m{member} was elected, but m{first} should have remained leader");
                return Err(Violation::new(Guarantee::DegradedAvailability, Some(*at), text));
            }
        } else if let Some((at, _)) = self.elections(settled..self.end + self.call_time).next() {
            // Exclude the transfer before the election, and one call's duration after it.
            let mut leader_periods =
                vec![LeaderPeriod { leader: first, time: settled..at - self.transfer_time }];
            if *at < self.end {
                let leader = self.acceptable_leader(self.end)?;
                leader_periods.push(LeaderPeriod { leader, time: at + self.call_time..self.end });
            }
            return Ok(leader_periods);
        }
        Ok(vec![LeaderPeriod { leader: first, time: settled..self.end }])
    }

    /// Returns the last leader elected before `at`, checking that it is an acceptable leader for
    /// this period.
    fn acceptable_leader(&self, at: Nanos) -> Result<usize, Violation> {
        let leaders = &self.period.leaders;
        match self.elections(0..at).last() {
            Some((_, member)) if leaders.contains(member) => Ok(*member),
            Some(_) | None => {
                let text = format!("none of the members {leaders:?} became leader in time");
                Err(Violation::new(Guarantee::DegradedAvailability, Some(at), text))
            }
        }
    }

    /// Whether the entire time limit of a request sent at `called_at` falls within the period.
    fn is_within(&self, leader_period: &LeaderPeriod, called_at: Nanos) -> bool {
        leader_period.time.start <= called_at && called_at + self.call_time < leader_period.time.end
    }

    /// Whether requests to `member` must succeed in this period while `leader` leads.
    fn must_serve(&self, leader: usize, member: usize) -> bool {
        self.period.is_viable
            && self.period.working.contains(&member)
            && self.condition.are_connected(leader, member)
    }

    /// Whether an acceptable leader was partitioned from `member` for longer than a transfer takes.
    /// Leases renewed on that member cannot survive this.
    fn has_waited_for_late_transfer(&self, member: usize) -> bool {
        let begin = self.period.begin_ms * MILLISECOND;
        self.history.elections.array_windows().any(|[(from, leader), (until, _)]| {
            let has_stayed = until.saturating_sub(begin.max(*from)) > self.transfer_time;
            let may_stay = self.period.leaders.contains(leader);
            has_stayed && may_stay && !self.condition.are_connected(*leader, member)
        })
    }

    /// Checks requests to members connected to the leader. Returns the indexes of those required to
    /// succeed.
    fn check_calls(&self, leader_period: &LeaderPeriod) -> Result<Vec<usize>, Violation> {
        let leader = leader_period.leader;
        let mut required_calls = Vec::new();
        for (position, call) in self.history.calls.iter().enumerate() {
            let member = call.context.member;
            let is_checked = self.is_within(leader_period, call.context.called_at);
            if !is_checked || !self.condition.are_connected(leader, member) {
                continue;
            }

            let must_renew = matches!(call.request, Request::LeaseKeepAlive(_))
                && self.period.is_viable
                && self.period.running.contains(&member);
            if self.must_serve(leader, member) || must_renew {
                self.check_success(call)?;
                required_calls.push(position);
            } else if !self.period.is_viable && call.error().is_some_and(has_no_effect) {
                let reason = "rejected although no healthier member exists";
                return Err(call.violation(Guarantee::DegradedAvailability, reason));
            }
        }
        Ok(required_calls)
    }

    /// Checks that a call succeeded in time, and that a renewal did not find its lease expired.
    fn check_success(&self, call: &Call) -> Result<(), Violation> {
        let time = call.context.time();
        let could_renew = !self.has_waited_for_late_transfer(call.context.member);

        let reason = match call.response() {
            None => "the request should have succeeded".to_string(),
            Some(Response::LeaseKeepAlive(renewal))
                if renewal.ttl <= 0 && renewal.id != MISSING_LEASE && could_renew =>
            {
                "the lease should not have expired".to_string()
            }
            Some(_) if time.end - time.start > self.call_time => {
                format!("latency exceeded {} ms", self.call_time / MILLISECOND)
            }
            Some(_) => return Ok(()),
        };
        Err(call.violation(Guarantee::DegradedAvailability, &reason))
    }

    /// Checks that the abandoned lease expires under a stable leader, however slow its disk is.
    fn check_expiry(&self, leader_period: &LeaderPeriod) -> Result<(), Violation> {
        for call in &self.history.calls {
            let Some(Response::LeaseGrant(grant)) = call.response() else { continue };
            if grant.id != ABANDONED_LEASE || !self.period.is_viable {
                continue;
            }

            // A new leader restarts the TTL once it has applied its first entry, and extends it by
            // an election timeout. It then commits the expiry, perhaps after another one.
            let ttl = grant.ttl.unsigned_abs() * SECOND * 10 / 9;
            let due =
                leader_period.time.start.max(call.context.time().end) + ttl + 3 * self.call_time;
            let has_expired = self.history.entries.values().any(|entry| {
                let op = entry.request.as_ref().and_then(|request| request.op.as_ref());
                entry.at <= due
                    && matches!(op, Some(Op::LeaseExpire(it)) if it.ids.contains(&grant.id))
            });
            if due < leader_period.time.end && !has_expired {
                return Err(call.violation(
                    Guarantee::DegradedAvailability,
                    "the lease did not expire in time",
                ));
            }
        }
        Ok(())
    }

    /// Checks that a watch on all keys stays open and delivers each put's event in time, if its
    /// member is required to be available.
    fn check_stream(&self, leader_period: &LeaderPeriod, stream: &Stream) -> Result<(), Violation> {
        let member = stream.context.member;
        let open = stream.context.time();
        if !self.must_serve(leader_period.leader, member) {
            return Ok(());
        }

        // The time in which the stream must not end with an error.
        let mut kept = leader_period.time.clone();
        if self.period.keeps_streams {
            kept.start = self.period.begin_ms * MILLISECOND;
        }
        if let Some(error) = &stream.error
            && kept.contains(&open.end)
        {
            let text = format!("a watch stream on m{member} ended: {error}");
            return Err(Violation::new(Guarantee::DegradedAvailability, Some(open.end), text));
        }

        // The first response says that the watcher is created.
        let created = stream.responses.first().map_or(open.start + self.call_time, |(at, _)| *at);
        for call in &self.history.calls {
            let Some(put @ Response::Put(_)) = call.response() else { continue };
            let time = call.context.time();
            let due = time.end + self.call_time;

            let is_watched = created < time.start && due < open.end.min(leader_period.time.end);
            let is_required = is_watched && self.is_within(leader_period, time.start);
            if is_required && revision_seen(stream, due) < put.revision() {
                let reason = format!("the event did not reach the watcher on m{member} in time");
                return Err(call.violation(Guarantee::DegradedAvailability, &reason));
            }
        }
        Ok(())
    }
}

/// The revision of the last event that a stream delivered by time `at`, or 0 if there is none.
fn revision_seen(stream: &Stream, at: Nanos) -> i64 {
    let count = stream.responses.partition_point(|(arrived, _)| *arrived <= at);
    let mut responses = stream.responses[..count].iter().rev();
    let last_event = responses.find_map(|(_, response)| response.events.last());
    last_event.and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision)
}

#[cfg(test)]
mod tests;
