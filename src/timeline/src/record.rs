//! The events of a run, or of a cluster's flight recordings, for a later timeline. They are kept as
//! data, not as texts that would have to be parsed again.

use detcd_env::recorder::Event;
use std::collections::BTreeMap;
use std::ops::Range;

/// A moment, in nanoseconds since the record began.
pub type Nanos = u64;

/// One thing that happened, to one member or to all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// When it happened.
    pub at: Nanos,
    /// A position in `Record::names`; None for all members.
    pub member: Option<usize>,
    /// The event.
    pub what: What,
}

/// The content of a `TimedEvent`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum What {
    /// The member's process begins.
    Started,
    /// A process starts that is not a Raft member, and so reports no role.
    Runs,
    /// It could not start, and why.
    Refused(String),
    /// An event that the member reported about itself.
    Reported(Event),
    /// The member's process is gone.
    Ended(Loss),
    /// From now on, nothing is known about the member.
    Unseen,
    /// The process stops running, as after SIGSTOP.
    Paused,
    /// It runs again.
    Resumed,
    /// A fault begins. `members` are its targets; an empty list means all members. In a real
    /// cluster, `evidence` says how it has shown.
    Fault {
        number: usize,
        class: &'static str,
        words: String,
        evidence: Option<String>,
        members: Vec<usize>,
    },
    /// The fault with this `number` ends.
    FaultOver { number: usize },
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
    /// The page cache is lost.
    PowerCut(Lost),
    /// It sends nothing any more, and the reason is unknown.
    Gone,
}

/// The unsynced data that a power cut destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// The number of writes that were not synced yet.
    pub changes: u64,
    /// How many of those writes reached the disk only in part.
    pub torn: u64,
    /// The number of file creations, renames and removals that were lost.
    pub names: u64,
}

/// How a call ended, as far as its client can know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// It succeeded.
    Done,
    /// The member refused it.
    Refused,
    /// It failed, and had no effect.
    Failed,
    /// It may or may not have had an effect.
    Unknown,
}

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The client's name.
    pub client: String,
    /// A position in `Record::names`.
    pub member: usize,
    /// Its start.
    pub called: Nanos,
    /// Its end.
    pub returned: Nanos,
    /// How it ended.
    pub outcome: CallOutcome,
    /// The error message that the client received, if any.
    pub error: Option<String>,
    /// Whether it asks for a change of keys.
    pub is_write: bool,
    /// The call as text.
    pub words: String,
}

/// One stream of one watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The watcher's name.
    pub watcher: String,
    /// A position in `Record::names`.
    pub member: usize,
    /// Its start.
    pub opened: Nanos,
    /// Its end.
    pub closed: Nanos,
    /// The time of each message, and the number of its events. A message without events is a
    /// progress report.
    pub deliveries: Vec<(Nanos, usize)>,
    /// What is watched.
    pub words: String,
}

/// A time in which a real cluster could not commit writes, or not in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stoppage {
    /// In microseconds: wall times in a diagnosis, and times since the start in a record.
    pub period: Range<u64>,
    /// What was in the way.
    pub obstacle: Obstacle,
}

/// The reason for a [`Stoppage`]. Each text is a clause, such as `m1 is down`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// These faults left no quorum.
    NoQuorum(Vec<String>),
    /// These faults left no quorum without a disk whose syncs take seconds. Some writes succeed.
    SlowQuorum(Vec<String>),
    /// These members, as positions in the list of names, reached no majority. Nothing is known of
    /// the others, which may have been one.
    NoMajorityInSight(Vec<usize>),
    /// The alarm with this name was raised.
    Alarm(String),
}

/// A time in which a member of a real cluster has seen writes of its clients fail again and again.
/// Others may have succeeded in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedWrites {
    /// As in a [`Stoppage`].
    pub period: Range<u64>,
    /// A position in the list of names.
    pub member: usize,
}

/// A guarantee that was broken. Only the simulator checks guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Its name.
    pub guarantee: String,
    /// The time at which it was found, if there is one.
    pub at: Option<Nanos>,
    /// The checker's explanation.
    pub text: String,
    /// Whether the guarantee concerns the Raft logs. If so, the timeline shows their durable
    /// indexes.
    pub is_about_logs: bool,
}

/// All data of a timeline.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The heading.
    pub title: String,
    /// Facts for the reader, each with a name and a text.
    pub facts: Vec<(String, String)>,
    /// The members' names.
    pub names: Vec<String>,
    /// Positions in `names`, by member id.
    pub ids: BTreeMap<u64, usize>,
    /// What happened to the members.
    pub events: Vec<TimedEvent>,
    /// The calls of all clients.
    pub calls: Vec<Call>,
    /// For a real cluster, whose calls are not recorded: when it could not commit.
    pub stoppages: Vec<Stoppage>,
    /// For a real cluster: when writes failed.
    pub failed_writes: Vec<FailedWrites>,
    /// The streams of all watchers.
    pub watches: Vec<Watch>,
    /// The first violation.
    pub broken: Option<Broken>,
    /// A sync that takes longer than this is worth showing.
    pub slow_sync: Nanos,
    /// The last moment.
    pub end: Nanos,
    /// For a real cluster: the wall clock at moment 0, in microseconds since the Unix epoch.
    pub wall_us: Option<u64>,
}
