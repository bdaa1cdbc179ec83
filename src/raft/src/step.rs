//! Validation, term checks and dispatch for incoming messages.

use bytes::Bytes;

use crate::leader::ProposeRejected;
use crate::message::{ConfChange, Entry, EntryId, Message, Payload, RejectHint, Term};
use crate::state::{PreVoteRequest, Role, State, Voter};
use crate::violation::Violation;

/// Larger terms and indexes can only come from a faulty peer. Below this limit sums can't overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Whether a correct member could have sent this message, whatever the state of the receiver.
pub(super) fn is_plausible(message: &Message) -> bool {
    let Message { term, payload, .. } = message;
    if *term > NUMBER_MAX {
        return false;
    }

    match payload {
        Payload::Append { prev_index, prev_term, entries, .. } => {
            let prev = EntryId { term: *prev_term, index: *prev_index };
            prev.index <= NUMBER_MAX && are_consecutive(prev, entries, *term)
        }
        Payload::AppendResponse { index, reject } => {
            *index <= NUMBER_MAX && reject.is_none_or(|hint| hint.index <= NUMBER_MAX)
        }
        Payload::Snapshot { index, term: snapshot_term, .. } => {
            *index <= NUMBER_MAX && snapshot_term <= term
        }
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::Propose { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::Committed { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. }
        | Payload::TimeoutNow => true,
    }
}

/// Whether `entries` follow `prev` without a gap, with non-decreasing terms up to `term_max`.
fn are_consecutive(mut prev: EntryId, entries: &[Entry], term_max: Term) -> bool {
    for entry in entries {
        if entry.index != prev.index + 1 || entry.term < prev.term || entry.term > term_max {
            return false;
        }
        prev = EntryId { term: entry.term, index: entry.index };
    }
    true
}

/// Whether a message is exempt from Raft's rule that the receiver adopts a higher term and rejects
/// a lower one (paper, section 5.1). If its term matters, its handler checks it.
pub(super) fn is_term_neutral(payload: &Payload) -> bool {
    match payload {
        Payload::Propose { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::Committed { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. } => true,
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::Append { .. }
        | Payload::AppendResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::TimeoutNow
        | Payload::Snapshot { .. } => false,
    }
}

impl State {
    /// Appends a proposal if this member is the leader, and otherwise forwards it to the leader.
    pub(super) fn propose_or_forward(
        &mut self,
        entries: Vec<Bytes>,
    ) -> Result<(), ProposeRejected> {
        let leader = self.leader();
        if leader == 0 {
            return Err(ProposeRejected::NoLeader);
        }
        if leader != self.id() {
            self.send(leader, Payload::Propose { entries });
            return Ok(());
        }
        self.propose_as_leader(entries)
    }

    /// Handles the messages for which [`is_term_neutral`] holds, such as forwarded requests.
    pub(super) fn step_term_neutral(&mut self, message: Message) {
        let Message { from, term, payload: request, .. } = message;
        let is_leader = matches!(self.role, Role::Leader(_));
        match request {
            // Accept a forwarded proposal only in the term in which it was sent, and never forward
            // it again. The sender retries it once a later term has committed an entry, so it could
            // otherwise be applied twice.
            Payload::Propose { entries } if is_leader && term == self.term => {
                let result = self.propose_as_leader(entries);
                debug_assert!(
                    result != Err(ProposeRejected::NoLeader),
                    "a leader's ID is always known"
                );
            }
            Payload::ReadIndex { ctx } if is_leader => self.queue_read(from, ctx),
            Payload::ReadIndex { ctx } => {
                self.send(from, Payload::ReadIndexResponse { ctx, index: 0 });
            }
            Payload::ReadIndexResponse { ctx, index } => {
                self.handle_read_index_response(ctx, index);
            }
            // The entry may have been committed in the sender's term. A leader of an earlier term
            // may lack it, and a campaign in one must not use the configuration that it creates.
            Payload::Committed { index, term: entry_term } => {
                if term > self.term {
                    self.become_follower(term, 0);
                }
                self.handle_committed(index, entry_term);
            }
            Payload::Halted { last_index } => {
                self.follower_halted(from);
                self.report_violation(Violation::FollowerHalted { follower: from, last_index });
            }
            // The current leader lacks an entry that this member has committed.
            Payload::BeyondLog { index }
                if term == self.term && from == self.leader() && index <= self.log.commit() =>
            {
                self.halt_on_divergence(from);
            }
            Payload::Recover { nonce, loss } => self.handle_recover(from, nonce, loss),
            Payload::RecoverResponse { nonce, loss, last, voters } => {
                let (last_index, last_term) = last;
                let last = EntryId { term: last_term, index: last_index };

                // A corrupted disk may hold a stale configuration, so use the sender's state only
                // if its voter set matches ours.
                let voter = (voters == self.conf.voters).then_some(Voter { loss, last });
                self.handle_recover_response(from, nonce, voter);
            }
            // Ignore a `Propose` or `BeyondLog` that failed its guard above.
            _ => {}
        }
    }

    /// Handles an election or replication message after comparing its term with ours.
    pub(super) fn step_in_term(&mut self, message: Message) {
        if message.term > self.term && !self.handle_higher_term(&message) {
            return;
        }
        if message.term < self.term {
            self.respond_to_stale(&message);
            return;
        }

        // The terms are equal now, except that a pre-vote and its grant may carry a future term.
        let Message { from, term, payload, .. } = message;
        match payload {
            Payload::PreVote { last_index, last_term } => {
                let last = EntryId { term: last_term, index: last_index };
                self.handle_pre_vote(PreVoteRequest { from, term, last });
            }
            Payload::PreVoteResponse { granted } => {
                self.handle_pre_vote_response(from, term, granted);
            }
            Payload::Vote { last_index, last_term, .. } => {
                self.handle_vote(from, EntryId { term: last_term, index: last_index });
            }
            Payload::VoteResponse { granted } => self.handle_vote_response(from, granted),
            Payload::Append { prev_index, prev_term, commit, entries } => {
                let prev = EntryId { term: prev_term, index: prev_index };
                self.handle_append(from, prev, commit, entries);
            }
            Payload::AppendResponse { index, reject } => {
                self.handle_append_response(from, index, reject);
            }
            Payload::Heartbeat { commit, read_seq, matched: (index, term) } => {
                self.handle_heartbeat(from, commit, read_seq, EntryId { term, index });
            }
            Payload::HeartbeatResponse { read_seq } => {
                self.handle_heartbeat_response(from, read_seq);
            }
            Payload::TimeoutNow => self.handle_timeout_now(from),
            Payload::Snapshot { index, term, .. } => self.handle_snapshot(from, index, term),
            Payload::Propose { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. } => {}
        }
    }

    /// Becomes a follower in the message's higher term, except for pre-votes. Returns false if the
    /// message must be ignored instead, because it asks for a vote while the leader is alive.
    fn handle_higher_term(&mut self, message: &Message) -> bool {
        match message.payload {
            Payload::PreVote { last_index, last_term } => {
                let is_leader_alive = self.is_in_leader_lease(message.from);
                if is_leader_alive {
                    let last = EntryId { term: last_term, index: last_index };
                    self.ignored_pre_vote =
                        Some(PreVoteRequest { from: message.from, term: message.term, last });
                }
                !is_leader_alive
            }
            // A grant carries the term of the planned campaign, which no member has entered yet.
            Payload::PreVoteResponse { granted: true } => true,
            Payload::Vote { transfer, .. } => {
                if !transfer && self.is_in_leader_lease(message.from) {
                    return false;
                }
                self.become_follower(message.term, 0);
                true
            }
            Payload::Append { .. } | Payload::Heartbeat { .. } | Payload::Snapshot { .. } => {
                self.become_follower(message.term, message.from);
                true
            }
            Payload::PreVoteResponse { granted: false }
            | Payload::VoteResponse { .. }
            | Payload::AppendResponse { .. }
            | Payload::HeartbeatResponse { .. }
            | Payload::TimeoutNow
            | Payload::Propose { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. } => {
                self.become_follower(message.term, 0);
                true
            }
        }
    }

    /// Responds to a message from an older term with the current term. Otherwise, a member with a
    /// higher term but a stale log would stay isolated, ignoring the leader yet unable to win an
    /// election.
    fn respond_to_stale(&mut self, message: &Message) {
        match message.payload {
            Payload::Append { .. } | Payload::Heartbeat { .. } => {
                // The response only has to carry the term; a rejection of index 0 changes no
                // progress.
                self.respond_to_append(message.from, 0, Some(RejectHint { index: 0, term: 0 }));
            }
            Payload::PreVote { .. } => {
                self.send(message.from, Payload::PreVoteResponse { granted: false });
            }
            Payload::PreVoteResponse { .. }
            | Payload::Vote { .. }
            | Payload::Snapshot { .. }
            | Payload::VoteResponse { .. }
            | Payload::AppendResponse { .. }
            | Payload::HeartbeatResponse { .. }
            | Payload::TimeoutNow
            | Payload::Propose { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. } => {}
        }
    }
}

/// Whether a proposed change has a nonzero member ID.
pub(super) fn is_wellformed(change: &ConfChange) -> bool {
    match *change {
        ConfChange::AddVoter(node)
        | ConfChange::AddLearner(node)
        | ConfChange::Promote(node)
        | ConfChange::Remove(node) => node != 0,
    }
}
