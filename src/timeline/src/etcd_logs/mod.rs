//! Reconstructs an outage of etcd from its JSON logs (3.4 to 3.7), in three steps:
//!
//! 1. Files to records: `walk` searches directories, and `records` decompresses and unwraps a file.
//! 2. Records to facts about one etcd process: `line` keeps the server's own lines, and `file`,
//!    `cluster` and `member` sort them by cluster, member and process.
//! 3. Facts to findings: `contact`, `rules` and `alarms` infer the faults, `downtime` the outages.
//!
//! `report` and `lanes` turn the findings into a [`Timeline`] like that of flight recordings.
//!
//! Logs show less than recordings. A healthy member logs almost nothing, so a quiet log looks like
//! a dead one. Every duration is therefore a lower bound, and silence proves no recovery.

mod alarms;
mod cluster;
mod contact;
mod downtime;
mod error;
mod fact;
pub(crate) mod file;
mod finding;
mod lanes;
mod line;
mod member;
mod records;
mod report;
mod rules;
#[cfg(test)]
mod tests;
pub(crate) mod walk;

pub use contact::DETECTION_US;
pub use error::LogError;
pub use fact::Timeouts;
pub use file::is_log;

use crate::Timeline;
use crate::diagnosis::{Cause, CauseKind, Diagnosis, MemberList, lost_quorums};
use crate::recording::{Incarnation, Observations, Recording, Skipped, TimedLine, WallMicros};
use detcd_env::flight::line::{LineKind, ListedMember, Membership};
use fact::{LogEvent, MemberId};
use file::Excerpt;
use finding::{Fault, Finding};
use member::Member;
use report::Report;
use std::path::{Path, PathBuf};

/// What the logs of one etcd cluster show.
#[derive(Debug)]
pub struct EtcdLogs {
    /// The members, and the smallest faults that explain the logs.
    pub diagnosis: Diagnosis,
    /// The roles, faults and outages.
    pub timeline: Timeline,
    /// The timeouts during the longest outage, if a log includes a startup.
    pub timeouts: Option<Timeouts>,
    /// Sentences about what these particular logs leave open.
    pub caveats: Vec<String>,
    /// The member lists, as the only content of one recording. The plan builder reads them there.
    pub observations: Observations,
    findings: Vec<Finding>,
}

impl EtcdLogs {
    /// Analyzes each cluster in the excerpts. `unread` are the files that may hold further logs.
    pub(crate) fn of_clusters(
        excerpts: Vec<Excerpt>,
        unread: &[LogError],
        on_skipped: &mut dyn FnMut(Skipped),
    ) -> Result<Vec<EtcdLogs>, LogError> {
        let root = common_directory(&excerpts);
        let mut clusters = Vec::new();
        for excerpts in cluster::split(excerpts) {
            let members = member::members(excerpts, &root, on_skipped)?;
            let mut logs = EtcdLogs::of(&members, &root);
            logs.timeline.unread = unread.iter().map(LogError::to_string).collect();
            clusters.push(logs);
        }
        Ok(clusters)
    }

    fn of(members: &[Member], root: &Path) -> EtcdLogs {
        let times = || members.iter().flat_map(|member| &member.times).copied();
        // With these margins, the first leader precedes a fault that begins with the first line,
        // and a fault that ends with the last line is over.
        let window = times().min().unwrap_or(0).saturating_sub(1)..times().max().unwrap_or(0) + 1;
        let mut observations = observations(members, window.start);
        let member_list = member_list(members, &observations);

        let logged_timeouts = logged_timeouts(members);
        let election_ms = logged_timeouts.iter().map(|(_, timeouts)| timeouts.election_ms).max();
        let election_us = election_ms.unwrap_or(Timeouts::DEFAULT.election_ms) * 1_000;
        let findings = rules::findings(members, &member_list.voters, &window, election_us);

        // One or two members are more likely a part of a cluster than all of it.
        let lists_voters = lists_all_voters(members);
        let knows_voters =
            lists_voters || (member_list.voters.len() >= 3 && members.iter().all(Member::has_log));
        if !lists_voters {
            observations.recordings[0].writer.members = member_list.voters.len().max(3);
        }
        let blockers = if knows_voters { &findings[..] } else { &[] };
        let blockers = blockers.iter().filter_map(Finding::cause);
        let diagnosis = Diagnosis {
            lost_quorums: lost_quorums(&observations, &member_list, blockers.collect()),
            causes: findings.iter().filter_map(smallest_cause).collect(),
            member_list,
            start: window.start,
            end: window.end,
            ..Diagnosis::default()
        };
        let report = Report { members, findings: &findings, diagnosis: &diagnosis, root };
        let mut timeline = report.timeline(knows_voters, election_us);

        // Operators often change the timeouts after an outage.
        let outage = timeline.longest_outage().map_or(window.end, |one| window.start + one.from);
        let before_outage = logged_timeouts.iter().rfind(|(at, _)| *at <= outage);
        let timeouts = before_outage.or(logged_timeouts.first()).map(|(_, timeouts)| *timeouts);

        let caveats = report::caveats(members, lists_voters);
        timeline.facts = report.facts(timeouts, &caveats);
        EtcdLogs { diagnosis, timeline, timeouts, caveats, observations, findings }
    }

    /// Clauses about what the causes in `diagnosis` assume beyond the logs.
    pub fn guesses(&self) -> Vec<String> {
        let mut guesses = Vec::new();
        for finding in &self.findings {
            if let Fault::NoLeader(member) = finding.fault {
                guesses.push(format!(
                    "only {} is isolated, which is the smallest fault that explains its log; its \
                     peers may have failed instead",
                    self.diagnosis.member_list.names[member]
                ));
            }
            if !finding.is_over {
                guesses.push("a fault without a logged recovery ends with its last symptom".into());
            }
        }
        guesses.sort_unstable();
        guesses.dedup();
        guesses
    }
}

/// The isolation of one member is the smallest fault that leaves it without a leader.
fn smallest_cause(finding: &Finding) -> Option<Cause> {
    let Fault::NoLeader(member) = finding.fault else { return finding.cause() };
    let kind = CauseKind::Unreachable { is_refused: false };
    Some(Cause::of_member(kind, member, finding.period.clone(), finding.evidence.clone()))
}

/// The deepest directory that holds all excerpts.
fn common_directory(excerpts: &[Excerpt]) -> PathBuf {
    let mut ancestors = excerpts.iter().take(1).flat_map(|first| first.path.ancestors().skip(1));
    let common = ancestors.find(|dir| excerpts.iter().all(|excerpt| excerpt.path.starts_with(dir)));
    common.map(Path::to_path_buf).unwrap_or_default()
}

fn logged_timeouts(members: &[Member]) -> Vec<(WallMicros, Timeouts)> {
    let mut logged = Vec::new();
    for fact in members.iter().flat_map(Member::facts) {
        if let LogEvent::Configured { timeouts: Some(timeouts), .. } = fact.event {
            logged.push((fact.at, timeouts));
        }
    }
    logged.sort_by_key(|(at, _)| *at);
    logged
}

/// Whether the logs name every voter, in a member list or in the vote requests of a whole campaign.
fn lists_all_voters(members: &[Member]) -> bool {
    let has_campaign = |member: &Member| {
        let mut events = member.facts().map(|fact| &fact.event);
        events.any(|event| matches!(event, LogEvent::Role { .. }))
            && events.any(|event| matches!(event, LogEvent::VoteRequested(_)))
            && events.any(|event| !matches!(event, LogEvent::VoteRequested(_)))
    };
    !member::memberships(members).is_empty() || members.iter().any(has_campaign)
}

fn observations(members: &[Member], start: WallMicros) -> Observations {
    let logged = member::memberships(members);
    let mut lists = Vec::new();

    // The first logged list may already lack a member that took part before.
    if let Some((at, voters, learners)) = logged.first() {
        let mut earlier = member::mentioned_before(members, *at);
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

/// Without a logged member list, all members are assumed to be voters. A log without an ID adds
/// none if some member has no log, since it may be that one.
fn member_list(members: &[Member], observations: &Observations) -> MemberList {
    let ids = members.iter().enumerate().filter_map(|(position, one)| Some((one.id?, position)));
    let mut list = MemberList {
        names: members.iter().map(|member| member.name.clone()).collect(),
        ids: ids.collect(),
        recordings: vec![None; members.len()],
        voters: (0..members.len())
            .filter(|one| members[*one].id.is_some() || members.iter().all(Member::has_log))
            .collect(),
        removed: Vec::new(),
    };
    if !observations.members().is_empty() {
        let voters = observations.members().iter().filter(|listed| !listed.is_learner);
        list.voters = voters.filter_map(|listed| list.position(&listed.id)).collect();
        list.voters.sort_unstable();
    }
    list
}
