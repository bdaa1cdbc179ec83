//! What is excused at each moment of a run.

use crate::causes::Timing;
use crate::checker::raft::{MemberSet, each, has};
use crate::time::Nanos;
use std::ops::Range;

/// How far the cluster as a whole is disturbed. Each value excuses what those before it do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leadership {
    /// The leader and a quorum are undisturbed, so it stays the leader.
    #[default]
    Steady,
    /// The leader hands over. Calls may wait for that, and reads may be told of the change.
    Handover,
    /// The leader is gone, and all others are well. Calls may be refused. Those that are not
    /// must go on with the next leader.
    Failover,
    /// Any call may fail, or be lost.
    Outage,
}

/// What is excused at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) leadership: Leadership,
    /// Members whose calls may fail.
    pub(crate) disturbed: MemberSet,
    /// Those of them that may also fail the calls of a client that balances.
    pub(crate) unreliable: MemberSet,
    /// Members that may repair themselves.
    pub(crate) damaged: MemberSet,
    /// Members that may refuse writes for lack of space.
    pub(crate) full: MemberSet,
    /// Some voter, or some link between two, is disturbed.
    pub(crate) is_degraded: bool,
    /// Newer operations may be refused, and a write is not sent again to the next leader.
    pub(crate) has_old_build: bool,
}

impl Condition {
    /// Whether nothing excuses a failure of this member.
    pub(crate) fn is_calm(&self, member: usize) -> bool {
        self.leadership == Leadership::Steady && !has(self.disturbed, member)
    }
}

/// The conditions of a whole run. All ranges of time are cut off at its end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) timing: Timing,
    /// Each condition with the time in which it held, in order and without gaps.
    pub(super) periods: Vec<(Range<Nanos>, Condition)>,
}

impl Conditions {
    /// The conditions that held at some moment of a time, each with its part of that time.
    fn parts(&self, time: Range<Nanos>) -> impl Iterator<Item = (Range<Nanos>, &Condition)> {
        let Range { start, end } = time;
        let first = self.periods.partition_point(|(period, _)| period.end < start);
        let periods = self.periods[first..].iter();
        periods.take_while(move |(period, _)| period.start.max(start) <= end).map(
            move |(period, condition)| (period.start.max(start)..period.end.min(end), condition),
        )
    }

    /// A line for each condition, for the end of a trace.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.periods.iter().filter(|(period, _)| !period.is_empty()).map(|(period, condition)| {
            let from = crate::trace::clock(period.start);
            let calm = Vec::from_iter(each(!condition.disturbed));
            format!("{from} condition: {:?}, undisturbed members {calm:?}\n", condition.leadership)
        })
    }

    pub(crate) fn during(&self, time: Range<Nanos>) -> impl Iterator<Item = &Condition> {
        self.parts(time).map(|(_, condition)| condition)
    }

    pub(crate) fn is_calm(&self, member: usize, time: Range<Nanos>) -> bool {
        self.during(time).all(|condition| condition.is_calm(member))
    }

    /// For how much of a time a member was calm.
    pub(crate) fn calm_time(&self, member: usize, time: Range<Nanos>) -> Nanos {
        let calm = self.parts(time).filter(|(_, condition)| condition.is_calm(member));
        calm.map(|(part, _)| part.end - part.start).sum()
    }

    /// The first moment from a time on at which a member is calm; `Nanos::MAX` if there is none.
    pub(crate) fn next_calm(&self, member: usize, from: Nanos) -> Nanos {
        let calm = self.parts(from..Nanos::MAX).find(|(_, condition)| condition.is_calm(member));
        calm.map_or(Nanos::MAX, |(part, _)| part.start)
    }

    /// The longest part of a time in which the leadership was steady.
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
