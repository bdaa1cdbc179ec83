//! Collects state changes into `Write`s, and tracks which of them are durable.

use std::collections::VecDeque;

use crate::config::Recovered;
use crate::message::{HardState, Index, Loss, NodeId, Term};
use crate::ready::Write;
use crate::state::State;

/// What has been handed to the driver to write. The roles have no access to it: they change the
/// `State`, and the next `Ready` writes the difference.
pub(crate) struct Writes {
    /// The sequence number of the last `Write`.
    seq: u64,
    /// The last hard state that was part of a `Write`.
    hard_state: HardState,
    /// The last loss that was part of a `Write`.
    loss: Loss,
    /// A write is due until `hard_state` has reached this commit index.
    commit_to_persist: Index,
    /// The terms and votes of the writes in flight, oldest first.
    votes_in_flight: VecDeque<VoteInFlight>,
}

/// A term and vote that become durable with write `seq`.
struct VoteInFlight {
    seq: u64,
    term: Term,
    vote: Option<NodeId>,
}

impl Writes {
    pub(crate) fn new(recovered: &Recovered) -> Writes {
        Writes {
            seq: 0,
            hard_state: recovered.hard_state,
            loss: recovered.loss,
            commit_to_persist: 0,
            votes_in_flight: VecDeque::new(),
        }
    }

    /// Makes a write due until `commit` is part of one. The commit index is otherwise only
    /// piggybacked on other writes.
    pub(crate) fn persist_commit(&mut self, commit: Index) {
        self.commit_to_persist = commit;
    }

    /// Whether `state` has changes that must be written.
    pub(crate) fn is_due(&self, state: &State) -> bool {
        let current = state.hard_state();
        (current.term, current.vote) != (self.hard_state.term, self.hard_state.vote)
            || self.hard_state.commit < self.commit_to_persist
            || state.recovery.loss != self.loss
            || state.log.has_unwritten()
    }

    /// Builds the next write, and attaches the messages that must wait for it.
    pub(crate) fn start(&mut self, state: &mut State) -> Option<Write> {
        let is_due = self.is_due(state);
        if !is_due && state.output.messages_after_write.is_empty() {
            return None;
        }
        if !is_due && !state.log.has_writes_in_flight() {
            // Everything is durable, so the messages need not wait.
            assert!(state.is_vote_durable(), "only {:?} is durable", state.durable_vote);
            state.output.messages.append(&mut state.output.messages_after_write);
            return None;
        }

        // If nothing is due, the write is empty and only queues its messages behind earlier writes.
        self.seq += 1;
        let seq = self.seq;
        let (reset_to, entries) = state.log.start_write(seq);

        // Include the hard state only if the write needs an fsync anyway.
        let current = state.hard_state();
        let hard_state = (is_due && current != self.hard_state).then_some(current);
        if hard_state.is_some() {
            self.hard_state = current;
            let vote = VoteInFlight { seq, term: state.term(), vote: state.vote() };
            self.votes_in_flight.push_back(vote);
        }

        let loss = Some(state.recovery.loss).filter(|loss| *loss != self.loss);
        self.loss = state.recovery.loss;

        let messages = std::mem::take(&mut state.output.messages_after_write);
        Some(Write { seq, reset_to, hard_state, loss, entries, messages })
    }

    /// Records that write `seq` and all before it are durable.
    pub(crate) fn finish(&mut self, state: &mut State, seq: u64) {
        assert!(seq <= self.seq, "write {seq} persisted, last was {}", self.seq);

        state.log.finish_writes(seq);
        while let Some(write) = self.votes_in_flight.pop_front_if(|write| write.seq <= seq) {
            state.durable_vote = (write.term, write.vote);
        }
        debug_assert!(
            !self.votes_in_flight.is_empty()
                || state.durable_vote == (self.hard_state.term, self.hard_state.vote),
            "{:?} is neither durable nor in flight",
            self.hard_state
        );
    }
}
