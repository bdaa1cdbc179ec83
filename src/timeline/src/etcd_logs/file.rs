//! Reads a log file, and splits it into the excerpts of individual members.

use super::error::LogError;
use super::line::{self, Entry, Line, LogEvent, MemberId};
use crate::periods::SECOND;
use crate::recording::{UnreadLines, WallMicros};
use detcd_env::text;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

/// Longer lines are skipped. A file without a log line in this many bytes is not a log.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of events in a file. Other lines take almost no memory.
const EVENTS_MAX: usize = 1_000_000;

/// What a file contains.
pub(crate) enum Contents {
    /// The JSON lines of etcd, and the damaged lines among them.
    Log(Vec<Excerpt>, Option<UnreadLines>),
    /// A log that cannot be used.
    Unsupported(LogError),
    /// Anything else, including a file that cannot be read.
    Other,
}

/// Consecutive lines of one member.
#[derive(Debug, Default)]
pub(crate) struct Excerpt {
    pub(super) path: PathBuf,
    pub(super) label: Option<String>,
    /// The IDs with which the lines identify their writer. After [`read`], there is at most one.
    pub(super) writers: BTreeSet<MemberId>,
    pub(super) clusters: BTreeSet<u64>,
    pub(super) has_info: bool,
    /// When the member logged anything, with at most two entries per second.
    pub(super) times: Vec<WallMicros>,
    pub(super) events: Vec<(WallMicros, LogEvent)>,
}

/// Whether `source` is a log, even one in an unsupported format. This reads only its beginning.
pub fn is_log(source: impl Read) -> bool {
    !matches!(read(Path::new(""), &mut source.take(LINE_BYTES_MAX)), Ok(Contents::Other))
}

/// Reads a file or pipe of any size. `path` names it in messages.
pub(crate) fn read(path: &Path, source: &mut dyn Read) -> Result<Contents, LogError> {
    let mut reader = BufReader::new(text::decode(source));
    let mut by_label: BTreeMap<Option<String>, Vec<Excerpt>> = BTreeMap::new();
    let mut has_console_lines = false;
    let mut damaged: Option<UnreadLines> = None;
    let mut event_count = 0;
    let mut size_bytes = 0;

    let mut bytes = Vec::new();
    for number in 1.. {
        bytes.clear();
        match reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes) {
            Ok(0) => break,
            Ok(length) => size_bytes += length as u64,
            Err(_) if by_label.is_empty() => break,
            Err(error) => return Err(LogError::Io(path.into(), error)),
        }

        match line::parse(&String::from_utf8_lossy(&bytes)) {
            Line::Etcd(entry) => {
                event_count += usize::from(entry.event.is_some());
                add(by_label.entry(entry.label.clone()).or_default(), entry);
            }
            Line::Detcd => return Ok(Contents::Unsupported(LogError::Detcd(path.into()))),
            unread @ (Line::Console | Line::Damaged) => {
                has_console_lines |= matches!(unread, Line::Console);
                damaged.get_or_insert(UnreadLines { count: 0, first: number }).count += 1;
            }
            Line::Other => {}
        }

        if event_count > EVENTS_MAX {
            return Err(LogError::TooLarge {
                path: path.into(),
                limit: EVENTS_MAX,
                what: "events",
            });
        }
        if by_label.is_empty() && size_bytes >= LINE_BYTES_MAX {
            break;
        }
    }

    // A console log may contain JSON lines from etcd's embedded client, but no events in them.
    if has_console_lines && event_count == 0 {
        return Ok(Contents::Unsupported(LogError::Console(path.into())));
    }
    if by_label.is_empty() {
        return Ok(Contents::Other);
    }
    let mut excerpts = Vec::new();
    for (label, parts) in by_label {
        let parts = attribute(parts).ok_or_else(|| LogError::Interleaved(path.into()))?;
        let labeled = |part| Excerpt { path: path.into(), label: label.clone(), ..part };
        excerpts.extend(parts.into_iter().map(labeled));
    }
    Ok(Contents::Log(excerpts, damaged))
}

/// Adds a line to the last excerpt, or to a new one if it may belong to another member. Time jumps
/// back where logs were concatenated, and a replaced member starts with a new ID.
fn add(excerpts: &mut Vec<Excerpt>, entry: Entry) {
    let last_at = excerpts.last().and_then(|excerpt| excerpt.times.last());
    let is_continued = last_at.is_some_and(|last_at| entry.at + SECOND >= *last_at)
        && !matches!(entry.event, Some(LogEvent::Starting { .. }));
    if !is_continued {
        excerpts.push(Excerpt::default());
    }
    let excerpt = excerpts.last_mut().expect("an excerpt was just added if there was none");

    excerpt.writers.extend(entry.writer);
    excerpt.clusters.extend(entry.cluster);
    excerpt.has_info |= entry.is_info;
    excerpt.events.extend(entry.event.map(|event| (entry.at, event)));
    match &mut excerpt.times[..] {
        [.., before, last] if entry.at < *before + SECOND => *last = entry.at.max(*last),
        _ => excerpt.times.push(entry.at),
    }
}

/// Gives the excerpts of one file and label their writers. Returns `None` if they are interleaved.
fn attribute(mut excerpts: Vec<Excerpt>) -> Option<Vec<Excerpt>> {
    if excerpts.iter().any(|excerpt| excerpt.writers.len() > 1) {
        return None;
    }

    // A process logs its ID only some lines after startup, and not at all if it fails before that.
    // Such an excerpt belongs with its neighbor, unless time jumps back between the two.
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
    Some(excerpts)
}

fn is_in_order(pair: &[Excerpt]) -> bool {
    pair[0].times.last() <= pair[1].times.first()
}
