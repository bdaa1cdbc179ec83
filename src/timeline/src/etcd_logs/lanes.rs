//! Turns the events in etcd's logs into those that a timeline shows for each member.

use super::fact::{Fact, LogEvent, MemberId, cite};
use super::finding::{Fault, Finding};
use super::member::Member;
use crate::diagnosis::{CauseKind, Diagnosis};
use crate::periods::SECOND;
use crate::record::{EventKind, ExitCause, TimedEvent};
use crate::recording::WallMicros;
use crate::timeline::format_duration;
use detcd_env::recorder::{Event, RoleName};
use std::path::Path;
use std::time::Duration;

/// Returns the faults and the events of all members, in order. Citations are relative to `root`.
pub(super) fn events(
    members: &[Member],
    findings: &[Finding],
    diagnosis: &Diagnosis,
    root: &Path,
) -> Vec<TimedEvent> {
    let mut lanes = Lanes { members, findings, diagnosis, events: Vec::new() };
    for (number, finding) in findings.iter().enumerate() {
        lanes.fault(number, finding, root);
    }
    lanes.first_leader();
    for member in 0..members.len() {
        lanes.own_log(member);
        lanes.removal(member);
    }
    lanes.reported_leaders();
    lanes.events.sort_by_key(|event| event.at);
    lanes.events
}

struct Lanes<'a> {
    members: &'a [Member],
    findings: &'a [Finding],
    diagnosis: &'a Diagnosis,
    events: Vec<TimedEvent>,
}

impl Lanes<'_> {
    fn push(&mut self, at: WallMicros, member: impl Into<Option<usize>>, kind: EventKind) {
        let at = at.saturating_sub(self.diagnosis.start).saturating_mul(1_000);
        self.events.push(TimedEvent { at, member: member.into(), kind });
    }

    /// Adds a fault, and its effect on the members' lanes.
    fn fault(&mut self, number: usize, finding: &Finding, root: &Path) {
        let Finding { period, evidence, facts, .. } = finding;
        // The fault may have the timestamp of the member's last line, and must follow that line.
        let after_start = (period.start + 1).min(period.end);
        match finding.fault {
            Fault::Member(CauseKind::Paused, member) => {
                self.push(period.start, member, EventKind::Paused);
                self.push(period.end, member, EventKind::Resumed);
            }
            Fault::Member(CauseKind::Down, member) => {
                self.push(after_start, member, EventKind::Exited(ExitCause::Unknown));
                if period.end < self.diagnosis.end {
                    self.push(period.end, member, EventKind::Unobserved);
                }
            }
            Fault::Member(CauseKind::Unreachable { .. }, member) => {
                self.push(after_start, member, EventKind::Unobserved);
            }
            // Its last leader may or may not have remained one.
            Fault::NoLeader(_) => {
                for member in (0..self.members.len()).filter(|one| !self.members[*one].has_log()) {
                    self.push(after_start, member, EventKind::Unobserved);
                }
            }
            Fault::Member(..) | Fault::Links(..) | Fault::Alarm(_) => {}
        }

        let kind = EventKind::Fault {
            number,
            class: finding.class(),
            description: finding.describe(&self.diagnosis.member_list),
            evidence: Some(format!("{evidence} {}", cite(facts, root))),
            members: finding.members(),
        };
        self.push(period.start, None, kind);
        self.push(period.end, None, EventKind::FaultEnded { number });
    }

    fn push_role(&mut self, at: WallMicros, member: usize, term: u64, leader: MemberId) {
        let is_leader = self.members[member].id.unwrap_or(0) == leader;
        let role = if is_leader { RoleName::Leader } else { RoleName::Follower };
        self.push(at, member, EventKind::Reported(Event::RoleChanged { role, term, leader }));
    }

    fn own_log(&mut self, member: usize) {
        let id = self.members[member].id.unwrap_or(0);
        let mut last_role = None;
        let mut last_late_heartbeat = 0;
        for Fact { at, event, .. } in self.members[member].facts() {
            let event = match *event {
                LogEvent::Launched => {
                    last_role = None;
                    self.push(*at, member, EventKind::Started);
                    continue;
                }
                // A member without a leader repeats its pre-vote every election timeout.
                LogEvent::Role { role, term } if last_role != Some((role, term)) => {
                    last_role = Some((role, term));
                    let leader = if role == RoleName::Leader { id } else { 0 };
                    Event::RoleChanged { role, term, leader }
                }
                LogEvent::Leader { new: Some(leader), term, .. } => {
                    last_role = None;
                    self.push_role(*at, member, term, leader);
                    continue;
                }
                LogEvent::SteppedDown => {
                    self.push(*at, member, EventKind::Note("has no active quorum".to_string()));
                    continue;
                }
                LogEvent::PeerInactive { peer, .. } => Event::PeerLost { peer },
                LogEvent::PeerActive(peer) => Event::PeerBack { peer },
                LogEvent::SlowFsync { took_us } => {
                    let took = Duration::from_micros(took_us);
                    Event::Persisted { last_index: 0, entries: 0, took }
                }
                // etcd logs one line for each follower.
                LogEvent::LateHeartbeat { by_us } if *at > last_late_heartbeat + SECOND => {
                    last_late_heartbeat = *at;
                    let text = format!("sends a heartbeat {} late", format_duration(by_us));
                    self.push(*at, member, EventKind::Note(text));
                    continue;
                }
                _ => continue,
            };
            self.push(*at, member, EventKind::Reported(event));
        }
    }

    /// Other stops are shown with their fault, but a removal is none.
    fn removal(&mut self, member: usize) {
        let stops = self.members[member].processes.iter().flat_map(|process| &process.stop);
        for stop in stops.filter(|stop| stop.event == LogEvent::Removed) {
            self.push(stop.at, member, EventKind::Note("was removed from the cluster".to_string()));
            self.push(stop.at, member, EventKind::Unobserved);
        }
    }

    /// In a log that begins after startup, the first change of leader names the previous one. That
    /// member has led since the log began, because an earlier change would have been logged.
    fn first_leader(&mut self) {
        let mut claims = Vec::new();
        for (member, log) in self.members.iter().enumerate() {
            let Some(process) = log.processes.first().filter(|one| !one.has_start) else {
                continue;
            };
            let mut first_term = None;
            for Fact { event, .. } in &process.facts {
                match *event {
                    LogEvent::Term(term) | LogEvent::Role { term, .. } => {
                        first_term.get_or_insert(term);
                    }
                    LogEvent::Leader { old, term, .. } => {
                        let term = first_term.unwrap_or(term);
                        claims.extend(old.map(|old| (process.logged.start, member, term, old)));
                        break;
                    }
                    _ => {}
                }
            }
        }

        let facts = self.members.iter().flat_map(Member::facts);
        let changes = facts.filter(|fact| matches!(fact.event, LogEvent::Leader { .. }));
        let first_change = changes.map(|fact| fact.at).min();

        claims.sort_unstable();
        for (at, member, term, leader) in claims {
            self.push_role(at, member, term, leader);
            let since = if first_change >= Some(at) { self.diagnosis.start } else { at };
            self.reported_leader(since, term, leader);
        }
    }

    /// The logs of followers show a leader even if its own log does not.
    fn reported_leaders(&mut self) {
        for Fact { at, event, .. } in self.members.iter().flat_map(Member::facts) {
            if let LogEvent::Leader { new: Some(leader), term, .. } = *event {
                self.reported_leader(*at, term, leader);
            }
        }
    }

    fn reported_leader(&mut self, at: WallMicros, term: u64, leader: MemberId) {
        let Some(&member) = self.diagnosis.member_list.ids.get(&leader) else { return };

        // A delayed heartbeat can make a member follow a leader that has stepped down or exited.
        let own_role = self.members[member].facts().rev().find_map(|fact| match fact.event {
            LogEvent::Role { role, term } if fact.at <= at => Some((role, term)),
            _ => None,
        });
        let is_outdated =
            own_role.is_some_and(|(role, own)| role != RoleName::Leader && own >= term);
        let is_absent = self.findings.iter().any(|finding| {
            matches!(finding.fault, Fault::Member(kind, of) if kind.is_absence() && of == member)
                && finding.period.contains(&at)
        });
        if !is_outdated && !is_absent {
            self.push_role(at, member, term, leader);
        }
    }
}
