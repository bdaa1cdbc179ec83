//! Reconstructs an outage of etcd from its JSON logs (3.5 to 3.7).
//!
//! `file` and `line` read the logs, and `member` sorts them by member and process. `causes` infers
//! the faults, and `lanes` the roles. The result is a [`Diagnosis`] and a [`Timeline`] like those
//! of flight recordings.
//!
//! Logs show less than recordings. A healthy member logs almost nothing, so a quiet log looks like
//! a dead one. Every duration is therefore a lower bound.

mod causes;
mod error;
pub(crate) mod file;
mod lanes;
mod line;
mod member;

pub use causes::DETECTION_US;
pub use error::LogError;
pub use file::is_log;
pub use line::Timeouts;

use crate::diagnosis::{Diagnosis, MemberList, lost_quorums};
use crate::periods::{Period, Periods};
use crate::record::{CommitStall, Record, StallReason};
use crate::recording::{Incarnation, Observations, Recording, Skipped, TimedLine, WallMicros};
use crate::timeline::LEADER_TRANSFER_MAX;
use crate::{Timeline, build_timeline, format_duration, merge};
use detcd_env::flight::line::{LineKind, ListedMember, Membership};
use detcd_env::recorder::RoleName;
use line::{LogEvent, MemberId};
use member::Member;
use std::collections::BTreeMap;

/// What logs cannot show, whatever they contain.
const LIMITS: &str = "All durations are lower bounds. etcd logs a lost leader only after an \
                      election timeout, a dead link after 5 s if at all, and an fsync only if it \
                      takes more than 1 s. Client requests are not shown.";

/// What the logs of an etcd cluster show.
#[derive(Debug)]
pub struct EtcdLogs {
    /// The members and their faults.
    pub diagnosis: Diagnosis,
    /// The roles, faults and outages.
    pub timeline: Timeline,
    /// The timeouts during the longest outage, if a log includes a startup.
    pub timeouts: Option<Timeouts>,
    /// Sentences about what these particular logs leave open.
    pub caveats: Vec<String>,
    /// The member lists, as the only content of one recording. The plan builder reads them there.
    pub observations: Observations,
}

impl EtcdLogs {
    /// Analyzes the excerpts, of which there must be at least one.
    pub(crate) fn of(
        excerpts: Vec<file::Excerpt>,
        on_skipped: &mut dyn FnMut(Skipped),
    ) -> Result<EtcdLogs, LogError> {
        let members = member::members(excerpts, on_skipped)?;
        let times = || members.iter().flat_map(|member| &member.times).copied();
        // With these margins, the first leader precedes a fault that begins with the first line,
        // and a fault that ends with the last line is over.
        let window = times().min().unwrap_or(0).saturating_sub(1)..times().max().unwrap_or(0) + 1;
        let observations = observations(&members, window.start);
        let member_list = member_list(&members, &observations);

        let logged_timeouts = logged_timeouts(&members);
        let election_ms = logged_timeouts.iter().map(|(_, timeouts)| timeouts.election_ms).max();
        let election_us = election_ms.unwrap_or(Timeouts::DEFAULT.election_ms) * 1_000;
        let causes = causes::causes(&members, &window, election_us);

        // One or two members are more likely a part of a cluster than all of it.
        let is_complete = members.len() >= 3 || lists_all_voters(&members);
        let blockers = if is_complete { causes.clone() } else { Vec::new() };
        let diagnosis = Diagnosis {
            lost_quorums: lost_quorums(&observations, &member_list, blockers),
            causes,
            member_list,
            start: window.start,
            end: window.end,
            ..Diagnosis::default()
        };
        let mut timeline = timeline(&members, &observations, &diagnosis);

        // Operators often change the timeouts after an outage.
        let outage = timeline.longest_outage().map_or(window.end, |one| window.start + one.from);
        let before_outage = logged_timeouts.iter().rfind(|(at, _)| *at <= outage);
        let timeouts = before_outage.or(logged_timeouts.first()).map(|(_, timeouts)| *timeouts);

        let caveats = caveats(&members);
        describe(&mut timeline, &members, timeouts, &caveats);
        Ok(EtcdLogs { diagnosis, timeline, timeouts, caveats, observations })
    }
}

fn logged_timeouts(members: &[Member]) -> Vec<(WallMicros, Timeouts)> {
    let mut logged = Vec::new();
    for (at, event) in members.iter().flat_map(Member::events) {
        if let LogEvent::Starting { timeouts: Some(timeouts), .. } = event {
            logged.push((*at, *timeouts));
        }
    }
    logged.sort_by_key(|(at, _)| *at);
    logged
}

/// Whether the logs name every voter, in a member list or in the vote requests of a campaign.
fn lists_all_voters(members: &[Member]) -> bool {
    let mut events = members.iter().flat_map(Member::events);
    events
        .any(|(_, event)| matches!(event, LogEvent::VoteRequested(_) | LogEvent::Membership { .. }))
}

fn observations(members: &[Member], start: WallMicros) -> Observations {
    let logged = member::memberships(members);
    let mut lists = Vec::new();

    // The first logged list may already lack a member that took part before.
    if let Some((at, voters, learners)) = logged.first() {
        let mut earlier = member::mentioned(members, *at);
        earlier.retain(|id| !voters.contains(id) && !learners.contains(id));
        if !earlier.is_empty() {
            earlier.extend(*voters);
            lists.push((start, membership(&Vec::from_iter(earlier), learners)));
        }
    }
    lists.extend(logged.iter().map(|(at, voters, learners)| (*at, membership(voters, learners))));

    let membership = lists.last().map(|(_, list)| list.clone());
    let lines = lists.into_iter().map(|(at, list)| TimedLine { at, kind: LineKind::Members(list) });
    let incarnation = Incarnation { lines: lines.collect(), ..Incarnation::default() };
    let recording =
        Recording { membership, incarnations: vec![incarnation], ..Recording::default() };
    Observations { recordings: vec![recording], unreached: Vec::new() }
}

fn membership(voters: &[MemberId], learners: &[MemberId]) -> Membership {
    let listed = voters.iter().chain(learners).map(|id| ListedMember {
        id: format!("{id:x}"),
        is_learner: learners.contains(id),
        ..ListedMember::default()
    });
    Membership { members: listed.collect(), ..Membership::default() }
}

/// Without a logged member list, all members are assumed to be voters.
fn member_list(members: &[Member], observations: &Observations) -> MemberList {
    let ids = members.iter().enumerate().filter_map(|(position, one)| Some((one.id?, position)));
    let mut list = MemberList {
        names: members.iter().map(|member| member.name.clone()).collect(),
        ids: ids.collect(),
        recordings: vec![None; members.len()],
        voters: (0..members.len()).collect(),
        removed: Vec::new(),
    };
    if !observations.members().is_empty() {
        let voters = observations.members().iter().filter(|listed| !listed.is_learner);
        list.voters = voters.filter_map(|listed| list.position(&listed.id)).collect();
        list.voters.sort_unstable();
    }
    list
}

fn timeline(members: &[Member], observations: &Observations, diagnosis: &Diagnosis) -> Timeline {
    let mut record = Record { is_lower_bound: true, ..merge(observations, diagnosis) };
    record.events.extend(lanes::events(members, diagnosis));
    record.events.sort_by_key(|event| event.at);
    let timeline = build_timeline(&record);

    // If the members without a log are a majority, they may have had a leader at any time.
    let voters = &diagnosis.member_list.voters;
    let seen = Vec::from_iter(voters.iter().copied().filter(|voter| members[*voter].has_log()));
    if voters.len() - seen.len() <= voters.len() / 2 {
        return timeline;
    }
    for (from, to) in timeline.leaderless(LEADER_TRANSFER_MAX) {
        let reason = StallReason::NoVisibleMajority(seen.clone());
        record.commit_stalls.push(CommitStall { period: from..to, reason });
    }
    build_timeline(&record)
}

/// Replaces the heading that `merge` wrote for recordings.
fn describe(
    timeline: &mut Timeline,
    members: &[Member],
    timeouts: Option<Timeouts>,
    caveats: &[String],
) {
    timeline.title = format!("etcd logs of {}", names(members, Member::has_log));
    timeline.facts.retain(|(name, _)| name == "recorded");
    let mut add = |name: &str, text: String| timeline.facts.push((name.to_string(), text));

    add("members", members.len().to_string());
    let timing = match timeouts {
        Some(Timeouts { heartbeat_ms, election_ms }) => {
            format!("{heartbeat_ms} ms, {election_ms} ms")
        }
        None => "unknown (logged only at startup)".to_string(),
    };
    add("heartbeat, election", timing);

    let mut leaderless = Vec::new();
    for member in members {
        let total_us = without_leader(member).total_us();
        if total_us >= LEADER_TRANSFER_MAX {
            leaderless.push(format!("{} for {}", member.name, format_duration(total_us)));
        }
    }
    if !leaderless.is_empty() {
        add("members that lost their leader", leaderless.join(", "));
    }
    add("note", caveats.iter().fold(LIMITS.to_string(), |all, caveat| all + " " + caveat));
}

/// When a running member had lost its leader, even if the others had one. Its clients then get
/// `etcdserver: no leader`, or time out.
fn without_leader(member: &Member) -> Periods {
    let mut periods: Vec<Period> = Vec::new();
    for process in &member.processes {
        let mut since = None;
        for (at, event) in &process.events {
            match event {
                LogEvent::Leader { new: Some(_), .. } => {
                    periods.extend(since.take().map(|t| t..*at))
                }
                LogEvent::Leader { new: None, .. } => since = since.or(Some(*at)),
                // The log may begin after the loss.
                LogEvent::Role { role: RoleName::PreCandidate, .. } if !process.has_start => {
                    since = since.or(Some(*at));
                }
                _ => {}
            }
        }
        periods.extend(since.map(|since| since..process.logged.end));
    }
    Periods::of(periods)
}

fn caveats(members: &[Member]) -> Vec<String> {
    let mut caveats = Vec::new();
    let mut add = |applies: fn(&Member) -> bool, before: &str, after: &str| {
        let names = names(members, applies);
        if !names.is_empty() {
            caveats.push(format!("{before} {names}{after}."));
        }
    };
    add(|member| !member.has_log(), "There is no log for", "");
    add(
        |member| member.id.is_none(),
        "No member ID is logged in",
        ", so each log is assumed to be from a different member",
    );
    add(
        |member| member.has_log() && !member.has_info,
        "No info lines are logged by",
        "; if --log-level hides them, elections and recoveries are missing",
    );

    if !lists_all_voters(members) {
        caveats.push("No member list is logged, so the cluster may have more members.".into());
    }
    let skew_us = clock_skew_us(members);
    if skew_us > causes::SKEW_MAX_US {
        caveats.push(format!(
            "The members' clocks differ by at least {}, so the order of events, the faults and \
             the durations are unreliable.",
            format_duration(skew_us)
        ));
    }
    caveats
}

/// The longest time by which a member seems to know a leader before its election.
fn clock_skew_us(members: &[Member]) -> u64 {
    let mut elections = BTreeMap::new();
    let mut reports = Vec::new();
    for (at, event) in members.iter().flat_map(Member::events) {
        match *event {
            LogEvent::Role { role: RoleName::Leader, term } => elections.extend([(term, *at)]),
            LogEvent::Leader { new: Some(_), term, .. } => reports.push((term, *at)),
            _ => {}
        }
    }
    let leads = reports.iter().filter_map(|(term, at)| elections.get(term)?.checked_sub(*at));
    leads.max().unwrap_or(0)
}

fn names(members: &[Member], is_included: fn(&Member) -> bool) -> String {
    let included = members.iter().filter(|member| is_included(member));
    included.map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ")
}
