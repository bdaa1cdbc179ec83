//! Collects the log of each member, and divides it into processes.

use super::error::LogError;
use super::file::Excerpt;
use super::line::{LogEvent, MemberId};
use crate::periods::{Period, Periods};
use crate::recording::{SkipReason, Skipped, WallMicros};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the work on pairs of members.
const MEMBERS_MAX: usize = 64;

/// A member that wrote a log or is mentioned in one.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) name: String,
    /// `None` if its log never states the ID.
    pub(super) id: Option<MemberId>,
    pub(super) has_info: bool,
    /// When it logged anything, in ascending order.
    pub(super) times: Vec<WallMicros>,
    /// Oldest first. Empty if its log is missing.
    pub(super) processes: Vec<Process>,
}

/// The part of a log from one startup to the next.
#[derive(Debug, Default)]
pub(super) struct Process {
    /// From its first line to its last.
    pub(super) logged: Period,
    /// Whether the log includes its startup.
    pub(super) has_start: bool,
    /// When and why it left the cluster, if it logged that.
    pub(super) stop: Option<(WallMicros, String)>,
    /// The events until `stop`, oldest first.
    pub(super) events: Vec<(WallMicros, LogEvent)>,
}

impl Process {
    /// When Raft started, or the first line if that was before the log. `None` if it never did.
    pub(super) fn raft_start(&self) -> Option<WallMicros> {
        if !self.has_start {
            return Some(self.logged.start);
        }
        let first_role =
            self.events.iter().find(|(_, event)| matches!(event, LogEvent::Role { .. }));
        first_role.map(|(at, _)| *at)
    }
}

impl Member {
    pub(super) fn events(&self) -> impl DoubleEndedIterator<Item = &(WallMicros, LogEvent)> {
        self.processes.iter().flat_map(|process| &process.events)
    }

    pub(super) fn has_log(&self) -> bool {
        !self.processes.is_empty()
    }

    /// The periods when its log shows that it took part in the cluster.
    pub(super) fn running(&self) -> Periods {
        Periods::of(self.processes.iter().filter_map(|one| Some(one.raft_start()?..one.logged.end)))
    }

    fn of(id: Option<MemberId>, excerpts: Vec<Excerpt>) -> Member {
        let mut member = Member { id, name: name(&excerpts), ..Member::default() };
        let mut events = Vec::new();
        for excerpt in excerpts {
            member.has_info |= excerpt.has_info;
            member.times.extend(excerpt.times);
            events.extend(excerpt.events);
        }

        // These lines are written afterward, and show that the process existed all along.
        for (at, event) in &events {
            if let LogEvent::SlowFsync { took_us: span_us }
            | LogEvent::LateHeartbeat { by_us: span_us } = event
            {
                member.times.push(at.saturating_sub(*span_us));
            }
        }
        member.times.sort_unstable();
        events.sort_by_key(|(at, _)| *at);

        let mut processes = vec![Process::default()];
        let mut is_closing = false;
        for (at, event) in events {
            let process = processes.last_mut().expect("there is always a process");
            // Files may overlap.
            let mut same_time = process.events.iter().rev().take_while(|(known, _)| *known == at);
            if same_time.any(|(_, known)| *known == event) {
                continue;
            }

            match event {
                LogEvent::Starting { .. } => {
                    let events = vec![(at, event)];
                    processes.push(Process { logged: at..at, has_start: true, stop: None, events });
                    is_closing = false;
                }
                _ if process.stop.is_some() => {}
                LogEvent::Closing { .. } => is_closing = true,
                LogEvent::Disconnecting if is_closing => {
                    process.stop = Some((at, "it logged a shutdown".to_string()));
                }
                LogEvent::Fatal { message } => {
                    process.stop = Some((at, format!("it logged a fatal error ({message})")));
                }
                _ => process.events.push((at, event)),
            }
        }
        member.processes = with_periods(processes, &member.times);
        member
    }
}

/// Finds the first and last line of each process.
fn with_periods(mut processes: Vec<Process>, times: &[WallMicros]) -> Vec<Process> {
    /// A process logs a few lines before it announces its startup.
    const PREAMBLE_US: u64 = 500_000;

    let mut next_start = WallMicros::MAX;
    for process in processes.iter_mut().rev() {
        let before_next = &times[..times.partition_point(|at| *at + PREAMBLE_US < next_start)];
        let last_event = process.events.last().map(|(at, _)| at);
        let last = before_next.last().max(last_event).copied().unwrap_or(0);
        if !process.has_start {
            process.logged.start = times.first().copied().unwrap_or(0);
        }
        process.logged.end = process.stop.as_ref().map_or(last, |(at, _)| *at);
        next_start = process.logged.start;
    }
    processes.retain(|process| process.logged.start <= process.logged.end);
    processes
}

/// The member's `--name`, which is logged only at startup and shutdown, or else the name of its pod
/// or file.
fn name(excerpts: &[Excerpt]) -> String {
    let mut events = excerpts.iter().flat_map(|excerpt| &excerpt.events);
    let logged = events.find_map(|(_, event)| match event {
        LogEvent::Starting { name, .. } | LogEvent::Closing { name } if !name.is_empty() => {
            Some(name.clone())
        }
        _ => None,
    });
    let label = excerpts.iter().find_map(|excerpt| excerpt.label.clone());
    let stem = excerpts[0].path.file_stem().unwrap_or_default().to_string_lossy();
    logged.or(label).unwrap_or(stem.into_owned()).replace(char::is_control, "?")
}

/// Returns all members, sorted by name. `excerpts` must not be empty.
pub(super) fn members(
    excerpts: Vec<Excerpt>,
    on_skipped: &mut dyn FnMut(Skipped),
) -> Result<Vec<Member>, LogError> {
    check_cluster(&excerpts)?;
    let path = excerpts[0].path.clone();
    let mut by_id: BTreeMap<MemberId, Vec<Excerpt>> = BTreeMap::new();
    let mut anonymous = Vec::new();
    for excerpt in excerpts {
        match excerpt.writers.first() {
            Some(id) => by_id.entry(*id).or_default().push(excerpt),
            None => anonymous.push(excerpt),
        }
    }

    let mut members = Vec::from_iter(by_id.into_iter().map(|(id, log)| Member::of(Some(id), log)));
    let mentioned = mentioned(&members, WallMicros::MAX);
    for id in &mentioned {
        if members.iter().all(|member| member.id != Some(*id)) {
            members.push(Member { id: Some(*id), name: short_id(*id), ..Member::default() });
        }
    }

    // A log without an ID could be that of any member that the others mention.
    for excerpt in anonymous {
        if mentioned.is_empty() {
            members.push(Member::of(None, vec![excerpt]));
        } else {
            on_skipped(Skipped { path: excerpt.path, reason: SkipReason::NoMemberId });
        }
    }
    if members.len() > MEMBERS_MAX {
        return Err(LogError::TooLarge { path, limit: MEMBERS_MAX, what: "members" });
    }

    let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
    for (position, member) in members.iter_mut().enumerate() {
        if names.iter().filter(|name| **name == member.name).count() > 1 {
            let suffix = member.id.map_or((position + 1).to_string(), short_id);
            member.name = format!("{}-{suffix}", member.name);
        }
    }
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(members)
}

fn short_id(id: MemberId) -> String {
    format!("{:.6}", format!("{id:x}"))
}

fn check_cluster(excerpts: &[Excerpt]) -> Result<(), LogError> {
    let mut clusters =
        excerpts.iter().flat_map(|one| one.clusters.iter().map(|id| (&one.path, *id)));
    let Some((first_path, first)) = clusters.next() else { return Ok(()) };
    match clusters.find(|(_, id)| *id != first) {
        Some((path, id)) => {
            Err(LogError::SeveralClusters(first_path.into(), first, path.into(), id))
        }
        None => Ok(()),
    }
}

/// The members that the logs mention before a time.
pub(super) fn mentioned(members: &[Member], before: WallMicros) -> BTreeSet<MemberId> {
    let mut ids = BTreeSet::new();
    for (_, event) in members.iter().flat_map(Member::events).filter(|(at, _)| *at < before) {
        match event {
            LogEvent::VoteRequested(peer)
            | LogEvent::VoteMessage(peer)
            | LogEvent::PeerInactive { peer, .. }
            | LogEvent::PeerActive(peer) => ids.extend([peer]),
            LogEvent::Leader { old, new, .. } => ids.extend(old.iter().chain(new)),
            _ => {}
        }
    }
    for (_, voters, learners) in memberships(members).into_iter().filter(|(at, ..)| *at < before) {
        ids.extend(voters.iter().chain(learners));
    }
    ids
}

/// The logged lists of voters and learners, oldest first.
///
/// At startup, a member logs every past membership while it replays its WAL, so a list is left out
/// if another follows within a few seconds.
pub(super) fn memberships(members: &[Member]) -> Vec<(WallMicros, &[MemberId], &[MemberId])> {
    const REPLAY_US: u64 = 3_000_000;

    let mut lists = Vec::new();
    for member in members {
        let mut next_at = WallMicros::MAX;
        for (at, event) in member.events().rev() {
            let LogEvent::Membership { voters, learners } = event else { continue };
            if !voters.is_empty() && at + REPLAY_US < next_at {
                lists.push((*at, &voters[..], &learners[..]));
            }
            next_at = *at;
        }
    }
    lists.sort_unstable();
    lists
}
