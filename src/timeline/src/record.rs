//! The events of a run, or of a cluster's flight recordings, for a later timeline. They are kept as
//! data, not as texts that would have to be parsed again.

use detcd_env::recorder::Event;
use std::collections::BTreeMap;

/// A moment, in nanoseconds since the record began.
pub type Nanos = u64;

/// One thing that happened, to one member or to all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    pub at: Nanos,
    pub member: Option<usize>,
    pub what: What,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// The member's process begins.
    Started,
    /// It could not start, and why.
    Refused(String),
    /// An event that the member reported about itself.
    Reported(Event),
    /// The member's process is gone.
    Ended(Loss),
    Paused,
    Resumed,
    /// A fault begins. `members` are its targets; an empty list means all members.
    Fault {
        number: usize,
        class: &'static str,
        words: String,
        members: Vec<usize>,
    },
    FaultOver {
        number: usize,
    },
    /// All faults end here.
    Healed,
    /// Any other event, as text.
    Note(String),
}

/// How a process ended, and what was lost with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The page cache survives, so no written data is lost.
    Killed,
    PowerCut(Lost),
    /// It sends nothing any more, and the reason is unknown.
    Gone,
}

/// The unsynced data that a power cut destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// Changes of files that waited for a sync.
    pub changes: u64,
    /// How many of them are on the disk in part.
    pub torn: u64,
    /// Names made, changed or removed.
    pub names: u64,
}

/// How a call ended, as far as its client can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    Done,
    Refused,
    Failed,
    Unknown,
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub client: String,
    pub member: usize,
    pub called: Nanos,
    pub returned: Nanos,
    pub outcome: CallOutcome,
    pub words: String,
}

/// One stream of one watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    pub watcher: String,
    pub member: usize,
    pub opened: Nanos,
    pub closed: Nanos,
    /// The time of each message, and the number of its events. A message without events is a
    /// progress report.
    pub deliveries: Vec<(Nanos, usize)>,
    /// What is watched.
    pub words: String,
}

/// A guarantee that was broken. Only the simulator checks guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    pub guarantee: String,
    /// The time at which it was found, if there is one.
    pub at: Option<Nanos>,
    pub text: String,
    /// It is about what the members' logs hold. Then the timeline shows how far each is durable.
    pub is_about_logs: bool,
}

/// All data of a timeline.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub title: String,
    /// Facts for the reader, each with a name and a text.
    pub facts: Vec<(String, String)>,
    pub names: Vec<String>,
    /// The members by their ids.
    pub ids: BTreeMap<u64, usize>,
    pub events: Vec<TimedEvent>,
    pub calls: Vec<Call>,
    pub watches: Vec<Watch>,
    pub broken: Option<Broken>,
    /// A sync that takes longer than this is worth showing.
    pub slow_sync: Nanos,
    pub end: Nanos,
    /// For a real cluster: the wall clock at moment 0, in microseconds since the Unix epoch.
    pub wall_us: Option<u64>,
}
