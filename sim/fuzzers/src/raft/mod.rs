//! Fuzzes the Raft core in isolation, without a runtime. Several cores run in one loop while
//! messages are dropped, duplicated and reordered and disks lose unsynced data. Invariants are
//! checked after every step.
//!
//! `run(seed, steps)` injects faults for `steps` steps and then heals the group, which must elect a
//! leader and then complete writes, reads, leadership transfers and membership changes within a
//! bound. A [`Violation`] identifies the violated guarantee. `cargo sim raft-fuzz` and
//! `cargo sim test` both run many seeds.
//!
//! Some seeds break Raft's assumptions instead, by replacing disks. See the `forks` module. Every
//! run ends by checking some of Raft's timers on new clusters; see the `timing` module.

mod checker;
mod disk;
mod fault_profile;
mod forks;
mod healing;
mod leader_exit;
mod liveness;
mod losses;
mod member;
mod network;
mod random_step;
mod rules;
mod scenario_steps;
mod scenarios;
pub mod stats;
mod timing;
pub mod violation;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_raft::{Entry, Index, Message, NodeId, Payload, RaftCore, ReadState, SoftState, Write};

use crate::raft::checker::Checker;
use crate::raft::disk::SyncedWrite;
use crate::raft::fault_profile::{FaultProfile, Losses};
use crate::raft::forks::ForkingGroup;
use crate::raft::member::{
    ELECTION_TICKS, FinishedInstall, HEARTBEAT_TICKS, Member, PendingInstall, PendingRead,
    UNCOMMITTED_BYTES_MAX,
};
use crate::raft::network::{Network, SnapshotReport};
use crate::raft::rules::Rules;
use crate::raft::scenarios::Scenarios;
use crate::raft::stats::Stats;
use crate::raft::violation::Violation;
use sim_machine::random::{SimRng, label_hash};

/// The number of steps with faults in a standard run.
pub const STEPS: usize = 2_000;
/// The number of standard runs in `cargo test`. Most mutants fail within 100 seeds, but a few sites
/// are reached by only about one seed in 1,000.
pub const TEST_SEEDS: u64 = 5_000;
/// The fraction of runs that fork the history, and are checked by the `forks` module instead.
const FORK_PER_MILLE: u64 = 200;

/// Mixed into each RNG's state. Changing it invalidates the regression seeds.
const SALT: u64 = 0x5851_f42d_4c95_7f2d;

/// The fraction of groups that start with a learner. Randomly added learners rarely last long.
const LEARNER_PER_MILLE: u64 = 300;
/// The fraction of runs in which members switch between versions with and without stamps.
const MIXED_VERSIONS_PER_MILLE: u64 = 250;

/// Runs the fuzzer once. The same `seed` and `steps` always produce the same `Stats`.
///
/// # Errors
/// Returns the first violated guarantee. A panic counts as a violation.
pub fn run(seed: u64, steps: usize) -> Result<Stats, Violation> {
    let has_learner = SimRng::new(seed, "learner").chance(LEARNER_PER_MILLE);
    let mixes_versions = SimRng::new(seed, "versions").chance(MIXED_VERSIONS_PER_MILLE);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let stats = if SimRng::new(seed, "forks").chance(FORK_PER_MILLE) {
            ForkingGroup::new(seed, has_learner, mixes_versions).run(steps)?
        } else {
            Group::new(seed, has_learner, mixes_versions).run(steps)?
        };
        timing::check(seed)?;
        Ok(stats)
    }));
    outcome.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
        Err(Violation::NoPanic(text.unwrap_or_default()))
    })
}

/// The whole group with its network.
struct Group {
    rng: SimRng,
    profile: FaultProfile,
    scenarios: Scenarios,
    losses: Losses,
    /// The RNG for `leader_exit`, the final phase of a run.
    exit_rng: SimRng,
    network: Network,
    members: BTreeMap<NodeId, Member>,
    checker: Checker,
    rules: Rules,
    reports: Vec<SnapshotReport>,
    /// An isolated leader with a slow clock, which will be deposed without noticing.
    stale_leader: Option<NodeId>,
    next_ctx: u64,
    next_proposal: u64,
    stats: Stats,
}

impl Group {
    /// Generates the fault profile and members from `seed`, without starting the members.
    fn new(seed: u64, has_learner: bool, mixes_versions: bool) -> Group {
        let mut rng = SimRng::from_state(seed ^ SALT);
        let mut profile = FaultProfile::generate(&mut rng);
        let scenario_rng = SimRng::from_state(label_hash(seed, "traps") ^ SALT);
        let scenarios = Scenarios::generate(scenario_rng, &mut profile);
        profile.has_learner = has_learner;
        profile.mixes_versions = mixes_versions;

        let loss_rng = SimRng::from_state(label_hash(seed, "losses") ^ SALT);
        let losses = Losses::generate(loss_rng, profile.initial_members);
        let members = member::generate_all(&profile, &mut rng);
        let network = Network::new(&profile);
        Group {
            rng,
            losses,
            profile,
            scenarios,
            exit_rng: SimRng::from_state(label_hash(seed, "gone leader") ^ SALT),
            network,
            members,
            checker: Checker::default(),
            rules: Rules::default(),
            reports: Vec::new(),
            stale_leader: None,
            next_ctx: 0,
            next_proposal: 0,
            stats: Stats::default(),
        }
    }

    /// Starts all members, runs random steps with faults, then heals the group and checks that it
    /// recovers.
    fn run(&mut self, steps: usize) -> Result<Stats, Violation> {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for id in &ids {
            self.start(*id)?;
        }

        for _ in 0..steps * self.profile.length {
            self.stats.steps += 1;
            self.random_step()?;
            // Scenarios need every voter intact, so they are never combined with data loss.
            if self.losses.are_enabled() { self.step_losses()? } else { self.step_scenarios()? }
        }

        match self.heal() {
            // A group of one or two voters need not recover after one of them has lost data.
            Err(Violation::Liveness(_)) if self.may_be_unrecoverable() => return Ok(self.stats),
            healed => healed?,
        }

        let leader = self.check_liveness()?;
        self.lose_leader(leader)?;
        Ok(self.stats)
    }

    fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).expect("member should exist")
    }

    /// The IDs of all members except `id`, running or not.
    fn others(&self, id: NodeId) -> Vec<NodeId> {
        self.members.keys().copied().filter(|other| *other != id).collect()
    }

    /// The core of a member, or `None` while it is down.
    fn core(&mut self, id: NodeId) -> Option<&mut RaftCore> {
        self.members.get_mut(&id)?.core.as_mut()
    }

    /// The core of a member that is known to be running.
    fn running(&mut self, id: NodeId) -> &mut RaftCore {
        self.core(id).expect("member should be running")
    }

    /// The cores of all running members.
    fn cores(&self) -> impl Iterator<Item = &RaftCore> {
        self.members.values().filter_map(|member| member.core.as_ref())
    }

    /// Starts a member from its disk, unless it is already running.
    fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let seed = self.rng.next();
        let member = self.members.get_mut(&id).expect("member should exist");
        if member.core.is_none() {
            member.start(seed);
            self.checker.started(member.core.as_ref().expect("just started"))?;
        }
        self.drain(id)
    }

    fn crash(&mut self, id: NodeId) {
        let member = self.members.get_mut(&id).expect("member should exist");
        if member.core.is_some() {
            self.stats.crashes += 1;
            member.crash(&mut self.rng);
        }
    }

    /// Checks a message and hands it to the network.
    fn send(&mut self, mut message: Message) -> Result<(), Violation> {
        self.members[&message.from].strip_unknown_fields(&mut message);
        self.checker.sent(&message)?;
        self.rules.sent(&message)?;
        self.check_append_size(&message)?;
        if message.payload == Payload::TimeoutNow {
            self.check_successor(message.from, message.to)?;
        }

        self.stats.messages += 1;
        if let Some(lost) = self.network.put(message) {
            self.drop_message(lost);
        }
        Ok(())
    }

    /// Checks that an append exceeds the sender's size limit only if it holds a single entry.
    fn check_append_size(&self, message: &Message) -> Result<(), Violation> {
        let Payload::Append { entries, .. } = &message.payload else { return Ok(()) };
        let bytes: usize = entries.iter().map(Entry::size_bytes).sum();
        if entries.len() > 1 && bytes > self.members[&message.from].config.max_append_bytes {
            return Err(Violation::FlowControl(format!("{} sends {bytes} bytes", message.from)));
        }
        Ok(())
    }

    /// Checks that the target of a leadership transfer has the whole log. Otherwise its campaign
    /// would depose the leader needlessly.
    fn check_successor(&self, leader: NodeId, successor: NodeId) -> Result<(), Violation> {
        let Some(leader_core) = &self.members[&leader].core else { return Ok(()) };
        let Some(successor_core) = &self.members[&successor].core else { return Ok(()) };

        // The logs may have changed since the leader made the message. If inputs are batched, the
        // leader may have appended more. After a disk loss or in a later term, the successor may
        // lack entries that it had.
        if self.losses.are_enabled()
            || self.profile.batch_per_mille > 0
            || leader_core.term() != successor_core.term()
        {
            return Ok(());
        }

        let last = leader_core.last_index();
        let last_term = leader_core.term_at(last).unwrap_or(0);
        if self.members[&successor].disk.image.holds(last, last_term) {
            return Ok(());
        }
        Err(Violation::StableLeadership(format!(
            "{leader} transfers leadership to {successor}, which lacks {last}"
        )))
    }

    /// Drops a message. If it offered a snapshot, the leader will learn that the transfer failed.
    fn drop_message(&mut self, message: Message) {
        if matches!(message.payload, Payload::Snapshot { .. }) {
            self.reports.push(SnapshotReport {
                leader: message.from,
                follower: message.to,
                succeeded: false,
            });
        }
    }

    /// Delivers a message, or drops it if the recipient is down.
    fn deliver(&mut self, mut message: Message) -> Result<(), Violation> {
        let to = message.to;
        if let Some(member) = self.members.get(&to) {
            member.strip_unknown_fields(&mut message);
        }
        match self.members.get_mut(&to).and_then(|member| member.core.as_mut()) {
            Some(core) => self.rules.deliver(core, message)?,
            None => self.drop_message(message),
        }
        self.after_input(to)
    }

    /// Delivers a message, and handles the receiver's `Ready` even if inputs are batched.
    fn deliver_and_drain(&mut self, message: Message) -> Result<(), Violation> {
        let to = message.to;
        self.deliver(message)?;
        self.drain(to)
    }

    /// Advances one member by `ticks` ticks without delivering any messages.
    fn advance_time(&mut self, id: NodeId, ticks: u32) -> Result<(), Violation> {
        for _ in 0..ticks {
            self.member(id).tick();
            self.drain(id)?;
        }
        Ok(())
    }

    /// Must be called after each input to a `RaftCore`. Usually processes the `Ready` immediately,
    /// but sometimes defers it, like a server that batches inputs.
    fn after_input(&mut self, id: NodeId) -> Result<(), Violation> {
        if self.rng.chance(self.profile.batch_per_mille) {
            return self.check(id);
        }
        self.drain(id)
    }

    /// Runs the checker on a member's current state.
    fn check(&mut self, id: NodeId) -> Result<(), Violation> {
        let members = &self.members;
        if let Some(core) = &members[&id].core {
            if core.is_leader() && !self.checker.knows_leader(core.term()) {
                self.stats.leaders += 1;
                self.rules.elected(core)?;
            }
            self.rules.count_confirmations(core);
            self.checker.stepped(core, |id| &members[&id].disk.image)?;
            self.stats.committed = self.checker.committed_to();
        }
        Ok(())
    }

    /// Handles the `Ready`s of a member until it has no more.
    fn drain(&mut self, id: NodeId) -> Result<(), Violation> {
        self.check(id)?;
        while let Some(core) = self.core(id)
            && core.has_ready()
        {
            let ready = core.ready();
            for violation in ready.violations {
                self.check_report(id, violation)?;
                if violation.halts() {
                    return Ok(());
                }
            }
            if let Some(soft_state) = ready.soft_state {
                self.member(id).soft_state = soft_state;
            }

            for message in ready.messages {
                self.send(message)?;
            }
            if let Some(write) = ready.write {
                self.queue_write(id, write)?;
            }
            for entry in ready.committed {
                self.queue_for_apply(id, entry)?;
            }
            if let Some(offer) = ready.snapshot {
                self.fetch_snapshot(id, offer.from, offer.index);
            }
            for read in ready.read_states {
                self.finish_read(id, read)?;
            }

            self.check(id)?;
        }

        self.check_soft_state(id)?;
        self.check_pending_reads(id)
    }

    /// Checks that an injected fault explains a violation that a core has reported.
    fn check_report(
        &mut self,
        id: NodeId,
        violation: detcd_raft::Violation,
    ) -> Result<(), Violation> {
        if matches!(violation, detcd_raft::Violation::LostEntries { .. })
            && self.members[&id].has_unreported_loss
        {
            // The server stops a halted member, and never starts it again.
            self.member(id).has_unreported_loss = false;
            self.crash(id);
            return Ok(());
        }
        if violation == detcd_raft::Violation::MajorityCorrupt && self.may_be_unrecoverable() {
            return Ok(());
        }
        Err(Violation::NoFalseProof(format!("{id} reports {violation:?}")))
    }

    /// Checks that the driver has been told of every change of role, term or leader.
    fn check_soft_state(&self, id: NodeId) -> Result<(), Violation> {
        let member = &self.members[&id];
        let Some(core) = &member.core else { return Ok(()) };
        let actual = SoftState { leader: core.leader(), role: core.role(), term: core.term() };
        if member.soft_state != actual {
            return Err(Violation::Liveness(format!("{id} has not reported {actual:?}")));
        }
        Ok(())
    }

    /// Even under faults, a read must be served or rejected within an election timeout, and as soon
    /// as the leader changes, so that the driver can retry it.
    fn check_pending_reads(&self, id: NodeId) -> Result<(), Violation> {
        let member = &self.members[&id];
        if let Some(core) = &member.core
            && let Some((ctx, oldest)) = member.reads.first_key_value()
            && (oldest.age_ticks >= ELECTION_TICKS || oldest.leader != core.leader())
        {
            return Err(Violation::ReadOnce(format!("{id} has not answered read {ctx}")));
        }
        Ok(())
    }

    /// Checks a write and hands it to the member's disk, which syncs it in a later step.
    fn queue_write(&mut self, id: NodeId, write: Write) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("member should exist");
        let core = member.core.as_ref().expect("only a running member writes");
        self.checker.written(core, &write.entries)?;

        if write.entries.first().is_some_and(|first| first.index <= member.last_written) {
            self.stats.truncations += 1;
        }
        member.last_written = core.last_index();
        member.disk.put(write);
        Ok(())
    }

    /// Checks a committed entry and hands it to the state machine, which applies it later.
    fn queue_for_apply(&mut self, id: NodeId, entry: Entry) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("member should exist");
        if member.install.as_ref().is_some_and(|install| install.prepared) {
            let index = entry.index;
            return Err(Violation::StateMachineSafety(format!(
                "{id} gets {index} during an install"
            )));
        }
        self.checker.applies(id, member.dispatched, &entry, &member.disk.image)?;

        member.dispatched = entry.index;
        member.applying.push_back(entry);
        Ok(())
    }

    /// Checks the response to a ReadIndex request.
    fn finish_read(&mut self, id: NodeId, read: ReadState) -> Result<(), Violation> {
        let Some(pending) = self.member(id).reads.remove(&read.ctx) else {
            return Err(Violation::ReadOnce(format!("{} answered twice", read.ctx)));
        };
        let Some(index) = read.index else {
            self.stats.reads_rejected += 1;
            return Ok(());
        };

        self.stats.reads_served += 1;
        self.rules.read_served(id, read.ctx)?;
        self.checker.read(id, pending.committed, index)
    }

    /// Simulates a follower downloading a snapshot at or after `index`. The download may fail.
    fn fetch_snapshot(&mut self, follower: NodeId, leader: NodeId, index: Index) {
        let source = &self.members[&leader];
        let is_available = source.core.is_some() && source.machine.index >= index;
        if !is_available || self.rng.chance(self.profile.drop_per_mille) {
            self.reports.push(SnapshotReport { leader, follower, succeeded: false });
            return;
        }

        let state = source.machine.clone();
        let sender_term = self.running(leader).term();
        self.member(follower).install =
            Some(PendingInstall { from: leader, state, sender_term, prepared: false });
    }

    /// Advances a member's pending snapshot installation, if any.
    fn install(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("member should exist");
        let finished = member.step_install(&mut self.rng);
        if let Some(FinishedInstall { from, installed }) = finished {
            self.stats.installs += u64::from(installed);
            if installed && let Some(core) = &member.core {
                self.checker.installed(core, member.machine.term)?;
            }
            self.reports.push(SnapshotReport { leader: from, follower: id, succeeded: true });
        }
        self.after_input(id)
    }

    /// Tells a core that a write is durable, and sends the messages that waited for it.
    fn report_synced(&mut self, id: NodeId) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("member should exist");
        let Some(core) = &mut member.core else { return Ok(()) };
        if let Some(SyncedWrite { seq, messages }) = member.disk.next_synced() {
            core.persisted(seq);
            for message in messages {
                self.send(message)?;
            }
        }
        self.after_input(id)
    }

    /// Delivers the snapshot report at `position` to its leader.
    fn report_snapshot(&mut self, position: usize) -> Result<(), Violation> {
        let SnapshotReport { leader, follower, succeeded } = self.reports.swap_remove(position);
        if let Some(core) = self.core(leader) {
            core.report_snapshot(follower, succeeded);
        }
        self.after_input(leader)
    }

    /// Proposes one to three new entries, which the member may reject.
    fn propose(&mut self, id: NodeId) -> Result<(), Violation> {
        self.next_proposal += 1;
        let mut data = self.next_proposal.to_be_bytes().to_vec();
        data.resize(8 + self.rng.index(40), 0);
        let batch = vec![Bytes::from(data); 1 + self.rng.index(3)];
        if let Some(core) = self.core(id) {
            core.propose(batch).ok();
        }
        self.after_input(id)
    }

    /// Begins a linearizable read, and records the commit index that its response must reach.
    fn read(&mut self, id: NodeId) -> Result<(), Violation> {
        self.next_ctx += 1;
        self.rules.read_begun(self.next_ctx);
        let ctx = self.next_ctx;
        let committed = self.checker.committed_to();

        if let Some(core) = self.core(id)
            && core.read_index(ctx).is_ok()
        {
            let read = PendingRead { committed, leader: core.leader(), age_ticks: 0 };
            self.member(id).reads.insert(ctx, read);
        }
        self.after_input(id)
    }

    /// Applies up to `count` committed entries on a member.
    fn apply(&mut self, id: NodeId, count: usize) -> Result<(), Violation> {
        let member = self.members.get_mut(&id).expect("member should exist");
        self.stats.conf_changes += member.apply(count);
        self.after_input(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_sweep_covers_every_event_kind() {
        let mut totals = Stats::default();
        for seed in 0..200 {
            totals.add(&run(seed, 400).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
        }
        assert!(totals.covers_all_events(), "some kind of event never happened: {totals:?}");
    }

    /// Replays a seed found before the fuzzer generated initial learners.
    fn violation_of_old_seed(seed: u64) -> Option<Violation> {
        Group::new(seed, /* has_learner */ false, /* mixes_versions */ false).run(500).err()
    }

    /// Regression test for a false positive. A leader rejected a new member because it was
    /// promoting a learner, then correctly stepped down because that learner was unresponsive. The
    /// scenario counted two voters and mistook the second for the new member.
    #[test]
    fn promoted_learner_is_not_mistaken_for_a_new_member() {
        assert_eq!(violation_of_old_seed(118_484_984), None);
    }

    /// Regression test for a false positive. A leader repeated its offer to a crashed member.
    #[test]
    fn leader_with_an_unfinished_snapshot_is_not_taken_for_idle() {
        assert_eq!(run(1_799_713_173, STEPS).err(), None);
    }

    #[test]
    fn same_seed_produces_the_same_run() {
        for seed in 0..50 {
            assert_eq!(run(seed, 300), run(seed, 300), "seed {seed}");
        }
    }
}
