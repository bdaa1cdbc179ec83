//! Directed scenarios that set up bug-prone situations that random steps rarely reach.
//!
//! Scenarios use only realistic network and clock faults: delayed messages, partitions and clock
//! drift.

use detcd_raft::{ConfChange, Message, NodeId, Payload, Term};

use crate::raft::member::{PendingInstall, encode};
use crate::raft::scenarios::{HeldResponses, Kind};
use crate::raft::violation::Violation;
use crate::raft::{ELECTION_TICKS, Group};

/// The per-step probabilities of starting and of advancing a scenario.
const STARTS_PER_MILLE: u64 = 8;
const STEPS_PER_MILLE: u64 = 400;
/// A scenario is abandoned if it has not completed after this many steps.
const STEPS_MAX: u32 = 1_500;

/// The maximum number of ticks to wait for an election, a leadership transfer or a commit.
const WAIT_TICKS_MAX: u32 = 5 * ELECTION_TICKS;

impl Group {
    /// Starts a scenario or advances the current one.
    pub(super) fn step_scenarios(&mut self) -> Result<(), Violation> {
        let Some(mut pending) = self.scenarios.pending.take() else {
            if self.scenarios.kinds.is_empty() || !self.scenarios.rng.chance(STARTS_PER_MILLE) {
                return Ok(());
            }
            let kind = *self.scenarios.rng.pick(&self.scenarios.kinds);
            return self.start_scenario(kind);
        };

        pending.steps += 1;
        if pending.steps > STEPS_MAX {
            self.network.put_back(pending.held);
            self.heal_network();
            return Ok(());
        }

        if self.scenarios.rng.chance(STEPS_PER_MILLE) {
            let has_ended = self.step_late_responses(&mut pending)?;
            if has_ended {
                return Ok(());
            }
        }
        self.scenarios.pending = Some(pending);
        Ok(())
    }

    /// Heals all partitions.
    pub(super) fn heal_network(&mut self) {
        self.network.heal();
        self.stale_leader = None;
    }

    /// Starts a scenario, if the group has the leader and the number of voters that it needs.
    fn start_scenario(&mut self, kind: Kind) -> Result<(), Violation> {
        match (kind, self.settled_leader()) {
            (Kind::LateResponses, Some(leader)) if self.voter_count(leader) > 2 => {
                self.start_late_responses(leader)
            }
            (Kind::LateAcks, Some(leader)) if self.voter_count(leader) > 4 => {
                self.repeat_acks(leader)
            }
            (Kind::EarlierTerm, Some(leader)) if self.voter_count(leader) == 5 => {
                self.replicate_earlier_term_entry(leader)
            }
            (Kind::InboundCut, Some(leader)) if self.voter_count(leader) > 1 => {
                self.cut_inbound(leader)
            }
            (Kind::Alone, _) => self.check_isolated_member(),
            (Kind::Rebuild, Some(leader)) => self.rebuild(leader),
            (Kind::NewMember, Some(leader)) if self.voter_count(leader) == 1 => {
                self.add_to_single_leader(leader)
            }
            (_, _) => Ok(()),
        }
    }

    pub(super) fn voter_count(&mut self, id: NodeId) -> usize {
        self.core(id).map_or(0, |core| core.conf_state().voters.len())
    }

    /// Begins `Kind::LateResponses`: the leader sends heartbeats to confirm a read and is then
    /// isolated. The followers' responses are held back, to be delivered after it is deposed.
    fn start_late_responses(&mut self, leader: NodeId) -> Result<(), Violation> {
        self.read(leader)?;
        self.drain(leader)?;
        let heartbeats = self.network.take(|message| {
            message.from == leader && matches!(message.payload, Payload::Heartbeat { .. })
        });
        for heartbeat in heartbeats {
            self.deliver_and_drain(heartbeat)?;
        }

        self.make_stale_leader(leader);
        let held = self.network.take(|message| message.to == leader);
        let term = self.core(leader).map_or(0, |core| core.term());
        self.scenarios.pending = Some(HeldResponses { leader, term, held, steps: 0 });
        Ok(())
    }

    /// Waits for the next leader to commit an entry, then sends the old leader a read followed by
    /// the delayed responses. Returns whether the scenario is finished.
    fn step_late_responses(&mut self, pending: &mut HeldResponses) -> Result<bool, Violation> {
        let leader = pending.leader;
        let still_leads =
            self.core(leader).is_some_and(|core| core.is_leader() && core.term() == pending.term);
        if !still_leads {
            self.network.put_back(std::mem::take(&mut pending.held));
            self.heal_network();
            return Ok(true);
        }

        if !self.is_deposed(pending) {
            self.tick_other(leader)?;
            return Ok(false);
        }

        self.stats.scenarios += 1;
        self.read(leader)?;
        self.drain(leader)?;
        for message in std::mem::take(&mut pending.held) {
            self.deliver(message)?;
            self.drain(leader)?;
        }
        self.heal_network();
        Ok(true)
    }

    /// Whether a later leader has committed an entry.
    fn is_deposed(&self, pending: &HeldResponses) -> bool {
        self.cores().any(|core| core.term() > pending.term && core.has_committed_in_term())
    }

    /// Ticks a random member other than `leader`.
    fn tick_other(&mut self, leader: NodeId) -> Result<(), Violation> {
        let others = self.others(leader);
        let id = *self.scenarios.rng.pick(&others);
        self.member(id).tick();
        self.after_input(id)
    }

    /// Picks a random voter other than `leader`, and returns it along with the remaining voters.
    fn pick_partner(&mut self, leader: NodeId) -> (NodeId, Vec<NodeId>) {
        let voters = self.core(leader).map(|core| core.conf_state().voters.clone());
        let others: Vec<NodeId> =
            voters.into_iter().flatten().filter(|voter| *voter != leader).collect();
        let partner = *self.scenarios.rng.pick(&others);
        (partner, others.into_iter().filter(|id| *id != partner).collect())
    }

    /// Proposes entries, replicates them only to `partner`, and returns its acknowledgments.
    fn propose_to_one(
        &mut self,
        leader: NodeId,
        partner: NodeId,
        proposals: u32,
    ) -> Result<Vec<Message>, Violation> {
        let mut acks = Vec::new();
        for _ in 0..proposals {
            self.propose(leader)?;
            self.drain(leader)?;
            for message in self.network.take_on_link(leader, partner) {
                self.deliver(message)?;
                self.drain(partner)?;
            }

            self.sync_all(partner)?;
            for message in self.network.take_on_link(partner, leader) {
                if matches!(message.payload, Payload::AppendResponse { reject: None, .. }) {
                    acks.push(message.clone());
                }
                self.deliver(message)?;
                self.drain(leader)?;
            }
        }

        // Drop all other messages, so that no other member gets the entries.
        self.network.drain();
        Ok(acks)
    }

    /// Delivers messages only within `group` until it elects a leader in a term after `term`.
    /// Returns that leader and drops all in-flight messages, so its first entry is not replicated.
    fn elect_among(&mut self, group: &[NodeId], term: Term) -> Result<Option<NodeId>, Violation> {
        for _ in 0..WAIT_TICKS_MAX {
            for id in group {
                self.advance_time(*id, 1)?;
            }

            for _ in 0..4 {
                for message in self.sync_and_take_messages(group)? {
                    let to = message.to;
                    self.deliver(message)?;
                    self.sync_all(to)?;
                    if self.core(to).is_some_and(|core| core.is_leader() && core.term() > term) {
                        self.network.drain();
                        return Ok(Some(to));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Syncs the disks of `group`, and takes the messages between its members out of the network.
    fn sync_and_take_messages(&mut self, group: &[NodeId]) -> Result<Vec<Message>, Violation> {
        for id in group {
            self.sync_all(*id)?;
        }
        Ok(self
            .network
            .take(|message| group.contains(&message.from) && group.contains(&message.to)))
    }

    /// Syncs a member's pending writes and reports each one to its core.
    pub(super) fn sync_all(&mut self, id: NodeId) -> Result<(), Violation> {
        self.member(id).disk.sync(usize::MAX);
        while self.members[&id].core.is_some() && self.members[&id].disk.has_unreported_sync() {
            self.report_synced(id)?;
        }
        self.drain(id)
    }

    /// Replicates entries to a single follower, then has the remaining members elect a new leader
    /// whose log overwrites them. Finally, transfers leadership back to the first leader and
    /// delivers the stale acknowledgments.
    fn repeat_acks(&mut self, leader: NodeId) -> Result<(), Violation> {
        let term = self.core(leader).map_or(0, |core| core.term());
        let (partner, rest) = self.pick_partner(leader);
        let acks = self.propose_to_one(leader, partner, 10)?;
        if self.elect_among(&rest, term)?.is_none() {
            return Ok(());
        }

        // Heal the network, and transfer leadership back to the first leader.
        self.heal_network();
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for _ in 0..WAIT_TICKS_MAX {
            self.tick_without_faults(&ids)?;
            let Some(other) = self.settled_leader() else { continue };
            if other == leader {
                return self.redeliver_acks(leader, partner, acks);
            }
            let core = self.core(other).expect("leader should be running");
            core.transfer_leader(leader).ok();
            self.drain(other)?;
        }
        Ok(())
    }

    /// Fills the leader's log with new entries up to the highest index in `acks`, and then delivers
    /// those old acknowledgements. The leader must not count them for the new entries.
    fn redeliver_acks(
        &mut self,
        leader: NodeId,
        partner: NodeId,
        acks: Vec<Message>,
    ) -> Result<(), Violation> {
        let acked_indexes = acks.iter().filter_map(|ack| match ack.payload {
            Payload::AppendResponse { index, .. } => Some(index),
            _ => None,
        });
        let highest = acked_indexes.max().unwrap_or(0);
        let Some(core) = self.core(leader) else { return Ok(()) };
        if highest <= core.commit_index() {
            return Ok(());
        }
        let missing = highest.saturating_sub(core.last_index());

        // The member that sent the acknowledgments must not actually receive the new entries.
        self.network.cut(leader, partner);
        for _ in 0..missing {
            self.propose(leader)?;
            self.drain(leader)?;
        }

        self.stats.scenarios += 1;
        for message in acks {
            self.deliver(message)?;
            self.drain(leader)?;
        }
        Ok(())
    }

    /// Sets up figure 8 of the Raft paper: an entry of an earlier term reaches a majority, while a
    /// member with a conflicting entry could still be elected.
    fn replicate_earlier_term_entry(&mut self, leader: NodeId) -> Result<(), Violation> {
        // The first leader replicates an entry to only one follower.
        let term = self.core(leader).map_or(0, |core| core.term());
        let (partner, rest) = self.pick_partner(leader);
        self.propose_to_one(leader, partner, 1)?;

        // The rest elect a second leader, whose conflicting entry is not replicated.
        let Some(second) = self.elect_among(&rest, term)? else { return Ok(()) };
        self.sync_all(second)?;
        self.network.drain();

        // All but the second leader elect a third, which replicates the first entry.
        let mut others = rest.clone();
        others.retain(|id| *id != second);
        others.extend([leader, partner]);
        let Some(third) = self.elect_among(&others, term + 1)? else { return Ok(()) };

        // Once the third leader commits an entry, let the second leader campaign again. If the
        // commit was premature, the second leader can win, and the checker reports a missing
        // committed entry.
        let commit = self.core(third).map_or(0, |core| core.commit_index());
        for _ in 0..WAIT_TICKS_MAX {
            self.advance_time(third, 1)?;
            for message in self.sync_and_take_messages(&others)? {
                let to = message.to;
                self.deliver(message)?;
                self.sync_all(to)?;
                if self.core(third).is_some_and(|core| core.commit_index() > commit) {
                    self.stats.scenarios += 1;
                    self.network.drain();
                    self.elect_among(&rest, term + 2)?;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Checks that a leader with check-quorum steps down if it receives no message for two election
    /// timeouts.
    fn cut_inbound(&mut self, leader: NodeId) -> Result<(), Violation> {
        if !self.profile.check_quorum {
            return Ok(());
        }
        self.advance_time(leader, 2 * ELECTION_TICKS + 1)?;
        self.stats.scenarios += 1;
        if self.core(leader).is_some_and(|core| core.is_leader()) {
            return Err(Violation::StableLeadership(format!(
                "{leader} remains leader while isolated"
            )));
        }
        Ok(())
    }

    /// Checks the term and the leader of a random member after it has received no message for four
    /// election timeouts.
    fn check_isolated_member(&mut self) -> Result<(), Violation> {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        let id = *self.scenarios.rng.pick(&ids);
        let Some(before) = self.core(id).map(|core| core.term()) else { return Ok(()) };
        self.advance_time(id, 4 * ELECTION_TICKS)?;
        self.stats.scenarios += 1;

        // With pre-vote it must keep its term. In any case it must forget its leader.
        let keeps_term = self.profile.pre_vote && self.voter_count(id) > 1;
        let Some(core) = self.core(id) else { return Ok(()) };
        let after = core.term();
        let leader = core.leader();
        if keeps_term && after > before {
            return Err(Violation::StableLeadership(format!(
                "{id} went from term {before} to {after} while isolated"
            )));
        }
        if let Some(leader) = leader
            && leader != id
        {
            return Err(Violation::Liveness(format!("{id} still follows {leader} while isolated")));
        }
        Ok(())
    }

    /// Adds a second voter to a single-voter group and checks that the leader stays leader for an
    /// election timeout even though the new voter does not respond.
    fn add_to_single_leader(&mut self, leader: NodeId) -> Result<(), Violation> {
        let Some(core) = self.core(leader) else { return Ok(()) };
        let term = core.term();
        let conf = core.conf_state().clone();
        let Some(new_member) = self.members.keys().copied().find(|id| !conf.contains(*id)) else {
            return Ok(());
        };

        // As the only voter, the leader commits and applies the change alone.
        let change = ConfChange::AddVoter(new_member);
        let core = self.core(leader).unwrap();
        core.propose_conf_change(encode(&change), change).ok();
        self.drain(leader)?;
        self.sync_all(leader)?;
        let member = self.members.get_mut(&leader).expect("member should exist");
        self.stats.conf_changes += member.apply(usize::MAX);
        self.drain(leader)?;

        // The leader rejects the new member if another change is in progress.
        if !self.core(leader).is_some_and(|core| core.conf_state().voters.contains(&new_member)) {
            return Ok(());
        }

        self.advance_time(leader, ELECTION_TICKS)?;
        self.stats.scenarios += 1;
        if self.core(leader).is_some_and(|core| !core.is_leader() && core.term() == term) {
            return Err(Violation::StableLeadership(format!(
                "{leader} stepped down within one election timeout of adding {new_member}"
            )));
        }
        Ok(())
    }

    /// A follower begins to fetch the leader's state, as if its own were corrupted.
    fn rebuild(&mut self, leader: NodeId) -> Result<(), Violation> {
        let state = self.members[&leader].machine.clone();
        let sender_term = self.running(leader).term();
        let ids = self.others(leader);
        if ids.is_empty() {
            return Ok(());
        }

        let id = *self.scenarios.rng.pick(&ids);
        let member = self.members.get_mut(&id).expect("member should exist");
        let may_begin = member.install.is_none() && member.dispatched <= state.index;
        if may_begin && let Some(core) = &mut member.core {
            core.hold_apply();
            member.install =
                Some(PendingInstall { from: leader, state, sender_term, prepared: true });
            self.stats.scenarios += 1;
        }
        Ok(())
    }
}
