//! The rules for a member whose disk has lost a part of its log, or its vote.
//!
//! The sources are Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST
//! 2018), and the recovery protocol of Liskov and Cowling, "Viewstamped Replication Revisited"
//! (2012), section 4.3. `docs/raft.md` argues why the rules are safe.

use std::collections::BTreeSet;

use crate::message::{Index, Loss, NodeId, Payload, RejectHint, Term};
use crate::quorum::majority;
use crate::state::{Recovery, Role, State, Target, Voter};
use crate::violation::Violation;

/// For this many election timeouts no voter must be electable before a member gives up.
const UNELECTABLE_TIMEOUTS: u32 = 3;

impl Voter {
    /// Whether a candidate's log is at least as new as all that this member may have acknowledged
    /// (paper, section 5.4.1).
    fn accepts(self, candidate: (Term, Index)) -> bool {
        match self.loss {
            Loss::None => candidate >= self.last,
            Loss::Entries { term, index } => candidate >= self.last.max((term, index)),
            Loss::Unknown => false,
        }
    }
}

impl State {
    fn as_voter(&self) -> Voter {
        Voter { loss: self.loss, last: (self.log.last_term(), self.log.last_index()) }
    }

    /// Whether this member may vote for a candidate whose log ends with this entry.
    pub(super) fn is_up_to_date(&self, last_index: Index, last_term: Term) -> bool {
        self.as_voter().accepts((last_term, last_index))
    }

    /// Begins a new attempt to recover from at least this loss.
    pub(super) fn begin_recovery(&mut self, loss: Loss) {
        self.loss = self.loss.max(loss);
        self.recovery = Recovery { nonce: self.rng.next(), ..Recovery::default() };
        // A vote that has not left yet was given without knowing of the loss.
        self.outbox_after_write.clear();
    }

    /// The leader has an acknowledgement of the entry at `index`, which this log lacks. `term` is 0
    /// if the leader has compacted that entry.
    pub(super) fn loss_proved(&mut self, leader: NodeId, index: Index, term: Term) {
        let is_known = match self.loss {
            Loss::None => false,
            Loss::Entries { term: last_term, index: last } => index <= last && term <= last_term,
            Loss::Unknown => true,
        };
        if !is_known {
            let last_index = self.log.last_index();
            self.violated(Violation::LostEntries { leader, acknowledged: index, last_index });
        }
        // Even for a known loss: an old acknowledgement may have reached the leader after the
        // request that made it forget them.
        self.begin_recovery(if is_known { self.loss } else { Loss::Unknown });
    }

    /// Responds to an append, so that it counts for a quorum only if this member does.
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
        if reject.is_none() { self.send_after_write(to, response) } else { self.send(to, response) }
    }

    pub(super) fn tick_recovery(&mut self) {
        if self.loss == Loss::None || self.halted {
            return;
        }
        if self.ticks.is_multiple_of(u64::from(self.config.heartbeat_ticks)) {
            let mut asked: BTreeSet<NodeId> = self.conf.voters.clone();
            asked.insert(self.leader());
            asked.retain(|member| ![0, self.id()].contains(member));
            for member in asked {
                // The request makes the leader forget its proof, so the loss must be durable first.
                let request = Payload::Recover { nonce: self.recovery.nonce, loss: self.loss };
                self.send_after_write(member, request);
            }
        }
        let is_stuck = self.leader() == 0 && !self.is_any_voter_electable();
        let ticks = &mut self.recovery.unelectable_ticks;
        *ticks = if is_stuck { ticks.saturating_add(1) } else { 0 };
        if *ticks == UNELECTABLE_TIMEOUTS * self.config.election_ticks {
            self.violated(Violation::MajorityDamaged);
        }
    }

    /// Whether some voter could win an election. A voter that has not responded lately could, and
    /// would vote for any other.
    fn is_any_voter_electable(&self) -> bool {
        let timeout = u64::from(self.config.election_ticks);
        let known = |id: &NodeId| match self.recovery.responses.get(id) {
            _ if *id == self.id() => Some(self.as_voter()),
            Some((at, voter)) if self.ticks - at <= timeout => *voter,
            Some(_) | None => None,
        };
        let voters: Vec<Option<Voter>> = self.conf.voters.iter().map(known).collect();
        let wins = |last| {
            let votes = voters.iter().filter(|voter| voter.is_none_or(|it| it.accepts(last)));
            votes.count() >= majority(voters.len())
        };
        // Another member must confirm the configuration.
        voters.iter().flatten().count() < 2
            || voters.iter().any(|candidate| match candidate {
                Some(candidate) => candidate.loss == Loss::None && wins(candidate.last),
                None => wins((Term::MAX, Index::MAX)),
            })
    }

    /// Another member recovers. Every member tells it its term.
    pub(super) fn handle_recover(&mut self, from: NodeId, nonce: u64, loss: Loss) {
        let index = self.follower_recovers(from, nonce, loss).unwrap_or(0);
        let Voter { loss, last: (last_term, last_index) } = self.as_voter();
        let (last, voters) = ((last_index, last_term), self.conf.voters.clone());
        self.send(from, Payload::RecoverResponse { nonce, index, loss, last, voters });
    }

    pub(super) fn handle_recover_response(
        &mut self,
        (from, term): (NodeId, Term),
        nonce: u64,
        index: Index,
        voter: Option<Voter>,
    ) {
        if self.loss == Loss::None || nonce != self.recovery.nonce {
            return;
        }
        // From now on this member refuses the leaders of lower terms.
        if term > self.term {
            self.become_follower(term, 0);
        }
        self.recovery.responses.insert(from, (self.ticks, voter));
        if index != 0 && self.recovery.target.is_none_or(|target| target.term < term) {
            self.recovery.target = Some(Target { leader: from, term, index });
        }
        self.finish_recovery();
    }

    /// Takes full part again, if this member has made up for its loss.
    pub(super) fn finish_recovery(&mut self) {
        match self.loss {
            Loss::None => {}
            Loss::Entries { term, index } => {
                let persisted = self.log.persisted();
                if (self.log.term(persisted).unwrap_or(0), persisted) >= (term, index) {
                    self.loss = Loss::None;
                }
            }
            Loss::Unknown => {
                let Some(target) = self.recovery.target else { return };
                let applied = self.log.applied();
                let is_caught_up = target.term == self.term
                    && applied >= target.index
                    && self.log.term(applied) == Some(self.term);
                let has_responded = |voter: &NodeId| {
                    *voter == self.id() || self.recovery.responses.contains_key(voter)
                };
                if is_caught_up && self.conf.voters.iter().all(has_responded) && !self.halted {
                    assert!(matches!(self.role, Role::Follower { .. }), "{:?}", self.soft_state());
                    // It may have voted in this term, so it must not vote in it again.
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
