//! Liveness: once the faults are over, the healed members elect, write, read and agree.

use super::leadership::{self, LeaderExit, LeaderIsolation, RollingStop};
use super::{Guarantee, Violation};
use crate::time::Nanos;

/// The progress of the healed members (the core) between the end of the faults and that of the run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Healing {
    pub(crate) healed_at: Nanos,
    /// The time limit for each step.
    pub(crate) limit: Nanos,
    /// A member that had not caught up although nothing was written.
    pub(crate) behind: Option<usize>,
    /// When all members of the core named the same leader.
    pub(crate) leader_at: Option<Nanos>,
    pub(crate) core: Vec<CoreMember>,
    /// A member that leads although it can't receive any messages.
    pub(crate) isolated_leader: Option<usize>,
    /// How long a write took in the cluster at rest.
    pub(crate) timed: Option<TimedWrite>,
    /// Why leadership did not go where it was sent after healing.
    pub(crate) handover: Option<String>,
    /// The members that found the leader gone when its process ended after healing.
    pub(crate) departure: Vec<LeaderExit>,
    /// How leadership went on when members were stopped one after the other.
    pub(crate) rolling_stop: Option<RollingStop>,
    /// How the others replaced a leader that was cut off.
    pub(crate) silence: Option<LeaderIsolation>,
}

/// The shortest time of some writes through a follower, in the cluster at rest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimedWrite {
    pub(crate) member: usize,
    pub(crate) took: Nanos,
    /// The longest time that its messages and syncs may take.
    pub(crate) limit: Nanos,
}

/// What one member of the healed core did.
#[derive(Clone, Debug, Default)]
pub(crate) struct CoreMember {
    pub(crate) member: usize,
    pub(crate) wrote_at: Option<Nanos>,
    pub(crate) read_at: Option<Nanos>,
    /// Applied index, revision and state hash, once nothing is in flight.
    pub(crate) state: Option<(u64, i64, u64)>,
    /// The response to HashKV at that time: the hash, and the first and the last revision that it
    /// covers.
    pub(crate) hash_kv: Option<(u32, i64, i64)>,
    /// The last failure of its write or read, for the reader of a verdict.
    pub(crate) last_failure: String,
}

/// Checks the time after the faults.
pub(crate) fn check(healing: &Healing) -> Result<(), Violation> {
    let late = |what: String| {
        let limit = healing.limit / 1_000_000;
        let text = format!("{what} within {limit} ms from this time on");
        Err(Violation::new(Guarantee::Liveness, Some(healing.healed_at), text))
    };
    let in_time =
        |at: Option<Nanos>, since: Nanos| at.is_some_and(|at| at <= since + healing.limit);
    if !in_time(healing.leader_at, healing.healed_at) {
        return late("the healed members did not agree on a leader".into());
    }
    if let Some(member) = healing.behind {
        return late(format!("member {member} did not catch up, while nobody wrote,"));
    }
    let led = healing.leader_at.unwrap_or(healing.healed_at);
    for member in &healing.core {
        let name = member.member;
        let why = &member.last_failure;
        if !in_time(member.wrote_at, led) {
            return late(format!("member {name} accepted no write (last failure: {why})"));
        }
        if !in_time(member.read_at, led) {
            return late(format!("member {name} answered no linearizable read (last: {why})"));
        }
    }
    if let Some(member) = healing.isolated_leader {
        let limit = healing.limit / 1_000_000;
        let text = format!("member {member} hears from nobody, and leads after {limit} ms");
        return Err(Violation::new(Guarantee::StableLeadership, Some(healing.healed_at), text));
    }
    if let Some(failure) = &healing.handover {
        let text = format!("all is healed, and {failure}");
        return Err(Violation::new(Guarantee::StableLeadership, Some(healing.healed_at), text));
    }
    healing.timed.iter().try_for_each(is_prompt)?;
    healing.departure.iter().try_for_each(leadership::reacts)?;
    healing.rolling_stop.iter().try_for_each(leadership::succeeds)?;
    healing.silence.iter().try_for_each(leadership::replaces)?;
    agree(&healing.core)
}

/// Checks that the caller of a write learned of the commit at once.
fn is_prompt(write: &TimedWrite) -> Result<(), Violation> {
    let TimedWrite { member, took, limit } = write;
    if took <= limit {
        return Ok(());
    }
    let (took, limit) = (took / 1_000, limit / 1_000);
    let text = format!(
        "at rest, the fastest write through member {member} took {took} us; its messages and \
         syncs need {limit} us at the most"
    );
    Err(Violation::new(Guarantee::PromptWrites, None, text))
}

fn agree(core: &[CoreMember]) -> Result<(), Violation> {
    let Some(first) = core.first() else { return Ok(()) };
    for member in core {
        if member.state.is_none() || member.state != first.state {
            let text = format!(
                "at rest, member {} is at (index, revision, state) {:x?}, member {} at {:x?}",
                first.member, first.state, member.member, member.state
            );
            return Err(Violation::new(Guarantee::ReplicasAgree, None, text));
        }
        // One of the members may have compacted in between.
        let range = |hash: (u32, i64, i64)| (hash.1, hash.2);
        let same_range = member.hash_kv.map(range) == first.hash_kv.map(range);
        if member.hash_kv.is_none() || (same_range && member.hash_kv != first.hash_kv) {
            let text = format!(
                "in equal states HashKV is {:?} on member {}, and {:?} on member {}",
                first.hash_kv, first.member, member.hash_kv, member.member
            );
            return Err(Violation::new(Guarantee::ReplicasAgree, None, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Healing {
        let member = |member| CoreMember {
            member,
            wrote_at: Some(1_500),
            read_at: Some(1_600),
            state: Some((9, 4, 77)),
            hash_kv: Some((5, -1, 4)),
            last_failure: String::new(),
        };
        Healing {
            healed_at: 1_000,
            limit: 1_000,
            behind: None,
            leader_at: Some(1_200),
            core: vec![member(0), member(1), member(2)],
            isolated_leader: None,
            timed: Some(TimedWrite { member: 1, took: 30, limit: 30 }),
            handover: None,
            departure: Vec::new(),
            rolling_stop: None,
            silence: None,
        }
    }

    #[test]
    fn a_healed_core_passes_and_each_failing_is_seen() {
        check(&good()).expect("all in time");
        let fails = |guarantee, change: &dyn Fn(&mut Healing)| {
            let mut healing = good();
            change(&mut healing);
            assert_eq!(check(&healing).expect_err("a failing").guarantee, guarantee);
        };
        fails(Guarantee::Liveness, &|h| h.leader_at = None);
        fails(Guarantee::Liveness, &|h| h.leader_at = Some(2_001));
        fails(Guarantee::Liveness, &|h| h.behind = Some(2));
        fails(Guarantee::Liveness, &|h| h.core[1].wrote_at = None);
        fails(Guarantee::Liveness, &|h| h.core[2].read_at = Some(9_999));
        fails(Guarantee::ReplicasAgree, &|h| h.core[2].state = Some((9, 4, 78)));
        fails(Guarantee::ReplicasAgree, &|h| h.core[0].state = None);
        fails(Guarantee::ReplicasAgree, &|h| h.core[1].hash_kv = Some((6, -1, 4)));
        fails(Guarantee::ReplicasAgree, &|h| h.core[1].hash_kv = None);
        fails(Guarantee::StableLeadership, &|h| h.isolated_leader = Some(4));
        fails(Guarantee::StableLeadership, &|h| h.handover = Some("nobody moved".into()));
        let slow = TimedWrite { member: 1, took: 31, limit: 30 };
        fails(Guarantee::PromptWrites, &|h| h.timed = Some(slow));
        let found = LeaderExit { member: 1, leader: 0, at: 9, limit: 10, left: None };
        fails(Guarantee::StableLeadership, &|h| h.departure = vec![found]);
        let late = RollingStop { leader: 0, gone: 1, at: 9, took: 11, limit: 10 };
        fails(Guarantee::StableLeadership, &|h| h.rolling_stop = Some(late));
        let late = LeaderIsolation { leader: 0, at: 9, took: 11, limit: 10, timed_out: None };
        fails(Guarantee::StableLeadership, &|h| h.silence = Some(late));
        let lost = LeaderIsolation { took: 9, timed_out: Some(1), ..late };
        fails(Guarantee::PromptWrites, &|h| h.silence = Some(lost));
    }
}
