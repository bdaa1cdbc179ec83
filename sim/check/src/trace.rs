//! The trace of a run: one line for each event, with its simulated time, and a hash over all lines.

use sim_machine::random::{FNV_OFFSET, fnv1a};
use sim_machine::time::Nanos;
use sim_plan::fault::parse_member;
use std::fmt::Write;

/// The number of lines that are kept if the whole trace is not wanted. They show how a run ended.
const TAIL_LINES: usize = 40;

/// The lines of a run. Every line is hashed. All lines are kept only on request.
#[derive(Clone, Debug)]
pub struct Trace {
    hash: u64,
    lines: u64,
    keep_all: bool,
    kept: std::collections::VecDeque<String>,
    scratch: String,
}

impl Trace {
    pub fn new(keep_all: bool) -> Trace {
        Trace {
            hash: FNV_OFFSET,
            lines: 0,
            keep_all,
            kept: std::collections::VecDeque::new(),
            scratch: String::new(),
        }
    }

    /// Adds one line.
    pub fn line(&mut self, at: Nanos, text: std::fmt::Arguments<'_>) {
        self.scratch.clear();
        write!(self.scratch, "{} ", Timestamp(at)).expect("writing to a String cannot fail");
        self.scratch.write_fmt(text).expect("writing to a String cannot fail");
        self.scratch.push('\n');

        self.hash = fnv1a(self.hash, self.scratch.as_bytes());
        self.lines += 1;

        if !self.keep_all && self.kept.len() == TAIL_LINES {
            // The buffer of the oldest line is reused, which saves an allocation.
            let mut oldest = self.kept.pop_front().expect("the tail is full");
            std::mem::swap(&mut oldest, &mut self.scratch);
            self.kept.push_back(oldest);
        } else {
            self.kept.push_back(self.scratch.clone());
        }
    }

    /// Whether the whole trace is kept, including details.
    pub fn keeps_all(&self) -> bool {
        self.keep_all
    }

    /// Adds a line, such as a Raft message, only to a full trace. Details are neither hashed nor
    /// counted, so the hash of a run does not depend on whether they were recorded.
    pub fn detail(&mut self, at: Nanos, text: std::fmt::Arguments<'_>) {
        if self.keep_all {
            self.kept.push_back(format!("{} {text}\n", Timestamp(at)));
        }
    }

    /// The hash of all lines.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// How many lines there were.
    pub fn line_count(&self) -> u64 {
        self.lines
    }

    /// The lines that were kept, the oldest first, each with its line end.
    pub fn kept(&self) -> impl Iterator<Item = &str> {
        self.kept.iter().map(String::as_str)
    }
}

/// A trace line, parsed for filtering.
#[derive(Clone, Copy, Debug)]
pub struct Line<'a> {
    /// The simulated time in microseconds, or `None` for a line about the whole run.
    pub at_us: Option<u64>,
    text: &'a str,
}

/// The sending (`raft m0 -> m1 TEXT`) or the receipt (`raft m1 <- m0 TEXT`) of a Raft message.
#[derive(Clone, Copy, Debug)]
pub struct MessageLine<'a> {
    pub from: usize,
    pub to: usize,
    pub is_receipt: bool,
    pub text: &'a str,
}

impl<'a> Line<'a> {
    pub fn parse(line: &'a str) -> Line<'a> {
        // A timestamp has exactly six decimals, so it is in microseconds without its point.
        if let Some((time, text)) = line.trim().split_once(' ')
            && let Ok(at_us) = time.replace('.', "").parse()
        {
            return Line { at_us: Some(at_us), text };
        }
        Line { at_us: None, text: line }
    }

    pub fn is_message(&self) -> bool {
        self.text.starts_with("raft ")
    }

    /// The Raft message on this line, if there is one and both members have a name.
    pub fn message(&self) -> Option<MessageLine<'a>> {
        let mut words = self.text.strip_prefix("raft ")?.splitn(4, ' ');
        let member = parse_member(words.next()?)?;
        let is_receipt = words.next()? == "<-";
        let peer = parse_member(words.next()?)?;

        let (from, to) = if is_receipt { (peer, member) } else { (member, peer) };
        Some(MessageLine { from, to, is_receipt, text: words.next()? })
    }

    /// The index and the term in a line such as `m0 applied 13 of term 2: ...`.
    pub(crate) fn applied_entry(&self) -> Option<(u64, u64)> {
        let (member, rest) = self.text.split_once(" applied ")?;
        parse_member(member)?;
        let (index, rest) = rest.split_once(" of term ")?;
        Some((index.parse().ok()?, rest.split_once(':')?.0.parse().ok()?))
    }

    /// The number in a line such as `c1 -> m0 #7 ...`, which is the call's position in the history.
    pub(crate) fn request_number(&self) -> Option<usize> {
        self.client_message()?.strip_prefix('#')?.split(' ').next()?.parse().ok()
    }

    pub(crate) fn is_watch_message(&self) -> bool {
        self.client_message().is_some_and(|text| text.starts_with("Watch"))
    }

    /// The text after `c1 -> m0` or `c1 <- m0`. The client may have a name, as in `c1/holder`.
    fn client_message(&self) -> Option<&'a str> {
        let text = self.text.strip_prefix('c')?;
        let arrow_at = [" -> m", " <- m"].iter().filter_map(|arrow| text.find(arrow)).min()?;
        text[arrow_at..].splitn(4, ' ').nth(3)
    }

    /// Whether this is a fault, a note or a violation, which concern the whole cluster.
    pub fn is_cluster_wide(&self) -> bool {
        ["nemesis", "note:", "VIOLATION"].iter().any(|kind| self.text.starts_with(kind))
    }

    /// Whether a member reports that it has become the leader.
    pub fn is_election(&self) -> bool {
        self.text
            .split_once(" is Leader ")
            .is_some_and(|(member, _)| parse_member(member).is_some())
    }

    /// The member on which the event happened, which is the first one that the line names.
    pub fn member(&self) -> Option<usize> {
        if self.is_cluster_wide() {
            return None;
        }
        self.text.split([' ', ',', ':']).find_map(parse_member)
    }
}

/// Displays a time as seconds with six decimals, right-aligned in 11 columns.
pub(crate) struct Timestamp(pub(crate) Nanos);

impl std::fmt::Display for Timestamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const POINT_AT: usize = 4;

        // Every line of every trace begins with a time, and `write!` is too slow for that. The
        // digits are filled in from the right.
        let mut text = *b"   0.000000";
        let mut left = self.0 / 1000;
        for at in (0..text.len()).rev().filter(|at| *at != POINT_AT) {
            if left == 0 {
                break;
            }
            text[at] = b'0' + (left % 10) as u8;
            left /= 10;
        }

        // Only a served cluster runs for 10,000 s or more.
        if left > 0 {
            write!(f, "{left}")?;
        }
        f.write_str(std::str::from_utf8(&text).expect("digits are ASCII"))
    }
}

/// Formats a time as seconds with microsecond precision.
pub fn clock(at: Nanos) -> String {
    format!("{}s", Timestamp(at).to_string().trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_aligned_in_columns() {
        for at in [0, 999, 1_000, 999_999_999, 9_876_543_210, 600_000_000_000, 9_999_999_999_999] {
            let expected = format!("{:4}.{:06}", at / 1_000_000_000, at / 1000 % 1_000_000);
            assert_eq!(Timestamp(at).to_string(), expected);
        }
        assert_eq!(clock(1_500_000_000), "1.500000s");
        assert_eq!(clock(100_001_000_000_000), "100001.000000s");
    }

    #[test]
    fn the_hash_covers_lines_that_are_not_kept() {
        let run = |first: &str, keep| {
            let mut t = Trace::new(keep);
            t.line(1_500_000, format_args!("{first}"));
            for i in 0..100 {
                t.line(2_000_000_000 + i, format_args!("line {i}"));
            }
            t
        };
        let a = run("x", false);
        let b = run("x", true);
        assert_eq!(a.hash(), b.hash());
        assert_ne!(a.hash(), run("y", false).hash());
        assert_eq!((a.kept().count(), b.kept().count(), b.line_count()), (TAIL_LINES, 101, 101));
        assert_eq!(a.kept().last(), b.kept().last());
        assert_eq!(b.kept().next(), Some("   0.001500 x\n"));
    }
}
