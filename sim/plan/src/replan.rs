//! Builds a plan that reproduces the faults of a recorded outage.
//!
//! The plan uses the recorded timing and approximate load. Each fault keeps its member and relative
//! time, and a leadership transfer installs the recorded leader before the first fault. Because
//! elections are randomized, several seeds are tried, and the one whose total downtime best matches
//! the recording is kept.

use crate::fault::{Action, Direction, Fault, Shape, Target};
use crate::options::Options;
use crate::plan::{DURATION_MS_MAX, Plan};
use anyhow::Context;
use detcd_env::flight::line::{LineKind, Summary};
use detcd_timeline::diagnosis::{Cause, CauseKind, Diagnosis};
use detcd_timeline::record::StallReason;
use detcd_timeline::recording::{Observations, Recording, WallMicros};
use detcd_timeline::{Micros, Outage, Timeline, format_duration};
use std::ops::Range;

/// Faults that are further than this from the longest outage belong to another incident.
const INCIDENT_MARGIN: WallMicros = 60_000_000;
/// Maximum number of seeds to try.
pub const SEEDS: u64 = 24;
/// The number of seeds after which the search may conclude that the seed makes no difference.
const SEEDS_MIN: u64 = 4;

/// The two members at the ends of a link.
type Link = (usize, usize);

/// A plan, and how well it repeats the recorded outage.
pub struct Replan {
    pub plan: Plan,
    /// The real names of the plan's m0, m1 and so on: the voters at the time of the outage.
    pub names: Vec<String>,
    /// The outages in the part of the recordings that the plan covers.
    pub recorded: Downtime,
    /// The outages in the plan's run.
    pub replayed: Downtime,
    /// The time in the recording at which the plan begins.
    pub from: WallMicros,
    /// Where the replay differs from the outage, or rests on a guess.
    pub warnings: Vec<String>,
}

/// The durations of a series of outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Downtime {
    pub longest: Micros,
    pub total: Micros,
}

impl Downtime {
    pub fn of<'a>(outages: impl IntoIterator<Item = &'a Outage>) -> Downtime {
        let mut downtime = Downtime::default();
        for Outage { from, to, .. } in outages {
            downtime.longest = downtime.longest.max(to - from);
            downtime.total += to - from;
        }
        downtime
    }
}

/// Makes the plan that best repeats the recorded outage. `timeline` is that of the observations,
/// and `run` simulates a plan. Recordings do not include the clients' timeout, so without
/// `timeout_ms` the clients wait as long as the server does.
///
/// # Errors
/// If no fault was recorded near the outage, or `run` fails.
pub fn replan(
    observations: &Observations,
    diagnosis: &Diagnosis,
    timeline: &Timeline,
    timeout_ms: Option<u64>,
    run: &dyn Fn(&Plan) -> anyhow::Result<Timeline>,
) -> anyhow::Result<Replan> {
    let Replan { mut plan, names, recorded, from, mut warnings, .. } =
        draft(observations, diagnosis, timeline, timeout_ms)?;

    let warm_up_us = warm_up_us(&plan);
    let replayed = choose_seed(&mut plan, warm_up_us, recorded.total, run)?;
    if diagnosis.causes.iter().any(|cause| as_isolation(diagnosis, cause).is_some()) {
        warnings.push(
            "the recorded members reached no majority, and the replay guesses that only they were \
             isolated; the recorded downtime is theirs, so add the other members' recordings"
                .into(),
        );
    } else if replayed.total.abs_diff(recorded.total) > tolerance(&plan, recorded.total) {
        warnings.push(format!(
            "the replay is inaccurate: its downtime is {}, but the recorded downtime was {}",
            format_duration(replayed.total),
            format_duration(recorded.total)
        ));
        if timeout_ms.is_none() {
            warnings.push(timeout_advice(&plan));
        }
    }
    Ok(Replan { plan, names, recorded, replayed, from, warnings })
}

/// Like [`replan`], but runs nothing, so the seed is arbitrary and `replayed` is zero.
///
/// # Errors
/// If no fault was recorded near the outage.
pub fn draft(
    observations: &Observations,
    diagnosis: &Diagnosis,
    timeline: &Timeline,
    timeout_ms: Option<u64>,
) -> anyhow::Result<Replan> {
    let start = diagnosis.start;
    let recordings = &observations.recordings;
    let outage = outage(diagnosis, timeline);

    // A membership change is recorded up to a second late, so the list at the start may be stale.
    let voters = diagnosis.member_list.voters_at(observations, outage.start.midpoint(outage.end));
    let names: Vec<_> =
        voters.iter().map(|voter| diagnosis.member_list.names[*voter].clone()).collect();
    let has_list = !observations.members().is_empty();
    let members = if has_list { voters.len() } else { diagnosis.cluster_size(observations) };

    let (chosen, mut warnings) = choose_causes(diagnosis, &outage, &voters);
    let first = chosen.first().context("these recordings show no fault to replay")?;
    if observations.has_membership_change() {
        warnings.push(format!(
            "the membership changes in these recordings; the replay has the voters at the time of \
             the outage: {}",
            names.join(", ")
        ));
    }

    // The plan begins early enough to elect a leader and transfer leadership to the recorded one.
    let mut plan = base_plan(recordings, members, timeout_ms);
    let election_us = plan.options.election_ms * 1_000;
    let warm_up_us = warm_up_us(&plan);
    let from = first.from.saturating_sub(warm_up_us);
    let leader = match leader_before(timeline, first.from.saturating_sub(start)) {
        Some(recorded) => voters.binary_search(&recorded).ok(),
        // The first fault deposed no leader, so it must not depose the simulated one. This happens
        // when the members of a new cluster start at different times.
        None => last_affected_voter(&chosen, voters.len()),
    };
    if let Some(leader) = leader {
        let fault = Fault::TransferLeader { to: Target::Member(leader) };
        plan.actions.push(Action::at((warm_up_us - election_us) / 1_000, fault));
    }

    for cause in &chosen {
        let is_reset = |&(one, other): &Link| {
            let ends = voters.get(one).zip(voters.get(other));
            ends.is_some_and(|ends| was_reset(observations, diagnosis, ends, cause.from))
        };
        let faults = faults(cause, members, is_reset).into_iter();
        plan.actions.extend(faults.map(|fault| Action::at((cause.from - from) / 1_000, fault)));
    }
    if chosen.iter().any(|cause| cause.kind == CauseKind::NoProgress) {
        warnings.push("requests timed out for an unknown reason, which is not replayed".into());
    }

    // After the last fault, the cluster gets time for several elections.
    let last = chosen.iter().map(|cause| cause.to).max().unwrap_or(first.to);
    plan.duration_ms = (last - from + 6 * election_us + 1_000_000) / 1_000;
    plan.workload.operations = proposals_between(recordings, from, last).clamp(50, 3_000);
    if plan.duration_ms > DURATION_MS_MAX {
        plan.duration_ms = DURATION_MS_MAX;
        plan.actions.retain(|action| action.at_ms < DURATION_MS_MAX);
        warnings.push(format!(
            "only the first {} are replayed",
            format_duration(DURATION_MS_MAX * 1_000)
        ));
    }

    plan.validate_numbers().context("these recordings can't be replayed")?;

    let until = last.min(from + plan.duration_ms * 1_000);
    let is_covered = |one: &&Outage| start + one.from <= until && start + one.to > first.from;
    let recorded = Downtime::of(timeline.outages.iter().filter(is_covered));
    Ok(Replan { plan, names, recorded, replayed: Downtime::default(), from, warnings })
}

/// The time before a plan's first recorded fault.
fn warm_up_us(plan: &Plan) -> Micros {
    4 * plan.options.election_ms * 1_000 + 2_000_000
}

/// How much two runs of the same outage may differ in duration, since elections are randomized.
pub fn tolerance(plan: &Plan, outage: Micros) -> Micros {
    (2 * plan.options.election_ms * 1_000).max(outage / 10)
}

fn timeout_advice(plan: &Plan) -> String {
    format!(
        "the replay assumes that clients time out after {}; if yours have a different timeout, \
         specify it, as in `--set timeout_ms=1000`",
        format_duration(plan.workload.timeout_ms * 1_000)
    )
}

/// The time of the longest outage, or else that of the longest fault.
fn outage(diagnosis: &Diagnosis, timeline: &Timeline) -> Range<WallMicros> {
    let Diagnosis { start, causes, .. } = diagnosis;
    let outage = timeline.longest_outage().map(|outage| start + outage.from..start + outage.to);
    let longest = causes.iter().max_by_key(|cause| cause.to - cause.from);
    outage.or(longest.map(|cause| cause.from..cause.to)).unwrap_or_default()
}

/// The faults of `voters` around the outage, with the members numbered as in the plan. Also returns
/// warnings about them.
fn choose_causes(
    diagnosis: &Diagnosis,
    outage: &Range<WallMicros>,
    voters: &[usize],
) -> (Vec<Cause>, Vec<String>) {
    let mut near = replayable_causes(diagnosis);
    let count = near.len();
    near.retain(|cause| {
        cause.from < outage.end + INCIDENT_MARGIN && outage.start < cause.to + INCIDENT_MARGIN
    });

    let mut chosen = Vec::new();
    let mut warnings = Vec::new();
    for cause in &near {
        let Some(renumbered) = among_voters(cause, voters) else { continue };
        if !cause.kind.is_certain() {
            let guess = format!("the replay guesses why {}", cause.title(&diagnosis.member_list));
            if !warnings.contains(&guess) {
                warnings.push(guess);
            }
        }

        // A member may have been down for hours before the outage began.
        let from = cause.from.max(outage.start.saturating_sub(INCIDENT_MARGIN));
        let to = cause.to.min(outage.end + INCIDENT_MARGIN);
        chosen.push(Cause { from, to, ..renumbered });
    }

    if near.len() < count {
        let left_out = count - near.len();
        warnings.push(format!("faults far from this outage were omitted: {left_out}"));
    }
    if chosen.len() < near.len() {
        let left_out = near.len() - chosen.len();
        warnings.push(format!("faults on non-voting members were omitted: {left_out}"));
    }
    (chosen, warnings)
}

/// The causes, sorted by their start. Unreliable links are replaced by their recorded silences and
/// delays, because no recording shows the rate of packet loss.
fn replayable_causes(diagnosis: &Diagnosis) -> Vec<Cause> {
    let mut causes = [&diagnosis.causes[..], &diagnosis.unreliable_parts].concat();
    causes.retain(|cause| cause.kind != CauseKind::UnreliableLinks);
    for cause in &mut causes {
        if let Some(isolation) = as_isolation(diagnosis, cause) {
            *cause = isolation;
        }
    }
    causes.sort_by_key(|cause| cause.from);
    causes
}

/// If a majority without recordings fell silent, the smallest fault that explains it is the
/// isolation of the recorded members. Returns the failed links that then replace `cause`.
fn as_isolation(diagnosis: &Diagnosis, cause: &Cause) -> Option<Cause> {
    let member = cause.members[0];
    let is_unrecorded = diagnosis.member_list.recordings.get(member) == Some(&None);
    if cause.kind != (CauseKind::Unreachable { is_refused: false }) || !is_unrecorded {
        return None;
    }

    let mut stalls = diagnosis.lost_quorums.iter();
    let visible = stalls.find_map(|stall| match &stall.reason {
        StallReason::NoVisibleMajority(visible)
            if stall.period.start < cause.to && cause.from < stall.period.end =>
        {
            Some(visible).filter(|visible| !visible.contains(&member))
        }
        _ => None,
    })?;
    Some(Cause {
        kind: CauseKind::Silence,
        members: visible.iter().copied().chain([member]).collect(),
        links: visible.iter().map(|other| (member.min(*other), member.max(*other))).collect(),
        ..cause.clone()
    })
}

/// The part of a fault that affects `voters`, if any. Its members become positions in that sorted
/// list.
fn among_voters(cause: &Cause, voters: &[usize]) -> Option<Cause> {
    let position = |member: &usize| voters.binary_search(member).ok();
    let members: Vec<_> = cause.members.iter().filter_map(position).collect();
    let links: Vec<_> =
        cause.links.iter().filter_map(|(one, other)| position(one).zip(position(other))).collect();

    let has_lost_all_links = links.is_empty() && !cause.links.is_empty();
    if members.is_empty() || has_lost_all_links {
        return None;
    }
    Some(Cause { members, links, ..cause.clone() })
}

/// Sets the plan's seed to the one whose total downtime is closest to `recorded`, and returns its
/// downtime. The search stops early if the difference is within half an election timeout, or if the
/// seeds vary far too little to close it. Outages during the warm-up do not count.
fn choose_seed(
    plan: &mut Plan,
    warm_up_us: Micros,
    recorded: Micros,
    run: &dyn Fn(&Plan) -> anyhow::Result<Timeline>,
) -> anyhow::Result<Downtime> {
    let mut best = Downtime { longest: 0, total: Micros::MAX };
    let mut lowest = Micros::MAX;
    let mut highest = 0;
    for seed in 1..=SEEDS {
        let outages = run(&Plan { seed, ..plan.clone() })?.outages;
        let replayed = Downtime::of(outages.iter().filter(|outage| outage.to > warm_up_us));
        if replayed.total.abs_diff(recorded) < best.total.abs_diff(recorded) {
            best = replayed;
            plan.seed = seed;
        }
        lowest = lowest.min(replayed.total);
        highest = highest.max(replayed.total);

        let difference = best.total.abs_diff(recorded);
        let is_futile = seed >= SEEDS_MIN && highest - lowest <= difference / 10;
        if is_futile || difference <= plan.options.election_ms * 1_000 / 2 {
            break;
        }
    }
    Ok(best)
}

/// The last leader before a time of the timeline.
fn leader_before(timeline: &Timeline, at: Micros) -> Option<usize> {
    let earlier = timeline.leaderships.iter().filter(|leadership| leadership.from < at);
    earlier.rev().find_map(|leadership| leadership.member)
}

/// The voter that stays free of faults the longest. `causes` must be sorted by their start.
fn last_affected_voter(causes: &[Cause], voter_count: usize) -> Option<usize> {
    (0..voter_count).max_by_key(|voter| {
        let first_fault = causes.iter().find(|cause| cause.members.contains(voter));
        first_fault.map_or(WallMicros::MAX, |cause| cause.from)
    })
}

/// Whether a link that fell silent at `silent_from` lost its connections, and not just its packets.
/// A member records a reset immediately, but waits an election timeout for a silent connection.
///
/// The difference matters once the link is back: a member redials within a tenth of the election
/// timeout, whereas an open connection waits for its next retransmission.
fn was_reset(
    observations: &Observations,
    diagnosis: &Diagnosis,
    (&one, &other): (&usize, &usize),
    silent_from: WallMicros,
) -> bool {
    let member_list = &diagnosis.member_list;
    [(one, other), (other, one)].into_iter().any(|(observer, peer)| {
        let Some(position) = member_list.recordings[observer] else { return false };
        let recording = &observations.recordings[position];

        // A silence begins with the last message, whose time is known only approximately.
        let onset = silent_from.saturating_sub(recording.writer.heartbeat_ms * 1_000)
            ..silent_from + recording.writer.election_ms * 1_000 / 2;
        recording.lines().filter(|line| onset.contains(&line.at)).any(|line| match &line.kind {
            LineKind::PeerLost { peer: id } => member_list.position(id) == Some(peer),
            _ => false,
        })
    })
}

/// The faults that repeat a recorded one in a cluster of this size. There are none if only its
/// effect is known.
fn faults(cause: &Cause, members: usize, is_reset: impl Fn(&Link) -> bool) -> Vec<Fault> {
    let target = Target::Member(cause.members[0]);
    let for_ms = (cause.to - cause.from) / 1_000;
    let fault = match cause.kind {
        CauseKind::Down | CauseKind::Unreachable { is_refused: true } => {
            Fault::Kill { target, down_ms: for_ms }
        }
        CauseKind::Unreachable { is_refused: false } => {
            let member = cause.members[0];
            let others = (0..members).filter(|other| *other != member);
            let links: Vec<Link> = others.map(|other| (member, other)).collect();
            // Peers that were down themselves have recorded nothing.
            if links.iter().any(is_reset) {
                Fault::ResetLinks { links, for_ms }
            } else {
                Fault::Isolate { target, direction: Direction::Both, for_ms }
            }
        }
        CauseKind::Paused => Fault::Pause { target, for_ms },
        CauseKind::DiskStalled | CauseKind::LongSync => Fault::FsyncStall { target, for_ms },
        CauseKind::DiskSlow { sync_us } => {
            let from_ms = sync_us / 1_000;
            Fault::FsyncSlow { target, from_ms, to_ms: from_ms + 1, for_ms }
        }
        CauseKind::DiskFull => Fault::NoSpace { target, slack_bytes: 0, for_ms },
        CauseKind::Partition | CauseKind::Silence | CauseKind::Rejected => {
            let (reset, cut): (Vec<Link>, Vec<Link>) =
                cause.links.iter().copied().partition(is_reset);
            let mut faults = Vec::new();
            if !cut.is_empty() {
                let links = cut.iter().flat_map(|&(one, other)| [(one, other), (other, one)]);
                faults.push(Fault::CutLinks {
                    shape: Shape::Directed,
                    links: links.collect(),
                    for_ms,
                });
            }
            if !reset.is_empty() {
                faults.push(Fault::ResetLinks { links: reset, for_ms });
            }
            return faults;
        }
        CauseKind::SlowLinks { round_trip_us } => {
            let from_ms = round_trip_us / 2 / 1_000;
            Fault::Delay { links: Vec::new(), from_ms, to_ms: from_ms + 1, for_ms }
        }
        CauseKind::ClockJump { by_ms } => Fault::ClockJump { target, by_ms },
        CauseKind::NoProgress | CauseKind::UnreliableLinks => return Vec::new(),
    };
    vec![fault]
}

/// The cluster as it was recorded, without faults.
fn base_plan(recordings: &[Recording], members: usize, timeout_ms: Option<u64>) -> Plan {
    let writer = recordings.first().map(|recording| recording.writer.clone()).unwrap_or_default();
    let one_way_us = (typical_round_trip_us(recordings) / 2).clamp(50, 200_000);
    let sync_us = typical_sync_us(recordings).clamp(50, 100_000);

    let mut options = Options::production(members);
    options.heartbeat_ms = writer.heartbeat_ms.max(1);
    options.election_ms = writer.election_ms.max(5);
    options.latency_us = around(one_way_us);
    options.fsync_us = around(sync_us);

    let mut plan = Plan { options, ..Plan::default() };
    plan.workload.timeout_ms = timeout_ms.unwrap_or(5_000 + 2 * plan.options.election_ms);
    plan
}

/// A range of latencies with this mean.
pub fn around(mean_us: u64) -> (u64, u64) {
    (mean_us / 2, 2 * mean_us - mean_us / 2)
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
    lines.filter_map(|line| match &line.kind {
        LineKind::Summary(summary) => Some((line.at, summary)),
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
    use detcd_env::flight::line::{self, ListedMember, Membership, Writer};
    use detcd_env::recorder::{Event, RoleName};
    use detcd_timeline::build_timeline;
    use detcd_timeline::diagnosis::diagnose;
    use detcd_timeline::record::{CommitStall, EventKind, ExitCause, Record, TimedEvent};
    use detcd_timeline::recording::{Incarnation, TimedLine};
    use std::cell::Cell;
    use std::collections::BTreeMap;

    const SECOND: WallMicros = 1_000_000;
    /// The time at which the recordings begin.
    const START: WallMicros = 1_700_000_000 * SECOND;

    fn timeline() -> Timeline {
        build_timeline(&record())
    }

    /// m1 leads and dies at 10 s; m0 leads from 17 s on.
    fn record() -> Record {
        let leads = |term, leader| {
            EventKind::Reported(Event::RoleChanged { role: RoleName::Leader, term, leader })
        };
        let events = [
            (1, 1, leads(2, 8)),
            (10, 1, EventKind::Exited(ExitCause::Unknown)),
            (17, 0, leads(3, 7)),
        ];
        let happening =
            |(at, member, kind)| TimedEvent { at: at * SECOND * 1_000, member: Some(member), kind };
        Record {
            names: vec!["m0".into(), "m1".into(), "m2".into()],
            ids: BTreeMap::from([(7, 0), (8, 1), (9, 2)]),
            events: events.into_iter().map(happening).collect(),
            end: 30 * SECOND * 1_000,
            ..Record::default()
        }
    }

    /// Builds a replay plan, using `replayed` as the result of every simulated run.
    fn replan_outage(replayed: &Timeline) -> Replan {
        replan_kills(&observations(), None, &|_| Ok(replayed.clone()))
    }

    fn observations() -> Observations {
        let recordings = ["m0", "m1", "m2"].map(|name| {
            let writer = Writer {
                name: name.into(),
                heartbeat_ms: 100,
                election_ms: 1_000,
                ..Writer::default()
            };
            Recording { writer, ..Recording::default() }
        });
        Observations { recordings: recordings.into(), unreached: Vec::new() }
    }

    /// Builds a replay plan for an outage in which m2 is killed at 9 s and m1 at 10 s.
    fn replan_kills(
        observations: &Observations,
        timeout_ms: Option<u64>,
        run: &dyn Fn(&Plan) -> anyhow::Result<Timeline>,
    ) -> Replan {
        let causes = [(2, 9), (1, 10)].map(|(member, from)| Cause {
            kind: CauseKind::Down,
            members: vec![member],
            links: Vec::new(),
            from: START + from * SECOND,
            to: START + 16 * SECOND,
            evidence: String::new(),
        });
        let diagnosis = Diagnosis { causes: causes.into(), start: START, ..diagnose(observations) };
        replan(observations, &diagnosis, &timeline(), timeout_ms, run).expect("a plan")
    }

    /// A list that m1 has recorded. The ID of a member is its number plus 7, and m2 is a learner.
    fn list(members: &[u64]) -> Membership {
        let members = members.iter().map(|member| ListedMember {
            id: format!("{:x}", member + 7),
            name: format!("m{member}"),
            is_learner: *member == 2,
            client_urls: Vec::new(),
        });
        Membership { cluster: "c".into(), member: "8".into(), members: members.collect() }
    }

    #[test]
    fn the_plan_has_only_the_voters_at_the_time_of_the_outage() {
        // The replacement of m0 by m4 is recorded only after the outage has begun.
        let lists = [(0, list(&[0, 1, 2, 3])), (11, list(&[1, 2, 3, 4])), (25, list(&[1, 5]))];
        let lines = lists.map(|(at, list)| TimedLine {
            at: START + at * SECOND,
            kind: line::LineKind::Members(list),
        });
        let recording = Recording {
            writer: Writer { name: "m1".into(), election_ms: 1_000, ..Writer::default() },
            id: 8,
            membership: Some(list(&[1, 5])),
            incarnations: vec![Incarnation { lines: lines.into(), ..Incarnation::default() }],
        };
        let observations = Observations { recordings: vec![recording], unreached: Vec::new() };
        let made = replan_kills(&observations, None, &|_| Ok(timeline()));

        assert_eq!(made.names, ["m1", "m3", "m4"]);
        assert_eq!(made.plan.options.members, 3);
        let faults: Vec<_> = made.plan.actions.into_iter().map(|action| action.fault).collect();
        let transfer = Fault::TransferLeader { to: Target::Member(0) };
        assert_eq!(faults, [transfer, Fault::Kill { target: Target::Member(0), down_ms: 6_000 }]);
        assert!(made.warnings[0].ends_with("non-voting members were omitted: 1"));
        assert!(made.warnings[1].starts_with("the membership changes"));
    }

    #[test]
    fn failed_writes_are_replayed_rather_than_an_earlier_restart_of_the_leader() {
        let cause = |kind, member, seconds: Range<u64>| Cause {
            kind,
            members: vec![member],
            links: Vec::new(),
            from: START + seconds.start * SECOND,
            to: START + seconds.end * SECOND,
            evidence: String::new(),
        };
        let causes = vec![
            cause(CauseKind::Down, 1, 10..17),
            cause(CauseKind::DiskStalled, 1, 100..160),
            cause(CauseKind::DiskStalled, 2, 100..160),
        ];
        let diagnosis = Diagnosis { causes, start: START, ..Diagnosis::default() };

        let stall = CommitStall {
            period: 100 * SECOND..160 * SECOND,
            reason: StallReason::NoQuorum(vec![]),
        };
        let record = Record { commit_stalls: vec![stall], end: 200 * SECOND * 1_000, ..record() };
        let outage = outage(&diagnosis, &build_timeline(&record));
        let (chosen, _) = choose_causes(&diagnosis, &outage, &[0, 1, 2]);

        assert_eq!(chosen, diagnosis.causes[1..]);
    }

    #[test]
    fn members_that_start_late_are_not_replayed_as_a_failed_leader() {
        // m0 runs alone until m1 and m2 start, just before the first election.
        let late_starts = [1, 2].map(|member| Cause {
            kind: CauseKind::Unreachable { is_refused: true },
            members: vec![member],
            links: Vec::new(),
            from: START,
            to: START + SECOND,
            evidence: String::new(),
        });
        let observations = observations();
        let diagnosis =
            Diagnosis { causes: late_starts.into(), start: START, ..diagnose(&observations) };

        let replay = replan(&observations, &diagnosis, &timeline(), None, &|_| Ok(timeline()));

        let first_action = &replay.unwrap().plan.actions[0];
        assert_eq!(first_action.fault, Fault::TransferLeader { to: Target::Member(0) });
    }

    #[test]
    fn a_replay_without_the_outage_comes_with_a_warning() {
        let made = replan_outage(&build_timeline(&Record::default()));
        assert!(made.warnings[0].starts_with("the replay is inaccurate"));
        assert!(made.warnings[1].contains("--set timeout_ms="));
    }

    /// The link between m0 and m1 is silent for two seconds, eight times.
    fn flaps() -> Vec<Cause> {
        let flap = |number: u64| Cause {
            kind: CauseKind::Silence,
            members: vec![0, 1],
            links: vec![(0, 1)],
            from: START + (9 + 3 * number) * SECOND,
            to: START + (11 + 3 * number) * SECOND,
            evidence: String::new(),
        };
        (0..8).map(flap).collect()
    }

    fn replan_links(causes: Vec<Cause>, unreliable_parts: Vec<Cause>) -> Replan {
        let observations = observations();
        let diagnosis =
            Diagnosis { causes, unreliable_parts, start: START, ..diagnose(&observations) };
        replan(&observations, &diagnosis, &timeline(), None, &|_| Ok(timeline())).unwrap()
    }

    #[test]
    fn repeated_fault_causes_one_warning() {
        let warnings = replan_links(flaps(), Vec::new()).warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
    }

    #[test]
    fn unreliable_links_are_replayed_as_their_silences() {
        let first = flaps().remove(0);
        let whole = Cause { kind: CauseKind::UnreliableLinks, to: START + 32 * SECOND, ..first };

        let plan = replan_links(vec![whole], flaps()).plan;

        assert_eq!(plan.actions, replan_links(flaps(), Vec::new()).plan.actions);
    }

    /// The faults that replay `cause`, if m0 recorded the loss of m1 `lost_after` its start.
    fn replayed_faults(cause: Cause, lost_after: Micros) -> Vec<Fault> {
        let mut observations = observations();
        observations.recordings[1].id = 8;
        let kind = line::LineKind::PeerLost { peer: "8".into() };
        let lines = vec![TimedLine { at: cause.from + lost_after, kind }];
        observations.recordings[0].incarnations.push(Incarnation { lines, ..Default::default() });

        let diagnosis = Diagnosis { causes: vec![cause], start: START, ..diagnose(&observations) };
        let plan = draft(&observations, &diagnosis, &timeline(), None).unwrap().plan;
        // The first action installs the leader.
        plan.actions.into_iter().skip(1).map(|action| action.fault).collect()
    }

    #[test]
    fn link_is_reset_only_if_its_connection_was_lost_before_it_could_time_out() {
        let silence = flaps().remove(0);

        let reset = Fault::ResetLinks { links: vec![(0, 1)], for_ms: 2_000 };
        assert_eq!(replayed_faults(silence.clone(), SECOND / 10), [reset]);
        assert_eq!(replayed_faults(silence, SECOND)[0].class(), "cut-links");
    }

    #[test]
    fn one_fault_can_reset_one_link_and_cut_another() {
        let both = Cause { links: vec![(0, 1), (1, 2)], ..flaps().remove(0) };

        let cut =
            Fault::CutLinks { shape: Shape::Directed, links: vec![(1, 2), (2, 1)], for_ms: 2_000 };
        let reset = Fault::ResetLinks { links: vec![(0, 1)], for_ms: 2_000 };
        assert_eq!(replayed_faults(both, SECOND / 10), [cut, reset]);
    }

    #[test]
    fn unreachable_member_whose_connection_was_lost_immediately_has_all_its_links_reset() {
        let kind = CauseKind::Unreachable { is_refused: false };
        let absence = Cause { kind, members: vec![1], links: Vec::new(), ..flaps().remove(0) };

        let reset = Fault::ResetLinks { links: vec![(1, 0), (1, 2)], for_ms: 2_000 };
        assert_eq!(replayed_faults(absence.clone(), SECOND / 10), [reset]);
        assert_eq!(replayed_faults(absence, SECOND)[0].class(), "isolate");
    }

    #[test]
    fn recording_of_one_isolated_member_is_not_replayed_as_a_total_outage() {
        let kind = CauseKind::Unreachable { is_refused: false };
        let silent =
            |member| Cause { kind, members: vec![member], links: vec![], ..flaps().remove(0) };
        let causes = vec![silent(1), silent(2)];
        let period = causes[0].from..causes[0].to;
        let lost_quorums =
            vec![CommitStall { period, reason: StallReason::NoVisibleMajority(vec![0]) }];
        let observations = observations();
        let mut diagnosis =
            Diagnosis { causes, lost_quorums, start: START, ..diagnose(&observations) };
        diagnosis.member_list.recordings = vec![Some(0), None, None];

        let made =
            replan(&observations, &diagnosis, &timeline(), None, &|_| Ok(timeline())).unwrap();

        let cut = |peer| Fault::CutLinks {
            shape: Shape::Directed,
            links: vec![(0, peer), (peer, 0)],
            for_ms: 2_000,
        };
        let faults: Vec<_> = made.plan.actions.into_iter().skip(1).map(|one| one.fault).collect();
        assert_eq!(faults, [cut(1), cut(2)]);
        assert!(made.warnings.last().unwrap().contains("guesses that only they were isolated"));
    }

    #[test]
    fn slow_first_election_is_not_part_of_the_replayed_downtime() {
        let stall =
            CommitStall { period: SECOND..4 * SECOND, reason: StallReason::NoQuorum(vec![]) };
        let made =
            replan_outage(&build_timeline(&Record { commit_stalls: vec![stall], ..record() }));

        assert_eq!(made.replayed, made.recorded);
    }

    #[test]
    fn search_uses_the_client_timeout_and_stops_when_seeds_make_no_difference() {
        let runs = Cell::new(0);
        let made = replan_kills(&observations(), Some(1_000), &|plan| {
            assert_eq!(plan.workload.timeout_ms, 1_000);
            runs.set(runs.get() + 1);
            Ok(build_timeline(&Record::default()))
        });

        assert_eq!(runs.get(), SEEDS_MIN);
        assert_eq!(made.warnings.len(), 1, "{:?}", made.warnings);
    }

    #[test]
    fn search_continues_while_seeds_differ() {
        let made = replan_kills(&observations(), None, &|plan| {
            let mut record = record();
            // Only seed 10 reproduces the recorded time of m0's election.
            record.events[2].at += plan.seed.abs_diff(10) * SECOND * 1_000;
            Ok(build_timeline(&record))
        });

        assert_eq!((made.plan.seed, made.replayed), (10, made.recorded));
    }

    #[test]
    fn plan_preserves_faults_and_their_spacing() {
        let Replan { plan, recorded, replayed, warnings, .. } = replan_outage(&timeline());
        assert!(warnings.is_empty());
        assert_eq!((recorded.total, replayed.total), (7_000_000, 7_000_000));
        assert_eq!((plan.options.members, plan.options.election_ms), (3, 1_000));

        // The plan first installs the recorded leader, and then repeats both kills, a second apart.
        let (transfer, kills) = plan.actions.split_first().unwrap();
        let kill = |member, down_ms| Fault::Kill { target: Target::Member(member), down_ms };
        assert_eq!(transfer.fault, Fault::TransferLeader { to: Target::Member(1) });
        assert_eq!(kills, [Action::at(6_000, kill(2, 7_000)), Action::at(7_000, kill(1, 6_000))]);

        assert!(plan.actions.iter().all(|action| action.at_ms < plan.duration_ms));
        assert_eq!(Plan::from_toml(&plan.to_toml()).expect("a valid plan"), plan);
    }
}
