//! Directed scenarios: steps that lead to a situation in which a mistake would show, and which
//! random steps seldom reach.
//!
//! They do only what a network or a clock could do: messages are late, links are cut, and the time
//! of one member passes faster than that of another.

use detcd_raft::{ConfChange, Message, NodeId, Payload, RaftCore, Term};

use crate::raft_fuzz::member::{PendingInstall, encode};
use crate::raft_fuzz::scenarios::{HeldResponses, Kind};
use crate::raft_fuzz::{ELECTION_TICKS, Group};

/// How many of a thousand steps start a scenario, and how many continue one.
const STARTS_PER_MILLE: u64 = 8;
const STEPS_PER_MILLE: u64 = 400;
/// A scenario that has not worked after this many steps is given up.
const STEPS_MAX: u32 = 1_500;

/// The time without faults in which leadership has to come back.
const CALM_TICKS: u32 = 5 * ELECTION_TICKS;

impl Group {
    /// Starts a scenario, or continues the present one.
    pub(super) fn step_scenarios(&mut self) -> Result<(), String> {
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
            self.let_go();
            return Ok(());
        }
        if self.scenarios.rng.chance(STEPS_PER_MILLE) && self.step_late_responses(&mut pending)? {
            return Ok(());
        }
        self.scenarios.pending = Some(pending);
        Ok(())
    }

    /// Makes all links work again.
    pub(super) fn let_go(&mut self) {
        self.network.heal();
        self.stale_leader = None;
    }

    fn start_scenario(&mut self, kind: Kind) -> Result<(), String> {
        match (kind, self.settled_leader()) {
            (Kind::LateResponses, Some(leader)) if self.voters(leader) > 2 => {
                self.start_late_responses(leader)
            }
            (Kind::LateAcks, Some(leader)) if self.voters(leader) > 4 => self.repeat_acks(leader),
            (Kind::EarlierTerm, Some(leader)) if self.voters(leader) == 5 => {
                self.spread_earlier_term(leader)
            }
            (Kind::InboundCut, Some(leader)) if self.voters(leader) > 1 => self.cut_inbound(leader),
            (Kind::Alone, _) => self.leave_alone(),
            (Kind::Rebuild, Some(leader)) => self.rebuild(leader),
            (Kind::NewMember, Some(leader)) if self.voters(leader) == 1 => {
                self.add_to_single_leader(leader)
            }
            (_, _) => Ok(()),
        }
    }

    fn voters(&mut self, id: NodeId) -> usize {
        self.core(id).map_or(0, |core| core.conf_state().voters.len())
    }

    /// The other members answer the heartbeats of a round of reads, and the responses are held
    /// back.
    fn start_late_responses(&mut self, leader: NodeId) -> Result<(), String> {
        self.read(leader)?;
        self.drain(leader)?;
        let is_heartbeat = |m: &Message| matches!(m.payload, Payload::Heartbeat { .. });
        for message in self.network.take(|m| m.from == leader && is_heartbeat(m)) {
            let to = message.to;
            self.deliver(message)?;
            self.drain(to)?;
        }
        self.make_stale_leader(leader);
        let held = self.network.take(|m| m.to == leader);
        let term = self.core(leader).map_or(0, |core| core.term());
        self.scenarios.pending = Some(HeldResponses { leader, term, held, steps: 0 });
        Ok(())
    }

    /// Waits until the next leader has committed an entry. Then the old leader gets a read, and the
    /// late responses.
    fn step_late_responses(&mut self, pending: &mut HeldResponses) -> Result<bool, String> {
        let leader = pending.leader;
        let leads = |core: &&mut RaftCore| core.is_leader() && core.term() == pending.term;
        if self.core(leader).filter(leads).is_none() {
            self.network.put_back(std::mem::take(&mut pending.held));
            self.let_go();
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
        self.let_go();
        Ok(true)
    }

    /// Whether a later leader has committed an entry.
    fn is_deposed(&self, pending: &HeldResponses) -> bool {
        let cores = self.members.values().filter_map(|member| member.core.as_ref());
        cores.into_iter().any(|core| core.term() > pending.term && core.has_committed_in_term())
    }

    /// Lets time pass for one of the other members.
    fn tick_other(&mut self, leader: NodeId) -> Result<(), String> {
        let others: Vec<NodeId> = self.members.keys().copied().filter(|id| *id != leader).collect();
        let id = *self.scenarios.rng.pick(&others);
        if let Some(core) = self.core(id) {
            core.tick();
        }
        self.after(id)
    }

    /// Draws one of the other voters. Returns it, and the rest of them.
    fn draw_partner(&mut self, leader: NodeId) -> (NodeId, Vec<NodeId>) {
        let voters = self.core(leader).map(|core| core.conf_state().voters.clone());
        let others: Vec<NodeId> =
            voters.into_iter().flatten().filter(|voter| *voter != leader).collect();
        let partner = *self.scenarios.rng.pick(&others);
        (partner, others.into_iter().filter(|id| *id != partner).collect())
    }

    /// Gives a leader some entries that reach only one follower. Returns its acknowledgements.
    fn propose_to_one(
        &mut self,
        (leader, partner): (NodeId, NodeId),
        proposals: u32,
    ) -> Result<Vec<Message>, String> {
        let mut acks = Vec::new();
        for _ in 0..proposals {
            self.propose(leader)?;
            self.drain(leader)?;
            for message in self.network.take(|m| (m.from, m.to) == (leader, partner)) {
                self.deliver(message)?;
                self.drain(partner)?;
            }
            self.sync_all(partner)?;
            for message in self.network.take(|m| (m.from, m.to) == (partner, leader)) {
                if matches!(message.payload, Payload::AppendResponse { reject: None, .. }) {
                    acks.push(message.clone());
                }
                self.deliver(message)?;
                self.drain(leader)?;
            }
        }
        // Nobody else ever gets them.
        self.network.drain();
        Ok(acks)
    }

    /// Lets some members hear only each other until one of them leads in a later term. All that it
    /// has sent as a leader is lost.
    fn elect_among(&mut self, group: &[NodeId], term: Term) -> Result<Option<NodeId>, String> {
        for _ in 0..CALM_TICKS {
            for id in group {
                if let Some(core) = self.core(*id) {
                    core.tick();
                }
                self.drain(*id)?;
            }
            for _ in 0..4 {
                for message in self.exchanged(group)? {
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

    /// Makes all durable that the members of a group have written, and takes out the messages
    /// between them.
    fn exchanged(&mut self, group: &[NodeId]) -> Result<Vec<Message>, String> {
        for id in group {
            self.sync_all(*id)?;
        }
        Ok(self.network.take(|m| group.contains(&m.from) && group.contains(&m.to)))
    }

    pub(super) fn sync_all(&mut self, id: NodeId) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("a member of the group");
        member.disk.sync(usize::MAX);
        while self.members[&id].core.is_some() && self.members[&id].disk.has_news() {
            self.tell_synced(id)?;
        }
        self.drain(id)
    }

    /// A leader and one follower have entries that the others lack. The others elect a leader.
    /// All members take its log, and it hands over to the first leader. That one now gets the old
    /// acknowledgements.
    fn repeat_acks(&mut self, leader: NodeId) -> Result<(), String> {
        let term = self.core(leader).map_or(0, |core| core.term());
        let (partner, rest) = self.draw_partner(leader);
        let acks = self.propose_to_one((leader, partner), 10)?;
        if self.elect_among(&rest, term)?.is_none() {
            return Ok(());
        }
        self.let_go();
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for _ in 0..CALM_TICKS {
            self.calm_tick(&ids)?;
            let Some(other) = self.settled_leader() else { continue };
            if other == leader {
                return self.redeliver_acks((leader, partner), acks);
            }
            let core = self.core(other).expect("a leader runs");
            core.transfer_leader(leader).ok();
            self.drain(other)?;
        }
        Ok(())
    }

    /// The old acknowledgements reach a leader whose log is as long as they say, but has other
    /// entries.
    fn redeliver_acks(
        &mut self,
        (leader, partner): (NodeId, NodeId),
        acks: Vec<Message>,
    ) -> Result<(), String> {
        let said = |m: &Message| match m.payload {
            Payload::AppendResponse { index, .. } => index,
            _ => 0,
        };
        let highest = acks.iter().map(said).max().unwrap_or(0);
        let Some(core) = self.core(leader).filter(|core| highest > core.commit_index()) else {
            return Ok(());
        };
        let missing = highest.saturating_sub(core.last_index());
        // The member that had sent them gets no messages for a while.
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

    /// A leader and one follower have an entry that the others lack, and the next leader has one
    /// that nobody else has. Then a leader is elected without that one, and spreads the first
    /// entry. As soon as it has committed something, the one in between is back and stands for
    /// election.
    fn spread_earlier_term(&mut self, leader: NodeId) -> Result<(), String> {
        let term = self.core(leader).map_or(0, |core| core.term());
        let (partner, rest) = self.draw_partner(leader);
        self.propose_to_one((leader, partner), 1)?;
        let Some(between) = self.elect_among(&rest, term)? else { return Ok(()) };
        self.sync_all(between)?;
        self.network.drain();
        let mut others = rest.clone();
        others.retain(|id| *id != between);
        others.extend([leader, partner]);
        let Some(next) = self.elect_among(&others, term + 1)? else { return Ok(()) };
        let commit = self.core(next).map_or(0, |core| core.commit_index());
        let has_committed = |core: &&mut RaftCore| core.commit_index() > commit;
        for _ in 0..CALM_TICKS {
            if let Some(core) = self.core(next) {
                core.tick();
            }
            self.drain(next)?;
            for message in self.exchanged(&others)? {
                let to = message.to;
                self.deliver(message)?;
                self.sync_all(to)?;
                if self.core(next).filter(has_committed).is_some() {
                    self.stats.scenarios += 1;
                    self.network.drain();
                    self.elect_among(&rest, term + 2)?;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Lets no message reach a leader for two election timeouts.
    fn cut_inbound(&mut self, leader: NodeId) -> Result<(), String> {
        if !self.profile.check_quorum {
            return Ok(());
        }
        self.pass_time(leader, 2 * ELECTION_TICKS + 1)?;
        self.stats.scenarios += 1;
        if self.core(leader).is_some_and(|core| core.is_leader()) {
            return Err(format!("StableLeadership: {leader} leads, and hears from nobody"));
        }
        Ok(())
    }

    /// Lets no message reach some member for several election timeouts.
    fn leave_alone(&mut self) -> Result<(), String> {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        let id = *self.scenarios.rng.pick(&ids);
        let Some(before) = self.core(id).map(|core| core.term()) else { return Ok(()) };
        self.pass_time(id, 4 * ELECTION_TICKS)?;
        self.stats.scenarios += 1;
        let keeps_term = self.profile.pre_vote && self.voters(id) > 1;
        let Some(core) = self.core(id) else { return Ok(()) };
        let (after, leader) = (core.term(), core.leader());
        if keeps_term && after > before {
            return Err(format!(
                "StableLeadership: {id} was alone, and went from term {before} to {after}"
            ));
        }
        if leader != 0 && leader != id {
            return Err(format!("Liveness: {id} hears from nobody, and follows {leader}"));
        }
        Ok(())
    }

    /// A leader that was alone adds a member, which does not answer for an election timeout.
    fn add_to_single_leader(&mut self, leader: NodeId) -> Result<(), String> {
        let Some(core) = self.core(leader) else { return Ok(()) };
        let (term, conf) = (core.term(), core.conf_state().clone());
        let Some(new_member) = self.members.keys().copied().find(|id| !conf.contains(*id)) else {
            return Ok(());
        };
        let change = ConfChange::AddVoter(new_member);
        let core = self.core(leader).expect("looked at above");
        core.propose_conf_change(encode(&change), change).ok();
        self.drain(leader)?;
        self.sync_all(leader)?;
        let member = self.members.get_mut(&leader).expect("a member of the group");
        self.stats.conf_changes += member.apply(usize::MAX);
        self.drain(leader)?;
        // The leader refuses the new member if another change is under way.
        if !self.core(leader).is_some_and(|core| core.conf_state().voters.contains(&new_member)) {
            return Ok(());
        }
        self.pass_time(leader, ELECTION_TICKS)?;
        self.stats.scenarios += 1;
        match self.core(leader) {
            Some(core) if !core.is_leader() && core.term() == term => Err(format!(
                "StableLeadership: {leader} added {new_member}, and gave it no time to answer"
            )),
            _ => Ok(()),
        }
    }

    /// A follower begins to fetch the leader's state, as if its own were corrupted.
    fn rebuild(&mut self, leader: NodeId) -> Result<(), String> {
        let state = self.members[&leader].machine.clone();
        let ids: Vec<NodeId> = self.members.keys().copied().filter(|id| *id != leader).collect();
        if ids.is_empty() {
            return Ok(());
        }
        let id = *self.scenarios.rng.pick(&ids);
        let member = self.members.get_mut(&id).expect("a member of the group");
        let may_begin = member.install.is_none() && member.handed_out <= state.index;
        if let Some(core) = member.core.as_mut().filter(|_| may_begin) {
            core.hold_apply();
            member.install = Some(PendingInstall { from: leader, state, prepared: true });
            self.stats.scenarios += 1;
        }
        Ok(())
    }

    fn pass_time(&mut self, id: NodeId, ticks: u32) -> Result<(), String> {
        for _ in 0..ticks {
            if let Some(core) = self.core(id) {
                core.tick();
            }
            self.drain(id)?;
        }
        Ok(())
    }
}
