//! The events that a member reports about itself: states, counts and durations.
//!
//! They feed the simulator's checkers and the production flight recorder, and contain no keys or
//! values.

use std::fmt::Display;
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
    /// The state may be used to serve clients.
    Trusted,
    /// No corruption is known, but the state must be compared with peers before serving clients.
    Unverified,
    /// The state is corrupt.
    Quarantined,
}

/// A step in receiving a Raft snapshot, before it is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// A leader offered a snapshot.
    Offered,
    /// This member accepted an offer and will fetch the snapshot.
    Accepted,
    /// The checkpoint transfer started.
    Begun,
    /// The transfer resumed where it left off after a stream failure.
    Resumed,
    /// The transfer has ended, whether or not the state was installed.
    Ended,
}

/// An event on one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // Each variant explains its fields.
pub enum Event {
    /// `member` has recovered this log from disk, along with the state as of entry `applied`. If
    /// that state is lost, `revision` and `state_hash` are meaningless.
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
        /// Whether the disk has lost part of the log or the vote.
        is_recovering: bool,
    },
    /// The role, the term or the known leader has changed; `leader` is 0 if there is none.
    RoleChanged { role: RoleName, term: u64, leader: u64 },
    /// The WAL was corrupt and has been replaced by its intact portion.
    LogRepaired,
    /// This member has started or finished (`is_over`) recovering from data loss on its disk.
    Recovering { is_over: bool },
    /// A new HardState is durable.
    HardState { term: u64, vote: u64, commit: u64 },
    /// Entries up to `last_index` are durable.
    Persisted { last_index: u64, entries: usize, took: Duration },
    /// An entry is known to be committed, and is about to be applied.
    Committed { index: u64, term: u64, checksum: u32 },

    /// The state machine has applied an entry.
    Applied { index: u64, term: u64, revision: i64, state_hash: u64 },
    /// The membership as of this entry: each member's ID, voter status and comma-separated peer
    /// URLs.
    MembersChanged { index: u64, members: Vec<(u64, bool, String)>, removed: Vec<u64> },
    /// A leader has appended a membership change to its log. `commit` and `applied` are its indexes
    /// at that time.
    ChangeProposed { index: u64, term: u64, commit: u64, applied: u64 },
    /// A lease was granted at this revision.
    LeaseGranted { index: u64, id: i64, ttl: i64, revision: i64 },
    /// A lease expired or was revoked by an entry in this term, deleting `keys` keys at `revision`.
    LeaseEnded { index: u64, term: u64, id: i64, keys: usize, revision: i64, expired: bool },
    /// This new leader has restarted the countdown of every lease, and added `extension` to each.
    LeasesReset { extension: Duration },
    /// A checkpoint with the state after entry `index` is durable. It consists of `files` data
    /// files.
    Checkpointed { index: u64, revision: i64, state_hash: u64, files: usize, took: Duration },
    /// `files` data files of `bytes` bytes were merged into one, which kept `kept` bytes.
    Rewritten { files: usize, bytes: u64, kept: u64 },
    /// A step in receiving a Raft snapshot.
    Transfer(Transfer),
    /// A peer's snapshot has replaced the local state.
    Installed { index: u64, term: u64, revision: i64, state_hash: u64 },
    /// The integrity of the state has changed. `index` is the last applied entry.
    Integrity { integrity: Integrity, index: u64 },
    /// The newest checkpoint could not be loaded, and the member starts from an older one.
    CheckpointFallback,
    /// A data file is corrupt.
    Corrupt { file: u64 },
    /// The scrub has found corruption.
    ScrubFoundCorruption,
    /// Peers have supplied `values` values from a corrupt data file.
    ValuesRepaired { file: u64, values: usize },
    /// An intact data file has replaced a corrupt one.
    FileRepaired { file: u64 },
    /// A WAL write has been pending for longer than an election timeout.
    SyncStalled { outstanding: Duration },
    /// `count` requests were proposed, on this member or through the leader.
    Proposed { count: usize },
    /// A client write timed out, or its client gave up after waiting at least half a second.
    WriteFailed,
    /// This leader is transferring leadership to the healthier member `to`.
    LeaderTransfer { to: u64, reason: String },
    /// A peer has responded to a heartbeat or status request.
    RoundTrip { peer: u64, took: Duration },
    /// The message stream to a peer failed, or the peer has been silent for too long.
    PeerLost { peer: u64 },
    /// A peer's stream failed and new connections are refused, so its process has exited.
    PeerDown { peer: u64 },
    /// A lost peer is reachable again.
    PeerBack { peer: u64 },
    /// A member's alarm was raised or disarmed.
    Alarm { member: u64, alarm: &'static str, raised: bool },
    /// This member has raised or disarmed its own NOSPACE alarm.
    OwnAlarm { raised: bool },
    /// The leader starts an automatic compaction up to this revision.
    AutoCompaction { revision: i64 },
    /// The disk has become too full for the WAL, or has space again.
    DiskFull { full: bool },
    /// The member is shutting down.
    Stopped { reason: String },
}

/// Receives the events of one member. It is called on the member's own tasks, so it must be fast
/// and must not block.
pub trait Recorder: Send + Sync {
    /// Records an event.
    fn record(&self, event: &Event);

    /// Called with the data of each entry before it is applied, except for membership changes.
    /// Unlike an event, the data contains keys and values.
    fn applying(&self, _index: u64, _data: &[u8]) {}

    /// Called when a Raft message for the member with ID `to` is passed to the transport.
    fn message_sent(&self, _to: u64, _message: &dyn Display) {}

    /// Called when a Raft message from the member with ID `from` reaches the node task.
    fn message_received(&self, _from: u64, _message: &dyn Display) {}
}

/// Forwards all calls to two recorders.
pub struct Tee(pub Arc<dyn Recorder>, pub Arc<dyn Recorder>);

impl Recorder for Tee {
    fn record(&self, event: &Event) {
        self.0.record(event);
        self.1.record(event);
    }

    fn applying(&self, index: u64, data: &[u8]) {
        self.0.applying(index, data);
        self.1.applying(index, data);
    }

    fn message_sent(&self, to: u64, message: &dyn Display) {
        self.0.message_sent(to, message);
        self.1.message_sent(to, message);
    }

    fn message_received(&self, from: u64, message: &dyn Display) {
        self.0.message_received(from, message);
        self.1.message_received(from, message);
    }
}

/// Ignores all events.
#[derive(Debug, Default)]
pub struct NoRecorder;

impl Recorder for NoRecorder {
    fn record(&self, _event: &Event) {}
}
