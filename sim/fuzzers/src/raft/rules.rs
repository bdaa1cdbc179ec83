//! Checks that each read and each commit has the evidence that Raft demands.
//!
//! A broken rule seldom does harm. A leader that serves a read without a quorum is wrong only if
//! another has been elected, and has committed meanwhile. `checker` waits for that harm. These
//! checks follow the messages instead, and fail the first time that the evidence is missing.

use crate::raft::violation::Violation;
use detcd_raft::{Index, Message, NodeId, Payload, RaftCore, Term};
use std::collections::BTreeMap;

/// What the members have told each other. A term has one leader, so it also stands for that leader.
/// Reads are numbered in the order in which they begin.
#[derive(Default)]
pub(crate) struct Rules {
    /// The newest read that has begun.
    newest_read: u64,
    /// For a term and a round of heartbeats: the newest read when the round was first sent.
    rounds: BTreeMap<(Term, u64), u64>,
    /// For a term and a follower: the newest read of the rounds whose responses have arrived.
    confirmed_by: BTreeMap<(Term, NodeId), u64>,
    /// The newest read that a quorum has confirmed to some leader.
    confirmed: u64,
    /// For a term and a follower: the highest index whose acknowledgement has arrived.
    acknowledged: BTreeMap<(Term, NodeId), Index>,
    /// The last term that each member has led.
    led: BTreeMap<NodeId, Term>,
}

impl Rules {
    pub(crate) fn read_begun(&mut self, read: u64) {
        self.newest_read = read;
    }

    /// A heartbeat may name only a commit index that its receiver has acknowledged, because the
    /// receiver's later entries may differ from the leader's.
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

    /// Gives a message to `core`, and checks what that commits because of it.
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
            // Copies count only for an entry of the leader's own term (paper, figure 8).
            commit == before || core.term_at(commit) == Some(core.term())
        } else {
            commit <= allowed
        };
        if !is_justified {
            return Err(Violation::CommitRule(format!("{commit} is committed after {message:?}")));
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
            Payload::AppendResponse { index, reject: None }
            | Payload::RecoveringAppendResponse { index, reject: None } => {
                let acknowledged = self.acknowledged.entry(follower).or_default();
                *acknowledged = index.max(*acknowledged);
            }
            _ => {}
        }
    }

    /// Counts the confirmations of a leader's voters. Call it after each input, since the voters
    /// may change. A removed leader may confirm reads and step down in one input.
    pub(crate) fn count_confirmations(&mut self, core: &RaftCore) {
        if core.is_leader() {
            self.led.insert(core.id(), core.term());
        }
        if self.led.get(&core.id()) != Some(&core.term()) {
            return;
        }

        let mut reads = Vec::new();
        for &voter in &core.conf_state().voters {
            let confirmed = self.confirmed_by.get(&(core.term(), voter)).copied().unwrap_or(0);
            reads.push(if voter == core.id() { self.newest_read } else { confirmed });
        }

        // From the top, the middle one is the newest that a majority has reached.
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
        Payload::Heartbeat { commit, .. } => commit,
        _ => 0,
    }
}
