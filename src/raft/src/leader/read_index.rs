//! Linearizable reads without a log entry (thesis, section 6.4).
//!
//! The leader records its commit index and starts a heartbeat round. Once a quorum has responded to
//! that round or a later one, no newer leader can have committed anything before the round began,
//! so its reads can be served at the recorded index. All reads pending at the start of a round are
//! batched into it.

use std::collections::VecDeque;

use super::Leader;
use crate::message::{Index, NodeId};
use crate::state::State;

impl Leader {
    /// Queues a local or forwarded read.
    pub(crate) fn queue_read(&mut self, state: &State, from: NodeId, ctx: u64) {
        self.reads.waiting.push(Waiting { from, ctx, since: state.ticks });
        self.needs_flush = true;
    }

    /// Starts a round for the waiting reads, once an entry from this term is committed. Until then,
    /// the commit index may trail an index at which an earlier leader served reads.
    pub(super) fn start_reads(&mut self, state: &mut State) {
        if self.reads.waiting.is_empty() || !self.has_committed_in_term(state) {
            return;
        }

        self.reads.start_round(state.log.commit());
        self.broadcast_heartbeat(state);
        // A single voter is its own quorum.
        self.confirm_reads(state);
    }

    /// Serves the reads of all rounds that a quorum of voters has confirmed.
    pub(super) fn confirm_reads(&mut self, state: &mut State) {
        let confirmed = self.quorum_value(state, self.reads.seq, |progress| progress.read_seq);
        while let Some(round) = self.reads.rounds.pop_front_if(|round| round.seq <= confirmed) {
            for read in round.reads {
                state.respond_to_read(read.from, read.ctx, Some(round.index));
            }
        }
    }

    /// Rejects the reads that a quorum has not confirmed within an election timeout.
    pub(super) fn reject_expired_reads(&mut self, state: &mut State) {
        if let Some(cutoff) = state.ticks.checked_sub(u64::from(state.config.election_ticks)) {
            for read in self.reads.expire(cutoff) {
                state.respond_to_read(read.from, read.ctx, None);
            }
        }
    }

    pub(crate) fn reject_all_reads(mut self, state: &mut State) {
        for read in self.reads.expire(state.ticks) {
            state.respond_to_read(read.from, read.ctx, None);
        }
    }
}

/// A pending read, identified by the requesting member (leader or follower) and its `ctx`.
struct Waiting {
    from: NodeId,
    ctx: u64,
    /// The tick at which it arrived.
    since: u64,
}

/// A heartbeat round whose `reads` can be served at `index` once a quorum has echoed `seq`.
struct Round {
    seq: u64,
    index: Index,
    reads: Vec<Waiting>,
}

/// A leader's pending reads for one term.
///
/// Invariant: round numbers are sequential and never reused within a term. Responses from other
/// terms are dropped before they get here, so a stale response cannot confirm a later read.
#[derive(Default)]
pub(super) struct ReadQueue {
    waiting: Vec<Waiting>,
    rounds: VecDeque<Round>,
    seq: u64,
}

impl ReadQueue {
    /// The number of the newest round, 0 if there was none. Every heartbeat carries it.
    pub(super) fn seq(&self) -> u64 {
        self.seq
    }

    /// Starts a round for all waiting reads, at the leader's commit index.
    fn start_round(&mut self, index: Index) {
        let before = self.rounds.back().map_or(0, |round| round.index);
        assert!(before <= index, "a round at index {index} after one at {before}");

        self.seq += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { seq: self.seq, index, reads });
    }

    /// Removes and returns the reads that arrived at or before `tick`, for the leader to reject.
    fn expire(&mut self, tick: u64) -> Vec<Waiting> {
        let mut expired = Vec::new();
        for round in &mut self.rounds {
            expired.extend(round.reads.extract_if(.., |read| read.since <= tick));
        }
        self.rounds.retain(|round| !round.reads.is_empty());
        expired.extend(self.waiting.extract_if(.., |read| read.since <= tick));
        expired
    }
}
