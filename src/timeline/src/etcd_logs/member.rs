//! Collects the log of each member of one cluster, and divides it into processes.

use super::cluster::{mentioned, series};
use super::error::LogError;
use super::fact::{Fact, LogEvent, MemberId};
use super::file::Excerpt;
use crate::periods::{Period, Periods, SECOND};
use crate::recording::{SkipReason, Skipped, WallMicros};
use detcd_env::recorder::RoleName;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::slice;

/// Bounds the work on pairs of members.
const MEMBERS_MAX: usize = 64;
/// The first lines of a process are logged within this time.
const STARTUP_US: u64 = SECOND;
/// Raft and the transport log nothing this long after the process has stopped.
const STOP_US: u64 = 2 * SECOND;
/// A shutdown waits at most this long for a leadership transfer and for client requests.
const SHUTDOWN_US: u64 = 30 * SECOND;
/// A voter without a leader logs a campaign within two election timeouts, which etcd limits to 50 s
/// each. A longer silence shows nothing, since a part of the log may be missing.
pub(super) const CAMPAIGN_US: u64 = 100 * SECOND;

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
    /// Whether the log includes its startup, which is then its first fact.
    pub(super) has_start: bool,
    /// The line with which it left the cluster, if it logged one.
    pub(super) stop: Option<Fact>,
    /// The error that ended it, which may follow an orderly shutdown.
    pub(super) fatal: Option<Fact>,
    /// The facts until `stop`, oldest first.
    pub(super) facts: Vec<Fact>,
    /// The latest line that announced a shutdown.
    closing: Option<Fact>,
}

impl Process {
    /// When Raft started, or the first line if that was before the log. `None` if it never did.
    pub(super) fn raft_start(&self) -> Option<WallMicros> {
        if !self.has_start {
            return Some(self.logged.start);
        }
        self.facts.iter().find(|fact| is_activity(&fact.event)).map(|fact| fact.at)
    }

    fn add(&mut self, fact: Fact) {
        // Files may overlap.
        let mut same_time = self.facts.iter().rev().take_while(|known| known.at == fact.at);
        if same_time.any(|known| known.event == fact.event) {
            return;
        }

        match fact.event {
            LogEvent::Fatal { .. } => {
                self.stop.get_or_insert(fact.clone());
                self.fatal.get_or_insert(fact);
            }
            _ if self.stop.is_some() => {}
            LogEvent::Closing { .. } => self.closing = Some(fact),
            LogEvent::Disconnecting if self.closing.is_some() => self.stop = Some(fact),
            LogEvent::Removed => self.stop = Some(fact),
            _ => self.facts.push(fact),
        }
    }
}

/// Whether only a process that takes part in the cluster logs this.
fn is_activity(event: &LogEvent) -> bool {
    matches!(
        event,
        LogEvent::Role { .. }
            | LogEvent::Term(_)
            | LogEvent::Leader { .. }
            | LogEvent::SteppedDown
            | LogEvent::NoLeader
            | LogEvent::VoteMessage(_)
            | LogEvent::PeerActive(_)
            | LogEvent::PeerInactive { .. }
            | LogEvent::ProbeFailed { .. }
            | LogEvent::SlowFsync { .. }
    )
}

impl Member {
    pub(super) fn facts(&self) -> impl DoubleEndedIterator<Item = &Fact> {
        self.processes.iter().flat_map(|process| &process.facts)
    }

    pub(super) fn has_log(&self) -> bool {
        !self.processes.is_empty()
    }

    /// The periods when its log shows that it took part in the cluster.
    pub(super) fn running(&self) -> Periods {
        Periods::of(self.processes.iter().filter_map(|one| Some(one.raft_start()?..one.logged.end)))
    }

    /// When it ran without a leader, even if the others had one. Its clients then get
    /// `etcdserver: no leader`, or time out.
    pub(super) fn leaderless(&self) -> Periods {
        // Without info lines, the end of such a period is not logged.
        if !self.has_info {
            return Periods::default();
        }

        let mut periods: Vec<Period> = Vec::new();
        for process in &self.processes {
            let mut shown_at = None;
            for fact in &process.facts {
                if matches!(fact.event, LogEvent::Leader { new: Some(_), .. }) {
                    periods.extend(shown_at.take().map(|at| at..fact.at));
                } else if shows_no_leader(&fact.event) {
                    periods.extend(shown_at.replace(fact.at).map(|at| at..fact.at));
                }
            }
            periods.extend(shown_at.map(|at| at..process.logged.end));
        }
        periods.retain(|period| period.end <= period.start + CAMPAIGN_US);
        Periods::of(periods)
    }

    /// The lines that show the start and the end of a period without a leader.
    pub(super) fn leader_facts(&self, period: &Period) -> impl Iterator<Item = &Fact> {
        let within = self.facts().filter(|fact| (period.start..=period.end).contains(&fact.at));
        within.filter(|fact| {
            shows_no_leader(&fact.event) || matches!(fact.event, LogEvent::Leader { .. })
        })
    }

    fn of(id: Option<MemberId>, excerpts: Vec<Excerpt>, root: &Path) -> Member {
        let mut member = Member { id, name: name(&excerpts, root), ..Member::default() };
        let mut facts = Vec::new();
        for excerpt in excerpts {
            member.has_info |= excerpt.has_info;
            member.times.extend(excerpt.times);
            facts.extend(excerpt.facts);
        }

        // These lines are written afterward, and show that the process existed all along.
        for fact in &facts {
            if let LogEvent::SlowFsync { took_us: span_us }
            | LogEvent::LateHeartbeat { by_us: span_us } = fact.event
            {
                member.times.push(fact.at.saturating_sub(span_us));
            }
        }
        member.times.sort_unstable();
        facts.sort_by_key(|fact| fact.at);

        member.processes = with_periods(processes(facts), &member.times);
        member
    }
}

fn shows_no_leader(event: &LogEvent) -> bool {
    matches!(
        event,
        LogEvent::Leader { new: None, .. }
            | LogEvent::Role { role: RoleName::PreCandidate | RoleName::Candidate, .. }
            | LogEvent::SteppedDown
            | LogEvent::NoLeader
    )
}

/// Divides sorted facts at each startup.
fn processes(facts: Vec<Fact>) -> Vec<Process> {
    let mut processes = vec![Process::default()];
    for fact in facts {
        let last = processes.last_mut().expect("there is always a process");
        let is_late = last.stop.as_ref().is_some_and(|stop| fact.at > stop.at + STOP_US);
        if fact.event == LogEvent::Launched && !(last.has_start && last.logged.start == fact.at) {
            let logged = fact.at..fact.at;
            processes.push(Process { logged, has_start: true, ..Process::default() });
        } else if is_late && is_activity(&fact.event) {
            // The member still runs, so another process wrote those lines, such as a second server
            // that found the port in use.
            if last.raft_start().is_none() {
                processes.pop();
            }
            let running = processes.last_mut().expect("the first process has no startup");
            running.stop = None;
            running.fatal = None;
            running.closing = None;
        }
        processes.last_mut().expect("there is always a process").add(fact);
    }
    processes
}

/// Finds the first and last line of each process.
fn with_periods(mut processes: Vec<Process>, times: &[WallMicros]) -> Vec<Process> {
    let mut next_start = WallMicros::MAX;
    for process in processes.iter_mut().rev() {
        let before_next = &times[..times.partition_point(|at| *at < next_start)];
        let last_fact = process.facts.last().map(|fact| &fact.at);
        let last = before_next.last().max(last_fact).copied().unwrap_or(0);
        if !process.has_start {
            process.logged.start = times.first().copied().unwrap_or(0);
        }
        // The end of a shutdown is missing if the process was killed meanwhile, or the log is cut.
        if let Some(closing) = process.closing.take_if(|closing| last <= closing.at + SHUTDOWN_US) {
            process.stop.get_or_insert(Fact { at: last.max(closing.at), ..closing });
        }
        process.logged.end = process.stop.as_ref().map_or(last, |stop| stop.at);
        next_start = process.logged.start;
    }
    processes.retain(|process| process.logged.start <= process.logged.end);

    // A log that begins during startup has a few lines before the first one that is recognized.
    if let [first, next, ..] = &processes[..]
        && first.facts.is_empty()
        && first.stop.is_none()
        && next.logged.start <= first.logged.start + STARTUP_US
    {
        processes.remove(0);
    }
    processes
}

/// The member's `--name`, which is logged only at startup and shutdown.
fn logged_name(excerpts: &[Excerpt]) -> Option<String> {
    let mut facts = excerpts.iter().flat_map(|excerpt| &excerpt.facts);
    facts.find_map(|fact| match &fact.event {
        LogEvent::Configured { name, .. } | LogEvent::Closing { name } if !name.is_empty() => {
            Some(name.clone())
        }
        _ => None,
    })
}

/// The member's own name, or else that of its pod, or of its file or directory in `root`.
fn name(excerpts: &[Excerpt], root: &Path) -> String {
    let logged = logged_name(excerpts);
    let label = excerpts.iter().find_map(|excerpt| excerpt.label.clone());

    let path = excerpts[0].path.strip_prefix(root).unwrap_or(&excerpts[0].path);
    let entry = path.iter().find(|part| !["/", ".", ".."].iter().any(|other| part == other));
    let entry = entry.unwrap_or_default().to_string_lossy();
    let stem = entry.split_once(".log").map_or(&*entry, |(stem, _)| stem);
    logged.or(label).unwrap_or(stem.to_string()).replace(char::is_control, "?")
}

/// Returns all members, sorted by name. `excerpts` must not be empty, and are from `root`.
pub(super) fn members(
    excerpts: Vec<Excerpt>,
    root: &Path,
    on_skipped: &mut dyn FnMut(Skipped),
) -> Result<Vec<Member>, LogError> {
    let path = excerpts[0].path.to_path_buf();
    let mut by_id: BTreeMap<MemberId, Vec<Excerpt>> = BTreeMap::new();
    let mut anonymous = Vec::new();
    for excerpt in excerpts {
        match excerpt.writers.first() {
            Some(id) => by_id.entry(*id).or_default().push(excerpt),
            None => anonymous.push(excerpt),
        }
    }

    let logged = by_id.into_iter().map(|(id, log)| Member::of(Some(id), log, root));
    let mut members = Vec::from_iter(logged);
    let (eventful, quiet): (Vec<_>, Vec<_>) = join_anonymous(anonymous)
        .into_iter()
        .partition(|log| log.iter().any(|excerpt| !excerpt.facts.is_empty()));
    members.extend(eventful.into_iter().map(|log| Member::of(None, log, root)));

    let peers = mentioned_before(&members, WallMicros::MAX);
    for id in &peers {
        if members.iter().all(|member| member.id != Some(*id)) {
            members.push(Member { id: Some(*id), name: short_id(*id), ..Member::default() });
        }
    }

    // A log without an ID could be that of any member that the others mention.
    for log in quiet {
        if peers.is_empty() {
            members.push(Member::of(None, log, root));
        } else {
            for path in BTreeSet::from_iter(log.iter().map(|excerpt| excerpt.path.to_path_buf())) {
                on_skipped(Skipped { path, reason: SkipReason::NoMemberId });
            }
        }
    }
    if members.len() > MEMBERS_MAX {
        return Err(LogError::TooLarge { path, limit: MEMBERS_MAX as u64, what: "members" });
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

/// Joins the excerpts of a file and its rotations, unless they overlap or state different names.
fn join_anonymous(mut excerpts: Vec<Excerpt>) -> Vec<Vec<Excerpt>> {
    excerpts.sort_by_key(|excerpt| excerpt.times[0]);

    let mut logs: Vec<Vec<Excerpt>> = Vec::new();
    for excerpt in excerpts {
        let name = logged_name(slice::from_ref(&excerpt));
        let earlier = logs.iter_mut().find(|log| {
            let last = &log[log.len() - 1];
            last.times.last() <= excerpt.times.first()
                && series(last) == series(&excerpt)
                && (name.is_none()
                    || logged_name(log).is_none_or(|known| name.as_ref() == Some(&known)))
        });
        match earlier {
            Some(log) => log.push(excerpt),
            None => logs.push(vec![excerpt]),
        }
    }
    logs
}

fn short_id(id: MemberId) -> String {
    format!("{:.6}", format!("{id:x}"))
}

/// The members that the logs mention before a time.
pub(super) fn mentioned_before(members: &[Member], before: WallMicros) -> BTreeSet<MemberId> {
    let facts = members.iter().flat_map(Member::facts).filter(|fact| fact.at < before);
    let mut ids =
        mentioned(facts.filter(|fact| !matches!(fact.event, LogEvent::Membership { .. })));
    for (_, voters, learners) in memberships(members).into_iter().filter(|(at, ..)| *at < before) {
        ids.extend(voters.iter().chain(learners));
    }
    ids
}

/// The logged lists of voters and learners, oldest first.
///
/// At startup, a member logs every past membership while it replays its WAL, so a list is left out
/// if another follows within a few seconds, or if the log ends before one could.
pub(super) fn memberships(members: &[Member]) -> Vec<(WallMicros, &[MemberId], &[MemberId])> {
    const REPLAY_US: u64 = 3 * SECOND;

    let mut lists = Vec::new();
    for process in members.iter().flat_map(|member| &member.processes) {
        let mut next_at = process.logged.end;
        for fact in process.facts.iter().rev() {
            let LogEvent::Membership { voters, learners } = &fact.event else { continue };
            if !voters.is_empty() && fact.at + REPLAY_US < next_at {
                lists.push((fact.at, &voters[..], &learners[..]));
            }
            next_at = fact.at;
        }
    }
    lists.sort_unstable();
    lists
}
