//! Recovery of a member whose disk has lost part of its log or its vote.
//!
//! Based on Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018),
//! and the recovery protocol in Liskov and Cowling, "Viewstamped Replication Revisited" (2012),
//! section 4.3. See `docs/internals/raft.md` for the safety argument.

use std::collections::BTreeSet;

use crate::message::{EntryId, Index, Loss, NodeId, Payload, RejectHint, Term};
use crate::quorum::majority;
use crate::state::{RecoverResponse, Recovery, Role, State, Target, Voter};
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

    /// Starts a new recovery attempt for `loss` or the already known loss, whichever is worse.
    pub(super) fn begin_recovery(&mut self, loss: Loss) {
        self.loss = self.loss.max(loss);
        self.recovery = Recovery { nonce: self.rng.next() ^ self.entropy, ..Recovery::default() };
        // Drop unsent votes and acknowledgments, which predate the discovery of the loss.
        self.outbox_after_write.clear();
    }

    /// Handles the discovery that the entry at `index` was acknowledged to the leader but is
    /// missing from the log. `term` is 0 if the leader has compacted that entry.
    pub(super) fn handle_lost_entry(&mut self, leader: NodeId, index: Index, term: Term) {
        // A missing entry beyond the recorded loss means that the loss has an unknown extent.
        let is_known = match self.loss {
            Loss::None => false,
            Loss::Entries { term: last_term, index: last } => index <= last && term <= last_term,
            Loss::Unknown => true,
        };
        if !is_known {
            let last_index = self.log.last_index();
            self.report_violation(Violation::LostEntries {
                leader,
                acknowledged: index,
                last_index,
            });
        }

        // Start a new attempt even if the loss was known. A delayed acknowledgment may have reached
        // the leader after the last `Recover`, and only a new nonce makes the leader discard it.
        self.begin_recovery(if is_known { self.loss } else { Loss::Unknown });
    }

    /// Responds to an append. With `Loss::Unknown`, the response is excluded from quorums.
    pub(super) fn respond_to_append(
        &mut self,
        to: NodeId,
        index: Index,
        reject: Option<RejectHint>,
    ) {
        let response = match self.loss {
            Loss::None | Loss::Entries { .. } => Payload::AppendResponse { index, reject },
            Loss::Unknown => Payload::RecoveringAppendResponse { index, reject },
        };
        // An acknowledgment implies durability, so it waits for the disk. A rejection does not.
        if reject.is_none() { self.send_after_write(to, response) } else { self.send(to, response) }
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

        // The request makes the leader discard our acknowledgments, which may be the only evidence
        // of the loss, so hold it until the loss is durably recorded.
        for member in members {
            let request = Payload::Recover { nonce: self.recovery.nonce, loss: self.loss };
            self.send_after_write(member, request);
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

    /// Responds to a recovering peer with our term and state. A leader also appends an entry.
    pub(super) fn handle_recover(&mut self, from: NodeId, nonce: u64, loss: Loss) {
        let index = self.handle_follower_recovery(from, nonce, loss).unwrap_or(0);
        let response = Payload::RecoverResponse {
            nonce,
            index,
            loss: self.loss,
            last: (self.log.last_index(), self.log.last_term()),
            voters: self.conf.voters.clone(),
        };
        self.send(from, response);
    }

    /// Records a peer's response to recovery attempt `nonce`. `index` is the entry that a leader
    /// appended for the attempt, or 0. `voter` is the sender's state, if its voter set matches
    /// ours.
    pub(super) fn handle_recover_response(
        &mut self,
        from: NodeId,
        term: Term,
        nonce: u64,
        index: Index,
        voter: Option<Voter>,
    ) {
        if self.loss == Loss::None || nonce != self.recovery.nonce {
            return;
        }

        // Adopt the highest term in any response, since we may have lost a vote cast in it.
        if term > self.term {
            self.become_follower(term, 0);
        }

        self.recovery.responses.insert(from, RecoverResponse { received_at: self.ticks, voter });

        // Only leaders send an index. Keep the one from the newest leader.
        if index != 0 && self.recovery.target.is_none_or(|target| target.term < term) {
            self.recovery.target = Some(Target { leader: from, term, index });
        }
        self.finish_recovery();
    }

    /// Clears the loss if this member has recovered from it, so that it votes and campaigns again.
    pub(super) fn finish_recovery(&mut self) {
        match self.loss {
            Loss::None => {}
            Loss::Entries { term, index } => {
                // The durable log must be at least as up to date as it was before the loss.
                let persisted = self.log.persisted();
                let durable =
                    EntryId { term: self.log.term(persisted).unwrap_or(0), index: persisted };
                let last_before_loss = EntryId { term, index };
                if durable >= last_before_loss {
                    self.loss = Loss::None;
                }
            }
            Loss::Unknown => {
                // The entry that the leader appended for this attempt must be applied here, and
                // every other voter must have reported its term.
                let Some(target) = self.recovery.target else { return };
                let applied = self.log.applied();
                let is_caught_up = target.term == self.term
                    && applied >= target.index
                    && self.log.term(applied) == Some(self.term);
                let all_responded = self.conf.voters.iter().all(|voter| {
                    *voter == self.id() || self.recovery.responses.contains_key(voter)
                });

                if is_caught_up && all_responded && !self.halted {
                    assert!(matches!(self.role, Role::Follower { .. }), "{:?}", self.soft_state());
                    // We may have lost a vote in this term. Record one to avoid voting twice.
                    if self.vote == 0 {
                        self.vote = target.leader;
                    }
                    self.loss = Loss::None;
                    self.announce_committed();
                }
            }
        }
    }
}
