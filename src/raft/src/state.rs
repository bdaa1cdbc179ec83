//! A member's state, and the logic shared by all roles: terms, timers and outboxes.

use std::collections::{BTreeMap, VecDeque};

use crate::log::Log;
use crate::message::{
    ConfState, Entry, EntryId, HardState, Index, Loss, Message, NodeId, Payload, Term,
};
use crate::progress::Progress;
use crate::read_index::ReadQueue;
use crate::ready::{ReadState, RoleKind, SnapshotOffer, SoftState};
use crate::violation::Violation;

/// A member's configuration. Ticks are the driver's unit of time.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID. It must not be 0.
    pub id: NodeId,
    /// The election timeout. A follower campaigns after one to two times this many ticks without
    /// hearing from a leader, or sooner if the leader is reported to be down.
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
    /// Seeds election timeouts and recovery nonces. Use a new value for every member and on every
    /// restart: a repeated nonce lets a delayed response from an earlier recovery be accepted as
    /// current.
    pub seed: u64,
    /// The maximum size of uncommitted entry data, beyond which the leader rejects proposals.
    pub max_uncommitted_bytes: usize,
    /// The maximum bytes of committed entries in one `Ready`. A single entry may exceed it.
    pub max_ready_bytes: usize,
}

impl Config {
    /// Returns the default configuration for member `id`: a heartbeat on every tick, an election
    /// timeout of 10 ticks, and PreVote and CheckQuorum enabled.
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
            seed,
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
    /// The log begins after this index; 0 for a complete log.
    pub snapshot_index: Index,
    /// The term at `snapshot_index`.
    pub snapshot_term: Term,
    /// All durable entries, contiguous. They may begin before the snapshot.
    pub entries: Vec<Entry>,
    /// The last index that the recovered state machine has applied. At least `snapshot_index`.
    pub applied: Index,
}

/// A seeded random generator: SplitMix64 (Steele, Lea, Flood 2014).
#[derive(Clone, Debug)]
pub(super) struct SplitMix(u64);

impl SplitMix {
    pub(super) fn new(seed: u64) -> SplitMix {
        SplitMix(seed)
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number below `bound`, which must not be 0.
    pub(super) fn below(&mut self, bound: u32) -> u32 {
        // Scale to `0..bound` by keeping the high 64 bits of the product (Lemire's method).
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u32
    }
}

/// A read forwarded to the leader, with the tick at which it times out.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForwardedRead {
    pub(super) ctx: u64,
    pub(super) deadline: u64,
}

/// Leader-specific state, kept for the duration of the term.
pub(super) struct Leader {
    /// Every member of the configuration except the leader itself.
    pub(super) progress: BTreeMap<NodeId, Progress>,
    /// The ticks since the last periodic heartbeat.
    pub(super) heartbeat_elapsed: u32,
    /// The first entry of the term, which is empty.
    pub(super) first_of_term: Index,
    /// No membership change may be proposed until this index is applied.
    pub(super) last_conf_change: Index,
    /// The size of the data proposed in this term that is not committed yet.
    pub(super) uncommitted_bytes: usize,
    /// The leadership transfer target, or 0.
    pub(super) transfer_to: NodeId,
    /// The successors that `transfer_to_best_voter` has tried. Empty if no `transfer_to_best_voter`
    /// is in progress.
    pub(super) tried_transferees: Vec<NodeId>,
    /// The tick at which the latest successor was asked to take over.
    pub(super) transfer_started_at: u64,
    pub(super) reads: ReadQueue,
    /// Whether there may be messages to send. They are built lazily when the driver takes the next
    /// `Ready`, which batches all proposals and reads since the previous one.
    pub(super) needs_flush: bool,
    /// Scratch space for quorum calculations, reused to avoid an allocation per response.
    pub(super) scratch: Vec<u64>,
}

/// A member's role and role-specific state.
pub(super) enum Role {
    /// `leader` is 0 if no leader is known.
    Follower {
        leader: NodeId,
        reads: VecDeque<ForwardedRead>,
    },
    PreCandidate {
        /// The responses to the pre-vote for the next term.
        votes: BTreeMap<NodeId, bool>,
        /// The votes received in the current term, if this member's campaign in it timed out.
        last_campaign_votes: BTreeMap<NodeId, bool>,
    },
    Candidate {
        votes: BTreeMap<NodeId, bool>,
        /// Whether this campaign is part of a leadership transfer.
        transfer: bool,
    },
    Leader(Box<Leader>),
}

/// The state of one member.
///
/// Invariants:
/// - `term` never decreases, and within a term `vote` changes only from 0;
/// - a leader or candidate has voted for itself in `term`;
/// - a leader's vote and term are durable.
pub(super) struct State {
    pub(super) config: Config,
    pub(super) term: Term,
    pub(super) vote: NodeId,
    pub(super) log: Log,
    pub(super) conf: ConfState,
    pub(super) role: Role,
    /// The ticks since startup, which serve as the core's clock.
    pub(super) ticks: u64,
    /// The election timer, in ticks. A leader uses it to time its quorum check and to abort a
    /// leadership transfer.
    pub(super) election_elapsed: u32,
    /// The value of `election_elapsed` at which this member campaigns. It is normally random, and
    /// is rescheduled when the leader appears to be down or a rejected candidate has a stale log.
    pub(super) election_timeout: u32,
    pub(super) rng: SplitMix,
    /// Messages that can be sent immediately.
    pub(super) outbox: Vec<Message>,
    /// Messages to send once all state changes so far are durable.
    pub(super) outbox_after_write: Vec<Message>,
    pub(super) read_states: Vec<ReadState>,
    pub(super) snapshot_offer: Option<SnapshotOffer>,
    /// Set between `prepare_install` and `install_snapshot` to stop handing out committed entries.
    pub(super) installing: bool,
    pub(super) violations: Vec<Violation>,
    /// Whether this member has stopped participating because its log has proven untrustworthy.
    pub(super) halted: bool,
    pub(super) loss: Loss,
    /// The last loss that was handed to the driver in a `Write`.
    pub(super) written_loss: Loss,
    /// The progress of recovering from `loss`. Unused while that is `Loss::None`.
    pub(super) recovery: Recovery,
    /// The last pre-vote request that was ignored because the leader was still active.
    pub(super) ignored_pre_vote: Option<PreVoteRequest>,
    /// The ticks left to wait for the candidate we voted for to win. Counts up while the vote is
    /// being fsynced, and down once it is durable.
    pub(super) winner_wait_ticks: u32,
    /// The members' election timeouts in milliseconds, where the driver has reported them.
    pub(super) timeouts_ms: BTreeMap<NodeId, u64>,
    /// The last hard state that was handed to the driver in a `Write`.
    pub(super) written_hard_state: HardState,
    /// The commit index at the last configuration change or `persist_commit`. A write is due until
    /// `written_hard_state` has reached it.
    pub(super) commit_to_persist: Index,
    /// Terms and votes in the writes that are in flight, by sequence number.
    pub(super) votes_in_flight: VecDeque<VoteInFlight>,
    /// The durable term and vote.
    pub(super) durable_vote: (Term, NodeId),
    /// The sequence number of the last `Write` that was handed to the driver.
    pub(super) write_seq: u64,
    /// The soft state as of the last `Ready`, used to report only changes.
    pub(super) soft_state_reported: SoftState,
}

/// A pre-vote request.
pub(super) struct PreVoteRequest {
    pub(super) from: NodeId,
    /// The term in which the sender plans to campaign.
    pub(super) term: Term,
    /// The last entry of the sender's log.
    pub(super) last: EntryId,
}

/// A term and vote that become durable with write `seq`.
pub(super) struct VoteInFlight {
    pub(super) seq: u64,
    pub(super) term: Term,
    pub(super) vote: NodeId,
}

/// One attempt to recover from a `Loss`. A restart begins a new one, and so does a heartbeat that
/// still counts on a lost entry.
#[derive(Default)]
pub(super) struct Recovery {
    /// Identifies this attempt, so that responses to an earlier one can be ignored.
    pub(super) nonce: u64,
    /// The last response of each member.
    pub(super) responses: BTreeMap<NodeId, RecoverResponse>,
    /// The number of consecutive ticks during which no voter could have won an election.
    pub(super) unelectable_ticks: u32,
}

/// A peer's response to `Payload::Recover`.
pub(super) struct RecoverResponse {
    /// The tick at which the response arrived.
    pub(super) received_at: u64,
    /// `None` if the sender has a different set of voters than this member.
    pub(super) voter: Option<Voter>,
}

/// The part of a member's state that decides which candidates it may vote for.
#[derive(Clone, Copy)]
pub(super) struct Voter {
    pub(super) loss: Loss,
    /// The last entry of the member's log.
    pub(super) last: EntryId,
}

impl State {
    pub(super) fn new(config: Config, recovered: Recovered) -> State {
        assert!(config.id != 0, "member ID must not be 0");
        assert!(config.heartbeat_ticks > 0, "heartbeat_ticks must be positive");
        let election = config.election_ticks;
        let heartbeat = config.heartbeat_ticks;
        assert!(election > heartbeat, "election {election} <= heartbeat {heartbeat}");
        assert!(recovered.loss != Loss::Unknown, "a member with an unknown loss must not start");

        let hard = recovered.hard_state;
        let log = Log::new(
            recovered.snapshot_index,
            recovered.snapshot_term,
            recovered.entries,
            hard.commit,
            recovered.applied,
        );

        // A torn write can store a new term's entries without its hard state. The member has then
        // seen that term but cannot have sent a vote in it, because votes wait for the fsync.
        let mut term = hard.term;
        let mut vote = hard.vote;
        if term < log.last_term() {
            term = log.last_term();
            vote = 0;
        }

        let mut state = State {
            rng: SplitMix::new(config.seed ^ config.id.rotate_left(32)),
            config,
            term,
            vote,
            log,
            conf: recovered.conf_state,
            role: Role::Follower { leader: 0, reads: VecDeque::new() },
            ticks: 0,
            election_elapsed: 0,
            election_timeout: 0,
            outbox: Vec::new(),
            outbox_after_write: Vec::new(),
            read_states: Vec::new(),
            snapshot_offer: None,
            installing: false,
            violations: Vec::new(),
            halted: false,
            loss: recovered.loss,
            written_loss: recovered.loss,
            recovery: Recovery::default(),
            ignored_pre_vote: None,
            winner_wait_ticks: 0,
            timeouts_ms: BTreeMap::new(),
            commit_to_persist: 0,
            written_hard_state: hard,
            votes_in_flight: VecDeque::new(),
            durable_vote: (hard.term, hard.vote),
            write_seq: 0,
            soft_state_reported: SoftState {
                leader: None,
                role: RoleKind::Follower,
                term: hard.term,
            },
        };

        state.start_election_timer();
        if recovered.loss != Loss::None {
            state.begin_recovery();
            state.finish_recovery();
        }
        state
    }

    /// Starts the election timer after a restart. `initial_tick_advance` shortens the first wait:
    /// if there is a leader, two heartbeat intervals are enough to hear from it.
    fn start_election_timer(&mut self) {
        self.reset_election_timer();
        if self.config.initial_tick_advance {
            let rest = 2 * self.config.heartbeat_ticks;
            self.election_elapsed = self.config.election_ticks.saturating_sub(rest);
        }
    }

    pub(super) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(super) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    pub(super) fn soft_state(&self) -> SoftState {
        let leader = match self.leader() {
            0 => None,
            id => Some(id),
        };
        SoftState { leader, role: self.role_kind(), term: self.term }
    }

    pub(super) fn role_kind(&self) -> RoleKind {
        match self.role {
            Role::Follower { .. } => RoleKind::Follower,
            Role::PreCandidate { .. } => RoleKind::PreCandidate,
            Role::Candidate { .. } => RoleKind::Candidate,
            Role::Leader(_) => RoleKind::Leader,
        }
    }

    /// The known leader, or 0. Always 0 for candidates and pre-candidates, which would otherwise
    /// deny each other votes on account of a dead leader.
    pub(super) fn leader(&self) -> NodeId {
        match self.role {
            Role::Follower { leader, .. } => leader,
            Role::PreCandidate { .. } | Role::Candidate { .. } => 0,
            Role::Leader(_) => self.id(),
        }
    }

    /// Whether this member may campaign at all.
    pub(super) fn is_promotable(&self) -> bool {
        self.conf.voters.contains(&self.id())
    }

    /// Whether this member is known to be the only voter. A member that has lost data cannot be
    /// sure, because its configuration may be missing other voters.
    pub(super) fn is_alone(&self) -> bool {
        self.conf.voters.iter().eq([&self.id()]) && self.loss == Loss::None
    }

    /// Returns a member's election timeout, used to rank members. Defaults to our own if unknown.
    pub(super) fn timeout_ms_of(&self, member: NodeId) -> u64 {
        let known = self.timeouts_ms.get(&member).or(self.timeouts_ms.get(&self.id()));
        known.copied().unwrap_or(1)
    }

    /// Restarts the election timer with a random timeout of one to two times `election_ticks`,
    /// which makes split votes unlikely (paper, section 5.2).
    pub(super) fn reset_election_timer(&mut self) {
        let ticks = self.config.election_ticks;
        self.election_elapsed = 0;
        self.election_timeout = ticks + self.rng.below(ticks);
    }

    /// Sends a message without waiting for a write.
    pub(super) fn send(&mut self, to: NodeId, payload: Payload) {
        self.send_in_term(to, self.term, payload);
    }

    /// Like `send`, but with an explicit term, which may differ from the current one only for a
    /// pre-vote or its response. Panics if the message must wait for an fsync.
    pub(super) fn send_in_term(&mut self, to: NodeId, term: Term, payload: Payload) {
        assert!(to != self.id() && to != 0, "a message from {} to {to}", self.id());
        assert!(!must_persist_before_send(&payload), "{payload:?} to {to} must wait for the disk");
        let pre_vote = matches!(payload, Payload::PreVote { .. } | Payload::PreVoteResponse { .. });
        assert!(term == self.term || pre_vote, "{payload:?} of term {term} in {}", self.term);

        self.outbox.push(Message { from: self.id(), to, term, payload });
    }

    /// Sends a message once all state changes so far are durable.
    pub(super) fn send_after_write(&mut self, to: NodeId, payload: Payload) {
        assert!(to != self.id() && to != 0, "a message from {} to {to}", self.id());
        assert!(
            must_persist_before_send(&payload),
            "{payload:?} to {to} need not wait for the disk"
        );
        let message = Message { from: self.id(), to, term: self.term, payload };
        self.outbox_after_write.push(message);
    }

    /// Reports a violation to the driver, and halts if the violation is fatal.
    pub(super) fn report_violation(&mut self, violation: Violation) {
        self.violations.push(violation);
        if violation.halts() {
            self.halted = true;
            self.leave_role();
            self.outbox_after_write.clear();
        }
    }

    /// Leaves the current role and fails its pending reads.
    pub(super) fn leave_role(&mut self) {
        let leaderless = Role::Follower { leader: 0, reads: VecDeque::new() };
        match std::mem::replace(&mut self.role, leaderless) {
            Role::Follower { reads, .. } => {
                let rejected = reads.iter().map(|read| ReadState { ctx: read.ctx, index: None });
                self.read_states.extend(rejected);
            }
            Role::PreCandidate { .. } | Role::Candidate { .. } => {}
            Role::Leader(mut leader) => {
                for read in leader.reads.expire(u64::MAX) {
                    self.respond_to_read(read.from, read.ctx, 0);
                }
            }
        }
    }

    /// Responds to a local or forwarded read. An `index` of 0 rejects it.
    pub(super) fn respond_to_read(&mut self, from: NodeId, ctx: u64, index: Index) {
        if from == self.id() {
            let index = (index != 0).then_some(index);
            self.read_states.push(ReadState { ctx, index });
        } else {
            self.send(from, Payload::ReadIndexResponse { ctx, index });
        }
    }
}

/// Whether a message makes a promise that must survive a crash (see `send` in etcd/raft).
fn must_persist_before_send(payload: &Payload) -> bool {
    matches!(
        payload,
        Payload::Vote { .. }
            | Payload::VoteResponse { granted: true }
            | Payload::AppendResponse { reject: None, .. }
    )
}
