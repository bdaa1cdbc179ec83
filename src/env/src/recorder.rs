//! The events that a member reports about itself: states, counts and durations.
//!
//! The simulator's checkers and the flight recorder of the real server receive them. They contain
//! no keys and no values.

use std::sync::Arc;
use std::time::Duration;

/// The Raft role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // The roles of Raft.
pub enum RoleName {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

/// Whether a member's state is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    /// Clients are served from it.
    Trusted,
    /// No corruption is known, but it must be compared with other members before clients are
    /// served.
    Unverified,
    /// It is corrupt.
    Quarantined,
}

/// A step in the transfer of another member's state to this one, before it is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// A leader offers its state.
    Offered,
    /// This member will fetch the state because of an offer.
    Accepted,
    /// The transfer of a checkpoint starts.
    Begun,
    /// The stream had broken, and the transfer continues where it stopped.
    Resumed,
    /// The transfer has ended, whether or not the state was installed.
    Ended,
}

/// An event on one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum Event {
    /// The member `member` has started from its disk: with this log, and with the state after entry
    /// `applied`. If that state is lost, `revision` and `state_hash` mean nothing.
    Recovered {
        member: u64,
        term: u64,
        vote: u64,
        last_index: u64,
        commit: u64,
        applied: u64,
        revision: i64,
        state_hash: u64,
        is_lost: bool,
        /// Its disk has lost a part of the log, or the vote.
        is_recovering: bool,
    },
    /// The role, the term or the known leader has changed; `leader` is 0 if there is none.
    RoleChanged { role: RoleName, term: u64, leader: u64 },
    /// The log was damaged, and has been replaced by what was intact.
    LogRepaired,
    /// This member has started to recover from data loss on its disk, or has finished (`is_over`).
    /// `counts` says whether it still votes and counts for quorums.
    Recovering { is_over: bool, counts: bool },
    /// A new HardState is durable.
    HardState { term: u64, vote: u64, commit: u64 },
    /// Entries up to `last_index` are durable.
    Persisted { last_index: u64, entries: usize, took: Duration },
    /// An entry is known to be committed, and is about to be applied.
    Committed { index: u64, term: u64, checksum: u32 },

    /// The state machine has applied an entry.
    Applied { index: u64, term: u64, revision: i64, state_hash: u64 },
    /// The members after this entry: the id of each, whether it votes, and its peer URLs, separated
    /// by commas.
    MembersChanged { index: u64, members: Vec<(u64, bool, String)>, removed: Vec<u64> },
    /// A leader has appended a membership change to its log. `commit` and `applied` are its indexes
    /// at that time.
    ChangeProposed { index: u64, term: u64, commit: u64, applied: u64 },
    /// A lease was granted at this revision.
    LeaseGranted { index: u64, id: i64, ttl: i64, revision: i64 },
    /// A lease ended in an entry of this term, and `keys` keys were deleted with it, at `revision`.
    LeaseEnded { index: u64, term: u64, id: i64, keys: usize, revision: i64, expired: bool },
    /// A checkpoint with the state after entry `index` is durable. It consists of `files` data
    /// files.
    Checkpointed { index: u64, revision: i64, state_hash: u64, files: usize, took: Duration },
    /// `files` data files of `bytes` bytes were merged into one, which kept `kept` bytes.
    Rewritten { files: usize, bytes: u64, kept: u64 },
    /// A step in the transfer of another member's state.
    Transfer(Transfer),
    /// Another member's state has replaced this one's.
    Installed { index: u64, term: u64, revision: i64, state_hash: u64 },
    /// The integrity of the state has changed. `index` is the last applied entry.
    Integrity { integrity: Integrity, index: u64 },
    /// The newest checkpoint could not be loaded, and the member starts from an older one.
    FellBack,
    /// A data file is corrupt.
    Corrupt { file: u64 },
    /// The scrub has found corruption.
    ScrubFound,
    /// Other members have sent `values` values of a corrupt data file.
    ValuesRepaired { file: u64, values: usize },
    /// An intact data file has replaced a corrupt one.
    FileRepaired { file: u64 },
    /// A write to the log has not completed for longer than an election timeout.
    SyncStalled { outstanding: Duration },
    /// `count` requests were proposed, on this member or through the leader.
    Proposed { count: usize },
    /// A client's write has timed out, or its client has left after waiting for half a second.
    WriteFailed,
    /// This leader has found that the member `to` would be a better one, and transfers leadership.
    HandsOver { to: u64, why: String },
    /// A peer has responded to a heartbeat, or to a request for its status.
    RoundTrip { peer: u64, took: Duration },
    /// The stream of messages to a peer broke, or it has been silent for too long.
    PeerLost { peer: u64 },
    /// The address of a peer whose stream broke refuses connections, so its process has ended.
    PeerGone { peer: u64 },
    /// A lost peer was heard from again.
    PeerBack { peer: u64 },
    /// An alarm of a member was raised or disarmed.
    Alarm { member: u64, alarm: &'static str, raised: bool },
    /// This member has raised or disarmed its own NOSPACE alarm.
    OwnAlarm { raised: bool },
    /// The leader starts an automatic compaction up to this revision.
    AutoCompaction { revision: i64 },
    /// The disk has become too full for the log, or has space again.
    DiskFull { full: bool },
    /// The member stops.
    Stopped { reason: String },
}

/// Receives the events of one member. It is called on the member's own tasks, so it must be fast
/// and must not block.
pub trait Recorder: Send + Sync {
    /// Takes one event.
    fn record(&self, event: &Event);

    /// Called with the data of each entry before it is applied, except for membership changes.
    /// Unlike an event, the data contains keys and values.
    fn applying(&self, _index: u64, _data: &[u8]) {}
}

/// Passes everything on to two recorders.
pub struct Both(pub Arc<dyn Recorder>, pub Arc<dyn Recorder>);

impl Recorder for Both {
    fn record(&self, event: &Event) {
        self.0.record(event);
        self.1.record(event);
    }

    fn applying(&self, index: u64, data: &[u8]) {
        self.0.applying(index, data);
        self.1.applying(index, data);
    }
}

/// Ignores all events.
#[derive(Debug, Default)]
pub struct NoRecorder;

impl Recorder for NoRecorder {
    fn record(&self, _event: &Event) {}
}
