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
use anyhow::Context;
use detcd_env::flight::line::{Summary, What};
use detcd_timeline::recording::{Kind, ObservedFault, Recording, Roster, WallMicros};
use detcd_timeline::{Micros, Timeline};

/// Faults that are further than this from the longest time without a leader belong to another
/// incident.
const INCIDENT_MARGIN: WallMicros = 60_000_000;
/// The number of seeds that are tried.
const SEEDS: u64 = 24;

/// A plan, and how well it repeats the recorded outage.
pub struct Replan {
    pub plan: Plan,
    /// The longest time without a leader in the recordings.
    pub recorded: Micros,
    /// The longest time without a leader in the plan's run.
    pub replayed: Micros,
    /// The time in the recording at which the plan begins.
    pub from: WallMicros,
}

/// Makes the plan that best repeats the recorded outage. `start` is the wall time at which
/// `timeline` begins, and `run` simulates a plan.
///
/// # Errors
/// If no fault was recorded near the outage, or `run` fails.
pub fn replan(
    recordings: &[Recording],
    roster: &Roster,
    faults: &[ObservedFault],
    (start, timeline): (WallMicros, &Timeline),
    run: &dyn Fn(&Plan) -> anyhow::Result<Timeline>,
) -> anyhow::Result<Replan> {
    let mut chosen = faults.to_vec();
    if let Some((gap_from, gap_to)) = timeline.longest_gap() {
        chosen.retain(|fault| {
            fault.from < start + gap_to + INCIDENT_MARGIN
                && start + gap_from < fault.to + INCIDENT_MARGIN
        });
    }
    let first = chosen.first().context("nothing went wrong in these recordings")?;

    // The plan begins early enough to elect a leader, and to hand over to the recorded one.
    let mut plan = base_plan(recordings, roster);
    let election_us = plan.options.election_ms * 1_000;
    let warm_up_us = 4 * election_us + 2_000_000;
    let from = first.from.saturating_sub(warm_up_us);
    let leader = leader_before(timeline, first.from.saturating_sub(start));
    if let Some(leader) = leader {
        let fault = Fault::TransferLeader { to: Target::Member(leader) };
        plan.actions.push(Action::at((warm_up_us - election_us) / 1_000, fault));
    }

    // After the last fault, the cluster gets time for several elections.
    plan.actions.extend(chosen.iter().map(|observed| action(observed, from)));
    let last = chosen.iter().map(|observed| observed.to).max().unwrap_or(first.to);
    plan.duration_ms = (last - from + 6 * election_us + 1_000_000) / 1_000;
    plan.workload.operations = proposals_between(recordings, from, last).clamp(50, 3_000);

    let recorded = longest_leaderless(timeline);
    let mut best: Option<Replan> = None;
    for seed in 1..=SEEDS {
        let plan = Plan { seed, ..plan.clone() };
        let replayed = longest_leaderless(&run(&plan)?);
        let distance = replayed.abs_diff(recorded);
        if best.as_ref().is_none_or(|best| distance < best.replayed.abs_diff(recorded)) {
            best = Some(Replan { plan, recorded, replayed, from });
        }
    }
    best.context("no seed was tried")
}

fn longest_leaderless(timeline: &Timeline) -> Micros {
    timeline.longest_gap().map_or(0, |(from, to)| to - from)
}

/// The last leader before a time of the timeline.
fn leader_before(timeline: &Timeline, at: Micros) -> Option<usize> {
    let earlier = timeline.leaderships.iter().filter(|leadership| leadership.from < at);
    earlier.rev().find_map(|leadership| leadership.member)
}

/// The action that repeats a recorded fault, in a plan that begins at the wall time `from`.
fn action(observed: &ObservedFault, from: WallMicros) -> Action {
    let target = Target::Member(observed.member);
    let for_ms = (observed.to - observed.from) / 1_000;
    let fault = match observed.kind {
        Kind::Down => Fault::Kill { target, down_ms: for_ms },
        Kind::Paused => Fault::Pause { target, for_ms },
        Kind::Stalled => Fault::FsyncStall { target, for_ms },
        Kind::CutFrom(peer) => Fault::CutLinks {
            shape: Shape::Directed,
            links: vec![(observed.member, peer), (peer, observed.member)],
            for_ms,
        },
        Kind::Jumped(by_ms) => Fault::WallJump { target, by_ms },
    };
    Action::at((observed.from - from) / 1_000, fault)
}

/// The cluster as it was recorded, without faults.
fn base_plan(recordings: &[Recording], roster: &Roster) -> Plan {
    let writer = recordings.first().map(|recording| recording.writer.clone()).unwrap_or_default();
    let members = writer.members.max(roster.names.len()).max(1);
    let one_way_us = (typical_round_trip_us(recordings) / 2).clamp(50, 200_000);
    let sync_us = typical_sync_us(recordings).clamp(50, 100_000);

    let mut options = Options::shipped(members);
    options.heartbeat_ms = writer.heartbeat_ms.max(1);
    options.election_ms = writer.election_ms.max(5);
    options.latency_us = (one_way_us / 2, one_way_us * 2);
    options.fsync_us = (sync_us / 2, sync_us * 2);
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
        fuzzes_store: false,
    }
}

/// The median of the recorded round trips between members, or 1 ms if there are none.
fn typical_round_trip_us(recordings: &[Recording]) -> u64 {
    let peers = summaries(recordings).flat_map(|(_, summary)| summary.round_trips.values());
    let means = peers.filter(|trips| trips.count > 0).map(|trips| trips.mean_us);
    median(means.collect(), 1_000)
}

/// The median of the recorded sync times, or 2 ms if there are none.
fn typical_sync_us(recordings: &[Recording]) -> u64 {
    let with_syncs = summaries(recordings).filter(|(_, summary)| summary.syncs > 0);
    let means = with_syncs.map(|(_, summary)| summary.sync_mean_us);
    median(means.collect(), 2_000)
}

/// The periodic summaries of all members, each with its time.
fn summaries(recordings: &[Recording]) -> impl Iterator<Item = (WallMicros, &Summary)> {
    let lines = recordings
        .iter()
        .flat_map(|recording| &recording.incarnations)
        .flat_map(|incarnation| &incarnation.lines);
    lines.filter_map(|line| match &line.what {
        What::Summary(summary) => Some((line.at, summary)),
        _ => None,
    })
}

/// How many requests the members proposed between two moments.
fn proposals_between(recordings: &[Recording], from: WallMicros, to: WallMicros) -> u64 {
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
        let faults = [down(2, 9), down(1, 10)];
        let made = replan(&recordings, &roster, &faults, (START, &timeline), &run).expect("a plan");
        assert_eq!((made.recorded, made.replayed), (7_000_000, 7_000_000));
        let plan = made.plan;
        assert_eq!((plan.options.members, plan.options.election_ms), (3, 1_000));
        let Some(first) = plan.actions.first() else { panic!("no actions") };
        assert_eq!(first.fault, Fault::TransferLeader { to: Target::Member(1) });
        let kills: Vec<_> = plan.actions[1..].iter().map(|a| (a.at_ms, a.fault.clone())).collect();
        let kill = |member, down_ms| Fault::Kill { target: Target::Member(member), down_ms };
        assert_eq!(kills, [(6_000, kill(2, 7_000)), (7_000, kill(1, 6_000))]);
        assert!(plan.actions.iter().all(|action| action.at_ms < plan.duration_ms));
        assert_eq!(Plan::from_toml(&plan.to_toml()).expect("a valid plan"), plan);
    }
}
