//! The recording of one member, in memory.

use detcd_env::flight::line::{Line, LineKind, ListedMember, Membership, Summary, Writer, id_of};

/// Microseconds since the Unix epoch.
pub type WallMicros = u64;

/// How much the origins in two files of one process may differ unless the wall clock has jumped.
/// A header's two clocks are not read atomically.
const ORIGIN_JITTER_US: u64 = 10_000;

/// One line with the time at which it was written.
///
/// Timestamps come from the monotonic clock, offset to the wall clock in the process's newest file,
/// so wall-clock jumps affect neither ordering nor intervals.
#[derive(Clone, Debug, PartialEq)]
pub struct TimedLine {
    /// Microseconds since the Unix epoch.
    pub at: WallMicros,
    /// The event.
    pub kind: LineKind,
}

/// One process of a member, from its first line to its last.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Incarnation {
    /// The time at which the process's monotonic clock was 0.
    pub origin: WallMicros,
    /// Identifies the process; see `Writer::started_us`.
    pub started_us: u64,
    /// The lines, oldest first.
    pub lines: Vec<TimedLine>,
}

/// The recording of one member.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recording {
    /// The member's name and settings.
    pub writer: Writer,
    /// The member's ID, or 0 if it has not loaded its data yet.
    pub id: u64,
    /// The most recent membership.
    pub membership: Option<Membership>,
    /// Its processes, oldest first.
    pub incarnations: Vec<Incarnation>,
}

impl Recording {
    /// The lines of all its processes, oldest first.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &TimedLine> {
        self.incarnations.iter().flat_map(|incarnation| &incarnation.lines)
    }

    /// Its summaries, oldest first.
    pub fn summaries(&self) -> impl DoubleEndedIterator<Item = &Summary> {
        self.lines().filter_map(|line| match &line.kind {
            LineKind::Summary(summary) => Some(summary),
            _ => None,
        })
    }

    /// Returns the non-empty member lists with their timestamps, oldest first.
    pub(super) fn lists(&self) -> impl DoubleEndedIterator<Item = (WallMicros, &[ListedMember])> {
        self.lines().filter_map(|line| match &line.kind {
            LineKind::Members(list) if !list.members.is_empty() => {
                Some((line.at, &list.members[..]))
            }
            _ => None,
        })
    }

    /// Returns the number of failed client writes in this recording.
    pub fn failed_writes(&self) -> u64 {
        self.summaries().map(|summary| summary.failed_writes).sum()
    }

    /// Whether this is `member`'s recording. A member still loading its data is known only by name.
    pub fn is_of(&self, member: &ListedMember) -> bool {
        if self.id == 0 { self.writer.name == member.name } else { self.id == id_of(&member.id) }
    }

    /// Whether both recordings come from the same member. Falls back to names, which need not be
    /// unique, if an ID is unknown.
    pub(crate) fn has_same_writer(&self, other: &Recording) -> bool {
        let ids_differ = self.id != 0 && other.id != 0 && self.id != other.id;
        self.writer.name == other.writer.name && !ids_differ
    }

    /// Whether `later` is from this member after a restart, possibly with another `--name`. Two
    /// processes that run concurrently with the same ID are not the same member.
    pub(super) fn is_restarted_as(&self, later: &Recording) -> bool {
        let Some(last) = self.lines().next_back() else { return false };
        self.id != 0 && self.id == later.id && later.lines().all(|line| line.at > last.at)
    }

    /// Builds a recording from one file's lines. Returns `None` if the header is missing.
    pub(super) fn of_segment(lines: Vec<Line>) -> Option<Recording> {
        let Line { kind: LineKind::Segment(writer), wall_us, mono_us } = lines.first()? else {
            return None;
        };
        let origin = wall_us.saturating_sub(*mono_us);
        let mut recording = Recording { writer: writer.clone(), ..Recording::default() };

        let started_us = writer.started_us;
        let mut timed = Vec::with_capacity(lines.len());
        for Line { mono_us, kind, .. } in lines {
            match &kind {
                LineKind::Start { member, .. } => recording.id = id_of(member),
                LineKind::Members(membership) => {
                    recording.id = id_of(&membership.member);
                    recording.membership = Some(membership.clone());
                }
                _ => {}
            }
            timed.push(TimedLine { at: origin + mono_us, kind });
        }

        // Buffered events can predate the header.
        timed.sort_by_key(|line| line.at);
        recording.incarnations.push(Incarnation { origin, started_us, lines: timed });
        Some(recording)
    }

    /// Adds a later part of the same member's recording. The two may overlap.
    pub(crate) fn append(&mut self, later: Recording) {
        self.writer = later.writer;
        if later.id != 0 {
            self.id = later.id;
        }
        if later.membership.is_some() {
            self.membership = later.membership;
        }

        for part in later.incarnations {
            match self.process_of(&part) {
                Some(known) => known.merge(part),
                None => self.incarnations.push(part),
            }
        }
    }

    /// Returns the known process that wrote `part`, if any.
    fn process_of(&mut self, part: &Incarnation) -> Option<&mut Incarnation> {
        if !part.is_before_v0_5() {
            return self.incarnations.iter_mut().find(|known| known.started_us == part.started_us);
        }

        // The origin identifies the process, even if its files overlap. Only after a wall clock
        // jump does the order of the files have to decide.
        let same_origin = self.incarnations.iter().rposition(|known| {
            known.is_before_v0_5() && known.origin.abs_diff(part.origin) <= ORIGIN_JITTER_US
        });
        match same_origin {
            Some(position) => self.incarnations.get_mut(position),
            None => self.incarnations.last_mut().filter(|last| last.is_continued_by(part)),
        }
    }

    /// Shifts all timestamps to correct clock skew.
    pub(crate) fn shift(&mut self, by_us: i64) {
        for incarnation in &mut self.incarnations {
            incarnation.rebase(incarnation.origin.saturating_add_signed(by_us));
        }
    }

    /// The recording in the format of its files, with one segment for each process.
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for incarnation in &self.incarnations {
            let writer = Writer { started_us: incarnation.started_us, ..self.writer.clone() };
            text += &incarnation.line_text(incarnation.from(), LineKind::Segment(writer));
            for TimedLine { at, kind } in &incarnation.lines {
                if !matches!(kind, LineKind::Segment(_)) {
                    text += &incarnation.line_text(*at, kind.clone());
                }
            }
        }

        if let Some(last) = self.incarnations.last()
            && let Some(membership) = self.membership.clone()
        {
            text += &last.line_text(last.to(), LineKind::Members(membership));
        }
        text
    }
}

impl Incarnation {
    /// The time of the first line.
    pub fn from(&self) -> WallMicros {
        self.lines.first().map_or(0, |line| line.at)
    }

    /// The time of the last line.
    pub fn to(&self) -> WallMicros {
        self.lines.last().map_or(0, |line| line.at)
    }

    /// Whether this was written by detcd 0.4 or earlier, which record neither `started_us` nor
    /// vitals.
    pub(crate) fn is_before_v0_5(&self) -> bool {
        self.started_us == 0
    }

    /// Whether the process recorded a shutdown, which shows that it did not crash.
    pub(crate) fn stopped_cleanly(&self) -> bool {
        self.lines.iter().any(|line| matches!(line.kind, LineKind::Stop { .. }))
    }

    /// Whether the recorded lines include the server's startup.
    pub(crate) fn has_start(&self) -> bool {
        self.lines.iter().any(|line| matches!(line.kind, LineKind::Start { .. }))
    }

    /// Whether `next`, which has no `started_us`, may be this process's next file. After a restart,
    /// the monotonic clock has gone backward or there is another `Start` line.
    fn is_continued_by(&self, next: &Incarnation) -> bool {
        let clock_went_back = next.to() - next.origin < self.to() - self.origin;
        self.is_before_v0_5() && !clock_went_back && !next.has_start()
    }

    /// Appends a later part of this process's recording, skipping duplicate lines.
    fn merge(&mut self, part: Incarnation) {
        self.rebase(part.origin);
        let mut all = std::mem::take(&mut self.lines);
        all.extend(part.lines);
        all.sort_by_key(|line| line.at);

        for line in all {
            let mut same_time = self.lines.iter().rev().take_while(|known| known.at == line.at);
            if !same_time.any(|known| *known == line) {
                self.lines.push(line);
            }
        }
    }

    fn rebase(&mut self, origin: WallMicros) {
        for line in &mut self.lines {
            line.at = line.at - self.origin + origin;
        }
        self.origin = origin;
    }

    fn line_text(&self, at: WallMicros, kind: LineKind) -> String {
        Line { wall_us: at, mono_us: at - self.origin, kind }.to_text()
    }
}
