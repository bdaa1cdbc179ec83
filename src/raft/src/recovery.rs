//! Recovery of a member whose disk has lost entries in the middle of its log.
//!
//! Such a member still knows its term, its vote and its last entry, so it can keep every promise
//! that it has made. One that does not know them halts. Based on Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage" (FAST 2018). See `docs/internals/raft.md` for the safety
//! argument.

use std::collections::BTreeSet;

use crate::election_restriction::Voter;
use crate::message::{EntryId, Index, Loss, NodeId, Payload, Term};
use crate::quorum::majority;
use crate::state::{RecoverResponse, Recovery, State};
use crate::violation::Violation;

/// If no voter can win an election for this many election timeouts, `MajorityCorrupt` is reported.
const UNELECTABLE_TIMEOUTS: u32 = 3;

/// Whether a quorum could vote for a candidate whose log ends with `last`. A voter whose state is
/// unknown (`None`) counts as a vote.
fn could_win(last: EntryId, voters: &[Option<Voter>]) -> bool {
    let votes = voters.iter().filter(|voter| voter.is_none_or(|voter| voter.may_vote_for(last)));
    votes.count() >= majority(voters.len())
}

impl State {
    /// Handles the discovery that the entry at `index` was acknowledged to the leader but is
    /// missing from the log. Fails unless the recorded loss explains that.
    pub(crate) fn handle_lost_entry(
        &mut self,
        leader: NodeId,
        index: Index,
        term: Option<Term>,
    ) -> Result<(), Violation> {
        if !self.recovery.loss.explains(index, term) {
            let last_index = self.log.last_index();
            return Err(Violation::LostEntries { leader, acknowledged: index, last_index });
        }

        // A delayed acknowledgment may have reached the leader after the last `Recover`, and only a
        // new nonce makes the leader discard it.
        self.recovery = Recovery::new(self.recovery.loss, &mut self.rng);
        Ok(())
    }

    /// During recovery, resends `Recover` and checks that the cluster can still elect a leader.
    pub(crate) fn tick_recovery(&mut self, leader: Option<NodeId>) {
        if self.recovery.loss == Loss::None {
            return;
        }
        if self.ticks.is_multiple_of(u64::from(self.config.heartbeat_ticks)) {
            self.broadcast_recover(leader);
        }

        let is_stuck = leader.is_none() && !self.is_any_voter_electable();
        let ticks = &mut self.recovery.unelectable_ticks;
        *ticks = if is_stuck { ticks.saturating_add(1) } else { 0 };

        // Comparing with `==` reports each outage only once.
        if *ticks == UNELECTABLE_TIMEOUTS * self.config.election_ticks {
            self.report(Violation::MajorityCorrupt);
        }
    }

    /// Sends `Recover` to the other voters and to the leader, which may be missing from a stale
    /// configuration.
    fn broadcast_recover(&mut self, leader: Option<NodeId>) {
        let mut members: BTreeSet<NodeId> = self.conf.voters.clone();
        members.extend(leader);
        members.remove(&self.id());

        let Recovery { loss, nonce, .. } = self.recovery;
        for member in members {
            self.send(member, Payload::Recover { nonce, loss });
        }
    }

    /// Whether any voter could win an election. A voter whose state is unknown is assumed to have
    /// the best possible log and to vote for any candidate.
    fn is_any_voter_electable(&self) -> bool {
        let voters: Vec<Option<Voter>> =
            self.conf.voters.iter().map(|&id| self.voter_state(id)).collect();

        // Our configuration may be stale, so draw no conclusions until a peer confirms it.
        let known_count = voters.iter().flatten().count();
        if known_count < 2 {
            return true;
        }

        voters.iter().any(|candidate| match candidate {
            Some(candidate) => candidate.loss == Loss::None && could_win(candidate.last, &voters),
            None => could_win(EntryId { term: Term::MAX, index: Index::MAX }, &voters),
        })
    }

    /// Returns a voter's state, or `None` if it has not responded within an election timeout or has
    /// a different configuration.
    fn voter_state(&self, id: NodeId) -> Option<Voter> {
        if id == self.id() {
            return Some(self.as_voter());
        }
        let response = self.recovery.responses.get(&id)?;
        let is_recent = self.ticks - response.received_at <= u64::from(self.config.election_ticks);
        if is_recent { response.voter } else { None }
    }

    /// Responds to a recovering peer with our state.
    pub(crate) fn handle_recover(&mut self, from: NodeId, nonce: u64) {
        let response = Payload::RecoverResponse {
            nonce,
            loss: self.recovery.loss,
            last: (self.log.last_index(), self.log.last_term()),
            voters: self.conf.voters.clone(),
        };
        self.send(from, response);
    }

    /// Records a peer's response to recovery attempt `nonce`, with that peer's set of `voters`.
    pub(crate) fn handle_recover_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        sender: Voter,
        voters: &BTreeSet<NodeId>,
    ) {
        if self.recovery.loss != Loss::None && nonce == self.recovery.nonce {
            // A corrupted disk may hold a stale configuration, so use the sender's state only if
            // its voter set matches ours.
            let voter = (*voters == self.conf.voters).then_some(sender);
            let response = RecoverResponse { received_at: self.ticks, voter };
            self.recovery.responses.insert(from, response);
        }
    }

    /// Clears the loss once the durable log is at least as up to date as it was before, so that
    /// this member campaigns again.
    pub(crate) fn finish_recovery(&mut self) {
        let Loss::Entries { term, index } = self.recovery.loss else { return };
        let former_last = EntryId { term, index };

        let index = self.log.persisted();
        if self.log.term(index).is_some_and(|term| EntryId { term, index } >= former_last) {
            self.recovery = Recovery::default();
        }
    }
}
