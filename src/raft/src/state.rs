//! The state that a member keeps in every role, and the operations that maintain its invariants.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::{Config, Recovered};
use crate::election_restriction::Voter;
use crate::election_timer::ElectionTimer;
use crate::log::Log;
use crate::message::{
    Anchor, ConfState, HardState, Index, Loss, Message, NodeId, Payload, PreVoteRequest,
    Provenance, Term,
};
use crate::random::SplitMix;
use crate::ready::{ReadState, SnapshotOffer};
use crate::stamp::Stamp;
use crate::violation::Violation;

/// The state that outlives role changes. It does not include the role, so a handler can reach
/// neither another role's state nor its methods.
///
/// Invariant: `term` never decreases, and `vote` is set at most once per term. Only
/// [`advance_term`](Self::advance_term) and [`vote_for`](Self::vote_for) can change them.
pub(crate) struct State {
    pub(crate) config: Config,
    /// `currentTerm` in the paper.
    term: Term,
    /// `votedFor` in the paper.
    vote: Option<NodeId>,
    /// The term and vote of the last completed write.
    pub(crate) durable_vote: (Term, Option<NodeId>),
    pub(crate) log: Log,
    /// The voters and learners, as of the last applied membership change.
    pub(crate) conf: ConfState,
    /// The members that applied changes have removed.
    pub(crate) removed: BTreeSet<NodeId>,
    /// The last anchor of each peer that is known to hold another history.
    pub(crate) forked_peers: BTreeMap<NodeId, Anchor>,
    /// Whether the driver is replacing the state machine, so that no entry may be applied.
    pub(crate) is_installing: bool,
    pub(crate) recovery: Recovery,
    /// The ticks since startup, which serve as the core's clock.
    pub(crate) ticks: u64,
    pub(crate) election_timer: ElectionTimer,
    /// The members' election timeouts in milliseconds, where the driver has reported them.
    pub(crate) timeouts_ms: BTreeMap<NodeId, u64>,
    /// The last pre-vote request that was ignored because the leader was still active.
    pub(crate) ignored_pre_vote: Option<PreVoteRequest>,
    pub(crate) rng: SplitMix,
    pub(crate) output: Output,
}

/// What the handlers have produced for the next `Ready`.
#[derive(Default)]
pub(crate) struct Output {
    /// Messages that can be sent immediately.
    pub(crate) messages: Vec<Message>,
    /// Messages to send once all state changes so far are durable.
    pub(crate) messages_after_write: Vec<Message>,
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) snapshot_offer: Option<SnapshotOffer>,
    pub(crate) violations: Vec<Violation>,
}

impl Output {
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.messages_after_write.is_empty()
            && self.read_states.is_empty()
            && self.snapshot_offer.is_none()
            && self.violations.is_empty()
    }
}

/// What this member has lost, and its current attempt to recover. A restart begins a new attempt,
/// and so does a heartbeat that still counts on a lost entry.
#[derive(Default)]
pub(crate) struct Recovery {
    pub(crate) loss: Loss,
    /// Identifies this attempt, so that responses to an earlier one can be ignored.
    pub(crate) nonce: u64,
    /// The last response of each member.
    pub(crate) responses: BTreeMap<NodeId, RecoverResponse>,
    /// The number of consecutive ticks during which no voter could have won an election.
    pub(crate) unelectable_ticks: u32,
}

/// A peer's response to `Payload::Recover`.
pub(crate) struct RecoverResponse {
    /// The tick at which the response arrived.
    pub(crate) received_at: u64,
    /// `None` if the sender has a different set of voters than this member.
    pub(crate) voter: Option<Voter>,
}

impl Recovery {
    /// Starts an attempt to recover from `loss`, if there is any.
    pub(crate) fn new(loss: Loss, rng: &mut SplitMix) -> Recovery {
        match loss {
            Loss::None => Recovery::default(),
            _ => Recovery { loss, nonce: rng.next(), ..Recovery::default() },
        }
    }
}

impl State {
    pub(crate) fn new(config: Config, recovered: Recovered) -> State {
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
            recovered.lineage,
            recovered.entries,
            hard.commit,
            recovered.applied,
        );

        let mut rng = SplitMix::new(config.seed ^ config.id.rotate_left(32));
        let election_timer = ElectionTimer::new(&config, &mut rng);
        let recovery = Recovery::new(recovered.loss, &mut rng);
        let mut state = State {
            config,
            term: hard.term,
            vote: hard.vote,
            durable_vote: (hard.term, hard.vote),
            log,
            conf: recovered.conf_state,
            removed: recovered.removed,
            forked_peers: BTreeMap::new(),
            is_installing: false,
            recovery,
            ticks: 0,
            election_timer,
            timeouts_ms: BTreeMap::new(),
            ignored_pre_vote: None,
            rng,
            output: Output::default(),
        };

        // A torn write can store a new term's entries without its hard state. The member has then
        // seen that term but cannot have sent a vote in it, because votes wait for the fsync.
        state.advance_term(hard.term.max(state.log.last_term()));
        state.finish_recovery();
        state
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn vote(&self) -> Option<NodeId> {
        self.vote
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    /// Moves to `term`. Only a new term clears the vote, so a member cannot vote twice in one.
    pub(crate) fn advance_term(&mut self, term: Term) {
        assert!(term >= self.term, "term regressed from {} to {term}", self.term);
        if term > self.term {
            self.term = term;
            self.vote = None;
        }
    }

    /// Casts this member's only vote of the current term, or repeats it.
    pub(crate) fn vote_for(&mut self, candidate: NodeId) {
        let earlier = self.vote.replace(candidate);
        assert!(earlier.is_none_or(|vote| vote == candidate), "second vote after {earlier:?}");
    }

    /// Whether the current term and vote have reached the disk.
    pub(crate) fn is_vote_durable(&self) -> bool {
        self.durable_vote == (self.term, self.vote)
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.conf.voters.contains(&self.id())
    }

    /// Whether this member is known to be the only voter. A member that has lost data cannot be
    /// sure, because its configuration may be missing other voters.
    pub(crate) fn is_alone(&self) -> bool {
        self.conf.voters.iter().eq([&self.id()]) && self.recovery.loss == Loss::None
    }

    /// Returns a member's election timeout, used to rank members. Defaults to our own if unknown.
    pub(crate) fn timeout_ms_of(&self, member: NodeId) -> u64 {
        let known = self.timeouts_ms.get(&member).or(self.timeouts_ms.get(&self.id()));
        known.copied().unwrap_or(1)
    }

    /// Sends a message without waiting for a write.
    pub(crate) fn send(&mut self, to: NodeId, payload: Payload) {
        self.send_in_term(to, self.term, payload);
    }

    /// Like `send`, but with an explicit term, which may differ from the current one only for a
    /// pre-vote or its response. Panics if the message must wait for an fsync.
    pub(crate) fn send_in_term(&mut self, to: NodeId, term: Term, payload: Payload) {
        assert!(to != self.id(), "{to} sends {payload:?} to itself");
        assert!(!must_persist_before_send(&payload), "{payload:?} to {to} must wait for the disk");
        let pre_vote = matches!(payload, Payload::PreVote { .. } | Payload::PreVoteResponse { .. });
        assert!(term == self.term || pre_vote, "{payload:?} of term {term} in {}", self.term);

        let message = self.message(to, term, payload);
        self.output.messages.push(message);
    }

    /// Sends a message once all state changes so far are durable.
    pub(crate) fn send_after_write(&mut self, to: NodeId, payload: Payload) {
        assert!(to != self.id(), "{to} sends {payload:?} to itself");
        assert!(
            must_persist_before_send(&payload),
            "{payload:?} to {to} need not wait for the disk"
        );
        let message = self.message(to, self.term, payload);
        self.output.messages_after_write.push(message);
    }

    fn message(&self, to: NodeId, term: Term, payload: Payload) -> Message {
        let provenance = Provenance {
            anchor: self.log.anchor(),
            stamp: payload.named_index().and_then(|index| self.log.lineage.stamp_at(index)),
            is_sole_voter: self.is_alone(),
        };
        Message { from: self.id(), to, term, payload, provenance: Some(provenance) }
    }

    /// Responds to the read `ctx` of member `from`, which may be this one. `None` rejects it.
    pub(crate) fn respond_to_read(&mut self, from: NodeId, ctx: u64, index: Option<Index>) {
        if from == self.id() {
            self.output.read_states.push(ReadState { ctx, index });
        } else {
            self.send(from, Payload::ReadIndexResponse { ctx, index });
        }
    }

    /// Commits up to an entry that another member knows to be committed, if this log has it.
    pub(crate) fn commit_if_present(&mut self, index: Index, term: Term, stamp: Option<Stamp>) {
        if self.log.has(index, term, stamp) {
            self.log.commit_to(index);
        }
    }

    /// Reports a violation that this member survives. A fatal one is a `Transition::Halt`.
    pub(crate) fn report(&mut self, violation: Violation) {
        assert!(!violation.halts(), "{violation:?} must halt the member");
        self.output.violations.push(violation);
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
