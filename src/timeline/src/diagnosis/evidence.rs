//! Derives each member's periods of uptime and lost peer contact from the recordings.

use super::members::MemberList;
use crate::outage::STALL_MIN;
use crate::periods::{Period, Periods, SECOND, before};
use crate::recording::{Incarnation, Observations, Recording, Unreached, WallMicros};
use detcd_env::flight::line::{LineKind, Summary, Vitals};

/// Maximum gap between a running member's lines. A longer gap is recorded as a pause.
pub(super) const LINE_GAP_US: u64 = 3 * SECOND / 2;

/// The number of unanswered heartbeats from which a link counts as silent.
const MISSED_HEARTBEATS: u64 = 5;

/// Input to the diagnosis rules.
pub(super) struct Evidence<'a> {
    pub(super) member_list: &'a MemberList,
    pub(super) members: Vec<Member<'a>>,
    /// The longest election timeout of any member.
    pub(super) election_us: u64,
    /// The longest heartbeat interval of any member.
    heartbeat_us: u64,
    /// The time of the last line.
    pub(super) end: WallMicros,
}

/// What is known about one member.
#[derive(Default)]
pub(super) struct Member<'a> {
    pub(super) recording: Option<&'a Recording>,
    pub(super) unreached: Option<&'a Unreached>,
    /// Whether the last recorded state is assumed to persist to the end. Recordings end at
    /// different times because they are never copied simultaneously.
    pub(super) is_current: bool,
    /// Uptime according to the member's own recording.
    pub(super) running: Periods,
    /// Periods when the member may have been paused. Each starts at the earliest time that the
    /// pause could have begun.
    pub(super) paused: Periods,
    /// Periods when at least one peer was in contact with the member.
    pub(super) contact_periods: Periods,
    /// Periods when a peer received nothing from this member.
    pub(super) silences: Vec<Silence>,
}

/// A period when one process received no messages from a peer.
pub(super) struct Silence {
    pub(super) observer: usize,
    pub(super) period: Period,
    pub(super) is_refused: bool,
    /// Whether the silence was still ongoing when the observing process's recording ended.
    is_open: bool,
}

/// What one process has recorded about one peer.
#[derive(Default)]
struct Contact {
    observer: usize,
    silences: Vec<Silence>,
    /// The period from the first summary that lists the peer until the peer's last message.
    known: Option<Period>,
}

impl<'a> Evidence<'a> {
    pub(super) fn of(observations: &'a Observations, member_list: &'a MemberList) -> Evidence<'a> {
        let mut members = Vec::new();
        for (member, recording) in member_list.recordings.iter().enumerate() {
            let recording = recording.map(|position| &observations.recordings[position]);
            let mut unreached = observations.unreached.iter();
            members.push(Member {
                recording,
                unreached: unreached
                    .find(|entry| member_list.position(&entry.member) == Some(member)),
                running: recording.map(running).unwrap_or_default(),
                paused: recording.map(paused).unwrap_or_default(),
                ..Member::default()
            });
        }

        let timeouts = observations.recordings.iter().map(|recording| recording.writer.election_ms);
        let election_us = timeouts.max().unwrap_or(0).clamp(1, 3_600_000) * 1_000;
        let intervals = observations.recordings.iter().map(|one| one.writer.heartbeat_ms);
        let heartbeat_us = intervals.max().unwrap_or(0).min(3_600_000) * 1_000;
        let end = observations.end();
        let mut evidence = Evidence { member_list, members, election_us, heartbeat_us, end };
        for observer in 0..member_list.names.len() {
            for incarnation in evidence.members[observer].incarnations() {
                evidence.add_contacts(observer, incarnation);
            }
        }
        for member in 0..member_list.names.len() {
            evidence.extend_to_end(member);
            evidence.extend_contact(member);
        }
        evidence
    }

    /// The shortest silence that a leader can detect. It expects a response to every heartbeat,
    /// whereas followers only ping each other a few times per election timeout.
    pub(super) fn silence_min_us(&self) -> u64 {
        self.election_us.min(STALL_MIN.max(MISSED_HEARTBEATS * self.heartbeat_us))
    }

    /// Whether `member` was the leader when it recorded `vitals`.
    pub(super) fn leads(&self, member: usize, vitals: &Vitals) -> bool {
        self.member_list.position(&vitals.leader) == Some(member)
    }

    /// Adds what one process of `observer` has seen of the other members.
    fn add_contacts(&mut self, observer: usize, incarnation: &Incarnation) {
        for (id, &peer) in &self.member_list.ids {
            let id = format!("{id:x}");
            let mut contact = Contact { observer, ..Contact::default() };
            for line in &incarnation.lines {
                match &line.kind {
                    LineKind::Summary(summary) => contact.sample(line.at, summary, &id, self),
                    LineKind::PeerBack { peer } if *peer == id => contact.close(line.at),
                    // detcd 0.4 records no vitals, only the loss of a connection.
                    LineKind::PeerLost { peer } if *peer == id && incarnation.is_before_v0_5() => {
                        contact.extend(line.at..line.at, false);
                    }
                    LineKind::PeerDown { peer } if *peer == id && incarnation.is_before_v0_5() => {
                        contact.extend(line.at..line.at, true);
                    }
                    _ => {}
                }
            }
            if let Some(open) = contact.open() {
                open.period.end = incarnation.to();
            }

            let silent = Periods::of(contact.silences.iter().map(|silence| silence.period.clone()));
            let observed = Periods::of(contact.known).intersection(&self.members[observer].running);
            let peer = &mut self.members[peer];
            peer.contact_periods = peer.contact_periods.union(&observed.without(&silent));
            peer.silences.extend(contact.silences);
        }
    }

    /// Extends a member's last known state to the end of the recordings, unless the member appears
    /// to have exited.
    fn extend_to_end(&mut self, position: usize) {
        let member = &mut self.members[position];
        let Some(incarnation) = member.incarnations().last() else { return };
        let last = incarnation.to();

        let is_overdue = self.end > last + LINE_GAP_US;
        let became_silent = member.is_silent_after(last.saturating_sub(self.election_us));
        if member.unreached.is_some()
            || incarnation.stopped_cleanly()
            || (is_overdue && became_silent)
        {
            return;
        }

        member.is_current = true;
        if member.running.overlaps(&before(last, 1)) {
            member.running = member.running.union(&Periods::one(&(last..self.end)));
        }
        for silence in self.members.iter_mut().flat_map(|peer| &mut peer.silences) {
            if silence.observer == position && silence.is_open && silence.period.end == last {
                silence.period.end = self.end;
            }
        }
    }

    /// Extends contact beyond a member's last message if that message is recent and no peer has
    /// reported silence since.
    fn extend_contact(&mut self, position: usize) {
        let member = &mut self.members[position];
        let Some(last) = member.contact_periods.iter().last() else { return };
        let is_recent = last.end + self.election_us + LINE_GAP_US >= self.end;
        if is_recent && !member.is_silent_after(last.end.saturating_sub(self.election_us)) {
            member.contact_periods =
                member.contact_periods.union(&Periods::one(&(last.end..self.end)));
        }
    }

    /// Restricts a silence to when its observer was running, since a paused member receives
    /// nothing.
    pub(super) fn observed(&self, silence: &Silence) -> Periods {
        Periods::one(&silence.period).intersection(&self.members[silence.observer].running)
    }

    /// Treats `period` as ongoing if it ends within `slack_us` of the member's last observation, by
    /// extending it to the end of the recordings.
    pub(super) fn extend_if_ongoing(&self, member: usize, period: Period, slack_us: u64) -> Period {
        let member = &self.members[member];
        let Some(last) = member.incarnations().last() else { return period };
        if member.is_current && period.end >= last.from() && period.end + slack_us >= last.to() {
            period.start..self.end
        } else {
            period
        }
    }
}

impl<'a> Member<'a> {
    fn is_silent_after(&self, at: WallMicros) -> bool {
        self.silences.iter().any(|silence| silence.period.start >= at)
    }

    pub(super) fn incarnations(&self) -> &'a [Incarnation] {
        self.recording.map_or(&[], |recording| &recording.incarnations)
    }
}

impl Contact {
    fn sample(&mut self, at: WallMicros, summary: &Summary, peer: &String, evidence: &Evidence) {
        let Some(vitals) = &summary.vitals else { return };
        let Some(silent_ms) = vitals.silent_ms.get(peer) else { return self.close(at) };
        let silent = before(at, silent_ms.saturating_mul(1_000));
        self.known.get_or_insert(at..at).end = silent.start;

        // A message has arrived since the previous sample. Only the time of the last one is
        // recorded, so the number of answered heartbeats dates the first.
        if let Some(open) = self.open()
            && silent.start > open.period.end
        {
            let responses = summary.round_trips.get(peer).map_or(0, |trips| trips.count);
            let contact_us = responses.saturating_sub(1).saturating_mul(evidence.heartbeat_us);
            let end = silent.start.saturating_sub(contact_us).max(open.period.end);
            self.close(end);
        }

        let is_leader = evidence.leads(self.observer, vitals);
        let min_us = if is_leader { evidence.silence_min_us() } else { evidence.election_us };
        let is_refused = vitals.refused.contains(peer);
        if is_refused || at - silent.start >= min_us {
            self.extend(silent, is_refused);
        }
    }

    fn open(&mut self) -> Option<&mut Silence> {
        self.silences.last_mut().filter(|silence| silence.is_open)
    }

    /// Extends the ongoing period of silence, or starts a new one.
    fn extend(&mut self, period: Period, is_refused: bool) {
        if let Some(open) = self.open() {
            open.period.end = period.end;
            open.is_refused |= is_refused;
        } else {
            let observer = self.observer;
            self.silences.push(Silence { observer, period, is_refused, is_open: true });
        }
    }

    fn close(&mut self, at: WallMicros) {
        if let Some(open) = self.open() {
            open.period.end = at;
            open.is_open = false;
        }
    }
}

/// Returns the periods when the member was running, that is, when it had loaded its data and was
/// recording lines without long gaps.
fn running(recording: &Recording) -> Periods {
    let mut periods = Vec::new();
    for incarnation in &recording.incarnations {
        let lines = &incarnation.lines;
        let loaded = lines.iter().position(|line| match &line.kind {
            LineKind::Start { .. } => true,
            LineKind::Summary(summary) => summary.vitals.is_some() || summary.applied > 0,
            _ => false,
        });
        for pair in lines[loaded.unwrap_or(lines.len())..].windows(2) {
            if pair[1].at <= pair[0].at + LINE_GAP_US {
                periods.push(pair[0].at..pair[1].at);
            }
        }
    }
    Periods::of(periods).without(&paused(recording))
}

/// Returns possible pauses. A pause is detected by a late summary, so it began between the
/// preceding line and the time the summary was due.
fn paused(recording: &Recording) -> Periods {
    let mut periods = Vec::new();
    for Incarnation { lines, .. } in &recording.incarnations {
        for line in lines {
            let LineKind::NotRunning { for_us } = line.kind else { continue };
            let due = line.at.saturating_sub(for_us);
            let earlier = &lines[..lines.partition_point(|line| line.at <= due)];
            let last_line = earlier.last().map_or(0, |line| line.at);
            periods.push(last_line.max(due.saturating_sub(SECOND))..line.at);
        }
    }
    Periods::of(periods)
}
