//! Converts a list of events into a timeline, which holds each member's state over time and
//! annotations for notable events.

use crate::outage::add_outages;
use crate::periods::Period;
use crate::record::{
    Call, CallOutcome, EventKind, ExitCause, LostWrites, Nanos, Record, TimedEvent, Watch,
};
use crate::timeline::{
    CallBar, FaultBand, Lane, LaneState, Leadership, Mark, MarkKind, Micros, Span, Timeline,
    ViolationMarker, WatchBar, format_duration, pluralize,
};
use detcd_env::recorder::{Event, Integrity, RoleName};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between two points in the plot of a member's commit and applied index.
const INDEX_STEP: Micros = 1_000;

/// Successful requests slower than this are shown as late, since the client experienced an outage.
const LATE_CALL: Nanos = 500_000_000;

/// Reports of an outstanding sync are ignored for this long after the end of a stall.
const STALL_GRACE: Micros = 100_000;

/// Builds a timeline from a record.
pub fn build_timeline(record: &Record) -> Timeline {
    let end = micros(record.end);
    let mut builder = Builder {
        record,
        lanes: record.names.iter().map(|name| OpenLane::new(name)).collect(),
        bands: BTreeMap::new(),
        closed: Vec::new(),
        marks: Vec::new(),
        membership_index: 0,
        membership: Vec::new(),
    };
    for event in &record.events {
        builder.handle_event(event);
    }

    // Close the faults and the spans that last until the end.
    let Builder { lanes, bands, mut closed, marks, .. } = builder;
    closed.extend(bands.into_values().map(|band| FaultBand { to: end, ..band }));
    closed.sort_by_key(|band| (band.from, band.to));
    let mut members: Vec<Lane> = lanes.into_iter().map(|lane| lane.close(end)).collect();

    // The durable indexes are shown only if they help to explain a violation.
    if !record.violation.as_ref().is_some_and(|violation| violation.is_about_logs) {
        for lane in &mut members {
            lane.durable.clear();
        }
    }

    let mut leaderships = leaderships(&members, end);
    if let Some(proven) = &record.proven_leaderless {
        leaderships.retain(|period| period.member.is_some());
        let gap = |one: &Period| Leadership { from: one.start, to: one.end, member: None, term: 0 };
        leaderships.extend(proven.iter().map(gap));
        leaderships.sort_by_key(|period| period.from);
    }
    let violation = record.violation.as_ref().map(|violation| ViolationMarker {
        at: violation.at.map_or(end, micros).min(end),
        guarantee: violation.guarantee.clone(),
        description: violation.text.clone(),
    });
    let (clients, calls) = calls(record);
    let (watchers, watches) = watches(record);
    let mut timeline = Timeline {
        title: record.title.clone(),
        facts: record.facts.clone(),
        end,
        wall_us: record.wall_us,
        is_lower_bound: record.is_lower_bound,
        unread: Vec::new(),
        members,
        leaderships,
        outages: Vec::new(),
        degraded: Vec::new(),
        faults: closed,
        clients,
        calls,
        watchers,
        watches,
        instances: record.instances.clone(),
        marks,
        violation,
        messages: Vec::new(),
        focus: None,
    };
    add_outages(record, &mut timeline);
    timeline.focus = timeline.failure_period();

    let elections = elections(&timeline);
    timeline.marks.extend(elections);
    timeline.marks.sort_by_key(|mark| mark.at);
    timeline
}

fn micros(nanos: Nanos) -> Micros {
    nanos / 1_000
}

fn whole_micros(duration: Duration) -> Micros {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A timeline under construction.
struct Builder<'a> {
    record: &'a Record,
    lanes: Vec<OpenLane>,
    /// The faults that have not ended yet, by their number.
    bands: BTreeMap<usize, FaultBand>,
    closed: Vec<FaultBand>,
    marks: Vec<Mark>,
    /// Log index of the latest reported membership change.
    membership_index: u64,
    /// The display names of the members after that entry.
    membership: Vec<String>,
}

/// A member's lane under construction. `open` is its current span, which has no end yet.
struct OpenLane {
    lane: Lane,
    open: Span,
    commit: u64,
    applied: u64,
    /// The time since which a slow sync has been outstanding.
    stalled: Option<Micros>,
    paused: Option<Micros>,
}

impl OpenLane {
    fn new(name: &str) -> OpenLane {
        OpenLane {
            lane: Lane { name: name.to_string(), ..Lane::default() },
            open: Span { from: 0, to: 0, state: LaneState::Unobserved, term: 0, leader: None },
            commit: 0,
            applied: 0,
            stalled: None,
            paused: None,
        }
    }

    /// Ends the current span and opens a new one, unless nothing has changed.
    fn set_state(&mut self, at: Micros, state: LaneState, term: u64, leader: Option<usize>) {
        if self.open.state == state && self.open.term == term && self.open.leader == leader {
            return;
        }

        let next = Span { from: at, to: at, state, term, leader };
        let done = std::mem::replace(&mut self.open, next);
        if at > done.from {
            self.lane.spans.push(Span { to: at, ..done });
        }
    }

    /// Adds the current commit and applied index to their curve. If the last point is less than
    /// `INDEX_STEP` old, it is updated instead.
    fn plot_indexes(&mut self, at: Micros) {
        if let Some((last_at, commit, applied)) = self.lane.index.last_mut()
            && at < *last_at + INDEX_STEP
        {
            *commit = self.commit;
            *applied = self.applied;
        } else {
            self.lane.index.push((at, self.commit, self.applied));
        }
    }

    /// Records that the log is durable up to `index`.
    fn log_is_durable(&mut self, at: Micros, index: u64) {
        if self.durable() != index {
            self.lane.durable.push((at, index));
        }
    }

    fn durable(&self) -> u64 {
        self.lane.durable.last().map_or(0, |(_, index)| *index)
    }

    /// Handles a restart from the disk, after which the indexes may be lower than before.
    fn recovered(&mut self, at: Micros, last_index: u64, commit: u64, applied: u64) {
        self.commit = commit;
        self.applied = applied;
        self.log_is_durable(at, last_index);
        self.plot_indexes(at);
    }

    /// Handles the installation of a snapshot, which replaces the log up to `index`.
    fn installed(&mut self, at: Micros, index: u64) {
        self.commit = self.commit.max(index);
        self.applied = index;
        self.log_is_durable(at, self.durable().max(index));
        self.plot_indexes(at);
    }

    /// Records that the member's process has ended, which also ends any disk stall or pause.
    fn end_process(&mut self, at: Micros, state: LaneState) {
        self.set_state(at, state, 0, None);
        self.end_stall(at);
        self.end_pause(at);
        self.plot_indexes(at);
    }

    /// Handles a completed fsync. If it took at least `slow`, records a stall and returns its
    /// annotation.
    fn synced(&mut self, at: Micros, took: Duration, slow: Micros) -> Option<(MarkKind, String)> {
        let took = whole_micros(took);
        if took < slow {
            self.end_stall(at);
            return None;
        }

        self.stalled = Some(at.saturating_sub(took));
        self.end_stall(at);
        Some((MarkKind::Disk, format!("fsync took {}", format_duration(took))))
    }

    /// Handles the report of a sync that still hangs. Returns an annotation once for each stall.
    fn sync_stalled(&mut self, at: Micros, outstanding: Duration) -> Option<(MarkKind, String)> {
        // Just after a stall, a write that was queued behind it looks slow too, but is not a new
        // stall.
        let last_stall_ended = self.lane.stalls.last().map(|(_, to)| *to);
        if last_stall_ended.is_some_and(|ended| at.saturating_sub(ended) < STALL_GRACE) {
            return None;
        }

        if self.stalled.is_some() {
            return None;
        }

        let outstanding = whole_micros(outstanding);
        self.stalled = Some(at.saturating_sub(outstanding));
        Some((
            MarkKind::Disk,
            format!("a write has waited {} for fsync", format_duration(outstanding)),
        ))
    }

    fn end_stall(&mut self, at: Micros) {
        if let Some(since) = self.stalled.take() {
            self.lane.stalls.push((since, at));
        }
    }

    fn end_pause(&mut self, at: Micros) {
        if let Some(since) = self.paused.take() {
            self.lane.pauses.push((since, at));
        }
    }

    /// Ends all periods that are still open at `end`, and returns the member's finished row.
    fn close(mut self, end: Micros) -> Lane {
        self.end_stall(end);
        self.end_pause(end);
        self.plot_indexes(end);
        self.lane.spans.push(Span { to: end.max(self.open.from), ..self.open });
        self.lane
    }
}

impl Builder<'_> {
    /// Adds one event to the timeline. A fault is drawn as a band from its start to its end.
    fn handle_event(&mut self, event: &TimedEvent) {
        let at = micros(event.at);
        match (&event.kind, event.member) {
            (EventKind::Fault { number, class, description, evidence, members }, _) => {
                let band = FaultBand {
                    from: at,
                    to: at,
                    class: (*class).to_string(),
                    description: description.clone(),
                    evidence: evidence.clone(),
                    is_unresolved: self.record.unresolved_faults.contains(number),
                    members: members.clone(),
                };
                self.mark(at, None, MarkKind::Fault, band.text());
                self.bands.insert(*number, band);
            }
            (EventKind::FaultEnded { number }, _) => {
                if let Some(band) = self.bands.remove(number) {
                    self.closed.push(FaultBand { to: at, ..band });
                }
            }
            (EventKind::Healed, _) => {
                let bands = std::mem::take(&mut self.bands);
                self.closed.extend(bands.into_values().map(|band| FaultBand { to: at, ..band }));
                self.mark(at, None, MarkKind::Fault, "all faults healed".to_string());
            }
            (EventKind::Note(text), member) => self.mark(at, member, MarkKind::Other, text.clone()),
            (EventKind::ScriptNote(text), member) => {
                self.mark(at, member, MarkKind::Note, text.clone())
            }
            (kind, Some(member)) => self.process(at, member, kind),
            (_, None) => {}
        }
    }

    fn mark(&mut self, at: Micros, member: Option<usize>, kind: MarkKind, description: String) {
        self.marks.push(Mark { at, member, kind, description });
    }

    /// The name of the member with this ID.
    fn name(&self, id: u64) -> String {
        match self.record.ids.get(&id) {
            Some(&member) => self.record.names[member].clone(),
            None => format!("member {id:x}"),
        }
    }

    /// Handles an event of a member's process.
    fn process(&mut self, at: Micros, member: usize, kind: &EventKind) {
        let lane = &mut self.lanes[member];
        match kind {
            EventKind::Started => {
                lane.set_state(at, LaneState::Starting, 0, None);
                self.mark(at, Some(member), MarkKind::Process, "starts".to_string());
            }
            EventKind::NonMemberStarted => lane.set_state(at, LaneState::Running, 0, None),
            EventKind::StartFailed(reason) => {
                lane.end_process(at, LaneState::StartFailed);
                self.mark(at, Some(member), MarkKind::Crash, format!("fails to start: {reason}"));
            }
            // Keep showing the startup failure in the member's lane after its process exits.
            EventKind::Exited(_) if lane.open.state == LaneState::StartFailed => {}
            EventKind::Exited(cause) => {
                let durable = lane.durable();
                lane.end_process(at, LaneState::Down);
                let description = match cause {
                    // The corresponding fault is already annotated.
                    ExitCause::Unknown => return,
                    ExitCause::Killed => {
                        format!("is killed; its log is durable to entry {durable}")
                    }
                    ExitCause::PowerCut(lost) => {
                        format!(
                            "loses power{}; its log is durable to entry {durable}",
                            lost_writes_text(lost)
                        )
                    }
                };
                self.mark(at, Some(member), MarkKind::Crash, description);
            }
            EventKind::Unobserved => lane.end_process(at, LaneState::Unobserved),
            EventKind::Paused => lane.paused = Some(at),
            EventKind::Resumed => lane.end_pause(at),
            EventKind::Reported(event) => self.reported(at, member, event),
            EventKind::Fault { .. }
            | EventKind::FaultEnded { .. }
            | EventKind::Healed
            | EventKind::Note(_)
            | EventKind::ScriptNote(_) => {}
        }
    }

    /// Handles an event that a member reported about itself.
    fn reported(&mut self, at: Micros, member: usize, event: &Event) {
        let lane = &mut self.lanes[member];
        let mark = match event {
            Event::Recovered { term, last_index, commit, applied, .. } => {
                lane.recovered(at, *last_index, *commit, *applied);
                let text = format!("recovers: term {term}, log to {last_index}, commit {commit}");
                Some((MarkKind::Process, text))
            }
            Event::RoleChanged { role, term, leader } => {
                let leader = self.record.ids.get(leader).copied();
                let was_leader = lane.open.state == LaneState::Leader;
                lane.set_state(at, state(*role), *term, leader);
                role_change(was_leader, *role, *term)
            }
            Event::HardState { commit: index, .. } | Event::Committed { index, .. } => {
                lane.commit = lane.commit.max(*index);
                lane.plot_indexes(at);
                None
            }
            Event::Applied { index, .. } => {
                lane.applied = *index;
                lane.plot_indexes(at);
                None
            }
            Event::Persisted { last_index, took, .. } => {
                lane.log_is_durable(at, *last_index);
                lane.synced(at, *took, micros(self.record.slow_sync))
            }
            Event::SyncStalled { outstanding } => lane.sync_stalled(at, *outstanding),
            Event::Installed { index, revision, .. } => {
                lane.installed(at, *index);
                let description = format!("installed entry {index}{}", revision_suffix(*revision));
                Some((MarkKind::Snapshot, description))
            }
            Event::MembersChanged { index, members, .. } => self.members_changed(*index, members),
            Event::Checkpointed { .. }
            | Event::LeaderTransfer { .. }
            | Event::Rewritten { .. }
            | Event::PeerLost { .. }
            | Event::PeerDown { .. }
            | Event::PeerBack { .. }
            | Event::Alarm { .. }
            | Event::AutoCompaction { .. }
            | Event::Integrity { .. }
            | Event::CheckpointFallback
            | Event::LogRepaired
            | Event::Recovering { .. }
            | Event::Corrupt { .. }
            | Event::ScrubFoundCorruption
            | Event::ValuesRepaired { .. }
            | Event::FileRepaired { .. }
            | Event::DiskFull { .. } => self.annotation(event),
            Event::Proposed { .. }
            | Event::WriteFailed
            | Event::RoundTrip { .. }
            | Event::Transfer(_)
            | Event::LeaseGranted { .. }
            | Event::LeaseEnded { .. }
            | Event::LeasesReset { .. }
            | Event::OwnAlarm { .. }
            | Event::ChangeProposed { .. } => None,
            Event::Stopped { reason } => {
                lane.end_process(at, LaneState::Down);
                Some((MarkKind::Crash, format!("stops: {reason}")))
            }
        };

        if let Some((kind, description)) = mark {
            self.mark(at, Some(member), kind, description);
        }
    }

    /// Describes a membership change once, although every member reports it and repeats it on
    /// restart.
    fn members_changed(
        &mut self,
        index: u64,
        members: &[(u64, bool, String)],
    ) -> Option<(MarkKind, String)> {
        if index <= self.membership_index {
            return None;
        }
        self.membership_index = index;

        let mut names = Vec::new();
        for (id, is_voter, _) in members {
            let role = if *is_voter { "" } else { " (learner)" };
            names.push(format!("{}{role}", self.name(*id)));
        }
        names.sort();

        // Skip the first entries of a cluster, which add its initial members one by one. Also skip
        // an unchanged list, which a member reports when it installs a snapshot.
        let is_bootstrap = index <= members.len() as u64;
        let has_changed = !is_bootstrap && names != self.membership;
        self.membership = names;
        if !has_changed {
            return None;
        }
        Some((MarkKind::Other, format!("membership changes to {}", self.membership.join(", "))))
    }

    /// The category and text of an event that is only annotated, and changes no member's plotted
    /// state.
    fn annotation(&self, event: &Event) -> Option<(MarkKind, String)> {
        let disk = |text: &str| Some((MarkKind::Disk, text.to_string()));
        match event {
            Event::Checkpointed { index, revision, .. } => Some((
                MarkKind::Snapshot,
                format!("checkpoint at entry {index}{}", revision_suffix(*revision)),
            )),
            Event::Rewritten { files, .. } => Some((
                MarkKind::Snapshot,
                format!("rewrites {} as one", pluralize(*files as u64, "data file")),
            )),
            Event::LeaderTransfer { to, reason } => Some((
                MarkKind::Election,
                format!("transfers leadership to {}: {reason}", self.name(*to)),
            )),
            Event::PeerLost { peer } => {
                Some((MarkKind::Links, format!("loses contact with {}", self.name(*peer))))
            }
            Event::PeerDown { peer } => {
                Some((MarkKind::Links, format!("can't connect to {}", self.name(*peer))))
            }
            Event::PeerBack { peer } => {
                Some((MarkKind::Links, format!("regains contact with {}", self.name(*peer))))
            }
            Event::Alarm { member, alarm, raised } => {
                let verb = if *raised { "raised" } else { "cleared" };
                Some((MarkKind::Other, format!("alarm {alarm} of {} {verb}", self.name(*member))))
            }
            Event::AutoCompaction { revision } => {
                Some((MarkKind::Other, format!("compacts history before revision {revision}")))
            }
            Event::Integrity { integrity, .. } => {
                Some((MarkKind::Other, integrity_text(*integrity)))
            }
            Event::DiskFull { full } => Some((MarkKind::Disk, disk_full_text(*full))),
            Event::CheckpointFallback => disk("starts from an older checkpoint"),
            Event::Corrupt { file } => disk(&format!("data file {file:x} is corrupt")),
            Event::LogRepaired => disk("replaces its damaged log"),
            Event::Recovering { is_over: false } => disk("has lost part of its log"),
            Event::Recovering { is_over: true } => disk("has recovered its log"),
            Event::ScrubFoundCorruption => disk("scrub detects corruption"),
            Event::ValuesRepaired { values, .. } => Some((
                MarkKind::Disk,
                format!("fetches {} from peers", pluralize(*values as u64, "value")),
            )),
            Event::FileRepaired { file } => disk(&format!("data file {file:x} is repaired")),
            Event::Recovered { .. }
            | Event::RoleChanged { .. }
            | Event::HardState { .. }
            | Event::Persisted { .. }
            | Event::Committed { .. }
            | Event::Applied { .. }
            | Event::MembersChanged { .. }
            | Event::ChangeProposed { .. }
            | Event::LeaseGranted { .. }
            | Event::LeaseEnded { .. }
            | Event::LeasesReset { .. }
            | Event::Transfer(_)
            | Event::Installed { .. }
            | Event::SyncStalled { .. }
            | Event::Proposed { .. }
            | Event::WriteFailed
            | Event::RoundTrip { .. }
            | Event::OwnAlarm { .. }
            | Event::Stopped { .. } => None,
        }
    }
}

/// Describes the data lost in a power cut, in parentheses. Empty if everything was synced.
fn lost_writes_text(lost: &LostWrites) -> String {
    let counts = [
        (lost.changes, "unsynced write"),
        (lost.torn, "torn write"),
        (lost.names, "lost file name"),
    ];
    let nonzero = counts.into_iter().filter(|(count, _)| *count > 0);
    let texts: Vec<String> = nonzero.map(|(count, noun)| pluralize(count, noun)).collect();
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join(", ")) }
}

/// Returns `, revision N`, or an empty string if `revision` is 0, which means that it was not
/// recorded.
fn revision_suffix(revision: i64) -> String {
    if revision == 0 { String::new() } else { format!(", revision {revision}") }
}

fn integrity_text(integrity: Integrity) -> String {
    let description = match integrity {
        Integrity::Trusted => "its state is trusted",
        Integrity::Unverified => "its state is not yet verified",
        Integrity::Quarantined => "its state is corrupt: quarantined",
    };
    description.to_string()
}

fn disk_full_text(full: bool) -> String {
    let description = if full { "its disk is full" } else { "its disk has space again" };
    description.to_string()
}

fn state(role: RoleName) -> LaneState {
    match role {
        RoleName::Follower => LaneState::Follower,
        RoleName::PreCandidate => LaneState::PreCandidate,
        RoleName::Candidate => LaneState::Candidate,
        RoleName::Leader => LaneState::Leader,
    }
}

/// Returns the annotation for a role change. New leaders are annotated by `elections`.
fn role_change(was_leader: bool, role: RoleName, term: u64) -> Option<(MarkKind, String)> {
    match role {
        RoleName::PreCandidate => {
            Some((MarkKind::Election, format!("starts a pre-vote in term {term}")))
        }
        RoleName::Candidate => Some((MarkKind::Election, format!("campaigns in term {term}"))),
        RoleName::Follower if was_leader => Some((MarkKind::Election, "steps down".to_string())),
        RoleName::Follower | RoleName::Leader => None,
    }
}

/// Returns the leadership periods. If two members claim leadership, the higher term wins.
fn leaderships(members: &[Lane], end: Micros) -> Vec<Leadership> {
    let mut leader_spans: Vec<(usize, &Span)> = Vec::new();
    let mut boundaries = vec![0, end];
    for (member, lane) in members.iter().enumerate() {
        for span in lane.spans.iter().filter(|span| span.state == LaneState::Leader) {
            leader_spans.push((member, span));
            boundaries.extend([span.from, span.to]);
        }
    }
    boundaries.sort_unstable();
    boundaries.dedup();

    // The leader is constant between boundaries. Merge adjacent periods with the same leader.
    let mut leaderships: Vec<Leadership> = Vec::new();
    for pair in boundaries.windows(2) {
        let from = pair[0];
        let to = pair[1];
        let leading = leader_spans.iter().filter(|(_, span)| span.from <= from && span.to >= to);
        let (member, term) = match leading.max_by_key(|(_, span)| span.term) {
            Some((member, span)) => (Some(*member), span.term),
            None => (None, 0),
        };
        match leaderships.last_mut() {
            Some(last) if last.member == member && last.term == term => last.to = to,
            Some(_) | None => leaderships.push(Leadership { from, to, member, term }),
        }
    }
    leaderships
}

/// An annotation for each moment at which a leader was elected or lost.
fn elections(timeline: &Timeline) -> Vec<Mark> {
    let leaderships = &timeline.leaderships;
    let mut marks = Vec::new();
    for (i, leadership) in leaderships.iter().enumerate() {
        // The time before the first election is not an outage, so it is never mentioned.
        let previous = leaderships[..i].last();
        let description = match (leadership.member, previous) {
            (None, None) => continue,
            (None, Some(_)) if timeline.is_partial_at(leadership.from) => {
                "no leader is visible".to_string()
            }
            (None, Some(_)) => "cluster has no leader".to_string(),
            (Some(_), Some(gap)) if gap.member.is_none() && gap.from > 0 => {
                let outage = timeline.downtime_text(gap.to - gap.from);
                let limit = if timeline.is_partial_at(gap.from) { " in sight" } else { "" };
                format!("leads term {}, after {outage} without a leader{limit}", leadership.term)
            }
            (Some(_), _) => format!("leads term {}", leadership.term),
        };
        marks.push(Mark {
            at: leadership.from,
            member: leadership.member,
            kind: MarkKind::Election,
            description,
        });
    }
    marks
}

/// The sorted names of the clients, and a bar for each call.
fn calls(record: &Record) -> (Vec<String>, Vec<CallBar>) {
    let mut clients: Vec<String> = record.calls.iter().map(|call| call.client.clone()).collect();
    clients.sort_unstable();
    clients.dedup();

    let bars = record.calls.iter().map(|call| call_bar(call, &clients)).collect();
    (clients, bars)
}

fn call_bar(call: &Call, clients: &[String]) -> CallBar {
    CallBar {
        client: clients.binary_search(&call.client).expect("client should be listed"),
        member: call.member,
        from: micros(call.called_at),
        to: micros(call.returned_at),
        outcome: match call.outcome {
            CallOutcome::Succeeded if call.returned_at - call.called_at >= LATE_CALL => "late",
            CallOutcome::Succeeded => "done",
            CallOutcome::Rejected => "rejected",
            CallOutcome::Failed => "failed",
            CallOutcome::Unknown => "unknown",
            CallOutcome::Pending => "pending",
        },
        error: call.error.clone(),
        description: call.description.clone(),
    }
}

/// The sorted names of the watchers, and a bar for each watch stream.
fn watches(record: &Record) -> (Vec<String>, Vec<WatchBar>) {
    let mut watchers: Vec<String> =
        record.watches.iter().map(|watch| watch.watcher.clone()).collect();
    watchers.sort_unstable();
    watchers.dedup();

    let bars = record.watches.iter().map(|watch| watch_bar(watch, &watchers)).collect();
    (watchers, bars)
}

fn watch_bar(watch: &Watch, watchers: &[String]) -> WatchBar {
    WatchBar {
        watcher: watchers.binary_search(&watch.watcher).expect("watcher should be listed"),
        member: watch.member,
        from: micros(watch.opened),
        to: micros(watch.closed),
        deliveries: watch.deliveries.iter().map(|(at, events)| (micros(*at), *events)).collect(),
        description: watch.description.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    fn record(events: Vec<(Nanos, usize, EventKind)>) -> Record {
        let event = |(at, member, kind)| TimedEvent { at: at * SECOND, member: Some(member), kind };
        Record {
            names: vec!["m0".into(), "m1".into()],
            ids: BTreeMap::from([(7, 0), (8, 1)]),
            events: events.into_iter().map(event).collect(),
            slow_sync: SECOND / 10,
            end: 20 * SECOND,
            ..Record::default()
        }
    }

    fn role(role: RoleName, term: u64, leader: u64) -> EventKind {
        EventKind::Reported(Event::RoleChanged { role, term, leader })
    }

    #[test]
    fn leaderless_period_lasts_until_the_next_election() {
        let timeline = build_timeline(&record(vec![
            (0, 0, EventKind::Started),
            (0, 1, EventKind::Started),
            (1, 0, role(RoleName::Leader, 2, 7)),
            (1, 1, role(RoleName::Follower, 2, 7)),
            (5, 0, EventKind::Exited(ExitCause::Killed)),
            (7, 1, role(RoleName::PreCandidate, 2, 0)),
            (9, 0, EventKind::Started),
            (10, 1, role(RoleName::Leader, 3, 8)),
        ]));
        assert_eq!(timeline.leaderless(1), [(5_000_000, 10_000_000)]);
        assert_eq!(timeline.leaderless(6_000_000), []);
        let states: Vec<LaneState> = timeline.members[0].spans.iter().map(|s| s.state).collect();
        assert_eq!(
            states,
            [LaneState::Starting, LaneState::Leader, LaneState::Down, LaneState::Starting]
        );
        let description: Vec<&str> =
            timeline.marks.iter().map(|m| m.description.as_str()).collect();
        assert!(
            description.contains(&"leads term 3, after 5.00 s without a leader"),
            "{description:?}"
        );
    }

    #[test]
    fn leader_with_the_higher_term_wins() {
        let timeline = build_timeline(&record(vec![
            (1, 0, role(RoleName::Leader, 2, 7)),
            (3, 1, role(RoleName::Leader, 3, 8)),
            (4, 0, role(RoleName::Follower, 3, 8)),
        ]));
        let leaders: Vec<_> =
            timeline.leaderships.iter().map(|r| (r.from / 1_000_000, r.member)).collect();
        assert_eq!(leaders, [(0, None), (1, Some(0)), (3, Some(1))]);
    }

    #[test]
    fn slow_fsync_is_a_stall_that_ends_at_process_exit() {
        let persisted = |last_index, ms| {
            let took = Duration::from_millis(ms);
            EventKind::Reported(Event::Persisted { last_index, entries: 1, took })
        };
        let outstanding = Duration::from_secs(1);
        let timeline = build_timeline(&record(vec![
            (1, 0, persisted(3, 5)),
            (4, 0, persisted(4, 2_000)),
            (8, 0, EventKind::Reported(Event::SyncStalled { outstanding })),
            (9, 0, EventKind::Exited(ExitCause::PowerCut(Default::default()))),
        ]));
        assert_eq!(timeline.members[0].stalls, [(2_000_000, 4_000_000), (7_000_000, 9_000_000)]);
    }

    #[test]
    fn watcher_lane_shows_streams_and_deliveries() {
        let watch = |watcher: &str, opened, deliveries: &[(Nanos, usize)]| Watch {
            watcher: watcher.into(),
            member: 1,
            opened: opened * SECOND,
            closed: (opened + 4) * SECOND,
            deliveries: deliveries.to_vec(),
            description: "everything".into(),
        };
        let watches = vec![
            watch("watcher 1", 9, &[(10 * SECOND, 3), (11 * SECOND, 0)]),
            watch("watcher 0", 2, &[]),
            watch("watcher 1", 2, &[]),
        ];
        let timeline = build_timeline(&Record { watches, ..record(vec![]) });
        assert_eq!(timeline.watchers, ["watcher 0", "watcher 1"]);
        let lanes: Vec<_> = timeline.watches.iter().map(|w| (w.watcher, w.from, w.to)).collect();
        assert_eq!(
            lanes,
            [(1, 9_000_000, 13_000_000), (0, 2_000_000, 6_000_000), (1, 2_000_000, 6_000_000)]
        );
        assert_eq!(timeline.watches[0].deliveries, [(10_000_000, 3), (11_000_000, 0)]);
    }

    #[test]
    fn membership_change_is_shown_once_and_bootstrap_is_omitted() {
        let changed = |index, ids: &[(u64, bool)]| {
            let members = ids.iter().map(|(id, is_voter)| (*id, *is_voter, String::new()));
            let members = members.collect();
            EventKind::Reported(Event::MembersChanged { index, members, removed: Vec::new() })
        };
        let timeline = build_timeline(&record(vec![
            (0, 0, changed(1, &[(7, true)])),
            (3, 0, changed(9, &[(7, true), (8, false)])),
            (4, 1, changed(9, &[(7, true), (8, false)])),
        ]));

        let description: Vec<&str> =
            timeline.marks.iter().map(|mark| mark.description.as_str()).collect();
        assert_eq!(description, ["membership changes to m0, m1 (learner)"]);
    }

    #[test]
    fn fault_lasts_until_it_ends_or_the_cluster_heals() {
        let fault = |number| EventKind::Fault {
            number,
            class: "pause",
            description: "pause m1".into(),
            evidence: None,
            members: vec![1],
        };
        let timeline = build_timeline(&record(vec![
            (1, 0, fault(0)),
            (2, 0, fault(1)),
            (3, 0, EventKind::FaultEnded { number: 0 }),
            (6, 0, EventKind::Healed),
        ]));
        let bands: Vec<_> = timeline.faults.iter().map(|b| (b.from, b.to)).collect();
        assert_eq!(bands, [(1_000_000, 3_000_000), (2_000_000, 6_000_000)]);
    }
}
