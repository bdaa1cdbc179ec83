//! Linearizable reads without a log entry (thesis, section 6.4).
//!
//! The leader records its commit index and starts a heartbeat round. Once a quorum has responded to
//! that round or a later one, no newer leader can have committed anything before the round began,
//! so its reads can be served at the recorded index. All reads pending at the start of a round are
//! batched into it.

use std::collections::VecDeque;

use crate::message::{Index, NodeId};

/// A pending read, identified by the requesting member (leader or follower) and its `ctx`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Waiting {
    pub(crate) from: NodeId,
    pub(crate) ctx: u64,
    /// The tick at which it arrived.
    pub(crate) since: u64,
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
pub(crate) struct ReadQueue {
    waiting: Vec<Waiting>,
    rounds: VecDeque<Round>,
    seq: u64,
}

impl ReadQueue {
    pub(crate) fn push(&mut self, read: Waiting) {
        self.waiting.push(read);
    }

    /// The number of the newest round, 0 if there was none. Every heartbeat carries it.
    pub(crate) fn seq(&self) -> u64 {
        self.seq
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty()
    }

    /// Starts a round for all waiting reads, at the leader's commit index. Returns its number.
    pub(crate) fn start_round(&mut self, index: Index) -> u64 {
        assert!(!self.waiting.is_empty(), "a round without a read");
        let before = self.rounds.back().map_or(0, |round| round.index);
        assert!(before <= index, "a round at index {index} after one at {before}");
        self.seq += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(Round { seq: self.seq, index, reads });
        self.seq
    }

    /// Records that a quorum has confirmed round `seq`. Returns the reads that can now be served,
    /// each with its read index.
    pub(crate) fn confirm(&mut self, seq: u64) -> Vec<(Waiting, Index)> {
        assert!(seq <= self.seq, "round {seq} confirmed, but the newest is {}", self.seq);
        let mut confirmed = Vec::new();
        while let Some(round) = self.rounds.pop_front_if(|round| round.seq <= seq) {
            confirmed.extend(round.reads.into_iter().map(|read| (read, round.index)));
        }
        confirmed
    }

    /// Removes and returns the reads that arrived at or before `tick`, for the leader to reject.
    pub(crate) fn expire(&mut self, tick: u64) -> Vec<Waiting> {
        let mut expired = Vec::new();
        for round in &mut self.rounds {
            expired.extend(round.reads.extract_if(.., |read| read.since <= tick));
        }
        self.rounds.retain(|round| !round.reads.is_empty());
        expired.extend(self.waiting.extract_if(.., |read| read.since <= tick));
        expired
    }
}
