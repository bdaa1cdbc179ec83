//! The input of the [oracle](crate::oracle): everything that a running cluster tells it.

mod facts;
pub mod samples;

pub use facts::{Configuration, DurableEntry, Fact};

use crate::causes::Cause;
use crate::errors::Moment;
use crate::guarantee::Guarantee;
use crate::history::calls::Response;
use crate::history::{self, Call, Context, History, Image, LockHold, Restore, Stream};
use crate::member_set::MemberSet;
use crate::scope::RunKind;
use detcd_env::recorder::Event;
use detcd_metrics_page::MetricsPage;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb;
use samples::{Backlog, ColdValue, File, Load, LoadLimits, Logs, StatusPage};
use sim_machine::time::Nanos;
use sim_plan::fault::DiskLoss;
use sim_plan::options::Options;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::Status;

/// Something that has just happened. Members are identified by their slots.
#[allow(clippy::large_enum_variant)] // Observations are passed on, and never stored.
pub enum Observation<'a> {
    // --- the run ---
    /// The run is of another kind from now on.
    KindChanged(RunKind),
    /// The history has reached its size limit. Each repetition frees old records.
    HistoryFull,
    /// All members were restored from the backup that `snapshot` led to. `ids` has their slots.
    Restored { snapshot: Arc<History>, members: history::Configuration, ids: BTreeMap<u64, usize> },
    /// A script has checked a guarantee itself. `failure` says why it does not hold.
    Asserted { guarantee: Guarantee, failure: Option<String> },
    /// The healed members have done everything that is required of them.
    Healed,
    /// A wait that began at `since` has reached its time limit.
    TimedOut { goal: Goal<'a>, since: Nanos },

    // --- processes ---
    /// A process has started, with a build of this feature version.
    Started { member: usize, feature_version: u32, options: &'a Options },
    /// The server has started with these IDs.
    Identified { member: usize, cluster_id: u64, member_id: u64 },
    /// A process has exited by itself after `reason`, and `message` is the error that it printed.
    Exited { member: usize, code: u8, message: &'a str, kind: ExitKind, reason: &'a str },
    /// The supervisor has looked for a fault, signal or membership change that explains an exit.
    Supervised { member: usize, reason: &'a str, is_explained: bool },
    /// A process is gone, however it has ended.
    Gone { member: usize },
    /// Whether a member stays down for the rest of the run.
    Retired { member: usize, is_retired: bool },
    /// A task has visited this many records since it last yielded.
    Worked { member: usize, records: u64 },
    /// A task has waited for the disk without yielding.
    BlockedOnDisk { member: usize },
    /// A process with the name of `member` and a wrong token has left its initial revision.
    ImpostorGotData { member: usize },

    // --- Raft ---
    /// A member's own report.
    Reported { member: usize, event: &'a Event },
    /// A member is about to apply an entry. `request` is `None` for an empty one.
    Applying { member: usize, index: u64, data_bytes: usize, request: Option<raftpb::Request> },
    /// What a fault did to a member. The oracle also derives facts from the members' reports.
    Fact { member: usize, fact: Fact },
    /// A message from the member with this ID has reached `receiver`.
    Delivered { sender_id: u64, receiver: usize },
    /// A message that only a leader sends has reached `receiver`.
    LeaderMessage { receiver: usize, term: u64 },
    /// A member has declined to send a snapshot, because `files` are corrupt. `is_pending` says
    /// whether its repair task has work queued.
    SnapshotWithheld { member: usize, requested_at: Nanos, files: &'a [u64], is_pending: bool },

    // --- faults ---
    /// A fault has copied a member's disk, in order to revert it later.
    DiskCopied { member: usize },
    /// A fault has destroyed data on the disk of a member that is down.
    DiskLost { member: usize, loss: DiskLoss },
    /// A client has kept the last backup in the history, for faults to restore.
    BackupKept,
    /// A member is about to start with `--force-new-cluster`.
    Forcing { member: usize },
    /// Such a start, which began at `since`, was accepted.
    Forced { member: usize, since: Nanos },
    /// A fault has failed a call of the RPC `name` between two members.
    PeerCallFailed { name: &'static str, moment: Moment },
    /// A cause affects `members` until it has `CauseEnded`.
    CauseBegan { cause: Cause, members: MemberSet },
    /// A cause no longer affects `members`.
    CauseEnded { cause: Cause, members: MemberSet },
    /// A cause affects `members` for `lasts`, which may be 0.
    CauseAdded { cause: Cause, members: MemberSet, lasts: Nanos },
    /// A cause affects `members` until this `number` is released, even if it overlaps others.
    CauseHeld { number: u64, cause: Cause, members: MemberSet },
    /// A held cause ends after a further `lasts`.
    CauseReleased { number: u64, lasts: Nanos },

    // --- clients ---
    /// A call has begun. Its number is its position in the history.
    Called(Call),
    /// A call has a response, which `Returned` withholds if it may come from a corrupt state.
    /// `backlogs` are the member's when the call began and now.
    Answered { number: usize, response: &'a Response, backlogs: [Option<Backlog>; 2] },
    /// A call has ended, and `context` is complete.
    Returned { number: usize, context: Context, outcome: &'a Result<Response, Status> },
    /// A watch stream enters the history, and its number is its position there.
    Stream(Stream),
    /// A stream that entered the history before its end has changed.
    StreamChanged { number: usize, change: StreamChange },
    /// A watch of the production client has ended.
    ResumingWatch(Stream),
    /// The production client no longer holds a lock.
    LockHold(LockHold),
    /// An observer of an election has ended, with these announcements.
    Announcements(Vec<KeyValue>),
    /// The production client has returned an error that it should have retried.
    NotRetried { client: u64, error: &'a str },
    /// A leadership transfer that was requested in `term` has reported success.
    LeaderMoved { from: usize, to: usize, term: u64 },
    /// A member has responded with `status` to a request that it must reject with `expected`.
    MalformedRequest { member: usize, request: &'a str, expected: u16, status: u16 },

    // --- probes ---
    /// A backup or checkpoint was read back.
    Image(Image),
    /// A backup or checkpoint that was begun at `started_at` cannot be loaded.
    ImageUnreadable { member: usize, started_at: Nanos, is_backup: bool, error: &'a str },
    /// A continuous backup was restored.
    ArchiveRestored(Restore),
    /// What each disk would hold at the commit index after a power cut.
    Disks(&'a [DurableEntry]),
    /// The durable files of each member, after a majority has lost data.
    FilesAfterLoss(&'a [Vec<File>]),
    /// The same before the next loss, or at the end of the run.
    FilesAfterRepairs(&'a [Vec<File>]),
    /// The queues of a member while clients are active.
    Load { sample: &'a Load, limits: &'a LoadLimits },
    /// The queues of the members that were not seen idle after all clients had ended.
    Settled { samples: &'a [Load], limits: &'a LoadLimits },
    /// An overdue checkpoint, and the same member's backlog a little later.
    Backlog { earlier: Backlog, later: Option<Backlog> },
    /// The values that a member has only on disk, after it has replaced data files.
    ColdValues { member: usize, values: &'a [ColdValue] },
    /// A member has written a corrupt value of this revision to a data file.
    CorruptValueOnDisk { member: usize, revision: i64 },
    /// `DETECTION_TIME_MAX` has passed since the plan's only faults corrupted this member's memory.
    DetectionTimeOver { member: usize },
    /// These healed members have had enough time to repair their memory.
    RepairTimeOver { members: &'a [usize] },
    /// A health probe or status page was requested.
    StatusPage(StatusPage<'a>),
    /// The metrics of an idle member, in a check that began at `since`, or why they are missing.
    IdleMetrics { member: usize, since: Nanos, page: Result<&'a MetricsPage, &'a str> },
    /// Its metrics around two puts, a linearizable range and a delete of one key.
    MetricsGrew { member: usize, since: Nanos, before: &'a MetricsPage, after: &'a MetricsPage },
    /// A member's logs at the end of the run.
    Logs(Logs<'a>),
}

/// What the simulator was waiting for.
#[derive(Clone, Copy, Debug)]
pub enum Goal<'a> {
    /// The members that got SIGTERM exit.
    Shutdown,
    /// Completes the sentence "the healed members did not ...".
    Recovery(&'static str),
    /// A healed member serves a write and a read. `error` is its last response.
    Serving { member: usize, error: &'a str },
    /// A halted member is replaced by one in `slot`.
    Replacement { member: usize, slot: usize },
    /// `work` completes the sentence "the production client did not ...".
    Client { client: u64, work: &'a str },
}

/// What led to the exit of a process.
#[derive(Clone, Copy, Debug)]
pub enum ExitKind {
    /// A signal, or the member's removal.
    Orderly,
    /// A halt, or a safety check at startup.
    Halt,
    Failure,
}

pub enum StreamChange {
    Sent(RequestUnion),
    Received(WatchResponse),
    Context(Context),
}
