//! What the driver supplies at startup: the configuration, and the state recovered from disk.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::lineage::Lineage;
use crate::message::{ConfState, Entry, HardState, Index, Loss, NodeId, Term};

/// A member's configuration. Ticks are the driver's unit of time.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID. It must not be 0.
    pub id: NodeId,
    /// The election timeout. The followers of a silent leader campaign in turn after this many
    /// ticks, or sooner if it is reported to be down. A member that knows no leader waits for a
    /// random one to two times as long.
    pub election_ticks: u32,
    /// The interval between heartbeats: at least 1, and less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The maximum total size of the entries in one append. A single larger entry is still sent.
    pub max_append_bytes: usize,
    /// The maximum number of in-flight appends per follower.
    pub max_inflight_messages: usize,
    /// The limit on in-flight bytes per follower.
    pub max_inflight_bytes: usize,
    /// Enables the pre-vote phase, which keeps a member that cannot win an election from disrupting
    /// the others with a higher term.
    pub pre_vote: bool,
    /// Shortens the first election timeout after startup to just long enough to receive a heartbeat
    /// from an existing leader.
    pub initial_tick_advance: bool,
    /// Makes a leader step down if it has not heard from a quorum within an election timeout, and
    /// makes members with an active leader ignore other candidates.
    pub check_quorum: bool,
    /// Whether this member created its group alone, and no operator has since replaced the group's
    /// history with its own. As long as its log has never listed another member, a vote request
    /// then halts it with [`Violation::UnknownLeader`](crate::Violation::UnknownLeader).
    pub is_sole_founder: bool,
    /// Seeds election timeouts, recovery nonces and stamps. Use a new value for every member and on
    /// every restart: a repeated nonce lets a delayed response from an earlier recovery be accepted
    /// as current.
    pub seed: u64,
    /// Encodes 64 random bits as the first entry of a leader's term, which the state machine must
    /// apply as a no-op. If that entry is empty, two histories with equal terms look the same.
    pub stamp_entry: fn(u64) -> Bytes,
    /// The maximum size of uncommitted entry data, beyond which the leader rejects proposals.
    pub max_uncommitted_bytes: usize,
    /// The maximum bytes of committed entries in one `Ready`. A single entry may exceed it.
    pub max_ready_bytes: usize,
}

impl Config {
    /// Returns the default configuration for member `id`: a heartbeat on every tick, an election
    /// timeout of 10 ticks, PreVote and CheckQuorum enabled, and an empty first entry in each term.
    ///
    /// [`seed`](Self::seed) has no default because it must be different on every start.
    pub fn new(id: NodeId, seed: u64) -> Config {
        Config {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            max_append_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_inflight_bytes: 8 << 20,
            pre_vote: true,
            initial_tick_advance: false,
            check_quorum: true,
            is_sole_founder: false,
            seed,
            stamp_entry: |_| Bytes::new(),
            max_uncommitted_bytes: 64 << 20,
            max_ready_bytes: 1 << 20,
        }
    }
}

/// The state recovered from stable storage at startup.
///
/// When bootstrapping a cluster, each member lists the initial members in `conf_state`; members
/// that join later start empty. The log does not contain the initial configuration, so bootstrap
/// with `snapshot_index` and `applied` set to 1 to ensure that joining members receive it in a
/// snapshot.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The last `Write::hard_state` that became durable.
    pub hard_state: HardState,
    /// The last `Write::loss`, or a worse loss that the driver has detected and made durable.
    /// It must not be `Loss::Unknown`.
    pub loss: Loss,
    /// The configuration as of `applied`.
    pub conf_state: ConfState,
    /// The members that have been removed, as of `applied`.
    pub removed: BTreeSet<NodeId>,
    /// The lineage as of `applied`.
    pub lineage: Lineage,
    /// The log begins after this index; 0 for a complete log.
    pub snapshot_index: Index,
    /// The term at `snapshot_index`.
    pub snapshot_term: Term,
    /// All durable entries, contiguous. They may begin before the snapshot.
    pub entries: Vec<Entry>,
    /// The last index that the recovered state machine has applied. At least `snapshot_index`.
    pub applied: Index,
}
