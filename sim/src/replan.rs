//! Makes a plan with the same faults as a recorded outage, so that the outage can be repeated.
//!
//! The plan's cluster has the recorded timing and about the recorded load. Each recorded fault
//! becomes a fault of the same member, at the same distance in time from the others. The leader
//! before the first fault also leads in the plan, by a transfer. Elections are partly random. So
//! several seeds are tried, and the one is taken whose longest time without a leader is closest to
//! the recorded one.

use crate::clients::{Weights, Workload};
use crate::fault::{Action, Fault, Shape, Target};
use crate::options::{Mode, Options};
use crate::plan::Plan;
use detcd_env::flight::line::{Summary, What};
use detcd_timeline::recording::{Kind, ObservedFault, Recording, Roster, WallMicros};
use detcd_timeline::{Micros, Timeline};

/// Faults that are further than this from the longest time without a leader belong to another
/// incident.
const AROUND: WallMicros = 60_000_000;
/// The number of seeds that are tried.
const SEEDS: u64 = 24;

/// A plan, and how well it repeats the recorded outage.
pub(crate) struct Replan {
    pub(crate) plan: Plan,
    /// The longest time without a leader: recorded, and in the plan's run.
    pub(crate) recorded: Micros,
    pub(crate) replayed: Micros,
    /// The time in the recording at which the plan begins.
    pub(crate) from: WallMicros,
}

/// Makes the plan. `start` is the recorded timeline's moment 0; `run` carries a plan out.
pub(crate) fn replan(
    recordings: &[Recording],
    roster: &Roster,
    troubles: &[ObservedFault],
    (start, timeline): (WallMicros, &Timeline),
    run: &dyn Fn(&Plan) -> Result<Timeline, String>,
) -> Result<Replan, String> {
    let gap = timeline.longest_gap();
    let near = |trouble: &&ObservedFault| match gap {
        Some((from, to)) => {
            trouble.from < start + to + AROUND && start + from < trouble.to + AROUND
        }
        None => true,
    };
    let chosen: Vec<ObservedFault> = troubles.iter().filter(near).copied().collect();
    let first = chosen.first().ok_or("nothing went wrong in these recordings")?;
    let mut plan = base_plan(recordings, roster);
    let election = plan.options.election_ms * 1_000;
    let lead = 4 * election + 2_000_000;
    let from = first.from.saturating_sub(lead);
    let leader = leader_before(timeline, first.from.saturating_sub(start));
    if let Some(leader) = leader {
        let fault = Fault::TransferLeader { to: Target::Member(leader) };
        plan.actions.push(Action::at((lead - election) / 1_000, fault));
    }
    plan.actions.extend(chosen.iter().map(|trouble| action(trouble, from)));
    let last = chosen.iter().map(|trouble| trouble.to).max().unwrap_or(first.to);
    plan.duration_ms = (last - from + 6 * election + 1_000_000) / 1_000;
    plan.workload.operations = load(recordings, from, last).clamp(50, 3_000);
    let recorded = gap.map_or(0, |(from, to)| to - from);
    let mut best: Option<Replan> = None;
    for seed in 1..=SEEDS {
        let plan = Plan { seed, ..plan.clone() };
        let replayed = run(&plan)?.longest_gap().map_or(0, |(from, to)| to - from);
        let is_closer =
            |best: &Replan| replayed.abs_diff(recorded) < best.replayed.abs_diff(recorded);
        if best.as_ref().is_none_or(is_closer) {
            best = Some(Replan { plan, recorded, replayed, from });
        }
    }
    best.ok_or_else(|| "no seed was tried".to_string())
}

/// The last leader before a time of the timeline.
fn leader_before(timeline: &Timeline, at: Micros) -> Option<usize> {
    timeline.leaderships.iter().rev().find(|r| r.from < at && r.member.is_some())?.member
}

fn action(trouble: &ObservedFault, from: WallMicros) -> Action {
    let target = Target::Member(trouble.member);
    let for_ms = (trouble.to - trouble.from) / 1_000;
    let fault = match trouble.kind {
        Kind::Down => Fault::Kill { target, down_ms: for_ms },
        Kind::Paused => Fault::Pause { target, for_ms },
        Kind::Stalled => Fault::FsyncStall { target, for_ms },
        Kind::CutFrom(peer) => Fault::CutLinks {
            shape: Shape::Directed,
            links: vec![(trouble.member, peer), (peer, trouble.member)],
            for_ms,
        },
        Kind::Jumped(by_ms) => Fault::WallJump { target, by_ms },
    };
    Action::at((trouble.from - from) / 1_000, fault)
}

/// The cluster as it was recorded, without faults.
fn base_plan(recordings: &[Recording], roster: &Roster) -> Plan {
    let writer = recordings.first().map(|r| r.writer.clone()).unwrap_or_default();
    let members = writer.members.max(roster.names.len()).max(1);
    let round_trips = summaries(recordings).flat_map(|(_, s)| s.round_trips.values());
    let means: Vec<u64> = round_trips.filter(|r| r.count > 0).map(|r| r.mean_us).collect();
    let one_way = (median(means, 1_000) / 2).clamp(50, 200_000);
    let syncs = summaries(recordings).filter(|(_, s)| s.syncs > 0).map(|(_, s)| s.sync_mean_us);
    let sync = median(syncs.collect(), 2_000).clamp(50, 100_000);
    let mut options = Options::shipped(members);
    options.heartbeat_ms = writer.heartbeat_ms.max(1);
    options.election_ms = writer.election_ms.max(5);
    options.latency_us = (one_way / 2, one_way * 2);
    options.fsync_us = (sync / 2, sync * 2);
    options.clock_rates = vec![1000; members];
    Plan {
        seed: 0,
        mode: Mode::Safety,
        duration_ms: 0,
        checks: Vec::new(),
        options,
        workload: Workload {
            clients: 4,
            operations: 0,
            keys: 20,
            timeout_ms: 5_000 + 2 * writer.election_ms,
            weights: Weights {
                put: 6,
                get: 4,
                range: 1,
                delete: 1,
                transaction: 2,
                compact: 0,
                any: 0,
            },
            ..Workload::default()
        },
        actions: Vec::new(),
        second_phase: None,
        mutant: None,
        shows: Vec::new(),
        disaster: None,
        switches: false,
        beyond_raft: false,
    }
}

fn summaries(recordings: &[Recording]) -> impl Iterator<Item = (WallMicros, &Summary)> {
    let lines = recordings.iter().flat_map(|r| &r.incarnations).flat_map(|life| &life.lines);
    lines.filter_map(|said| match &said.what {
        What::Summary(summary) => Some((said.at, summary)),
        _ => None,
    })
}

/// How many requests the members proposed between two moments.
fn load(recordings: &[Recording], from: WallMicros, to: WallMicros) -> u64 {
    let within = summaries(recordings).filter(|(at, _)| (from..to).contains(at));
    within.map(|(_, summary)| summary.proposals).sum()
}

fn median(mut values: Vec<u64>, otherwise: u64) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or(otherwise)
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_env::flight::line::Writer;
    use detcd_env::recorder::{Event, RoleName};
    use detcd_timeline::fold;
    use detcd_timeline::record::{Loss, Record, TimedEvent, What};
    use std::collections::BTreeMap;

    const SECOND: WallMicros = 1_000_000;
    /// The time at which the recordings begin.
    const START: WallMicros = 1_700_000_000 * SECOND;

    /// m1 leads and dies at 10 s; m0 leads from 17 s on.
    fn timeline() -> Timeline {
        let leads = |term, leader| {
            What::Reported(Event::RoleChanged { role: RoleName::Leader, term, leader })
        };
        let events = [(1, 1, leads(2, 8)), (10, 1, What::Ended(Loss::Gone)), (17, 0, leads(3, 7))];
        let happening =
            |(at, member, what)| TimedEvent { at: at * SECOND * 1_000, member: Some(member), what };
        fold(&Record {
            names: vec!["m0".into(), "m1".into(), "m2".into()],
            ids: BTreeMap::from([(7, 0), (8, 1), (9, 2)]),
            events: events.into_iter().map(happening).collect(),
            end: 30 * SECOND * 1_000,
            ..Record::default()
        })
    }

    #[test]
    fn the_plan_has_the_same_faults_at_the_same_distances() {
        let writer = |name: &str| Writer {
            format: 1,
            name: name.into(),
            members: 3,
            heartbeat_ms: 100,
            election_ms: 1_000,
        };
        let recordings = ["m0", "m1", "m2"]
            .map(|name| Recording { writer: writer(name), ..Recording::default() });
        let roster = Roster::of(&recordings);
        let down = |member, from| ObservedFault {
            member,
            kind: Kind::Down,
            from: START + from * SECOND,
            to: START + 16 * SECOND,
        };
        let timeline = timeline();
        let run = |_: &Plan| Ok(timeline.clone());
        let troubles = [down(2, 9), down(1, 10)];
        let made =
            replan(&recordings, &roster, &troubles, (START, &timeline), &run).expect("a plan");
        assert_eq!((made.recorded, made.replayed), (7_000_000, 7_000_000));
        let plan = made.plan;
        assert_eq!((plan.options.members, plan.options.election_ms), (3, 1_000));
        let Some(first) = plan.actions.first() else { panic!("no actions") };
        assert_eq!(first.fault, Fault::TransferLeader { to: Target::Member(1) });
        let kills: Vec<_> = plan.actions[1..].iter().map(|a| (a.at_ms, a.fault.clone())).collect();
        let kill = |member, down_ms| Fault::Kill { target: Target::Member(member), down_ms };
        assert_eq!(kills, [(6_000, kill(2, 7_000)), (7_000, kill(1, 6_000))]);
        assert!(plan.actions.iter().all(|action| action.at_ms < plan.duration_ms));
        assert_eq!(Plan::from_toml(&plan.to_toml()), Ok(plan));
    }
}
