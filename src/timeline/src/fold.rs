//! Makes a timeline from events: for each member, what it was and for how long.

use crate::record::{CallOutcome, Loss, Lost, Nanos, Record, TimedEvent, Watch, What};
use crate::timeline::{
    Band, CallBar, Flag, Kind, Lane, Leadership, Mark, Micros, Span, State, Timeline, WatchBar,
    counted, length,
};
use detcd_env::recorder::{Event, Integrity, RoleName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Points of an index curve are at least this far apart.
const INDEX_STEP: Micros = 1_000;

/// A call that succeeds after this long is shown as late. For its client, that was an outage.
const LATE_CALL: Nanos = 500_000_000;

/// For so long after the end of a stall, a report of an outstanding sync still belongs to it.
const STALL_AFTERMATH: Micros = 100_000;

/// Makes the timeline of a record.
pub fn fold(record: &Record) -> Timeline {
    let end = micros(record.end);
    let mut fold = Fold {
        record,
        lanes: record.names.iter().map(|name| OpenLane::new(name)).collect(),
        bands: BTreeMap::new(),
        closed: Vec::new(),
        marks: Vec::new(),
        membership_index: 0,
        membership: Vec::new(),
    };
    for event in &record.events {
        fold.take(event);
    }
    let Fold { lanes, bands, mut closed, mut marks, .. } = fold;
    closed.extend(bands.into_values().map(|band| Band { to: end, ..band }));
    closed.sort_by_key(|band| (band.from, band.to));
    let mut members: Vec<Lane> = lanes.into_iter().map(|lane| lane.close(end)).collect();
    if !record.broken.as_ref().is_some_and(|broken| broken.is_about_logs) {
        members.iter_mut().for_each(|lane| lane.durable.clear());
    }
    let leaderships = leaderships(&members, end);
    marks.extend(elections(&leaderships));
    marks.sort_by_key(|mark| mark.at);
    let violation = record.broken.as_ref().map(|broken| Flag {
        at: broken.at.map_or(end, micros).min(end),
        guarantee: broken.guarantee.clone(),
        words: broken.text.clone(),
    });
    let (clients, calls) = calls(record);
    let (watchers, watches) = watches(record);
    Timeline {
        title: record.title.clone(),
        facts: record.facts.clone(),
        end,
        wall_us: record.wall_us,
        members,
        leaderships,
        faults: closed,
        clients,
        calls,
        watchers,
        watches,
        marks,
        violation,
    }
}

fn micros(nanos: Nanos) -> Micros {
    nanos / 1_000
}

fn whole_micros(duration: Duration) -> Micros {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

struct Fold<'a> {
    record: &'a Record,
    lanes: Vec<OpenLane>,
    /// Faults that go on, by their number.
    bands: BTreeMap<usize, Band>,
    closed: Vec<Band>,
    marks: Vec<Mark>,
    /// The entry of the newest change of membership that was reported.
    membership_index: u64,
    /// The members after that entry, as the story names them.
    membership: Vec<String>,
}

/// A lane whose last span is not over.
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
            open: Span { from: 0, to: 0, state: State::Unseen, term: 0, leader: None },
            commit: 0,
            applied: 0,
            stalled: None,
            paused: None,
        }
    }

    fn become_state(&mut self, at: Micros, state: State, term: u64, leader: Option<usize>) {
        let next = Span { from: at, to: at, state, term, leader };
        let same = Span { from: self.open.from, to: self.open.to, ..next.clone() };
        if same == self.open {
            return;
        }
        let done = std::mem::replace(&mut self.open, next);
        if at > done.from {
            self.lane.spans.push(Span { to: at, ..done });
        }
    }

    fn point(&mut self, at: Micros) {
        let point = (at, self.commit, self.applied);
        match self.lane.index.last_mut() {
            Some(last) if at < last.0 + INDEX_STEP => *last = (last.0, point.1, point.2),
            Some(_) | None => self.lane.index.push(point),
        }
    }

    /// From now on the log is durable up to this entry.
    fn log_is_durable(&mut self, at: Micros, index: u64) {
        if self.durable() != index {
            self.lane.durable.push((at, index));
        }
    }

    fn durable(&self) -> u64 {
        self.lane.durable.last().map_or(0, |(_, index)| *index)
    }

    fn end_process(&mut self, at: Micros, state: State) {
        self.become_state(at, state, 0, None);
        self.end_stall(at);
        self.end_pause(at);
        self.point(at);
    }

    /// Handles a sync that has ended. Returns the words for a slow one.
    fn synced(&mut self, at: Micros, took: Duration, slow: Micros) -> Option<(Kind, String)> {
        let took = whole_micros(took);
        if took >= slow {
            self.stalled = Some(at.saturating_sub(took));
        }
        self.end_stall(at);
        (took >= slow).then(|| (Kind::Disk, format!("a sync took {}", length(took))))
    }

    /// Handles a sync that has not ended yet. Returns words for the first report of it.
    fn sync_stalled(&mut self, at: Micros, outstanding: Duration) -> Option<(Kind, String)> {
        // A write that waited behind the last stall is reported once more when that has just ended.
        let last_stall_ended = self.lane.stalls.last().map(|(_, to)| *to);
        if last_stall_ended.is_some_and(|ended| at.saturating_sub(ended) < STALL_AFTERMATH) {
            return None;
        }

        let outstanding = whole_micros(outstanding);
        let first = self.stalled.is_none();
        self.stalled.get_or_insert(at.saturating_sub(outstanding));
        let words = format!("a sync has been outstanding for {}", length(outstanding));
        first.then_some((Kind::Disk, words))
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

    fn close(mut self, end: Micros) -> Lane {
        self.end_stall(end);
        self.end_pause(end);
        self.point(end);
        self.lane.spans.push(Span { to: end.max(self.open.from), ..self.open });
        self.lane
    }
}

impl Fold<'_> {
    fn take(&mut self, event: &TimedEvent) {
        let at = micros(event.at);
        match (&event.what, event.member) {
            (What::Fault { number, class, words, members }, _) => {
                let (class, words) = ((*class).to_string(), words.clone());
                self.mark(at, None, Kind::Fault, words.clone());
                let band = Band { from: at, to: at, class, words, members: members.clone() };
                self.bands.insert(*number, band);
            }
            (What::FaultOver { number }, _) => {
                if let Some(band) = self.bands.remove(number) {
                    self.closed.push(Band { to: at, ..band });
                }
            }
            (What::Healed, _) => {
                let bands = std::mem::take(&mut self.bands);
                self.closed.extend(bands.into_values().map(|band| Band { to: at, ..band }));
                self.mark(at, None, Kind::Fault, "the faults are over".to_string());
            }
            (What::Note(text), member) => self.mark(at, member, Kind::Other, text.clone()),
            (what, Some(member)) => self.process(at, member, what),
            (_, None) => {}
        }
    }

    fn mark(&mut self, at: Micros, member: Option<usize>, kind: Kind, words: String) {
        self.marks.push(Mark { at, member, kind, words });
    }

    /// The name of the member with this id.
    fn name(&self, id: u64) -> String {
        let member = self.record.ids.get(&id);
        member.map_or_else(|| format!("member {id:x}"), |member| self.record.names[*member].clone())
    }

    /// Handles an event of a member's process.
    fn process(&mut self, at: Micros, member: usize, what: &What) {
        let lane = &mut self.lanes[member];
        match what {
            What::Started => {
                lane.become_state(at, State::Starting, 0, None);
                self.mark(at, Some(member), Kind::Process, "starts".to_string());
            }
            What::Runs => lane.become_state(at, State::Running, 0, None),
            What::Refused(reason) => {
                lane.end_process(at, State::Out);
                self.mark(at, Some(member), Kind::Crash, format!("does not start: {reason}"));
            }
            // It never came up, so this changes nothing.
            What::Ended(_) if lane.open.state == State::Out => {}
            What::Ended(loss) => {
                let durable = lane.durable();
                lane.end_process(at, State::Down);
                let words = match loss {
                    // The fault says it.
                    Loss::Gone => return,
                    Loss::Killed => format!("is killed; its log is durable to entry {durable}"),
                    Loss::PowerCut(lost) => {
                        format!(
                            "loses power{}; its log is durable to entry {durable}",
                            losses(lost)
                        )
                    }
                };
                self.mark(at, Some(member), Kind::Crash, words);
            }
            What::Paused => lane.paused = Some(at),
            What::Resumed => lane.end_pause(at),
            What::Reported(event) => self.reported(at, member, event),
            What::Fault { .. } | What::FaultOver { .. } | What::Healed | What::Note(_) => {}
        }
    }

    /// Handles an event that a member reported about itself.
    fn reported(&mut self, at: Micros, member: usize, event: &Event) {
        let (slow, lane) = (micros(self.record.slow_sync), &mut self.lanes[member]);
        let mark = match event {
            Event::Recovered { term, last_index, commit, applied, .. } => {
                (lane.commit, lane.applied) = (*commit, *applied);
                lane.log_is_durable(at, *last_index);
                lane.point(at);
                let words = format!("recovers: term {term}, log to {last_index}, commit {commit}");
                Some((Kind::Process, words))
            }
            Event::RoleChanged { role, term, leader } => {
                let leader = self.record.ids.get(leader).copied();
                let has_led = lane.open.state == State::Leader;
                lane.become_state(at, state(*role), *term, leader);
                role_change(has_led, *role, *term)
            }
            Event::HardState { commit: index, .. } | Event::Committed { index, .. } => {
                lane.commit = lane.commit.max(*index);
                lane.point(at);
                None
            }
            Event::Applied { index, .. } => {
                lane.applied = *index;
                lane.point(at);
                None
            }
            Event::Persisted { last_index, took, .. } => {
                lane.log_is_durable(at, *last_index);
                lane.synced(at, *took, slow)
            }
            Event::SyncStalled { outstanding } => lane.sync_stalled(at, *outstanding),
            Event::Installed { index, revision, .. } => {
                (lane.commit, lane.applied) = (lane.commit.max(*index), *index);
                // The installed state stands for the log up to this entry.
                lane.log_is_durable(at, lane.durable().max(*index));
                lane.point(at);
                Some((Kind::Snapshot, format!("installed entry {index}{}", revised(*revision))))
            }
            Event::MembersChanged { index, members, .. } => self.members_changed(*index, members),
            Event::Checkpointed { .. }
            | Event::Rewritten { .. }
            | Event::PeerLost { .. }
            | Event::PeerGone { .. }
            | Event::PeerBack { .. }
            | Event::Alarm { .. }
            | Event::AutoCompaction { .. }
            | Event::Integrity { .. }
            | Event::FellBack
            | Event::LogRepaired
            | Event::Recovering { .. }
            | Event::Corrupt { .. }
            | Event::ScrubFound
            | Event::ValuesRepaired { .. }
            | Event::FileRepaired { .. }
            | Event::DiskFull { .. } => self.remark(event),
            Event::Proposed { .. }
            | Event::RoundTrip { .. }
            | Event::Transfer(_)
            | Event::LeaseGranted { .. }
            | Event::LeaseEnded { .. }
            | Event::OwnAlarm { .. }
            | Event::ChangeProposed { .. } => None,
            Event::Stopped { reason } => {
                lane.end_process(at, State::Down);
                Some((Kind::Crash, format!("stops: {reason}")))
            }
        };
        if let Some((kind, words)) = mark {
            self.mark(at, Some(member), kind, words);
        }
    }

    /// The text for a change of membership. Every member reports it, and again after a restart, but
    /// it is told only once.
    fn members_changed(
        &mut self,
        index: u64,
        members: &[(u64, bool, String)],
    ) -> Option<(Kind, String)> {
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

        // The first entries of a cluster add its founders one by one, and a member that installs a
        // snapshot reports the members that it finds there. Neither is news.
        let is_bootstrap = index <= members.len() as u64;
        let is_news = !is_bootstrap && names != self.membership;
        self.membership = names;
        let words = format!("membership changes to {}", self.membership.join(", "));
        is_news.then_some((Kind::Other, words))
    }

    /// The text for an event that changes no lane.
    fn remark(&self, event: &Event) -> Option<(Kind, String)> {
        match event {
            Event::Checkpointed { index, revision, .. } => {
                Some((Kind::Snapshot, format!("checkpoint at entry {index}{}", revised(*revision))))
            }
            Event::Rewritten { files, .. } => Some((
                Kind::Snapshot,
                format!("rewrites {} as one", counted(*files as u64, "data file")),
            )),
            Event::PeerLost { peer } => {
                Some((Kind::Links, format!("loses touch with {}", self.name(*peer))))
            }
            Event::PeerGone { peer } => {
                Some((Kind::Links, format!("can't connect to {}", self.name(*peer))))
            }
            Event::PeerBack { peer } => {
                Some((Kind::Links, format!("hears {} again", self.name(*peer))))
            }
            Event::Alarm { member, alarm, raised } => {
                let verb = if *raised { "raised" } else { "cleared" };
                Some((Kind::Other, format!("alarm {alarm} of {} {verb}", self.name(*member))))
            }
            Event::AutoCompaction { revision } => {
                Some((Kind::Other, format!("compacts history before revision {revision}")))
            }
            Event::Integrity { integrity, .. } => Some((Kind::Other, integrity_text(*integrity))),
            Event::DiskFull { full } => Some((Kind::Disk, full_words(*full))),
            Event::FellBack => Some((Kind::Disk, "starts from an older checkpoint".to_string())),
            Event::Corrupt { file } => Some((Kind::Disk, format!("data file {file:x} is corrupt"))),
            Event::LogRepaired => Some((Kind::Disk, "replaces its damaged log".to_string())),
            Event::Recovering { is_over: false, .. } => {
                Some((Kind::Disk, "has lost a part of its log".to_string()))
            }
            Event::Recovering { is_over: true, .. } => {
                Some((Kind::Disk, "has recovered its log".to_string()))
            }
            Event::ScrubFound => Some((Kind::Disk, "the scrub finds corruption".to_string())),
            Event::ValuesRepaired { values, .. } => Some((
                Kind::Disk,
                format!("gets {} from other members", counted(*values as u64, "value")),
            )),
            Event::FileRepaired { file } => {
                Some((Kind::Disk, format!("data file {file:x} is repaired")))
            }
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
            | Event::Transfer(_)
            | Event::Installed { .. }
            | Event::SyncStalled { .. }
            | Event::Proposed { .. }
            | Event::RoundTrip { .. }
            | Event::OwnAlarm { .. }
            | Event::Stopped { .. } => None,
        }
    }
}

/// What a power cut has destroyed, in parentheses; nothing if all was synced.
fn losses(lost: &Lost) -> String {
    let counts = [
        (lost.changes, "unsynced write"),
        (lost.torn, "torn write"),
        (lost.names, "lost file name"),
    ];
    let nonzero = counts.into_iter().filter(|(count, _)| *count > 0);
    let texts: Vec<String> = nonzero.map(|(count, noun)| counted(count, noun)).collect();
    if texts.is_empty() { String::new() } else { format!(" ({})", texts.join(", ")) }
}

/// The revision of a state; a flight recording does not have it.
fn revised(revision: i64) -> String {
    if revision == 0 { String::new() } else { format!(", revision {revision}") }
}

fn integrity_text(integrity: Integrity) -> String {
    let words = match integrity {
        Integrity::Trusted => "its state is trusted",
        Integrity::Unverified => "its state has yet to be compared",
        Integrity::Quarantined => "its state is corrupt: quarantined",
    };
    words.to_string()
}

fn full_words(full: bool) -> String {
    let words = if full { "its disk is full" } else { "its disk has space again" };
    words.to_string()
}

fn state(role: RoleName) -> State {
    match role {
        RoleName::Follower => State::Follower,
        RoleName::PreCandidate => State::PreCandidate,
        RoleName::Candidate => State::Candidate,
        RoleName::Leader => State::Leader,
    }
}

/// The text for a new role. That a member leads is told with the time that it took.
fn role_change(has_led: bool, role: RoleName, term: u64) -> Option<(Kind, String)> {
    match role {
        RoleName::PreCandidate => {
            Some((Kind::Election, format!("asks for votes, still in term {term}")))
        }
        RoleName::Candidate => Some((Kind::Election, format!("campaigns in term {term}"))),
        RoleName::Follower if has_led => Some((Kind::Election, "steps down".to_string())),
        RoleName::Follower | RoleName::Leader => None,
    }
}

/// The leaders with their times. If two members believe that they lead, the one with the higher
/// term counts.
fn leaderships(members: &[Lane], end: Micros) -> Vec<Leadership> {
    let led: Vec<(usize, &Span)> = members
        .iter()
        .enumerate()
        .flat_map(|(m, lane)| lane.spans.iter().map(move |span| (m, span)))
        .filter(|(_, span)| span.state == State::Leader)
        .collect();
    let mut borders: Vec<Micros> =
        led.iter().flat_map(|(_, span)| [span.from, span.to]).chain([0, end]).collect();
    borders.sort_unstable();
    borders.dedup();
    let mut leaderships: Vec<Leadership> = Vec::new();
    for pair in borders.windows(2) {
        let (from, to) = (pair[0], pair[1]);
        let leading = led.iter().filter(|(_, span)| span.from <= from && span.to >= to);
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

/// The marks at the beginning of each leadership.
fn elections(leaderships: &[Leadership]) -> Vec<Mark> {
    let mut marks = Vec::new();
    for (i, leadership) in leaderships.iter().enumerate() {
        let gap = i
            .checked_sub(1)
            .map(|before| &leaderships[before])
            .filter(|r| r.member.is_none() && r.from > 0);
        let words = match leadership.member {
            None if i == 0 => continue,
            None => "nobody leads".to_string(),
            Some(_) => {
                let after = gap.map_or(String::new(), |gap| {
                    format!(", after {} without a leader", length(gap.to - gap.from))
                });
                format!("leads term {}{after}", leadership.term)
            }
        };
        marks.push(Mark {
            at: leadership.from,
            member: leadership.member,
            kind: Kind::Election,
            words,
        });
    }
    marks
}

fn calls(record: &Record) -> (Vec<String>, Vec<CallBar>) {
    let mut clients: Vec<String> = record.calls.iter().map(|c| c.client.clone()).collect();
    clients.sort_unstable();
    clients.dedup();
    let bar = |call: &crate::record::Call| CallBar {
        client: clients.binary_search(&call.client).expect("every client was entered"),
        member: call.member,
        from: micros(call.called),
        to: micros(call.returned),
        outcome: match call.outcome {
            CallOutcome::Done if call.returned - call.called >= LATE_CALL => "late",
            CallOutcome::Done => "done",
            CallOutcome::Refused => "refused",
            CallOutcome::Failed => "failed",
            CallOutcome::Unknown => "unknown",
        },
        words: call.words.clone(),
    };
    let bars = record.calls.iter().map(bar).collect();
    (clients, bars)
}

fn watches(record: &Record) -> (Vec<String>, Vec<WatchBar>) {
    let mut watchers: Vec<String> = record.watches.iter().map(|w| w.watcher.clone()).collect();
    watchers.sort_unstable();
    watchers.dedup();
    let bar = |watch: &Watch| WatchBar {
        watcher: watchers.binary_search(&watch.watcher).expect("every watcher was entered"),
        member: watch.member,
        from: micros(watch.opened),
        to: micros(watch.closed),
        deliveries: watch.deliveries.iter().map(|(at, events)| (micros(*at), *events)).collect(),
        words: watch.words.clone(),
    };
    let bars = record.watches.iter().map(bar).collect();
    (watchers, bars)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    fn record(events: Vec<(Nanos, usize, What)>) -> Record {
        let event = |(at, member, what)| TimedEvent { at: at * SECOND, member: Some(member), what };
        Record {
            names: vec!["m0".into(), "m1".into()],
            ids: BTreeMap::from([(7, 0), (8, 1)]),
            events: events.into_iter().map(event).collect(),
            slow_sync: SECOND / 10,
            end: 20 * SECOND,
            ..Record::default()
        }
    }

    fn role(role: RoleName, term: u64, leader: u64) -> What {
        What::Reported(Event::RoleChanged { role, term, leader })
    }

    #[test]
    fn a_time_without_a_leader_lasts_from_the_end_of_one_to_the_election_of_the_next() {
        let timeline = fold(&record(vec![
            (0, 0, What::Started),
            (0, 1, What::Started),
            (1, 0, role(RoleName::Leader, 2, 7)),
            (1, 1, role(RoleName::Follower, 2, 7)),
            (5, 0, What::Ended(Loss::Killed)),
            (7, 1, role(RoleName::PreCandidate, 2, 0)),
            (9, 0, What::Started),
            (10, 1, role(RoleName::Leader, 3, 8)),
        ]));
        assert_eq!(timeline.leaderless(1), [(5_000_000, 10_000_000)]);
        assert_eq!(timeline.leaderless(6_000_000), []);
        let states: Vec<State> = timeline.members[0].spans.iter().map(|s| s.state).collect();
        assert_eq!(states, [State::Starting, State::Leader, State::Down, State::Starting]);
        let words: Vec<&str> = timeline.marks.iter().map(|m| m.words.as_str()).collect();
        assert!(words.contains(&"leads term 3, after 5.00 s without a leader"), "{words:?}");
    }

    #[test]
    fn of_two_leaders_the_one_of_the_higher_term_reigns() {
        let timeline = fold(&record(vec![
            (1, 0, role(RoleName::Leader, 2, 7)),
            (3, 1, role(RoleName::Leader, 3, 8)),
            (4, 0, role(RoleName::Follower, 3, 8)),
        ]));
        let who: Vec<_> =
            timeline.leaderships.iter().map(|r| (r.from / 1_000_000, r.member)).collect();
        assert_eq!(who, [(0, None), (1, Some(0)), (3, Some(1))]);
    }

    #[test]
    fn a_slow_sync_is_a_stall_and_one_that_never_ends_ends_with_the_process() {
        let persisted = |last_index, ms| {
            let took = Duration::from_millis(ms);
            What::Reported(Event::Persisted { last_index, entries: 1, took })
        };
        let outstanding = Duration::from_secs(1);
        let timeline = fold(&record(vec![
            (1, 0, persisted(3, 5)),
            (4, 0, persisted(4, 2_000)),
            (8, 0, What::Reported(Event::SyncStalled { outstanding })),
            (9, 0, What::Ended(Loss::PowerCut(Default::default()))),
        ]));
        assert_eq!(timeline.members[0].stalls, [(2_000_000, 4_000_000), (7_000_000, 9_000_000)]);
    }

    #[test]
    fn a_watcher_has_a_lane_with_its_streams_and_what_they_brought() {
        let watch = |watcher: &str, opened, deliveries: &[(Nanos, usize)]| Watch {
            watcher: watcher.into(),
            member: 1,
            opened: opened * SECOND,
            closed: (opened + 4) * SECOND,
            deliveries: deliveries.to_vec(),
            words: "everything".into(),
        };
        let watches = vec![
            watch("watcher 1", 9, &[(10 * SECOND, 3), (11 * SECOND, 0)]),
            watch("watcher 0", 2, &[]),
            watch("watcher 1", 2, &[]),
        ];
        let timeline = fold(&Record { watches, ..record(vec![]) });
        assert_eq!(timeline.watchers, ["watcher 0", "watcher 1"]);
        let lanes: Vec<_> = timeline.watches.iter().map(|w| (w.watcher, w.from, w.to)).collect();
        assert_eq!(
            lanes,
            [(1, 9_000_000, 13_000_000), (0, 2_000_000, 6_000_000), (1, 2_000_000, 6_000_000)]
        );
        assert_eq!(timeline.watches[0].deliveries, [(10_000_000, 3), (11_000_000, 0)]);
    }

    #[test]
    fn a_change_of_membership_is_told_once_and_the_bootstrap_not_at_all() {
        let changed = |index, ids: &[(u64, bool)]| {
            let members = ids.iter().map(|(id, is_voter)| (*id, *is_voter, String::new()));
            let members = members.collect();
            What::Reported(Event::MembersChanged { index, members, removed: Vec::new() })
        };
        let timeline = fold(&record(vec![
            (0, 0, changed(1, &[(7, true)])),
            (3, 0, changed(9, &[(7, true), (8, false)])),
            (4, 1, changed(9, &[(7, true), (8, false)])),
        ]));

        let words: Vec<&str> = timeline.marks.iter().map(|mark| mark.words.as_str()).collect();
        assert_eq!(words, ["membership changes to m0, m1 (learner)"]);
    }

    #[test]
    fn a_fault_lasts_until_it_is_over_or_all_are() {
        let fault = |number| What::Fault {
            number,
            class: "pause",
            words: "pause m1".into(),
            members: vec![1],
        };
        let timeline = fold(&record(vec![
            (1, 0, fault(0)),
            (2, 0, fault(1)),
            (3, 0, What::FaultOver { number: 0 }),
            (6, 0, What::Healed),
        ]));
        let bands: Vec<_> = timeline.faults.iter().map(|b| (b.from, b.to)).collect();
        assert_eq!(bands, [(1_000_000, 3_000_000), (2_000_000, 6_000_000)]);
    }
}
