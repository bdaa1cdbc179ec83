//! Collects the facts in a file, and splits them into the excerpts of individual members.

use super::error::LogError;
use super::fact::{Fact, LogEvent, MemberId, Source};
use super::line::{self, Entry, Line};
use super::records::{FILE_BYTES_MAX, Record, Records};
use crate::periods::SECOND;
use crate::recording::{UnreadLines, WallMicros};
use detcd_env::flight;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::mem::discriminant;
use std::path::Path;
use std::sync::Arc;

/// The maximum number of events in a file. Other lines take almost no memory.
const EVENTS_MAX: u64 = 1_000_000;

/// What a file contains.
pub(crate) enum Contents {
    /// The JSON lines of etcd, of which the first and the last may be cut.
    Log(Vec<Excerpt>, Option<UnreadLines>),
    /// The readable part of a log in which other lines are unreadable too.
    Partial(Vec<Excerpt>, LogError),
    /// A flight recording of detcd.
    Recording,
    /// A log of detcd.
    Detcd,
    /// Anything else.
    Other,
}

/// Consecutive lines of one member.
#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    pub(super) path: Arc<Path>,
    /// The pod, container or host.
    pub(super) label: Option<String>,
    /// The IDs with which the lines identify their writer. After [`read`], there is at most one.
    pub(super) writers: BTreeSet<MemberId>,
    pub(super) cluster: Option<u64>,
    pub(super) has_info: bool,
    /// When the member logged anything, with at most two entries per second. Never empty.
    pub(super) times: Vec<WallMicros>,
    pub(super) facts: Vec<Fact>,
    /// The last of the startup lines, if the excerpt begins with one.
    startup_step: Option<usize>,
}

/// Whether `source` is a log, even one that cannot be used.
pub fn is_log(source: impl Read) -> bool {
    !matches!(read(Path::new(""), source), Ok(Contents::Other))
}

/// Reads a file or pipe. An error means that it may hold a log of etcd that cannot be read.
pub(crate) fn read(path: &Path, source: impl Read) -> Result<Contents, LogError> {
    let mut records = Records::new(path, source, FILE_BYTES_MAX)?;
    let mut splitter = Splitter::new(path);
    let mut unsupported = None;
    let mut damage = Damage::default();
    let mut has_detcd_lines = false;

    while let Some(Record { line, label, text }) = records.read()? {
        if line == 1 && flight::line::Line::from_text(&text).is_some() {
            return Ok(Contents::Recording);
        }
        match line::parse(&text) {
            Line::Etcd(entry) => {
                damage.add(line, true);
                splitter.add(line, label, entry);
            }
            unread @ (Line::Console | Line::Capnslog | Line::Damaged) => {
                damage.add(line, false);
                if matches!(unread, Line::Console) {
                    unsupported = Some(LogError::Console(path.into()));
                } else if matches!(unread, Line::Capnslog) {
                    unsupported = Some(LogError::Capnslog(path.into()));
                }
            }
            Line::Detcd => has_detcd_lines = true,
            Line::Other => {}
        }

        if splitter.fact_count > EVENTS_MAX {
            let path = path.into();
            return Err(LogError::TooLarge { path, limit: EVENTS_MAX, what: "events" });
        }
    }

    let has_facts = splitter.fact_count > 0;
    let excerpts = splitter.finish()?;
    match (unsupported, damage.lines) {
        (Some(error), _) if !has_facts => Err(error),
        (_, Some(lines)) if damage.is_inside => {
            let error =
                LogError::Io(path.into(), io::Error::new(io::ErrorKind::InvalidData, lines));
            if excerpts.is_empty() { Err(error) } else { Ok(Contents::Partial(excerpts, error)) }
        }
        (_, lines) if !excerpts.is_empty() => Ok(Contents::Log(excerpts, lines)),
        _ if has_detcd_lines => Ok(Contents::Detcd),
        _ => Ok(Contents::Other),
    }
}

/// Tracks which of etcd's lines in a file are unreadable.
#[derive(Default)]
struct Damage {
    lines: Option<UnreadLines>,
    /// Whether one is neither the first nor the last, which copying a live log may cut.
    is_inside: bool,
    has_lines: bool,
    /// Whether the latest line is unreadable, and not the first.
    is_at_end: bool,
}

impl Damage {
    fn add(&mut self, line: usize, is_readable: bool) {
        if !is_readable {
            self.lines.get_or_insert(UnreadLines { count: 0, first: line }).count += 1;
        }
        self.is_inside |= self.is_at_end;
        self.is_at_end = self.has_lines && !is_readable;
        self.has_lines = true;
    }
}

/// Splits the lines of one file into excerpts.
pub(super) struct Splitter {
    path: Arc<Path>,
    by_label: BTreeMap<Option<String>, Vec<Excerpt>>,
    fact_count: u64,
}

impl Splitter {
    pub(super) fn new(path: &Path) -> Splitter {
        Splitter { path: path.into(), by_label: BTreeMap::new(), fact_count: 0 }
    }

    /// Adds a line to the last excerpt, or to a new one if it may belong to another member. Time
    /// jumps back where logs were concatenated, and a replaced member starts with a new ID.
    pub(super) fn add(&mut self, line: usize, label: Option<String>, entry: Entry) {
        let excerpts = self.by_label.entry(label.clone()).or_default();
        let last = excerpts.last().filter(|last| Some(&(entry.at + SECOND)) >= last.times.last());
        let previous_step = last.and_then(|last| last.startup_step);
        let is_launch = entry
            .startup_step
            .is_some_and(|step| previous_step.is_none_or(|previous| step <= previous));
        if last.is_none() || is_launch {
            excerpts.push(Excerpt {
                path: self.path.clone(),
                label: label.or_else(|| pod_name(&self.path)),
                writers: BTreeSet::new(),
                cluster: None,
                has_info: false,
                times: Vec::new(),
                facts: Vec::new(),
                startup_step: None,
            });
        }
        let excerpt = excerpts.last_mut().expect("an excerpt was just added if there was none");

        excerpt.writers.extend(entry.writer);
        excerpt.cluster = excerpt.cluster.or(entry.cluster);
        excerpt.has_info |= entry.is_info;
        excerpt.startup_step = entry.startup_step.or(excerpt.startup_step);
        let event = entry.event.filter(|event| !is_repeated(event, entry.at, &excerpt.facts));
        for event in is_launch.then_some(LogEvent::Launched).into_iter().chain(event) {
            self.fact_count += 1;
            let source = Source { path: self.path.clone(), line };
            excerpt.facts.push(Fact { at: entry.at, event, source });
        }
        match &mut excerpt.times[..] {
            [.., before, last] if entry.at < *before + SECOND => *last = entry.at.max(*last),
            _ => excerpt.times.push(entry.at),
        }
    }

    /// Returns the excerpts, with their writers wherever the file shows them.
    pub(super) fn finish(self) -> Result<Vec<Excerpt>, LogError> {
        let mut all = Vec::new();
        for mut excerpts in self.by_label.into_values() {
            if excerpts.iter().any(|excerpt| excerpt.writers.len() > 1) {
                return Err(LogError::Interleaved(self.path.to_path_buf()));
            }
            attribute(&mut excerpts);
            all.extend(excerpts);
        }
        Ok(all)
    }
}

/// Whether an event that etcd logs for every request has just been recorded.
fn is_repeated(event: &LogEvent, at: WallMicros, facts: &[Fact]) -> bool {
    let mut recent = facts.iter().rev().take_while(|fact| at < fact.at + SECOND);
    matches!(
        event,
        LogEvent::NoLeader | LogEvent::RejectedByAlarm(_) | LogEvent::HandshakeFailed { .. }
    ) && recent.any(|fact| discriminant(&fact.event) == discriminant(event))
}

/// The kubelet writes `NAMESPACE_POD_UID/CONTAINER/RESTARTS.log`.
fn pod_name(path: &Path) -> Option<String> {
    let (restarts, _) = path.file_name()?.to_str()?.split_once(".log")?;
    restarts.parse::<u32>().ok()?;
    let directory = path.parent()?.parent()?.file_name()?.to_str()?;
    let [_, pod, _] = directory.split('_').collect::<Vec<_>>()[..] else { return None };
    Some(pod.to_string())
}

/// A process logs its ID only some lines after startup, and not at all if it fails before that.
/// Such an excerpt belongs with its neighbor, unless time jumps back between the two.
fn attribute(excerpts: &mut [Excerpt]) {
    for later in 1..excerpts.len() {
        if excerpts[later].writers.is_empty() && is_in_order(&excerpts[later - 1..=later]) {
            excerpts[later].writers = excerpts[later - 1].writers.clone();
        }
    }
    for later in (1..excerpts.len()).rev() {
        if excerpts[later - 1].writers.is_empty() && is_in_order(&excerpts[later - 1..=later]) {
            excerpts[later - 1].writers = excerpts[later].writers.clone();
        }
    }
}

fn is_in_order(pair: &[Excerpt]) -> bool {
    pair[0].times.last() <= pair[1].times.first()
}
