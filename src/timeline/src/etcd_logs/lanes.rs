//! Turns the events in etcd's logs into those that a timeline shows for each member.

use super::line::{LogEvent, MemberId};
use super::member::Member;
use crate::diagnosis::Diagnosis;
use crate::periods::SECOND;
use crate::record::{EventKind, TimedEvent};
use crate::recording::WallMicros;
use crate::timeline::format_duration;
use detcd_env::recorder::{Event, RoleName};
use std::time::Duration;

/// Returns the events of all members, in no particular order.
pub(super) fn events(members: &[Member], diagnosis: &Diagnosis) -> Vec<TimedEvent> {
    let mut lanes = Lanes { members, diagnosis, events: Vec::new() };
    lanes.first_leader();
    for member in 0..members.len() {
        lanes.own_log(member);
    }
    lanes.reported_leaders();
    lanes.events
}

struct Lanes<'a> {
    members: &'a [Member],
    diagnosis: &'a Diagnosis,
    events: Vec<TimedEvent>,
}

impl Lanes<'_> {
    fn push(&mut self, at: WallMicros, member: usize, kind: EventKind) {
        let at = at.saturating_sub(self.diagnosis.start).saturating_mul(1_000);
        self.events.push(TimedEvent { at, member: Some(member), kind });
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
        for (at, event) in self.members[member].events() {
            let event = match *event {
                LogEvent::Starting { .. } => {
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

    /// In a log that begins after startup, the first change of leader names the previous one. That
    /// member has led since the log began, because an earlier change would have been logged.
    fn first_leader(&mut self) {
        let mut claims = Vec::new();
        for (member, log) in self.members.iter().enumerate() {
            let Some(process) = log.processes.first().filter(|one| !one.has_start) else {
                continue;
            };
            let mut first_term = None;
            for (_, event) in &process.events {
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

        let events = self.members.iter().flat_map(Member::events);
        let changes = events.filter(|(_, event)| matches!(event, LogEvent::Leader { .. }));
        let first_change = changes.map(|(at, _)| *at).min();

        claims.sort_unstable();
        for (at, member, term, leader) in claims {
            self.push_role(at, member, term, leader);
            let since = if first_change >= Some(at) { self.diagnosis.start } else { at };
            self.reported_leader(since, term, leader);
        }
    }

    /// The logs of followers show a leader even if its own log does not.
    fn reported_leaders(&mut self) {
        for (at, event) in self.members.iter().flat_map(Member::events) {
            if let LogEvent::Leader { new: Some(leader), term, .. } = *event {
                self.reported_leader(*at, term, leader);
            }
        }
    }

    fn reported_leader(&mut self, at: WallMicros, term: u64, leader: MemberId) {
        let Some(&member) = self.diagnosis.member_list.ids.get(&leader) else { return };

        // A delayed heartbeat can make a member follow a leader that has stepped down or exited.
        let own_role =
            self.members[member].events().rev().find_map(|(logged_at, event)| match event {
                LogEvent::Role { role, term } if *logged_at <= at => Some((*role, *term)),
                _ => None,
            });
        let is_outdated =
            own_role.is_some_and(|(role, own)| role != RoleName::Leader && own >= term);
        let is_absent = self.diagnosis.causes.iter().any(|cause| {
            cause.kind.is_absence()
                && cause.members == [member]
                && (cause.from..cause.to).contains(&at)
        });
        if !is_outdated && !is_absent {
            self.push_role(at, member, term, leader);
        }
    }
}
