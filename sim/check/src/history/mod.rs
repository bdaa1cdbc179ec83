//! The history of a run: the committed log, all that clients sent and received, and what members
//! wrote to their disks.

pub mod rejections;
pub mod summary;

pub use kv_model::{calls, requests};

use crate::guarantee::{DETAILS, Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::rejections::rejection;
use crate::scope::ClientKind;
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchResponse;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use detcd_proto::mvccpb::KeyValue;
use detcd_proto::raftpb;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::options::Options;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use tonic::Code;

/// The error text that is recorded when a client stops waiting for a response.
pub const CLIENT_TIMED_OUT: &str = "the client timed out";

/// A token, and when its client asked for it.
pub type Token = (String, Nanos);

/// The times of all members' monotonic clocks at one moment.
pub type Clocks = Vec<Nanos>;

/// Everything that the checkers need from a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The committed log, by index.
    pub entries: BTreeMap<u64, Entry>,
    /// All calls, in the order in which they began.
    pub calls: Vec<Call>,
    pub streams: Vec<Stream>,
    /// The watches of the production client. Each is recorded as the single stream that it must
    /// be indistinguishable from, however often it has reconnected.
    pub resuming_watches: Vec<Stream>,
    pub lock_holds: Vec<LockHold>,
    /// For each observer of an election, the announcements that it has received.
    pub observed: Vec<Vec<KeyValue>>,
    pub images: Vec<Image>,
    pub restores: Vec<Restore>,
    /// The member that led each term.
    pub leaders: BTreeMap<u64, usize>,
    /// The time and winner of each election, in chronological order.
    pub elections: Vec<(Nanos, usize)>,
    /// The membership after each entry that has changed it, by log index.
    pub configurations: BTreeMap<u64, Configuration>,
    pub limits: Limits,
    /// If the cluster was restored from a snapshot, the log that produced the snapshot.
    pub restored_from: Option<Arc<History>>,
}

impl History {
    /// A copy with only the log, up to and including `index`.
    pub fn log_up_to(&self, index: u64) -> History {
        let mut entries = self.entries.clone();
        entries.split_off(&(index + 1));
        History { entries, restored_from: self.restored_from.clone(), ..History::default() }
    }

    /// The limits of the member that received a request.
    pub(crate) fn limits_of(&self, context: &Context) -> Limits {
        context.limits.unwrap_or(self.limits)
    }

    /// The commit index at time `at`.
    pub(crate) fn committed_at(&self, at: Nanos) -> usize {
        let earlier = self.entries.iter().take_while(|(_, entry)| entry.at <= at);
        earlier.last().map_or(0, |(index, _)| *index as usize)
    }
}

/// The members of a cluster, by their IDs.
pub type Configuration = BTreeMap<u64, Peer>;

/// A member, as the others know it.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    pub is_learner: bool,
    pub urls: BTreeSet<String>,
}

impl Peer {
    /// Whether it has exactly these peer URLs, in any order.
    pub(crate) fn has_urls(&self, urls: &[String]) -> bool {
        self.urls == urls.iter().cloned().collect()
    }
}

/// A committed entry.
#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub term: u64,
    /// `None` for empty entries and membership changes.
    pub request: Option<raftpb::Request>,
    /// The store's revision after this entry was applied, as a member reported it.
    pub revision: Option<i64>,
    /// The time at which any member first reported this entry.
    pub at: Nanos,
    pub clocks: Clocks,
}

/// The log indexes that bound the states which a call may see.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window {
    /// The called member had applied at least this index when the call began.
    pub local: u64,
    /// The cluster's commit index when the call began.
    pub first: u64,
    /// The cluster's commit index when the call returned.
    pub last: u64,
}

/// The origin and timing of a request.
#[derive(Clone, Debug, Default)]
pub struct Context {
    pub client: u64,
    /// The number of a call in the trace.
    pub number: Option<usize>,
    pub member: usize,
    /// The ID of that member, once it has one.
    pub member_id: Option<u64>,
    pub called_at: Nanos,
    /// The members' clocks at that time.
    pub clocks: Clocks,
    /// `None` for a call that is still open.
    pub returned_at: Option<Nanos>,
    /// A load-balancing client chose this member, because its connection was ready.
    pub is_balanced: bool,
    /// The value of `grpc-timeout`.
    pub deadline: Option<Nanos>,
    /// The call has the metadata `hasleader`.
    pub requires_leader: bool,
    /// The member knew the same leader throughout the call.
    pub had_leader: bool,
    pub token: Option<String>,
    /// When the client asked for that token.
    pub logged_in_at: Nanos,
    /// Whether the member must accept the token, unless a log entry has invalidated it. False if
    /// the token may have expired, or if the member may have lost it in a restart.
    pub knows_token: bool,
    /// A token that is unused for this long must have expired. `None` if wall clocks have jumped.
    pub token_idle_max: Option<Nanos>,
    pub window: Window,
    pub kind: ClientKind,
    /// The member's own limits, in a scenario. Otherwise all members have `History::limits`.
    pub limits: Option<Limits>,
}

impl Context {
    /// The time in which the call was open.
    pub fn time(&self) -> Range<Nanos> {
        self.called_at..self.returned_at.unwrap_or(Nanos::MAX)
    }
}

/// A single request attempt against one member.
#[derive(Clone, Debug)]
pub struct Call {
    pub context: Context,
    pub request: Request,
    /// `None` until the call has returned.
    pub outcome: Option<Result<Response, (Code, String)>>,
}

impl Call {
    pub fn response(&self) -> Option<&Response> {
        self.outcome.as_ref()?.as_ref().ok()
    }

    pub fn error(&self) -> Option<&str> {
        let (_, text) = self.outcome.as_ref()?.as_ref().err()?;
        Some(text)
    }

    /// Whether the outcome is definite: a success, or a rejection such as "lease not found".
    pub(crate) fn has_definite_outcome(&self) -> bool {
        self.response().is_some() || self.error().and_then(rejection).is_some()
    }

    /// Identifies this call in a violation, as in `m1 Range a -> revision 8 (c0 #293)`.
    pub(crate) fn label(&self) -> String {
        let Context { client, number, member, .. } = self.context;
        let number = number.map_or(String::new(), |number| format!(" #{number}"));
        format!("m{member} {self} (c{client}{number})")
    }

    /// The violation of a guarantee by this call.
    pub fn violation(&self, guarantee: Guarantee, reason: &str) -> Violation {
        let Call { context, request, outcome } = self;
        let details = format!("{request:?} -> {outcome:?} with {context:?}");
        let text = format!("{}: {reason}{DETAILS}{details}", self.label());
        Violation::new(guarantee, Some(context.called_at), text)
    }
}

/// One watch stream: all requests that were sent, and all responses, each with its time.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    pub context: Context,
    pub requests: Vec<(Nanos, RequestUnion)>,
    pub responses: Vec<(Nanos, WatchResponse)>,
    /// Whether the client reads slowly, so responses may still be in flight when the stream closes.
    pub is_slow: bool,
    /// The error that ended the stream; `None` if there was none, as when its client closed it.
    pub error: Option<String>,
}

/// A period in which the production client told its application that it held a lock.
#[derive(Clone, Debug)]
pub struct LockHold {
    pub client: u64,
    /// The name of the lock.
    pub name: Bytes,
    /// The holder's key in the lock's queue.
    pub kv: KeyValue,
    /// The revision at which the client found that its key was the oldest.
    pub revision: i64,
    pub time: Range<Nanos>,
    pub end: HoldEnd,
}

/// Why an application stopped acting as the holder of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldEnd {
    /// It had finished its work.
    Finished,
    /// The client reported that the lease was gone, or might expire.
    SessionLost,
    /// The client reported that the holder's key was deleted.
    KeyDeleted,
}

/// The contents of a backup or a checkpoint, as the simulator has read it back.
#[derive(Clone, Debug, Default)]
pub struct Image {
    /// True for a backup, false for a checkpoint.
    pub is_backup: bool,
    pub member: usize,
    pub at: Nanos,
    /// The index of the last log entry whose effect the backup or checkpoint includes.
    pub index: u64,
    pub revision: i64,
    /// The compact revision; -1 before the first compaction.
    pub compacted: i64,
    /// All versions of all keys, ordered by revision. One with `version == 0` is a tombstone.
    pub records: Vec<KeyValue>,
    /// TTLs in seconds, keyed by lease ID.
    pub leases: BTreeMap<i64, i64>,
    /// The keys that each lease would delete, as pairs of its ID and a key.
    pub attached: BTreeSet<(i64, Bytes)>,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// The permissions of each role: a `permission::Type` for each key and range end. Those of the
    /// role `root` have no effect, and are left out.
    pub roles: BTreeMap<String, BTreeMap<(Bytes, Bytes), i32>>,
    pub is_auth_enabled: bool,
    /// The active alarms, each as its `AlarmType` and a member ID.
    pub alarms: BTreeSet<(i32, u64)>,
}

/// The result of a restore from a continuous backup.
#[derive(Clone, Debug, Default)]
pub struct Restore {
    /// The revision that was asked for, or that the archive has found for a time.
    pub revision: i64,
    /// For a restore to a time: the revision must have been current at some moment of this range.
    pub current_within: Option<Range<Nanos>>,
    /// The revision of the base snapshot, from which the users come.
    pub base_revision: i64,
    /// Leases whose TTL the restore reported as unknown.
    pub leases_without_ttl: Vec<i64>,
    /// The state of a member initialized from the restored snapshot.
    pub image: Image,
}

/// The settings that decide which requests are rejected, and when leases end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    pub(crate) txn_ops: usize,
    pub request_bytes: usize,
    pub learners: usize,
    pub(crate) lease_ttl_secs_min: i64,
    /// How often a leader logs the remaining TTL of leases that last longer than this interval.
    pub(crate) lease_checkpoint_interval: Nanos,
    /// Whether watchers get a progress notification less or more often than once per election
    /// timeout, which is the simulator's default.
    pub(crate) has_custom_progress_interval: bool,
    /// The smallest quota of a member.
    pub quota_bytes: Option<i64>,
}

impl Limits {
    /// The limits that a plan's options give its members, with defaults for flags that are not set.
    pub fn of(options: &Options) -> Limits {
        Limits {
            txn_ops: options.number("max-txn-ops", 128) as usize,
            request_bytes: options.number("max-request-bytes", 1536 * 1024) as usize,
            learners: options.number("max-learners", 2) as usize,
            // One and a half election timeouts, rounded up to seconds.
            lease_ttl_secs_min: (3 * options.election_ms).div_ceil(2_000) as i64,
            lease_checkpoint_interval: options.lease_checkpoint_ms * MILLISECOND,
            has_custom_progress_interval: options
                .flags
                .contains_key("watch-progress-notify-interval"),
            quota_bytes: options.quotas.iter().copied().min(),
        }
    }
}
