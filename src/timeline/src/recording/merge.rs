//! Merges the recordings of several members into one record, so that the page can show them like a
//! simulated run.

use crate::record::{Loss, Record, TimedEvent, What};
use crate::recording::faults::{Kind, ObservedFault, Roster, all_incarnations, end, lines_by_time};
use crate::recording::{Recording, WallMicros};
use crate::timeline::length;
use crate::utc::utc;
use detcd_env::flight::line;
use detcd_env::flight::line::{id_of, integrity_of, role_of};
use detcd_env::recorder::{Event, RoleName};
use std::time::Duration;

/// Syncs that take longer than this are shown as stalls.
const SLOW_SYNC: Duration = Duration::from_millis(100);

/// Makes a record of the recordings and the faults that were found in them.
pub fn merge(recordings: &[Recording], roster: &Roster, faults: &[ObservedFault]) -> Record {
    let start =
        all_incarnations(recordings).map(|incarnation| incarnation.from()).min().unwrap_or(0);
    let end = end(recordings);

    let mut merge = Merge { start, end, events: Vec::new() };
    for (member, recording) in recordings.iter().enumerate() {
        for incarnation in &recording.incarnations {
            merge.push(incarnation.from(), Some(member), What::Started);
            for line in &incarnation.lines {
                merge.line(line.at, member, &line.what);
            }
        }
    }
    merge.seen_by_others(recordings, roster, faults);
    for (number, fault) in faults.iter().enumerate() {
        merge.fault(number, fault, roster);
    }
    let mut events = merge.events;
    events.sort_by_key(|event| event.at);

    let writer = recordings.first().map(|first| first.writer.clone()).unwrap_or_default();
    let timing = format!("{} ms, {} ms", writer.heartbeat_ms, writer.election_ms);
    let facts = vec![
        ("recorded".to_string(), format!("{} to {}", utc_seconds(start), utc_seconds(end))),
        ("members".to_string(), writer.members.max(roster.names.len()).to_string()),
        ("heartbeat, election".to_string(), timing),
        ("faults".to_string(), faults.len().to_string()),
    ];

    Record {
        title: format!("Flight recordings of {}", roster.names[..roster.recorded].join(", ")),
        facts,
        names: roster.names.clone(),
        ids: roster.ids.clone(),
        events,
        slow_sync: u64::try_from(SLOW_SYNC.as_nanos()).expect("well below 500 years"),
        end: (end - start) * 1_000,
        wall_us: Some(start),
        ..Record::default()
    }
}

/// A time without its fraction of a second, such as `2026-12-17T19:34:23Z`.
fn utc_seconds(at: WallMicros) -> String {
    format!("{:.19}Z", utc(at))
}

/// Collects the events of all recordings, with times relative to `start`.
struct Merge {
    start: WallMicros,
    end: WallMicros,
    events: Vec<TimedEvent>,
}

impl Merge {
    fn push(&mut self, at: WallMicros, member: Option<usize>, what: What) {
        let at = at.saturating_sub(self.start) * 1_000;
        self.events.push(TimedEvent { at, member, what });
    }

    /// Turns one line of a member's recording back into an event. Fields that are not recorded are
    /// 0.
    fn line(&mut self, at: WallMicros, member: usize, what: &line::What) {
        let micros = Duration::from_micros;
        let event = match what {
            line::What::Start { member, term, last_index, commit, applied } => Event::Recovered {
                member: id_of(member),
                term: *term,
                vote: 0,
                last_index: *last_index,
                commit: *commit,
                applied: *applied,
                revision: 0,
                state_hash: 0,
                is_lost: false,
                is_recovering: false,
            },
            line::What::Role { role, term, leader } => {
                let Some(role) = role_of(role) else { return };
                Event::RoleChanged { role, term: *term, leader: id_of(leader) }
            }
            line::What::Summary(summary) => {
                let index = summary.applied;
                let revision = summary.revision;
                let committed = Event::Committed { index: summary.commit, term: 0, checksum: 0 };
                self.push(at, Some(member), What::Reported(committed));
                Event::Applied { index, term: 0, revision, state_hash: 0 }
            }
            line::What::SlowSync { took_us } => {
                Event::Persisted { last_index: 0, entries: 0, took: micros(*took_us) }
            }
            line::What::SyncOutstanding { for_us } => {
                Event::SyncStalled { outstanding: micros(*for_us) }
            }
            line::What::PeerLost { peer } => Event::PeerLost { peer: id_of(peer) },
            line::What::PeerGone { peer } => Event::PeerGone { peer: id_of(peer) },
            line::What::PeerBack { peer } => Event::PeerBack { peer: id_of(peer) },
            line::What::Integrity { integrity, index } => {
                let Some(integrity) = integrity_of(integrity) else { return };
                Event::Integrity { integrity, index: *index }
            }
            line::What::DiskFull { full } => Event::DiskFull { full: *full },
            line::What::Checkpoint { index, took_us } => {
                let took = micros(*took_us);
                Event::Checkpointed { index: *index, revision: 0, state_hash: 0, files: 0, took }
            }
            line::What::Installed { index, term } => {
                Event::Installed { index: *index, term: *term, revision: 0, state_hash: 0 }
            }
            line::What::Corrupt { file } => Event::Corrupt { file: id_of(file) },
            line::What::Repaired { file } => Event::FileRepaired { file: id_of(file) },
            line::What::Stop { reason } => Event::Stopped { reason: reason.clone() },
            line::What::Alarm { member: of, alarm, raised } => {
                let verb = if *raised { "raised" } else { "cleared" };
                let text = format!("alarm {alarm} of {of} {verb}");
                return self.push(at, Some(member), What::Note(text));
            }
            line::What::NotWritten { for_us, lines, why } => {
                let text = format!("{lines} lines lost in {}: {why}", length(*for_us));
                return self.push(at, Some(member), What::Note(text));
            }
            line::What::Segment(_)
            | line::What::Vote { .. }
            | line::What::ClockJump { .. }
            | line::What::NotRunning { .. } => return,
        };
        self.push(at, Some(member), What::Reported(event));
    }

    /// Infers the roles of members without a recording. Whenever a recording names a new leader,
    /// each of them that is not down is either that leader or taken to follow it.
    fn seen_by_others(
        &mut self,
        recordings: &[Recording],
        roster: &Roster,
        faults: &[ObservedFault],
    ) {
        let mut previous = None;
        for line in lines_by_time(recordings) {
            let line::What::Role { term, leader, .. } = &line.what else { continue };
            let term = *term;
            let leader = id_of(leader);
            if leader == 0 || previous == Some((term, leader)) {
                continue;
            }
            previous = Some((term, leader));

            for member in roster.recorded..roster.names.len() {
                let is_down = faults.iter().any(|fault| {
                    fault.member == member && (fault.from..fault.to).contains(&line.at)
                });
                let leads = roster.ids.get(&leader) == Some(&member);
                let role = if leads { RoleName::Leader } else { RoleName::Follower };
                if !is_down {
                    let event = Event::RoleChanged { role, term, leader };
                    self.push(line.at, Some(member), What::Reported(event));
                }
            }
        }
    }

    /// Adds the start and the end of a fault, and its effect on the member's lane.
    fn fault(&mut self, number: usize, fault: &ObservedFault, roster: &Roster) {
        let member = fault.member;
        let name = &roster.names[member];

        // The length of a fault that outlasts the recordings is not known.
        let lasted = if fault.to < self.end {
            format!("for {}", length(fault.to - fault.from))
        } else {
            "until the recordings end".to_string()
        };
        let (class, words) = match fault.kind {
            Kind::Down => ("down", format!("{name} is down {lasted}")),
            Kind::Paused => ("pause", format!("{name} does not run {lasted}")),
            Kind::Stalled => ("fsync-stall", format!("the disk of {name} stalls {lasted}")),
            Kind::CutFrom(peer) => {
                ("cut-links", format!("{name} and {} are cut {lasted}", roster.names[peer]))
            }
            Kind::Jumped(ms) => ("wall-jump", format!("the clock of {name} jumps by {ms} ms")),
        };

        let mut members = vec![member];
        match fault.kind {
            Kind::Down => {
                self.push(fault.from, Some(member), What::Ended(Loss::Gone));
                // A member with a recording reports its own restart.
                if member >= roster.recorded {
                    self.push(fault.to, Some(member), What::Started);
                }
            }
            Kind::Paused => {
                self.push(fault.from, Some(member), What::Paused);
                self.push(fault.to, Some(member), What::Resumed);
            }
            Kind::CutFrom(peer) => members.push(peer),
            Kind::Stalled | Kind::Jumped(_) => {}
        }

        self.push(fault.from, None, What::Fault { number, class, words, members });
        self.push(fault.to, None, What::FaultOver { number });
    }
}
