//! Describes faults and elections as they happen, from the events of the timeline.

use detcd_env::recorder::{Event, RoleName};
use detcd_timeline::record::{EventKind, TimedEvent};
use sim_cluster::event_log::SharedEventLog;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Narrator {
    event_log: SharedEventLog,
    /// Whether the run collects events only for the narrator. Otherwise it is a replay, whose
    /// timeline needs them.
    owns_events: bool,
    /// The descriptions of the active faults, by number.
    faults: BTreeMap<usize, String>,
    leaders: BTreeSet<usize>,
}

impl Narrator {
    pub(super) fn new(event_log: &SharedEventLog) -> Narrator {
        let owns_events = event_log.lock().events.is_none();
        event_log.lock().events.get_or_insert_default();
        Narrator {
            event_log: event_log.clone(),
            owns_events,
            faults: BTreeMap::new(),
            leaders: BTreeSet::new(),
        }
    }

    /// Describes the events since the last call, and forgets them.
    pub(super) fn lines(&mut self) -> Vec<String> {
        if !self.owns_events {
            return Vec::new();
        }

        let events = self.event_log.lock().events.replace(Vec::new()).unwrap_or_default();
        let mut lines = Vec::new();
        for TimedEvent { at, member, kind } in events {
            if let Some(text) = self.describe(member.unwrap_or_default(), kind) {
                lines.push(format!("{:8.3}s  {text}", at as f64 / 1e9));
            }
        }
        lines
    }

    fn describe(&mut self, member: usize, event: EventKind) -> Option<String> {
        match event {
            EventKind::Fault { number, description, .. } => {
                self.faults.insert(number, description.clone());
                Some(format!("fault: {description}"))
            }
            EventKind::FaultEnded { number } => {
                Some(format!("ended: {}", self.faults.remove(&number)?))
            }
            EventKind::Reported(Event::RoleChanged { role: RoleName::Leader, term, .. }) => {
                self.leaders.insert(member).then(|| format!("m{member} is elected in term {term}"))
            }
            EventKind::Reported(Event::RoleChanged { .. }) => {
                self.leaders.remove(&member).then(|| format!("m{member} steps down"))
            }
            EventKind::Exited(_) => {
                self.leaders.remove(&member);
                Some(format!("m{member} is down"))
            }
            EventKind::Started => Some(format!("m{member} starts")),
            EventKind::StartFailed(reason) => Some(format!("m{member} does not start: {reason}")),
            EventKind::ScriptNote(text) => Some(text),
            _ => None,
        }
    }
}

impl Drop for Narrator {
    /// Leaves no events, from which the end of the run would build a timeline.
    fn drop(&mut self) {
        if self.owns_events && !std::thread::panicking() {
            self.event_log.lock().events = None;
        }
    }
}
