//! How an incoming message is handled: whether it is valid, how its term compares, which rule
//! applies.

use crate::leader::ProposeRefused;
use crate::message::{ConfChange, Message, Payload, RejectHint};
use crate::state::{Role, State, Voter};
use crate::violation::Violation;

/// Larger terms and indexes can only come from a faulty peer. Below this limit sums can't overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Whether the numbers in a message are valid by themselves.
pub(super) fn is_sane(message: &Message) -> bool {
    let Message { term, payload, .. } = message;
    *term <= NUMBER_MAX
        && match payload {
            Payload::Append { prev_index, prev_term, entries, .. } => {
                let mut expected = *prev_index;
                let mut last_term = *prev_term;
                *prev_index <= NUMBER_MAX
                    && entries.iter().all(|entry| {
                        expected += 1;
                        let rising = entry.term >= last_term && entry.term <= *term;
                        last_term = entry.term;
                        rising && entry.index == expected
                    })
            }
            Payload::AppendResponse { index, reject }
            | Payload::RecoveringAppendResponse { index, reject } => {
                *index <= NUMBER_MAX && reject.is_none_or(|hint| hint.index <= NUMBER_MAX)
            }
            Payload::Snapshot { index, term: snapshot_term, .. } => {
                *index <= NUMBER_MAX && snapshot_term <= term
            }
            Payload::ProposeConfChange { change, .. } => is_wellformed(change),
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
            | Payload::TransferLeader { .. }
            | Payload::TimeoutNow => true,
        }
}

/// A message is either a request, which changes nobody's term, or part of the protocol of one term.
pub(super) enum Step {
    Request(Message),
    InTerm(Message),
}

pub(super) fn request_of(message: Message) -> Step {
    match message.payload {
        Payload::Propose { .. }
        | Payload::ProposeConfChange { .. }
        | Payload::ReadIndex { .. }
        | Payload::ReadIndexResponse { .. }
        | Payload::Committed { .. }
        | Payload::Halted { .. }
        | Payload::BeyondLog { .. }
        | Payload::Recover { .. }
        | Payload::RecoverResponse { .. }
        | Payload::TransferLeader { .. } => Step::Request(message),
        Payload::PreVote { .. }
        | Payload::PreVoteResponse { .. }
        | Payload::Vote { .. }
        | Payload::VoteResponse { .. }
        | Payload::Append { .. }
        | Payload::AppendResponse { .. }
        | Payload::RecoveringAppendResponse { .. }
        | Payload::Heartbeat { .. }
        | Payload::HeartbeatResponse { .. }
        | Payload::TimeoutNow
        | Payload::Snapshot { .. } => Step::InTerm(message),
    }
}

impl State {
    pub(super) fn propose_or_forward(&mut self, proposal: Payload) -> Result<(), ProposeRefused> {
        let leader = self.leader();
        if leader == 0 {
            return Err(ProposeRefused::NoLeader);
        }
        if leader != self.id() {
            self.send(leader, proposal);
            return Ok(());
        }
        match proposal {
            Payload::Propose { entries } => self.propose_here(entries),
            Payload::ProposeConfChange { data, .. } => self.propose_conf_change_here(data),
            other => panic!("not a proposal: {other:?}"),
        }
    }

    /// Handles the requests that change nobody's term, and the responses to them.
    pub(super) fn serve_request(&mut self, message: Message) {
        let Message { from, term, payload: request, .. } = message;
        let leads = matches!(self.role, Role::Leader(_));
        match request {
            // A proposal is for the leader of one term. Once an entry of a later term is committed,
            // its sender knows that it is lost, and may send it again. For the same reason a
            // follower does not forward it a second time.
            Payload::Propose { .. } | Payload::ProposeConfChange { .. }
                if leads && term == self.term =>
            {
                let dropped = self.propose_or_forward(request);
                debug_assert!(dropped != Err(ProposeRefused::NoLeader), "a leader knows itself");
            }
            Payload::ReadIndex { ctx } if leads => self.queue_read(from, ctx),
            Payload::ReadIndex { ctx } => {
                self.send(from, Payload::ReadIndexResponse { ctx, index: 0 });
            }
            Payload::ReadIndexResponse { ctx, index } => {
                self.handle_read_index_response(ctx, index);
            }
            Payload::Committed { index, term } => self.handle_committed(index, term),
            Payload::Halted { last_index } => {
                self.violated(Violation::FollowerHalted { follower: from, last_index });
            }
            Payload::BeyondLog { index }
                if term == self.term && from == self.leader() && index <= self.log.commit() =>
            {
                self.diverged(from);
            }
            Payload::Recover { nonce, loss } => self.handle_recover(from, nonce, loss),
            Payload::RecoverResponse { nonce, index, loss, last, voters } => {
                // This member's configuration may be as old as the rest of its disk.
                let voter =
                    (voters == self.conf.voters).then_some(Voter { loss, last: (last.1, last.0) });
                self.handle_recover_response((from, term), nonce, index, voter);
            }
            Payload::TransferLeader { target } if leads => {
                // The leader refuses a target that doesn't vote. The sender expects no response.
                self.transfer_here(target).ok();
            }
            // A follower ignores requests that only a leader can serve.
            _ => {}
        }
    }

    pub(super) fn step_in_term(&mut self, message: Message) {
        if message.term > self.term && !self.meet_higher_term(&message) {
            return;
        }
        // A granted pre-vote and its request carry a term that nobody has entered yet.
        if message.term < self.term {
            self.respond_to_stale(&message);
            return;
        }
        let Message { from, term, payload, .. } = message;
        match payload {
            Payload::PreVote { last_index, last_term } => {
                self.handle_pre_vote(from, term, (last_index, last_term));
            }
            Payload::PreVoteResponse { granted } => {
                self.handle_pre_vote_response(from, term, granted);
            }
            Payload::Vote { last_index, last_term, .. } => {
                self.handle_vote(from, (last_index, last_term));
            }
            Payload::VoteResponse { granted } => self.handle_vote_response(from, granted),
            Payload::Append { prev_index, prev_term, commit, entries } => {
                self.handle_append(from, (prev_index, prev_term), commit, entries);
            }
            Payload::AppendResponse { index, reject } => {
                self.handle_append_response(from, index, reject, false);
            }
            Payload::RecoveringAppendResponse { index, reject } => {
                self.handle_append_response(from, index, reject, true);
            }
            Payload::Heartbeat { commit, read_seq, matched } => {
                self.handle_heartbeat(from, commit, read_seq, matched);
            }
            Payload::HeartbeatResponse { read_seq } => {
                self.handle_heartbeat_response(from, read_seq);
            }
            Payload::TimeoutNow => self.handle_timeout_now(from),
            Payload::Snapshot { index, term, .. } => self.handle_snapshot(from, index, term),
            Payload::Propose { .. }
            | Payload::ProposeConfChange { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. }
            | Payload::TransferLeader { .. } => {}
        }
    }

    /// Adopts the message's higher term if that is right. Returns false if the message is to be
    /// ignored.
    fn meet_higher_term(&mut self, message: &Message) -> bool {
        match message.payload {
            Payload::PreVote { last_index, last_term } => {
                let in_lease = self.has_lease_against(message.from);
                if in_lease {
                    self.passed_over = Some((message.from, message.term, (last_index, last_term)));
                }
                !in_lease
            }
            // It carries the term of the planned campaign, which no member has entered yet.
            Payload::PreVoteResponse { granted: true } => true,
            Payload::Vote { transfer, .. } => {
                if !transfer && self.has_lease_against(message.from) {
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
            | Payload::RecoveringAppendResponse { .. }
            | Payload::HeartbeatResponse { .. }
            | Payload::TimeoutNow
            | Payload::Propose { .. }
            | Payload::ProposeConfChange { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. }
            | Payload::TransferLeader { .. } => {
                self.become_follower(message.term, 0);
                true
            }
        }
    }

    /// Tells the sender of a message with a lower term the present term. Otherwise a member with a
    /// higher term but an older log would stay isolated: it ignores the leader, and no member
    /// elects it.
    fn respond_to_stale(&mut self, message: &Message) {
        match message.payload {
            Payload::Append { .. } | Payload::Heartbeat { .. } | Payload::Snapshot { .. } => {
                // The response only has to carry the term; a rejection of index 0 changes no
                // progress.
                self.respond_to_append(message.from, 0, Some(RejectHint { index: 0, term: 0 }));
            }
            Payload::PreVote { .. } => {
                self.send(message.from, Payload::PreVoteResponse { granted: false });
            }
            Payload::Vote { .. } => {
                self.send(message.from, Payload::VoteResponse { granted: false });
            }
            Payload::PreVoteResponse { .. }
            | Payload::VoteResponse { .. }
            | Payload::AppendResponse { .. }
            | Payload::RecoveringAppendResponse { .. }
            | Payload::HeartbeatResponse { .. }
            | Payload::TimeoutNow
            | Payload::Propose { .. }
            | Payload::ProposeConfChange { .. }
            | Payload::ReadIndex { .. }
            | Payload::ReadIndexResponse { .. }
            | Payload::Committed { .. }
            | Payload::Halted { .. }
            | Payload::BeyondLog { .. }
            | Payload::Recover { .. }
            | Payload::RecoverResponse { .. }
            | Payload::TransferLeader { .. } => {}
        }
    }
}

/// Whether a proposed change names a member.
pub(super) fn is_wellformed(change: &ConfChange) -> bool {
    match *change {
        ConfChange::AddVoter(node)
        | ConfChange::AddLearner(node)
        | ConfChange::Promote(node)
        | ConfChange::Remove(node) => node != 0,
    }
}
