//! Shows a run to a person: who led, which members were up, which links were cut, and what the
//! clients got.
//!
//! `record::Record` holds the events of the simulator or of a real cluster's flight recorders.
//! `fold` makes a `Timeline` of it, `story` prints that as text, and `page` draws it as an
//! HTML page that needs no other files. The page's script reads the fields by their names.

/// Makes a timeline from events.
mod fold;
/// The timeline as an HTML page.
mod page;
/// The events of a run.
pub mod record;
/// Reads the flight recordings of a real cluster.
pub mod recording;
/// The timeline as text.
mod story;
/// Wall-clock times as text.
mod utc;

pub use fold::fold;
pub use page::page;
pub use story::story;
pub use utc::utc;

use serde::Serialize;

/// Microseconds since the timeline began.
pub type Micros = u64;

/// A time without a leader that is no longer than this is part of handing over.
pub(crate) const HANDOVER_MAX: Micros = 10_000;

#[derive(Clone, Debug, Serialize)]
pub struct Timeline {
    pub title: String,
    pub facts: Vec<(String, String)>,
    pub end: Micros,
    /// For a real cluster: the wall clock at moment 0, in microseconds since the Unix epoch.
    pub wall_us: Option<u64>,
    pub members: Vec<Lane>,
    /// The leaders, without gaps. A period without a leader is a time in which no member led.
    #[serde(rename = "reigns")]
    pub leaderships: Vec<Leadership>,
    pub faults: Vec<Band>,
    pub clients: Vec<String>,
    pub calls: Vec<CallBar>,
    pub watchers: Vec<String>,
    pub watches: Vec<WatchBar>,
    pub marks: Vec<Mark>,
    pub violation: Option<Flag>,
}

/// The state of a member during some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Down,
    Starting,
    Follower,
    PreCandidate,
    Candidate,
    Leader,
    /// It refuses to start.
    Out,
    /// It is unknown.
    Unseen,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    pub from: Micros,
    pub to: Micros,
    pub state: State,
    pub term: u64,
    pub leader: Option<usize>,
}

/// One member's lane.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Lane {
    pub name: String,
    pub(crate) spans: Vec<Span>,
    /// The commit and the applied index over time: time, commit, applied.
    pub index: Vec<(Micros, u64, u64)>,
    /// Up to which entry the log was durable over time, as the member reported it. Empty unless a
    /// guarantee about the logs was broken.
    pub durable: Vec<(Micros, u64)>,
    /// Slow syncs: from, to.
    pub stalls: Vec<(Micros, Micros)>,
    pub pauses: Vec<(Micros, Micros)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Leadership {
    pub from: Micros,
    pub to: Micros,
    pub member: Option<usize>,
    pub term: u64,
}

/// A fault, for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Band {
    pub from: Micros,
    pub to: Micros,
    pub class: String,
    pub words: String,
    pub members: Vec<usize>,
}

/// One call of a client.
#[derive(Clone, Debug, Serialize)]
pub struct CallBar {
    pub client: usize,
    pub member: usize,
    pub from: Micros,
    pub to: Micros,
    #[serde(rename = "answer")]
    pub outcome: &'static str,
    pub words: String,
}

/// One stream of a watcher, for as long as it was open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WatchBar {
    pub watcher: usize,
    pub member: usize,
    pub from: Micros,
    pub to: Micros,
    /// When a message came, and how many events were in it.
    pub deliveries: Vec<(Micros, usize)>,
    pub words: String,
}

/// The kind of a mark. The page can filter by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Election,
    Process,
    Crash,
    Disk,
    Fault,
    Snapshot,
    /// Connections between members.
    Links,
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Mark {
    pub at: Micros,
    pub member: Option<usize>,
    pub kind: Kind,
    pub words: String,
}

/// The first guarantee that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Flag {
    pub at: Micros,
    pub guarantee: String,
    pub words: String,
}

impl Timeline {
    /// The times without a leader that began after the first election and lasted for `least`.
    pub(crate) fn leaderless(&self, least: Micros) -> Vec<(Micros, Micros)> {
        let led = self.leaderships.iter().skip_while(|leadership| leadership.member.is_none());
        led.filter(|leadership| {
            leadership.member.is_none() && leadership.to - leadership.from >= least
        })
        .map(|leadership| (leadership.from, leadership.to))
        .collect()
    }

    /// The longest time without a leader.
    pub fn longest_gap(&self) -> Option<(Micros, Micros)> {
        self.leaderless(HANDOVER_MAX).into_iter().max_by_key(|(from, to)| to - from)
    }
}

/// A length of time in the unit that suits it.
pub fn length(micros: Micros) -> String {
    match micros {
        0..1_000 => format!("{micros} us"),
        1_000..1_000_000 => format!("{} ms", micros / 1_000),
        1_000_000..120_000_000 => {
            format!("{}.{:02} s", micros / 1_000_000, micros / 10_000 % 100)
        }
        120_000_000..7_200_000_000 => {
            format!("{} min {} s", micros / 60_000_000, micros / 1_000_000 % 60)
        }
        _ => format!("{} h {} min", micros / 3_600_000_000, micros / 60_000_000 % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_has_the_unit_that_suits_it() {
        let lengths = [999, 250_000, 6_700_000, 119_990_000, 125_000_000, 40_000_000_000];
        let texts = lengths.map(length);
        assert_eq!(texts, ["999 us", "250 ms", "6.70 s", "119.99 s", "2 min 5 s", "11 h 6 min"]);
    }
}
