//! The options that select what a trace or a timeline page shows.
//!
//! They are applied to the outcome of a finished run, so they cannot change the run.

use detcd_timeline::{Arrow, Micros, Timeline};
use sim_check::explanation::{Explanation, KeyFilter};
use sim_check::history::History;
use sim_check::outcome::Outcome;
use sim_check::trace::{Line, MessageLine};
use sim_plan::fault::parse_member;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of heartbeats on a page, and of other messages. A simulated hour has over
/// 100,000.
const ARROWS_MAX: usize = 1_000;

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceOptions {
    /// Show Raft messages
    #[arg(long, help_heading = "Trace options")]
    messages: bool,
    /// Show only these members, such as m0,m2 (on a page: only their messages)
    #[arg(long, value_delimiter = ',', value_parser = member, help_heading = "Trace options")]
    member: Vec<usize>,
    /// Show only the requests, log entries and leases of keys with this prefix, besides faults and
    /// elections (in a trace, not on a page)
    #[arg(long, value_name = "PREFIX", help_heading = "Trace options")]
    pub key: Option<String>,
    /// Start at this simulated time
    #[arg(long, value_name = "SECONDS", value_parser = seconds, help_heading = "Trace options")]
    from: Option<Micros>,
    /// End at this simulated time
    #[arg(long, value_name = "SECONDS", value_parser = seconds, help_heading = "Trace options")]
    to: Option<Micros>,
}

impl TraceOptions {
    /// Prints the selected trace lines in time order. The run must have kept its trace.
    pub fn print_trace(&self, outcome: &Outcome) {
        let no_history = History::default();
        let history = outcome.history.as_ref().unwrap_or(&no_history);
        print!("{}", self.select(&outcome.trace, history));

        if self.from.zip(self.to).is_some_and(|(from, to)| from > to) {
            eprintln!("warning: --from is later than --to");
        }
        if let Some(prefix) = &self.key {
            let explanation = Explanation::new(history);
            let filter = KeyFilter::new(&explanation, prefix.as_bytes());
            if !outcome.trace.iter().any(|text| filter.matches(&Line::parse(text))) {
                eprintln!(
                    "warning: this run recorded nothing about keys that begin with {prefix:?}"
                );
            }
        }
        for member in &self.member {
            if !outcome.trace.iter().any(|text| Line::parse(text).member() == Some(*member)) {
                eprintln!("warning: m{member} does not occur in this run");
            }
        }
    }

    /// Sets the initial view of a page, and adds message arrows if they were requested or the run
    /// failed. If there are too many, it keeps those around the violation, or else the first ones.
    pub fn annotate(&self, timeline: &mut Timeline, outcome: &Outcome) {
        let end = outcome.totals.simulated_ms * 1_000;
        if self.has_time_range() {
            timeline.focus = Some((self.from.unwrap_or(0), self.to.unwrap_or(end)));
        }

        let center = match &outcome.violation {
            Some(violation) => violation.at.map_or(end, |at| at / 1_000),
            None if self.messages => 0,
            None => return,
        };
        timeline.messages = self.arrows_around(&outcome.trace, center);
    }

    /// The file name for the page of the run `name`. A filtered page gets its own file, so that it
    /// does not replace the complete page of a failure.
    pub fn page_file(&self, name: &str) -> String {
        let is_filtered = self.has_time_range() || !self.member.is_empty();
        format!("{name}{}.html", if is_filtered { "-filtered" } else { "" })
    }

    /// Joins the trace lines that pass all filters, in time order. Each line about an applied entry
    /// gets the entry's description from `history`.
    pub fn select(&self, trace: &[String], history: &History) -> String {
        let explanation = Explanation::new(history);
        let keys = self.key.as_ref().map(|prefix| KeyFilter::new(&explanation, prefix.as_bytes()));

        let mut selected = Vec::new();
        for text in trace {
            let line = Line::parse(text);
            let matches_kind = self.messages || !line.is_message();
            let matches_member = line.member().is_none_or(|member| self.includes_member(member));
            let matches_time = match line.at_us {
                Some(at) => self.includes_time(at),
                None => !self.has_time_range(),
            };

            let is_context = line.is_cluster_wide() || line.is_election() || line.is_message();
            let matches_key = is_context || keys.as_ref().is_none_or(|keys| keys.matches(&line));

            if matches_kind && matches_member && matches_time && matches_key {
                let text = match explanation.describe(&line) {
                    Some(entry) => format!("{}: {entry}\n", text.trim_end()),
                    None => text.clone(),
                };
                selected.push((line.at_us.unwrap_or(Micros::MAX), text));
            }
        }

        // The cluster's conditions are appended after the run. A stable sort merges them in.
        selected.sort_by_key(|(at, _)| *at);
        selected.into_iter().map(|(_, text)| text).collect()
    }

    fn arrows_around(&self, trace: &[String], center: Micros) -> Vec<Arrow> {
        let mut arrows = arrows(trace);
        arrows.retain(|arrow| self.includes_member(arrow.from) || self.includes_member(arrow.to));
        arrows.retain(|arrow| {
            self.includes_time(arrow.sent)
                || arrow.received.is_some_and(|at| self.includes_time(at))
        });

        // Heartbeats are limited separately, or they would displace all other messages.
        let (heartbeats, others) =
            arrows.into_iter().partition(|arrow| arrow.text.starts_with("Heartbeat"));
        let mut arrows = [nearest(heartbeats, center), nearest(others, center)].concat();
        arrows.sort_by_key(|arrow| arrow.sent);
        arrows
    }

    fn has_time_range(&self) -> bool {
        self.from.is_some() || self.to.is_some()
    }

    fn includes_time(&self, at: Micros) -> bool {
        (self.from.unwrap_or(0)..=self.to.unwrap_or(Micros::MAX)).contains(&at)
    }

    fn includes_member(&self, member: usize) -> bool {
        self.member.is_empty() || self.member.contains(&member)
    }
}

/// Keeps the [`ARROWS_MAX`] arrows around `center`.
fn nearest(mut arrows: Vec<Arrow>, center: Micros) -> Vec<Arrow> {
    let middle = arrows.partition_point(|arrow| arrow.sent < center);
    arrows.truncate((middle + ARROWS_MAX / 2).max(ARROWS_MAX));
    arrows.split_off(arrows.len().saturating_sub(ARROWS_MAX))
}

/// Pairs each sent message with its receipt, and returns the pairs sorted by send time.
///
/// Messages carry no ID, but identical ones arrive in order. Pairing from the end of the trace
/// keeps a lost heartbeat from making all later heartbeats look delayed.
pub fn arrows(trace: &[String]) -> Vec<Arrow> {
    let mut receipts: BTreeMap<_, VecDeque<Micros>> = BTreeMap::new();
    let mut arrows = Vec::new();
    for line in trace.iter().rev().map(|text| Line::parse(text)) {
        let Some(at) = line.at_us else { continue };
        let Some(MessageLine { from, to, is_receipt, text }) = line.message() else { continue };

        let unpaired = receipts.entry((from, to, text)).or_default();
        if is_receipt {
            unpaired.push_back(at);
        } else {
            let received = unpaired.pop_front();
            arrows.push(Arrow { from, to, sent: at, received, text: text.to_string() });
        }
    }

    arrows.reverse();
    arrows
}

fn member(text: &str) -> Result<usize, &'static str> {
    parse_member(text).or(text.parse().ok()).ok_or("expected a member name, such as m1")
}

fn seconds(text: &str) -> Result<Micros, &'static str> {
    match text.strip_suffix('s').unwrap_or(text).parse::<f64>() {
        Ok(seconds) if seconds >= 0.0 => Ok((seconds * 1e6).round() as Micros),
        _ => Err("expected a time in seconds, such as 4.25"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_select_lines_in_time_order() {
        let trace = [
            "   1.000000 m1 is Follower in term 2, leader m0\n",
            "   2.000000 raft m0 -> m1 TimeoutNow in term 2\n",
            "   3.000000 log m0 INFO stepped down\n",
            "   4.000000 c1 <- m10 Range\n",
            "3600.000000 VIOLATION Linearizability m1 Range\n",
            "   2.500000 condition: Outage\n",
            "threshold batch = 1\n",
        ]
        .map(String::from);
        let all = TraceOptions { messages: true, ..TraceOptions::default() };

        for (options, lines) in [
            (TraceOptions::default(), vec![0, 5, 2, 3, 4, 6]),
            (TraceOptions { member: vec![0], ..all.clone() }, vec![1, 5, 2, 4, 6]),
            (TraceOptions { key: Some("a".into()), ..TraceOptions::default() }, vec![4]),
            (TraceOptions { member: vec![1], ..all.clone() }, vec![0, 5, 4, 6]),
            (TraceOptions { from: seconds("2").ok(), to: seconds("2.5s").ok(), ..all }, vec![1, 5]),
        ] {
            let expected: String = lines.iter().map(|line| trace[*line].as_str()).collect();
            assert_eq!(options.select(&trace, &History::default()), expected, "{options:?}");
        }
    }

    #[test]
    fn filtered_page_does_not_replace_the_complete_one() {
        let all = TraceOptions::default();
        assert_eq!(all.page_file("a"), "a.html");
        assert_eq!(TraceOptions { to: Some(1), ..all.clone() }.page_file("a"), "a-filtered.html");
        assert_eq!(TraceOptions { member: vec![0], ..all }.page_file("a"), "a-filtered.html");
    }

    #[test]
    fn a_lost_heartbeat_does_not_shift_later_arrows() {
        let trace = [
            "0.000001 raft m0 -> m1 Heartbeat",
            "0.000002 raft m0 -> m1 Heartbeat",
            "0.000003 raft m0 -> m1 Heartbeat",
            "0.000004 raft m1 <- m0 Heartbeat",
            "0.000005 raft m1 <- m0 Heartbeat",
            "0.000006 raft m0 -> m1 Heartbeat",
        ];

        let arrows = arrows(&trace.map(String::from));

        let times: Vec<_> = arrows.iter().map(|arrow| (arrow.sent, arrow.received)).collect();
        assert_eq!(times, [(1, None), (2, Some(4)), (3, Some(5)), (6, None)]);
    }

    #[test]
    fn a_long_run_keeps_the_arrows_around_the_violation() {
        let trace: Vec<_> = (0..3_000).map(|at| format!("0.{at:06} raft m0 -> m1 Vote")).collect();

        for (center, first) in [(0, 0), (1_700, 1_200), (9_000, 2_000)] {
            let arrows = TraceOptions::default().arrows_around(&trace, center);
            assert_eq!((arrows[0].sent, arrows.len()), (first, ARROWS_MAX));
        }
    }
}
