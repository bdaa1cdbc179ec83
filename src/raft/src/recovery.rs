//! Recovery of a member whose disk has lost entries in the middle of its log.
//!
//! Such a member still knows its term, its vote and its last entry, so it can keep every promise
//! that it has made. One that does not know them halts. Based on Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage" (FAST 2018). See `docs/internals/raft.md` for the safety
//! argument.

use std::collections::BTreeSet;

use crate::message::{EntryId, Index, Loss, NodeId, Payload, Term};
use crate::quorum::majority;
use crate::state::{RecoverResponse, Recovery, State, Voter};
use crate::violation::Violation;

/// If no voter can win an election for this many election timeouts, `MajorityCorrupt` is reported.
const UNELECTABLE_TIMEOUTS: u32 = 3;

impl Voter {
    /// Whether a candidate's log is at least as up to date as anything this member may have
    /// acknowledged (paper, section 5.4.1).
    fn may_vote_for(self, candidate: EntryId) -> bool {
        match self.loss {
            Loss::None => candidate >= self.last,
            Loss::Entries { term, index } => candidate >= self.last.max(EntryId { term, index }),
            Loss::Unknown => false,
        }
    }
}

/// Whether a quorum could vote for a candidate whose log ends with `last`. A voter whose state is
/// unknown (`None`) counts as a vote.
fn could_win(last: EntryId, voters: &[Option<Voter>]) -> bool {
    let votes = voters.iter().filter(|voter| voter.is_none_or(|voter| voter.may_vote_for(last)));
    votes.count() >= majority(voters.len())
}

impl State {
    fn as_voter(&self) -> Voter {
        let last = EntryId { term: self.log.last_term(), index: self.log.last_index() };
        Voter { loss: self.loss, last }
    }

    /// Whether this member may vote for a candidate whose log ends with this entry.
    pub(super) fn is_up_to_date(&self, last: EntryId) -> bool {
        self.as_voter().may_vote_for(last)
    }

    /// Starts a new attempt to recover from the recorded loss.
    pub(super) fn begin_recovery(&mut self) {
        self.recovery = Recovery { nonce: self.rng.next(), ..Recovery::default() };
    }

    /// Handles the discovery that an entry was acknowledged to the leader but is missing from the
    /// log. Its term is 0 if the leader does not know it.
    pub(super) fn handle_lost_entry(&mut self, leader: NodeId, acknowledged: EntryId) {
        if self.loss.explains(acknowledged) {
            // A delayed acknowledgment may have reached the leader after the last `Recover`, and
            // only a new nonce makes the leader discard it.
            return self.begin_recovery();
        }

        self.report_violation(Violation::LostEntries {
            leader,
            acknowledged: acknowledged.index,
            last_index: self.log.last_index(),
        });
    }

    /// During recovery, resends `Recover` and checks that the cluster can still elect a leader.
    pub(super) fn tick_recovery(&mut self) {
        if self.loss == Loss::None || self.halted {
            return;
        }
        if self.ticks.is_multiple_of(u64::from(self.config.heartbeat_ticks)) {
            self.broadcast_recover();
        }

        let is_stuck = self.leader() == 0 && !self.is_any_voter_electable();
        let ticks = &mut self.recovery.unelectable_ticks;
        *ticks = if is_stuck { ticks.saturating_add(1) } else { 0 };

        // Comparing with `==` reports each outage only once.
        if *ticks == UNELECTABLE_TIMEOUTS * self.config.election_ticks {
            self.report_violation(Violation::MajorityCorrupt);
        }
    }

    /// Sends `Recover` to the other voters and to the leader, which may be missing from a stale
    /// configuration.
    fn broadcast_recover(&mut self) {
        let mut members: BTreeSet<NodeId> = self.conf.voters.clone();
        members.insert(self.leader());
        members.retain(|&member| member != 0 && member != self.id());

        for member in members {
            self.send(member, Payload::Recover { nonce: self.recovery.nonce, loss: self.loss });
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

    /// Responds to a recovering peer with our state. A leader also resends the lost entries.
    pub(super) fn handle_recover(&mut self, from: NodeId, nonce: u64, loss: Loss) {
        // An older release would take a response as permission to vote again.
        if loss == Loss::Unknown {
            self.follower_halted(from);
            return self.report_violation(Violation::UnrecoverablePeer { member: from });
        }

        self.handle_follower_recovery(from, nonce, loss);
        let response = Payload::RecoverResponse {
            nonce,
            loss: self.loss,
            last: (self.log.last_index(), self.log.last_term()),
            voters: self.conf.voters.clone(),
        };
        self.send(from, response);
    }

    /// Records a peer's response to recovery attempt `nonce`. `voter` is the sender's state, if its
    /// voter set matches ours.
    pub(super) fn handle_recover_response(
        &mut self,
        from: NodeId,
        nonce: u64,
        voter: Option<Voter>,
    ) {
        if self.loss != Loss::None && nonce == self.recovery.nonce {
            let response = RecoverResponse { received_at: self.ticks, voter };
            self.recovery.responses.insert(from, response);
        }
    }

    /// Clears the loss once the durable log is at least as up to date as it was before, so that
    /// this member campaigns again.
    pub(super) fn finish_recovery(&mut self) {
        let Loss::Entries { term, index } = self.loss else { return };

        let persisted = self.log.persisted();
        let durable = EntryId { term: self.log.term(persisted).unwrap_or(0), index: persisted };
        if durable >= (EntryId { term, index }) {
            self.loss = Loss::None;
        }
    }
}
