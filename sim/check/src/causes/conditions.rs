//! Which failures the injected faults make acceptable at each moment of a run.

use crate::causes::Timing;
use crate::member_set::{MemberSet, each, has};
use sim_machine::time::Nanos;
use std::ops::Range;

/// The state of the cluster's leadership, from best to worst. Each variant also allows the failures
/// that the earlier ones allow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leadership {
    /// The leader and a quorum are undisturbed, so it stays the leader.
    #[default]
    Steady,
    /// The leader is transferring leadership. Calls may wait, but not fail.
    Transfer,
    /// The leader is gone, and the other voters are healthy. Calls may be rejected, but accepted
    /// ones must complete under the next leader.
    Failover,
    /// Any call may fail, or be lost.
    Outage,
}

/// The failures that are acceptable at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Condition {
    pub leadership: Leadership,
    /// Members whose calls may fail.
    pub disturbed: MemberSet,
    /// The disturbed members that may fail even the calls of a load-balancing client.
    pub(crate) unreliable: MemberSet,
    /// Members that may repair themselves.
    pub damaged: MemberSet,
    /// Members that may reject writes for lack of space.
    pub full: MemberSet,
    /// Whether a fault affects any voter, or any link between two voters.
    pub(crate) is_degraded: bool,
    /// Some member may run an old build. Newer operations may then be rejected.
    pub has_old_build: bool,
    /// A lost leader has been replaced. Calls may still be rejected for a while, but must not wait.
    pub(crate) has_successor: bool,
}

impl Condition {
    /// Whether calls to this member must succeed: no fault affects it, the leader or a quorum.
    pub fn is_fault_free(&self, member: usize) -> bool {
        self.leadership == Leadership::Steady && !has(self.disturbed, member)
    }
}

/// The conditions of a whole run. Time ranges are clamped to its end.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    pub timing: Timing,
    /// Each condition with the time in which it held, in order and without gaps.
    pub(super) periods: Vec<(Range<Nanos>, Condition)>,
}

impl Conditions {
    /// For a run that records no causes. It has no periods, not even a fault-free one.
    pub(crate) fn unknown(timing: Timing) -> Conditions {
        Conditions { timing, periods: Vec::new() }
    }

    /// The periods that overlap `time`, clipped to it, each with its condition.
    fn parts(&self, time: Range<Nanos>) -> impl Iterator<Item = (Range<Nanos>, &Condition)> {
        let Range { start, end } = time;
        let first = self.periods.partition_point(|(period, _)| period.end < start);
        let overlapping = self.periods[first..]
            .iter()
            .take_while(move |(period, _)| period.start.max(start) <= end);

        overlapping.map(move |(period, condition)| {
            let clipped = period.start.max(start)..period.end.min(end);
            (clipped, condition)
        })
    }

    /// A line for each condition, for the end of a trace.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        self.periods.iter().filter(|(period, _)| !period.is_empty()).map(|(period, condition)| {
            let from = crate::trace::Timestamp(period.start);
            let fault_free = Vec::from_iter(each(!condition.disturbed));
            format!(
                "{from} condition: {:?}, undisturbed members {fault_free:?}\n",
                condition.leadership
            )
        })
    }

    /// The conditions that held at some moment of `time`, including both of its ends.
    pub fn during(&self, time: Range<Nanos>) -> impl Iterator<Item = &Condition> {
        self.parts(time).map(|(_, condition)| condition)
    }

    /// Whether no fault affected a member at any moment of `time`.
    pub fn is_fault_free(&self, member: usize, time: Range<Nanos>) -> bool {
        self.during(time).all(|condition| condition.is_fault_free(member))
    }

    /// The total duration within `time` for which no fault affected a member.
    pub(crate) fn fault_free_time(&self, member: usize, time: Range<Nanos>) -> Nanos {
        let fault_free = self.parts(time).filter(|(_, condition)| condition.is_fault_free(member));
        fault_free.map(|(part, _)| part.end - part.start).sum()
    }

    /// Like `fault_free_time`, but also counts the rest of a failover once its successor is
    /// elected.
    pub(crate) fn serving_time(&self, member: usize, time: Range<Nanos>) -> Nanos {
        let serving = self.parts(time).filter(|(_, condition)| {
            condition.is_fault_free(member)
                || (condition.has_successor && !has(condition.disturbed, member))
        });
        serving.map(|(part, _)| part.end - part.start).sum()
    }

    /// The first moment at or after `from` at which no fault affects a member, or `Nanos::MAX`.
    pub(crate) fn next_fault_free(&self, member: usize, from: Nanos) -> Nanos {
        let fault_free =
            self.parts(from..Nanos::MAX).find(|(_, condition)| condition.is_fault_free(member));
        fault_free.map_or(Nanos::MAX, |(part, _)| part.start)
    }

    /// The length of the longest unbroken stretch of `time` with steady leadership.
    pub(crate) fn longest_steady(&self, time: Range<Nanos>) -> Nanos {
        let mut longest = 0;
        let mut length = 0;
        for (part, condition) in self.parts(time) {
            if condition.leadership == Leadership::Steady {
                length += part.end - part.start;
                longest = longest.max(length);
            } else {
                length = 0;
            }
        }
        longest
    }
}
