//! Tests the Raft core alone, without a runtime: many cores run in one loop, with messages that are
//! lost, repeated and reordered, disks that lose unsynced data, and checks after every step.
//!
//! `run(seed, steps)` makes one run from a seed, called a history. It has `steps` steps with
//! faults. Then the faults end, and the group must elect a leader and apply a proposal within a
//! limited time. An error names the broken guarantee. `RAFT_FUZZ_SEEDS=100000 cargo test -p
//! detcd-sim raft_fuzz` searches.

mod checker;
mod disk;
mod fault_profile;
mod leader_exit;
mod losses;
mod member;
mod network;
mod random_step;
mod scenario_steps;
mod scenarios;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_raft::{ConfState, Config, Index, Loss, Message, NodeId, Payload, RaftCore, Violation};

use crate::raft_fuzz::checker::{BOOTSTRAP_INDEX, Checker};
use crate::raft_fuzz::disk::Manifest;
use crate::raft_fuzz::fault_profile::{FaultProfile, Losses};
use crate::raft_fuzz::member::{Member, PendingInstall};
use crate::raft_fuzz::network::Network;
use crate::raft_fuzz::scenarios::Scenarios;
use crate::random::{SimRng, label_hash};

/// Mixed into the state of each generator. The seeds of the regression tests depend on it.
const SALT: u64 = 0x5851_f42d_4c95_7f2d;

/// Counters of one history. They show whether the search reaches the intended situations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub(crate) steps: u64,
    pub(crate) messages: u64,
    pub(crate) leaders: u64,
    pub(crate) committed: u64,
    pub(crate) crashes: u64,
    pub(crate) truncations: u64,
    pub(crate) conf_changes: u64,
    pub(crate) installs: u64,
    pub(crate) transfers: u64,
    pub(crate) reads_served: u64,
    pub(crate) reads_refused: u64,
    /// Directed scenarios that were completed.
    pub(crate) scenarios: u64,
    /// Groups at rest whose leader's process ended.
    pub(crate) gone_leaders: u64,
    /// Disks that lost entries, or went back to a copy.
    pub(crate) losses: u64,
    pub(crate) heal_ticks: u64,
}

/// Makes one history. The same seed and steps give the same `Stats`.
pub fn run(seed: u64, steps: usize) -> Result<Stats, String> {
    let outcome = catch_unwind(AssertUnwindSafe(|| Group::new(seed).run(steps)));
    outcome.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(format!("NoPanic: {}", text.unwrap_or_default()))
    })
}

/// The whole group with its network.
struct Group {
    rng: SimRng,
    profile: FaultProfile,
    scenarios: Scenarios,
    losses: Losses,
    /// The random generator for the last part of a history.
    exit_rng: SimRng,
    network: Network,
    members: BTreeMap<NodeId, Member>,
    checker: Checker,
    /// Snapshot transfers that ended: (leader, follower, success).
    reports: Vec<(NodeId, NodeId, bool)>,
    /// A leader that is cut off and whose clock is slow: it will be deposed without noticing.
    stale_leader: Option<NodeId>,
    /// For each read: the last committed index when it began.
    reads: BTreeMap<u64, Index>,
    next_ctx: u64,
    next_proposal: u64,
    stats: Stats,
}

impl Group {
    fn new(seed: u64) -> Group {
        let mut rng = SimRng::from_state(seed ^ SALT);
        let mut profile = FaultProfile::draw(&mut rng);
        let scenario_rng = SimRng::from_state(label_hash(seed, "traps") ^ SALT);
        let scenarios = Scenarios::draw(scenario_rng, &mut profile);
        let mut network = Network::default();
        network.drop_per_mille = profile.drop_per_mille;
        network.duplicate_per_mille = profile.duplicate_per_mille;
        network.reorder = profile.reorder;
        network.cut_loses_per_mille = profile.cut_loses_per_mille;
        let founders: Vec<NodeId> = (1..=profile.founders).collect();
        let conf =
            ConfState { voters: founders.iter().copied().collect(), learners: Default::default() };
        let loss_rng = SimRng::from_state(label_hash(seed, "losses") ^ SALT);
        let losses = Losses::draw(loss_rng, profile.founders);
        let mut group = Group {
            rng,
            losses,
            profile,
            scenarios,
            exit_rng: SimRng::from_state(label_hash(seed, "gone leader") ^ SALT),
            network,
            members: BTreeMap::new(),
            checker: Checker::default(),
            reports: Vec::new(),
            stale_leader: None,
            reads: BTreeMap::new(),
            next_ctx: 0,
            next_proposal: 0,
            stats: Stats::default(),
        };
        let pool = if group.profile.conf_changes { group.profile.founders + 2 } else { 0 };
        for id in 1..=group.profile.founders.max(pool) {
            let config = group.config(id);
            let mut member = Member::new(config);
            if founders.contains(&id) {
                member.found(Manifest { index: BOOTSTRAP_INDEX, term: 1, conf: conf.clone() });
            }
            group.members.insert(id, member);
        }
        group
    }

    fn config(&mut self, id: NodeId) -> Config {
        Config {
            id,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: HEARTBEAT_TICKS,
            max_append_bytes: *self.rng.pick(&[1, 100, 1000]),
            max_inflight_messages: *self.rng.pick(&[1, 2, 16]),
            max_inflight_bytes: *self.rng.pick(&[64, 10_000]),
            pre_vote: self.profile.pre_vote,
            initial_tick_advance: self.rng.chance(500),
            check_quorum: self.profile.check_quorum,
            seed: self.rng.next(),
            max_uncommitted_bytes: 1000,
            max_ready_bytes: *self.rng.pick(&[1, 100, 10_000]),
        }
    }

    fn run(&mut self, steps: usize) -> Result<Stats, String> {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for id in &ids {
            self.start(*id)?;
        }
        for _ in 0..steps * self.profile.length {
            self.stats.steps += 1;
            self.random_step()?;
            // The scenarios count on every voter.
            if self.losses.are_on() { self.step_losses()? } else { self.step_scenarios()? }
        }
        match self.heal() {
            Err(error) if error.starts_with("Liveness") && self.may_be_beyond_repair() => {}
            healed => healed?,
        }
        Ok(self.stats)
    }

    fn core(&mut self, id: NodeId) -> Option<&mut RaftCore> {
        self.members.get_mut(&id)?.core.as_mut()
    }

    fn start(&mut self, id: NodeId) -> Result<(), String> {
        let seed = self.rng.next();
        let member = self.members.get_mut(&id).expect("a member of the group");
        if member.core.is_none() {
            member.start(seed);
            self.checker.started(member.core.as_ref().expect("just started"))?;
        }
        self.drain(id)
    }

    fn crash(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("a member of the group");
        if member.core.is_some() {
            self.stats.crashes += 1;
            member.crash(&mut self.rng);
        }
    }

    fn put(&mut self, message: Message) -> Result<(), String> {
        self.checker.leaves(&message)?;
        if message.payload == Payload::TimeoutNow {
            self.check_successor(message.from, message.to)?;
        }
        self.stats.messages += 1;
        if let Some(lost) = self.network.put(message) {
            self.lost(lost);
        }
        Ok(())
    }

    /// Checks that a member which is told to campaign has the whole log. Otherwise it would depose
    /// the leader for nothing.
    fn check_successor(&self, leader: NodeId, successor: NodeId) -> Result<(), String> {
        let core = |id: &NodeId| self.members[id].core.as_ref();
        let (Some(leads), Some(follows)) = (core(&leader), core(&successor)) else { return Ok(()) };
        // Inputs that are gathered before a `Ready` may be newer than the message. And in a later
        // term the successor may have lost entries that it had.
        if self.losses.are_on()
            || self.profile.gather_per_mille > 0
            || leads.term() != follows.term()
        {
            return Ok(());
        }
        let last = leads.last_index();
        if self.members[&successor].disk.image.holds(last, leads.term_at(last).unwrap_or(0)) {
            return Ok(());
        }
        Err(format!("StableLeadership: {leader} hands over to {successor}, which lacks {last}"))
    }

    /// A lost offer of a snapshot is noticed by the leader's driver.
    fn lost(&mut self, message: Message) {
        if matches!(message.payload, Payload::Snapshot { .. }) {
            self.reports.push((message.from, message.to, false));
        }
    }

    fn deliver(&mut self, message: Message) -> Result<(), String> {
        let to = message.to;
        match self.core(to) {
            Some(core) => core.step(message),
            None => self.lost(message),
        }
        self.after(to)
    }

    /// After an input: takes the `Ready` at once in most cases, and sometimes gathers more inputs
    /// first.
    fn after(&mut self, id: NodeId) -> Result<(), String> {
        if self.rng.chance(self.profile.gather_per_mille) {
            return self.check(id);
        }
        self.drain(id)
    }

    fn check(&mut self, id: NodeId) -> Result<(), String> {
        let members = &self.members;
        if let Some(core) = &members[&id].core {
            if core.is_leader() && !self.checker.knows_leader(core.term()) {
                self.stats.leaders += 1;
            }
            self.checker.stepped(core, |id| &members[&id].disk.image)?;
            self.stats.committed = self.checker.committed_to();
        }
        Ok(())
    }

    /// Carries out the `Ready` of `id`.
    fn drain(&mut self, id: NodeId) -> Result<(), String> {
        self.check(id)?;
        while self.core(id).is_some_and(|core| core.has_ready()) {
            let ready = self.core(id).expect("looked at above").ready();
            if let Some(violation) = ready.violations.first()
                && !(*violation == Violation::MajorityDamaged && self.may_be_beyond_repair())
            {
                return Err(format!("NoFalseProof: {id} reports {violation:?}"));
            }
            for message in ready.messages {
                self.put(message)?;
            }
            let member = self.members.get_mut(&id).expect("a member of the group");
            let core = member.core.as_ref().expect("looked at above");
            if let Some(write) = ready.write {
                self.checker.written(core, &write.entries)?;
                if write.entries.first().is_some_and(|first| first.index <= member.last_written) {
                    self.stats.truncations += 1;
                }
                member.last_written = core.last_index();
                member.disk.put(write);
            }
            for entry in ready.committed {
                let image = &member.disk.image;
                if member.install.as_ref().is_some_and(|install| install.prepared) {
                    let index = entry.index;
                    return Err(format!("StateMachineSafety: {id} gets {index} during an install"));
                }
                self.checker.applies(id, member.handed_out, &entry, image)?;
                member.handed_out = entry.index;
                member.applying.push_back(entry);
            }
            if let Some(offer) = ready.snapshot {
                self.fetch(id, offer.from, offer.index);
            }
            for read in ready.read_states {
                let committed = self.reads.remove(&read.ctx);
                match (read.index, committed) {
                    (Some(index), Some(committed)) => {
                        self.stats.reads_served += 1;
                        self.checker.read(id, committed, index)?;
                    }
                    (None, Some(_)) => self.stats.reads_refused += 1,
                    (_, None) => return Err(format!("ReadOnce: {} answered twice", read.ctx)),
                }
            }
            self.check(id)?;
        }
        Ok(())
    }

    /// A follower's driver fetches the state of the leader, which may fail.
    fn fetch(&mut self, id: NodeId, from: NodeId, index: Index) {
        let source = &self.members[&from];
        let ok = source.core.is_some() && source.machine.index >= index;
        if !ok || self.rng.chance(self.profile.drop_per_mille) {
            self.reports.push((from, id, false));
            return;
        }
        let state = source.machine.clone();
        let member = self.members.get_mut(&id).expect("a member of the group");
        member.install = Some(PendingInstall { from, state, prepared: false });
    }

    /// One step of an install that is under way.
    fn install(&mut self, id: NodeId) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("a member of the group");
        if let Some((from, installed)) = member.step_install(&mut self.rng) {
            self.stats.installs += u64::from(installed);
            if let (true, Some(core)) = (installed, &member.core) {
                self.checker.installed(core, member.machine.term)?;
            }
            self.reports.push((from, id, true));
        }
        self.after(id)
    }

    /// Tells a core that a write is durable, and sends the messages that waited for it.
    fn tell_synced(&mut self, id: NodeId) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("a member of the group");
        let Some(core) = &mut member.core else { return Ok(()) };
        if let Some((seq, messages)) = member.disk.next_synced() {
            core.persisted(seq);
            for message in messages {
                self.put(message)?;
            }
        }
        self.after(id)
    }

    fn report(&mut self, position: usize) -> Result<(), String> {
        let (leader, peer, ok) = self.reports.swap_remove(position);
        if let Some(core) = self.core(leader) {
            core.report_snapshot(peer, ok);
        }
        self.after(leader)
    }

    fn propose(&mut self, id: NodeId) -> Result<(), String> {
        self.next_proposal += 1;
        let mut data = self.next_proposal.to_be_bytes().to_vec();
        data.resize(8 + self.rng.index(40), 0);
        let batch = vec![Bytes::from(data); 1 + self.rng.index(3)];
        if let Some(core) = self.core(id) {
            core.propose(batch).ok();
        }
        self.after(id)
    }

    fn read(&mut self, id: NodeId) -> Result<(), String> {
        self.next_ctx += 1;
        let (ctx, committed) = (self.next_ctx, self.checker.committed_to());
        if self.core(id).is_some_and(|core| core.read_index(ctx).is_ok()) {
            self.reads.insert(ctx, committed);
        }
        self.after(id)
    }

    /// The members that come back after the faults: all, or a majority of the voters.
    fn survivors(&mut self) -> Vec<NodeId> {
        let mut ids: Vec<NodeId> = self.members.keys().copied().collect();
        // A member with a loss needs all other voters.
        if self.profile.loses_a_minority && !self.profile.conf_changes && !self.losses.are_on() {
            let minority = (ids.len() - 1) / 2;
            for _ in 0..minority {
                let lost = ids.remove(self.rng.index(ids.len()));
                self.crash(lost);
            }
        }
        ids
    }

    /// Ends the faults. No message is lost any more, and the group must recover by itself.
    fn heal(&mut self) -> Result<(), String> {
        self.let_go();
        let ids = self.survivors();
        for id in &ids {
            self.start(*id)?;
        }
        let marker = Bytes::from_static(b"after the storm");
        let mut proposed_in = 0;
        let (mut durable, mut moved_at) = (0, 0);
        for tick in 1..=HEAL_TICKS_MAX * 10 {
            self.stats.heal_ticks = tick;
            self.calm_tick(&ids)?;
            // A member that is catching up with a long log, entry by entry, is not stuck.
            let before = std::mem::replace(&mut durable, self.durable_entries());
            if before != durable {
                moved_at = tick;
            }
            let leader = self.settled_leader();
            // In a bare majority all members have to agree, which may take longer.
            let timeout = if ids.len() < self.members.len() { 20 } else { 10 };
            // A leader may have led until it applied its own removal, at the end of that log.
            let stands_still = tick - moved_at > u64::from(ELECTION_TICKS) * timeout;
            if leader.is_none() && stands_still {
                return Err(format!("Liveness: no leader after {tick} ticks{}", self.describe()));
            }
            if tick > HEAL_TICKS_MAX && stands_still {
                break;
            }
            let Some(leader) = leader else { continue };
            let core = self.core(leader).expect("a leader runs");
            let (term, conf) = (core.term(), core.conf_state().clone());
            if proposed_in != term && core.propose(vec![marker.clone()]).is_ok() {
                proposed_in = term;
            }
            // Removed members are switched off, as an operator would do.
            for id in &ids {
                if conf.contains(*id) {
                    self.start(*id)?;
                } else {
                    self.crash(*id);
                }
            }
            let last = self.core(leader).expect("a leader runs").last_index();
            let everywhere = conf.voters.iter().chain(&conf.learners).all(|id| {
                let member = &self.members[id];
                let is_whole = member.core.as_ref().is_some_and(|core| core.loss() == Loss::None);
                !ids.contains(id) || (member.machine.index == last && is_whole)
            });
            let in_log = (1..=last).any(|index| {
                self.checker.committed_at(index).is_some_and(|entry| entry.data == marker)
            });
            if everywhere && in_log && self.network_is_quiet() {
                self.hand_over(leader, &ids)?;
                return self.lose_leader(&ids);
            }
        }
        let members = self.describe();
        let ticks = self.stats.heal_ticks;
        Err(format!("Liveness: not all is applied after {ticks} ticks{members}"))
    }

    /// Checks that without faults leadership goes at once to the member that is named.
    fn hand_over(&mut self, leader: NodeId, ids: &[NodeId]) -> Result<(), String> {
        let voters = self.core(leader).expect("a leader runs").conf_state().voters.clone();
        let others: Vec<NodeId> =
            ids.iter().copied().filter(|id| *id != leader && voters.contains(id)).collect();
        if !self.profile.hands_over || others.is_empty() {
            return Ok(());
        }
        let target = *self.rng.pick(&others);
        let core = self.core(leader).expect("a leader runs");
        core.transfer_leader(target).map_err(|refused| format!("Liveness: {refused:?}"))?;
        self.stats.transfers += 1;
        for _ in 0..ELECTION_TICKS {
            self.calm_tick(ids)?;
            if self.core(target).is_some_and(|core| core.is_leader()) {
                return Ok(());
            }
        }
        let members = self.describe();
        Err(format!("StableLeadership: {leader} did not hand over to {target}{members}"))
    }

    /// Describes each member in one line, for the analysis of a failure.
    fn describe(&self) -> String {
        let mut text = String::new();
        for (id, member) in &self.members {
            let line = match &member.core {
                None => format!("\n  {id}: down"),
                Some(core) => format!(
                    "\n  {id}: {:?} {:?} log {}..{}/{} persisted {} applied {} {:?} {:?}",
                    core.role(),
                    core.hard_state(),
                    core.first_index(),
                    core.last_index(),
                    core.last_term(),
                    core.persisted_index(),
                    core.applied_index(),
                    core.conf_state(),
                    core.progress(),
                ),
            };
            text.push_str(&line);
        }
        text
    }

    /// The sum of the persisted indexes of all running members. It grows as long as any of them
    /// makes progress.
    fn durable_entries(&self) -> Index {
        let cores = self.members.values().filter_map(|member| member.core.as_ref());
        cores.map(|core| core.persisted_index()).sum()
    }

    fn network_is_quiet(&self) -> bool {
        self.members.values().all(|member| member.core.is_none() || member.disk.is_idle())
    }

    /// A leader that has committed in its term and is not handing over.
    fn settled_leader(&self) -> Option<NodeId> {
        let cores = self.members.values().filter_map(|member| member.core.as_ref());
        cores
            .filter(|core| core.has_committed_in_term() && core.conf_state().contains(core.id()))
            .max_by_key(|core| core.term())
            .map(|core| core.id())
    }

    /// One tick for all, with time for a few round trips.
    fn calm_tick(&mut self, ids: &[NodeId]) -> Result<(), String> {
        for id in ids {
            if let Some(core) = self.core(*id) {
                core.tick();
            }
            self.drain(*id)?;
        }
        for _ in 0..4 {
            for message in self.network.drain() {
                self.deliver(message)?;
            }
            for id in ids {
                let member = self.members.get_mut(id).expect("a member of the group");
                member.disk.sync(usize::MAX);
                while !self.members[id].disk.is_idle() {
                    self.tell_synced(*id)?;
                    if self.members[id].core.is_none() {
                        break;
                    }
                    let member = self.members.get_mut(id).expect("a member of the group");
                    member.disk.sync(usize::MAX);
                }
                self.install(*id)?;
                self.apply(*id, usize::MAX)?;
                self.drain(*id)?;
            }
            while !self.reports.is_empty() {
                self.report(0)?;
            }
        }
        Ok(())
    }

    fn apply(&mut self, id: NodeId, count: usize) -> Result<(), String> {
        let member = self.members.get_mut(&id).expect("a member of the group");
        self.stats.conf_changes += member.apply(count);
        self.after(id)
    }
}

const ELECTION_TICKS: u32 = 10;
const HEARTBEAT_TICKS: u32 = 2;

const HEAL_TICKS_MAX: u64 = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_of_histories_break_no_guarantee() {
        let seeds = std::env::var("RAFT_FUZZ_SEEDS").ok().and_then(|text| text.parse().ok());
        let from =
            std::env::var("RAFT_FUZZ_FROM").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        let mut failures = Vec::new();
        let mut totals = Stats::default();
        for seed in from..from + seeds.unwrap_or(2000) {
            match run(seed, 400) {
                Ok(stats) => totals.add(&stats),
                Err(error) => failures.push(format!("seed {seed}: {error}")),
            }
        }
        println!("{totals:?}");
        failures.truncate(20);
        assert!(failures.is_empty(), "{}", failures.join("\n"));
        assert!(totals.reaches_everything(), "some kind of event never happened: {totals:?}");
    }

    /// A false alarm. A leader refused a new member, because it was promoting a learner. That
    /// learner had long been silent, so the leader rightly stepped down. The scenario had counted
    /// two voters, and took the second for the new member.
    #[test]
    fn a_promoted_learner_is_not_taken_for_a_new_member() {
        assert_eq!(run(118_484_984, 500).err(), None);
    }

    #[test]
    fn a_seed_has_one_history() {
        for seed in 0..50 {
            assert_eq!(run(seed, 300), run(seed, 300), "seed {seed}");
        }
    }
}
