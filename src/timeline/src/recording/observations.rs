//! Cluster observations, the input to the diagnosis.

use super::bounds::is_in_range;
use super::error::ReadError;
use super::lines::{Incarnation, Recording, WallMicros};
use super::skipped::{SkipReason, UnreadLines};
use detcd_env::flight::line::{FORMAT, Line, LineKind, ListedMember};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

/// Longer lines are skipped. The longest real ones list the members, and take a few kilobytes.
const LINE_BYTES_MAX: usize = 1 << 20;
const HEADER_KIND: &[u8] = b"\"segment\"";

/// The recordings of a cluster, and the members whose recordings could not be fetched.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observations {
    /// One recording per member, sorted by member name.
    pub recordings: Vec<Recording>,
    /// The members whose recordings could not be fetched. Empty if the recordings were copied as
    /// files.
    pub unreached: Vec<Unreached>,
}

/// A member whose recording could not be fetched at the time the other recordings end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename = "unreached")]
pub struct Unreached {
    /// Its ID, in hexadecimal.
    pub member: String,
    /// Whether nothing listened at any of its client URLs.
    pub is_refused: bool,
}

impl Observations {
    /// The time of the first line; 0 if there is none.
    pub fn start(&self) -> WallMicros {
        self.incarnations().map(Incarnation::from).min().unwrap_or(0)
    }

    /// The time of the last line; 0 if there is none.
    pub fn end(&self) -> WallMicros {
        self.incarnations().map(Incarnation::to).max().unwrap_or(0)
    }

    /// Returns the member list with the highest applied index, or an empty list if there is none.
    pub fn members(&self) -> &[ListedMember] {
        let lists = self.recordings.iter().filter_map(|recording| {
            let members = &recording.membership.as_ref()?.members[..];
            let applied = recording.summaries().next_back().map(|summary| summary.applied);
            Some(((!members.is_empty(), applied), members))
        });
        lists.max_by_key(|(rank, _)| *rank).map_or(&[], |(_, members)| members)
    }

    /// Like [`members`](Self::members), but as of time `at`. Falls back to the oldest member list
    /// if all lists were recorded after `at`.
    pub fn members_at(&self, at: WallMicros) -> &[ListedMember] {
        let lists = self.recordings.iter().filter_map(|recording| {
            let (listed_at, members) = recording.lists().rfind(|(time, _)| *time <= at)?;
            let applied = recording.lines().rev().find_map(|line| match &line.kind {
                LineKind::Summary(summary) if line.at <= at => Some(summary.applied),
                _ => None,
            });
            Some(((applied, listed_at), members))
        });
        if let Some((_, members)) = lists.max_by_key(|(rank, _)| *rank) {
            return members;
        }

        let later = self.recordings.iter().flat_map(Recording::lists);
        later.min_by_key(|(time, _)| *time).map_or(self.members(), |(_, members)| members)
    }

    /// Whether there is no member list because detcd 0.4 and earlier record none.
    pub(crate) fn predates_member_lists(&self) -> bool {
        self.members().is_empty() && self.incarnations().any(Incarnation::is_before_v0_5)
    }

    /// Whether the recorded lists show that a member was added, promoted or removed.
    pub fn has_membership_change(&self) -> bool {
        let mut distinct = BTreeSet::new();
        for (_, members) in self.recordings.iter().flat_map(Recording::lists) {
            let roles = members.iter().map(|member| (&member.id, member.is_learner));
            distinct.insert(BTreeSet::from_iter(roles));
        }
        distinct.len() > 1
    }

    /// Drops the lines outside a window.
    pub fn retain_window(&mut self, window: RangeInclusive<WallMicros>) {
        // Fetch failures describe only the end of the recordings, so they do not apply to an
        // earlier window.
        if *window.end() < self.end() {
            self.unreached.clear();
        }

        for recording in &mut self.recordings {
            for incarnation in &mut recording.incarnations {
                incarnation.lines.retain(|line| window.contains(&line.at));
            }
            recording.incarnations.retain(|incarnation| !incarnation.lines.is_empty());
        }
        self.recordings.retain(|recording| !recording.incarnations.is_empty());
    }

    /// Appends a later fetch, keeping the data from members that have since died.
    pub fn append(&mut self, later: Observations) {
        self.unreached = later.unreached;
        for recording in later.recordings {
            self.add(recording);
        }
    }

    /// Serializes the observations as a single file for [`read`](super::read).
    pub fn to_text(&self) -> String {
        let mut text: String = self.recordings.iter().map(Recording::to_text).collect();
        for unreached in &self.unreached {
            text += &serde_json::to_string(unreached).expect("value should serialize to JSON");
            text.push('\n');
        }
        text
    }

    /// Parses and adds the contents of a file. `path` is used in error messages. Returns what was
    /// left out, if anything.
    pub(crate) fn add_text(
        &mut self,
        path: &Path,
        text: &[u8],
    ) -> Result<Option<SkipReason>, ReadError> {
        let mut segments: Vec<Vec<Line>> = Vec::new();
        let mut unread: Option<UnreadLines> = None;
        let mut has_events = false;
        // Events belong to the last header. After a damaged one, their member is unknown.
        let mut has_header = false;
        for (number, bytes) in (1..).zip(text.split(|byte| *byte == b'\n')) {
            match parse_line(bytes) {
                Parsed::Blank => continue,
                Parsed::Unreached(unreached) => {
                    self.unreached.push(unreached);
                    continue;
                }
                Parsed::Event(line) => {
                    has_events = true;
                    if matches!(line.kind, LineKind::Segment(_)) {
                        segments.push(Vec::new());
                        has_header = true;
                    }
                    if has_header && let Some(segment) = segments.last_mut() {
                        segment.push(*line);
                        continue;
                    }
                }
                Parsed::DamagedHeader => has_header = false,
                Parsed::Unreadable => {}
            }
            unread.get_or_insert(UnreadLines { count: 0, first: number }).count += 1;
        }

        // A full disk or power failure can leave a file with binary garbage or without a complete
        // line.
        let is_text = !text.contains(&0) && str::from_utf8(text).is_ok();
        if !has_events && is_text && text.contains(&b'\n') {
            return Err(ReadError::NotARecording(path.to_path_buf()));
        }
        if segments.is_empty() {
            return Ok(Some(SkipReason::Torn));
        }

        for recording in segments.into_iter().filter_map(Recording::of_segment) {
            let format = recording.writer.format;
            if format > FORMAT {
                return Err(ReadError::NewerFormat { path: path.to_path_buf(), format });
            }
            self.add(recording);
        }
        Ok(unread.map(SkipReason::Lines))
    }

    pub(crate) fn add(&mut self, recording: Recording) {
        let all = &mut self.recordings;
        let same_name = all.iter().rposition(|known| known.has_same_writer(&recording));
        let renamed = || all.iter().rposition(|known| known.is_restarted_as(&recording));
        match same_name.or_else(renamed) {
            Some(position) => all[position].append(recording),
            None => all.push(recording),
        }
        all.sort_by(|one, other| one.writer.name.cmp(&other.writer.name));
    }

    fn incarnations(&self) -> impl Iterator<Item = &Incarnation> {
        self.recordings.iter().flat_map(|recording| &recording.incarnations)
    }
}

/// What one line of a file contains.
enum Parsed {
    Blank,
    Event(Box<Line>),
    Unreached(Unreached),
    DamagedHeader,
    Unreadable,
}

fn parse_line(bytes: &[u8]) -> Parsed {
    if bytes.trim_ascii().is_empty() {
        return Parsed::Blank;
    }

    // A JSON tree takes many times the memory of its text.
    if bytes.len() <= LINE_BYTES_MAX
        && let Ok(text) = str::from_utf8(bytes)
    {
        match Line::from_text(text) {
            Some(line) if is_in_range(&line) => return Parsed::Event(Box::new(line)),
            Some(_) => {}
            None => {
                if let Ok(unreached) = serde_json::from_str(text) {
                    return Parsed::Unreached(unreached);
                }
            }
        }
    }

    let is_header = bytes.windows(HEADER_KIND.len()).any(|part| part == HEADER_KIND);
    if is_header { Parsed::DamagedHeader } else { Parsed::Unreadable }
}
