//! Merges the recordings of several members into one record, so that the page can show them like a
//! simulated run.

use crate::diagnosis::{Cause, CauseKind, Diagnosis};
use crate::periods::{Period, SECOND, length_us};
use crate::record::{CommitStall, EventKind, ExitCause, Record, StallReason, TimedEvent};
use crate::recording::{Incarnation, Observations, WallMicros};
use crate::timeline::format_duration;
use detcd_env::flight::line;
use detcd_env::flight::line::{id_of, integrity_of, role_of};
use detcd_env::recorder::{Event, RoleName};
use detcd_env::utc;
use std::collections::BTreeMap;
use std::time::Duration;

/// Syncs that take longer than this are shown as stalls.
pub(crate) const SLOW_SYNC_NANOS: u64 = 100_000_000;
/// A member that rejects clients for less than this long is assumed to be starting up or shutting
/// down.
const NOT_SERVING_MIN_US: u64 = 3 * SECOND;

/// Builds a record from the recordings and their diagnosed faults.
pub fn merge(observations: &Observations, diagnosis: &Diagnosis) -> Record {
    let Diagnosis { ref member_list, ref causes, start, end, .. } = *diagnosis;
    let recordings = &observations.recordings;

    let mut merge = Merge { diagnosis, events: Vec::new(), fault_count: 0 };
    for cause in causes {
        merge.cause(cause);
    }
    let mut recorded = Vec::new();
    for (member, position) in member_list.recordings.iter().enumerate() {
        let Some(position) = *position else { continue };
        recorded.push(member);
        for incarnation in &recordings[position].incarnations {
            merge.process(member, incarnation);
            merge.not_serving(member, incarnation);
        }
    }
    merge.infer_unrecorded_roles();
    let mut events = merge.events;
    events.sort_by_key(|event| event.at);

    let writer = recordings.first().map(|first| first.writer.clone()).unwrap_or_default();
    let timing = format!("{} ms, {} ms", writer.heartbeat_ms, writer.election_ms);
    let mut facts = vec![
        ("recorded".to_string(), format!("{} to {}", utc_seconds(start), utc_seconds(end))),
        ("members".to_string(), diagnosis.cluster_size(observations).to_string()),
        ("heartbeat, election".to_string(), timing),
        ("faults".to_string(), merge.fault_count.to_string()),
    ];
    let mut counts = Vec::new();
    for recording in recordings.iter().filter(|recording| recording.failed_writes() > 0) {
        counts.push(format!("{} at {}", recording.failed_writes(), recording.writer.name));
    }
    if !counts.is_empty() {
        facts.push(("failed writes".to_string(), counts.join(", ").replace(char::is_control, "?")));
    }

    let mut commit_stalls = diagnosis.lost_quorums.clone();
    commit_stalls.extend(alarms(observations));
    for stall in &mut commit_stalls {
        stall.period = since(start, &stall.period);
    }
    let mut failed_writes = diagnosis.failed_writes.clone();
    for failed in &mut failed_writes {
        failed.period = since(start, &failed.period);
        failed.outage = failed.outage.as_ref().map(|outage| since(start, outage));
    }
    let mut isolations = diagnosis.isolations.clone();
    for isolation in &mut isolations {
        isolation.period = since(start, &isolation.period);
    }

    Record {
        title: format!("Flight recordings of {}", member_list.join_names(recorded)),
        facts,
        names: member_list.names.clone(),
        ids: member_list.ids.clone(),
        events,
        commit_stalls,
        has_unknown_voters: observations.predates_member_lists(),
        isolations,
        stalled_commits: diagnosis.stalled_commits.iter().map(|one| since(start, one)).collect(),
        failed_writes,
        slow_sync: SLOW_SYNC_NANOS,
        end: (end - start) * 1_000,
        wall_us: Some(start),
        ..Record::default()
    }
}

/// Converts a wall-clock period to offsets from `start`.
pub(crate) fn since(start: WallMicros, period: &Period) -> Period {
    period.start.saturating_sub(start)..period.end.saturating_sub(start)
}

/// Returns the periods when an alarm blocked writes. Only transitions are recorded, so alarms
/// raised before the recordings began are missed.
fn alarms(observations: &Observations) -> Vec<CommitStall> {
    let mut changes = Vec::new();
    for line in observations.recordings.iter().flat_map(|recording| recording.lines()) {
        if let line::LineKind::Alarm { member, alarm, raised } = &line.kind {
            changes.push((line.at, (alarm, member), *raised));
        }
    }
    changes.sort_by_key(|(at, ..)| *at);

    let mut raised_since = BTreeMap::new();
    let mut periods = Vec::new();
    for (at, alarm, is_raised) in changes {
        if is_raised {
            raised_since.entry(alarm).or_insert(at);
        } else if let Some(since) = raised_since.remove(&alarm) {
            periods.push((alarm, since..at));
        }
    }
    let end = observations.end();
    periods.extend(raised_since.into_iter().map(|(alarm, since)| (alarm, since..end)));

    // A member that is catching up replays old transitions in quick succession.
    periods.retain(|(_, period)| length_us(period) >= SECOND);

    let mut commit_stalls = Vec::new();
    for ((name, _), period) in periods {
        commit_stalls.push(CommitStall { period, reason: StallReason::Alarm(name.clone()) });
    }
    commit_stalls
}

/// A time without its fraction of a second, such as `2026-12-17T19:34:23Z`.
pub(crate) fn utc_seconds(at: WallMicros) -> String {
    format!("{:.19}Z", utc(at))
}

/// Collects the events of all recordings, with times relative to their start.
struct Merge<'a> {
    diagnosis: &'a Diagnosis,
    events: Vec<TimedEvent>,
    fault_count: usize,
}

impl Merge<'_> {
    fn push(&mut self, at: WallMicros, member: Option<usize>, kind: EventKind) {
        let at = at.saturating_sub(self.diagnosis.start) * 1_000;
        self.events.push(TimedEvent { at, member, kind });
    }

    /// Adds the lines of one process.
    fn process(&mut self, member: usize, incarnation: &Incarnation) {
        let first_vitals = incarnation.lines.iter().find_map(|line| match &line.kind {
            line::LineKind::Summary(summary) => summary.vitals.as_ref(),
            _ => None,
        });

        // If the process predates the recording, its role is only available from a summary.
        let first = match first_vitals {
            Some(vitals) if !incarnation.has_start() => {
                self.role(member, vitals.term, id_of(&vitals.leader))
            }
            _ => EventKind::Started,
        };
        self.push(incarnation.from(), Some(member), first);

        for line in &incarnation.lines {
            self.line(line.at, member, &line.kind);
        }
    }

    /// Adds the periods when a process rejected clients. They are displayed like faults but are not
    /// causes, since a new member also rejects clients during its initial sync.
    fn not_serving(&mut self, member: usize, incarnation: &Incarnation) {
        let mut samples = Vec::new();
        for line in &incarnation.lines {
            if let line::LineKind::Summary(summary) = &line.kind
                && let Some(vitals) = &summary.vitals
            {
                samples.push((line.at, &vitals.not_serving));
            }
        }

        for same in samples.chunk_by(|(_, one), (_, next)| one == next) {
            let (from, Some(reason)) = same[0] else { continue };
            let (mut to, _) = same[same.len() - 1];
            if to - from < NOT_SERVING_MIN_US {
                continue;
            }

            // Recordings end at slightly different times.
            let is_newest = samples.last().is_some_and(|(at, _)| *at == to);
            if is_newest && to + 2 * SECOND >= self.diagnosis.end {
                to = self.diagnosis.end;
            }

            let name = &self.diagnosis.member_list.names[member];
            let description =
                format!("{name} serves no clients for {}", format_duration(to - from));
            self.fault(from..to, "not-serving", description, format!("it {reason}"), vec![member]);
        }
    }

    /// Builds a role change event for `member`, which is the leader if it has the leader's ID and a
    /// follower otherwise.
    fn role(&self, member: usize, term: u64, leader: u64) -> EventKind {
        let is_leader = self.diagnosis.member_list.ids.get(&leader) == Some(&member);
        let role = if is_leader { RoleName::Leader } else { RoleName::Follower };
        EventKind::Reported(Event::RoleChanged { role, term, leader })
    }

    /// Turns one line of a member's recording back into an event. Fields that are not recorded are
    /// 0.
    fn line(&mut self, at: WallMicros, member: usize, kind: &line::LineKind) {
        let micros = Duration::from_micros;
        let event = match kind {
            line::LineKind::Start { member, term, last_index, commit, applied } => {
                Event::Recovered {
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
                }
            }
            line::LineKind::Role { role, term, leader } => {
                let Some(role) = role_of(role) else { return };
                Event::RoleChanged { role, term: *term, leader: id_of(leader) }
            }
            line::LineKind::LeaderTransfer { to, reason } => {
                Event::LeaderTransfer { to: id_of(to), reason: reason.clone() }
            }
            line::LineKind::Summary(summary) => return self.progress(at, member, summary),
            line::LineKind::SlowSync { took_us } => {
                Event::Persisted { last_index: 0, entries: 0, took: micros(*took_us) }
            }
            line::LineKind::SyncOutstanding { for_us } => {
                Event::SyncStalled { outstanding: micros(*for_us) }
            }
            line::LineKind::PeerLost { peer } => Event::PeerLost { peer: id_of(peer) },
            line::LineKind::PeerDown { peer } => Event::PeerDown { peer: id_of(peer) },
            line::LineKind::PeerBack { peer } => Event::PeerBack { peer: id_of(peer) },
            line::LineKind::Integrity { status, index } => {
                let Some(integrity) = integrity_of(status) else { return };
                Event::Integrity { integrity, index: *index }
            }
            line::LineKind::DiskFull { full } => Event::DiskFull { full: *full },
            line::LineKind::Checkpoint { index, took_us } => {
                let took = micros(*took_us);
                Event::Checkpointed { index: *index, revision: 0, state_hash: 0, files: 0, took }
            }
            line::LineKind::Installed { index, term } => {
                Event::Installed { index: *index, term: *term, revision: 0, state_hash: 0 }
            }
            line::LineKind::FileCorrupt { file } => Event::Corrupt { file: id_of(file) },
            line::LineKind::FileRepaired { file } => Event::FileRepaired { file: id_of(file) },
            line::LineKind::Stop { reason } => Event::Stopped { reason: reason.clone() },
            line::LineKind::Alarm { member: of, alarm, raised } => {
                let verb = if *raised { "raised" } else { "cleared" };
                let text = format!("alarm {alarm} of {of} {verb}");
                return self.push(at, Some(member), EventKind::Note(text));
            }
            line::LineKind::LinesDropped { lines: 0, .. } => return,
            line::LineKind::LinesDropped { for_us, lines, reason } => {
                let text = format!("{lines} lines lost in {}: {reason}", format_duration(*for_us));
                return self.push(at, Some(member), EventKind::Note(text));
            }
            line::LineKind::Segment(_)
            | line::LineKind::Members(_)
            | line::LineKind::Vote { .. }
            | line::LineKind::ClockJump { .. }
            | line::LineKind::NotRunning { .. } => return,
        };
        self.push(at, Some(member), EventKind::Reported(event));
    }

    /// Adds the commit index and the applied index of a summary.
    fn progress(&mut self, at: WallMicros, member: usize, summary: &line::Summary) {
        let line::Summary { commit, applied, revision, .. } = *summary;
        let committed = Event::Committed { index: commit, term: 0, checksum: 0 };
        let applied = Event::Applied { index: applied, term: 0, revision, state_hash: 0 };
        self.push(at, Some(member), EventKind::Reported(committed));
        self.push(at, Some(member), EventKind::Reported(applied));
    }

    /// Infers the roles of the members that have no recording. Whenever another recording reports a
    /// new leader, each such member is assumed to be a follower, unless it is down or is the new
    /// leader itself.
    fn infer_unrecorded_roles(&mut self) {
        let mut leaders = Vec::new();
        for event in &self.events {
            if let EventKind::Reported(Event::RoleChanged { term, leader: leader @ 1.., .. }) =
                event.kind
            {
                leaders.push((self.diagnosis.start + event.at / 1_000, term, leader));
            }
        }
        leaders.sort_unstable();

        let Diagnosis { member_list, causes, .. } = self.diagnosis;
        for (at, term, leader) in leaders {
            for (member, recording) in member_list.recordings.iter().enumerate() {
                let is_absent = causes.iter().any(|cause| {
                    cause.kind.is_absence()
                        && cause.members == [member]
                        && (cause.from..cause.to).contains(&at)
                });
                if recording.is_none() && !is_absent {
                    self.push(at, Some(member), self.role(member, term, leader));
                }
            }
        }
    }

    /// Adds a fault that the diagnosis has found, and its effect on the member's lane.
    fn cause(&mut self, cause: &Cause) {
        let member = Some(cause.members[0]);
        if cause.kind == CauseKind::Paused {
            self.push(cause.from, member, EventKind::Paused);
            self.push(cause.to, member, EventKind::Resumed);
        } else if cause.kind.is_absence() {
            // The fault may have the same timestamp as the member's last line, and must be ordered
            // after that line.
            let kind = if cause.kind == CauseKind::Down {
                EventKind::Exited(ExitCause::Unknown)
            } else {
                EventKind::Unobserved
            };
            self.push((cause.from + 1).min(cause.to), member, kind);
            if !self.diagnosis.is_open(cause) {
                self.push(cause.to, member, EventKind::Unobserved);
            }
        }

        let description = self.diagnosis.describe(cause);
        let Cause { kind, members, from, to, evidence, .. } = cause.clone();
        self.fault(from..to, kind.name(), description, evidence, members);
    }

    /// Adds the start and the end of a fault.
    fn fault(
        &mut self,
        period: Period,
        class: &'static str,
        description: String,
        evidence: String,
        members: Vec<usize>,
    ) {
        let number = self.fault_count;
        self.fault_count += 1;

        let evidence = Some(evidence);
        self.push(
            period.start,
            None,
            EventKind::Fault { number, class, description, evidence, members },
        );
        self.push(period.end, None, EventKind::FaultEnded { number });
    }
}
