//! Checks that every read, commit and election is justified by the required messages.
//!
//! Breaking a protocol rule rarely has a visible effect. For example, a read served without a
//! quorum is stale only if another leader has committed in the meantime. While `checker` detects
//! such effects, this module tracks messages and fails on the first unjustified action.

use crate::raft::violation::Violation;
use detcd_raft::{Index, Loss, Message, NodeId, Payload, RaftCore, Term, majority};
use std::collections::{BTreeMap, BTreeSet};

/// A summary of the messages exchanged. Each term has at most one leader, so a term also identifies
/// its leader. Reads are numbered in the order they start.
#[derive(Default)]
pub(crate) struct Rules {
    /// The newest read that has begun.
    newest_read: u64,
    /// The newest read when each heartbeat round was first sent, keyed by term and round.
    rounds: BTreeMap<(Term, u64), u64>,
    /// The newest read confirmed by a heartbeat response, keyed by term and follower.
    confirmed_by: BTreeMap<(Term, NodeId), u64>,
    /// The newest read that a quorum has confirmed to some leader.
    confirmed: u64,
    /// The highest acknowledged index received by the leader, keyed by term and follower.
    acknowledged: BTreeMap<(Term, NodeId), Index>,
    /// The last term that each member has led.
    last_term_as_leader: BTreeMap<NodeId, Term>,
    /// The peers whose votes a candidate has received, keyed by term and candidate.
    votes: BTreeMap<(Term, NodeId), BTreeSet<NodeId>>,
}

impl Rules {
    pub(crate) fn read_begun(&mut self, read: u64) {
        self.newest_read = read;
    }

    /// A heartbeat's commit index must not exceed what the follower has acknowledged, because the
    /// follower's later entries may differ from the leader's.
    pub(crate) fn sent(&mut self, message: &Message) -> Result<(), Violation> {
        let Payload::Heartbeat { commit, read_seq, .. } = message.payload else { return Ok(()) };
        self.rounds.entry((message.term, read_seq)).or_insert(self.newest_read);

        let acknowledged = self.acknowledged.get(&(message.term, message.to)).copied();
        if commit > acknowledged.unwrap_or(0) {
            let text = format!("{message:?}, but only {acknowledged:?} is acknowledged");
            return Err(Violation::CommitRule(text));
        }
        Ok(())
    }

    /// Delivers a message to `core` and checks any resulting commit.
    pub(crate) fn deliver(
        &mut self,
        core: &mut RaftCore,
        message: Message,
    ) -> Result<(), Violation> {
        self.record_response(&message);
        let allowed = core.commit_index().max(proven_commit(core, &message.payload));
        let before = core.commit_index();
        core.step(message.clone());

        let commit = core.commit_index();
        let is_justified = if core.is_leader() {
            // Only current-term entries commit by counting replicas (Raft paper, figure 8).
            commit == before || core.term_at(commit) == Some(core.term())
        } else {
            commit <= allowed
        };
        if !is_justified {
            return Err(Violation::CommitRule(format!("{commit} is committed after {message:?}")));
        }

        let is_from_leader = message.term == core.term() && core.leader() == Some(message.from);
        if is_from_leader && core.loss() == Loss::None && commit < allowed {
            return Err(Violation::Liveness(format!(
                "only {commit} is committed after {message:?}"
            )));
        }
        Ok(())
    }

    fn record_response(&mut self, message: &Message) {
        let follower = (message.term, message.from);
        match message.payload {
            Payload::HeartbeatResponse { read_seq } => {
                let read = self.rounds.get(&(message.term, read_seq)).copied().unwrap_or(0);
                let confirmed = self.confirmed_by.entry(follower).or_default();
                *confirmed = read.max(*confirmed);
            }
            Payload::AppendResponse { index, reject: None } => {
                let acknowledged = self.acknowledged.entry(follower).or_default();
                *acknowledged = index.max(*acknowledged);
            }
            Payload::VoteResponse { granted: true } => {
                self.votes.entry((message.term, message.to)).or_default().insert(message.from);
            }
            _ => {}
        }
    }

    /// A new leader must have received the votes of a quorum.
    pub(crate) fn elected(&mut self, core: &RaftCore) -> Result<(), Violation> {
        let id = core.id();
        let mut votes = self.votes.remove(&(core.term(), id)).unwrap_or_default();
        votes.insert(id);

        let voters = &core.conf_state().voters;
        if votes.intersection(voters).count() < majority(voters.len()) {
            return Err(Violation::ElectionSafety(format!(
                "{id} leads with votes {votes:?} of {voters:?}"
            )));
        }
        Ok(())
    }

    /// Updates the newest read that a quorum has confirmed to this leader. Must be called after
    /// each input, since the voters may change. A removed leader may confirm reads and step down
    /// while handling a single input.
    pub(crate) fn count_confirmations(&mut self, core: &RaftCore) {
        if core.is_leader() {
            self.last_term_as_leader.insert(core.id(), core.term());
        }
        if self.last_term_as_leader.get(&core.id()) != Some(&core.term()) {
            return;
        }

        let mut reads = Vec::new();
        for &voter in &core.conf_state().voters {
            let confirmed = self.confirmed_by.get(&(core.term(), voter)).copied().unwrap_or(0);
            reads.push(if voter == core.id() { self.newest_read } else { confirmed });
        }

        // The median is the newest read that a majority has confirmed.
        reads.sort_unstable();
        if let Some(&read) = reads.iter().rev().nth(reads.len() / 2) {
            self.confirmed = self.confirmed.max(read);
        }
    }

    /// A read may be served only after a quorum has responded to heartbeats that were sent after it
    /// began (Ongaro's thesis, section 6.4).
    pub(crate) fn read_served(&self, id: NodeId, read: u64) -> Result<(), Violation> {
        if read > self.confirmed {
            let text = format!(
                "{id} serves read {read}, but a quorum has confirmed only {}",
                self.confirmed
            );
            return Err(Violation::LinearizableRead(text));
        }
        Ok(())
    }
}

/// The highest index of a follower's log that a message proves to be committed; 0 for none.
fn proven_commit(follower: &RaftCore, payload: &Payload) -> Index {
    match *payload {
        // Entries after those of the message may be left over from an earlier leader.
        Payload::Append { prev_index, prev_term, commit, ref entries }
            if prev_index <= follower.commit_index()
                || follower.term_at(prev_index) == Some(prev_term) =>
        {
            commit.min(prev_index + entries.len() as u64)
        }
        Payload::Committed { index, term } | Payload::Snapshot { index, term, .. }
            if follower.term_at(index) == Some(term) =>
        {
            index
        }
        Payload::Heartbeat { commit, matched: (index, Some(term)), .. }
            if follower.term_at(index) == Some(term) =>
        {
            commit
        }
        _ => 0,
    }
}
