//! Structured events from a simulation run or from flight recordings. Timelines are built from them
//! without any text parsing.

use crate::service::InstanceLanes;
use detcd_env::recorder::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A moment, in nanoseconds since the record began.
pub type Nanos = u64;

/// An event affecting one member or the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// When it happened.
    pub at: Nanos,
    /// A position in `Record::names`; None for all members.
    pub member: Option<usize>,
    /// The event.
    pub kind: EventKind,
}

/// The content of a `TimedEvent`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum EventKind {
    /// The member's process started.
    Started,
    /// A process that is not a Raft member started. It never reports a role.
    NonMemberStarted,
    /// The process failed to start for the given reason.
    StartFailed(String),
    /// An event that the member reported about itself.
    Reported(Event),
    /// The member's process is gone.
    Exited(ExitCause),
    /// From now on, nothing is known about the member.
    Unobserved,
    /// The process stops running, as after SIGSTOP.
    Paused,
    /// The process resumed.
    Resumed,
    /// A fault begins. `members` are its targets; an empty list means all members. In a real
    /// cluster, `evidence` describes the symptoms.
    Fault {
        number: usize,
        class: &'static str,
        description: String,
        evidence: Option<String>,
        members: Vec<usize>,
    },
    /// The fault with this `number` ends.
    FaultEnded { number: usize },
    /// All faults end here.
    Healed,
    /// Any other event, as text.
    Note(String),
    /// A note from the script of a simulator scenario.
    ScriptNote(String),
}

/// How a process ended, and what was lost with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitCause {
    /// The page cache survives, so no written data is lost.
    Killed,
    /// The page cache is lost.
    PowerCut(LostWrites),
    /// The process went silent for an unknown reason.
    Unknown,
}

/// The unsynced data that a power cut destroyed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostWrites {
    /// The number of writes that were not synced yet.
    pub changes: u64,
    /// How many of those writes reached the disk only in part.
    pub torn: u64,
    /// The number of file creations, renames and removals that were lost.
    pub names: u64,
}

/// The outcome of a request, as seen by the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The request succeeded.
    Succeeded,
    /// The member rejected the request.
    Rejected,
    /// The request failed without taking effect.
    Failed,
    /// The request may or may not have taken effect.
    Unknown,
    /// The request was still in flight when the record ended.
    Pending,
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The client's name.
    pub client: String,
    /// A position in `Record::names`.
    pub member: usize,
    /// Start time.
    pub called_at: Nanos,
    /// End time.
    pub returned_at: Nanos,
    /// How it ended.
    pub outcome: CallOutcome,
    /// The error message that the client received, if any.
    pub error: Option<String>,
    /// Whether the request modifies keys.
    pub is_write: bool,
    /// The call as text.
    pub description: String,
}

/// A watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watch {
    /// The watcher's name.
    pub watcher: String,
    /// A position in `Record::names`.
    pub member: usize,
    /// Start time.
    pub opened: Nanos,
    /// End time.
    pub closed: Nanos,
    /// The time and event count of each message. A message without events is a progress
    /// notification.
    pub deliveries: Vec<(Nanos, usize)>,
    /// What is watched.
    pub description: String,
}

/// A period when a real cluster could not commit writes in time, or at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitStall {
    /// The period in microseconds. A diagnosis uses wall-clock time, while a `Record` uses offsets
    /// from its start.
    pub period: Range<u64>,
    /// What prevented progress.
    pub reason: StallReason,
}

/// The reason for a [`CommitStall`]. Each text is a clause, such as `m1 is down`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StallReason {
    /// These faults left no quorum.
    NoQuorum(Vec<String>),
    /// Because of these faults, every quorum included a disk with multi-second fsyncs. Some writes
    /// succeed.
    SlowQuorum(Vec<String>),
    /// Because of these faults, every quorum included a full disk. A member with a full disk
    /// rejects its own clients' puts, but replicates entries until its disk reserve runs out.
    FullQuorum(Vec<String>),
    /// These members (indexes into the name list) could not reach a majority. The state of the
    /// others is unknown, and they may have formed one.
    NoVisibleMajority(Vec<usize>),
    /// The alarm with this name was raised.
    Alarm(String),
}

/// A period of repeated write failures on one member of a real cluster. Other writes may have
/// succeeded in between.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedWrites {
    /// The period, in the same units as in [`CommitStall`].
    pub period: Range<u64>,
    /// A position in the list of names.
    pub member: usize,
    /// The part of `period` in which the other members could not serve writes either, if any.
    pub outage: Option<Range<u64>>,
}

/// A period when one member of a real cluster was partitioned from the quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Isolation {
    /// The period, in the same units as in [`CommitStall`].
    pub period: Range<u64>,
    /// A position in the list of names.
    pub member: usize,
}

/// A guarantee violation. Only the simulator checks guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuaranteeViolation {
    /// The name of the guarantee.
    pub guarantee: String,
    /// The time at which it was found, if there is one.
    pub at: Option<Nanos>,
    /// The checker's explanation.
    pub text: String,
    /// Whether the guarantee concerns the Raft logs. If so, the timeline shows their durable
    /// indexes.
    pub is_about_logs: bool,
}

/// The input for a timeline.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The heading.
    pub title: String,
    /// Name-value pairs to display.
    pub facts: Vec<(String, String)>,
    /// The members' names.
    pub names: Vec<String>,
    /// Positions in `names`, by member ID.
    pub ids: BTreeMap<u64, usize>,
    /// What happened to the members.
    pub events: Vec<TimedEvent>,
    /// The calls of all clients.
    pub calls: Vec<Call>,
    /// Periods when the cluster could not commit. Used only for real clusters, where client
    /// requests are not recorded.
    pub commit_stalls: Vec<CommitStall>,
    /// Whether the quorum losses in `commit_stalls` count every peer as a voter, because the
    /// recordings predate member lists.
    pub has_unknown_voters: bool,
    /// Periods when a member was partitioned from the quorum. Used only for real clusters.
    pub isolations: Vec<Isolation>,
    /// Periods between summaries in which the leader committed nothing although writes were
    /// waiting, in microseconds. Used only for real clusters.
    pub stalled_commits: Vec<Range<u64>>,
    /// Periods when writes failed. Used only for real clusters.
    pub failed_writes: Vec<FailedWrites>,
    /// The streams of all watchers.
    pub watches: Vec<Watch>,
    /// The instances of a user's service, if the run has any.
    pub instances: Vec<InstanceLanes>,
    /// The first violation.
    pub violation: Option<GuaranteeViolation>,
    /// The latency above which an fsync is shown as a stall.
    pub slow_sync: Nanos,
    /// End time.
    pub end: Nanos,
    /// The wall-clock start time, in microseconds since the Unix epoch. Set only for real clusters.
    pub wall_us: Option<u64>,
    /// Whether events may be late or missing, as in etcd's logs. Outages then lasted at least as
    /// long as they appear to.
    pub is_lower_bound: bool,
    /// The only periods, in microseconds, in which a lack of leaders in `events` means that the
    /// cluster had none. `None` if it always does.
    pub proven_leaderless: Option<Vec<Range<u64>>>,
    /// The numbers of the faults whose evidence ends without showing a recovery.
    pub unresolved_faults: BTreeSet<usize>,
}
