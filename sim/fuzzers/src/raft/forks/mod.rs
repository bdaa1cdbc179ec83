//! Runs in which disks are wiped, reverted or forced to start a new cluster, so that several
//! histories reuse the same indexes and terms.
//!
//! Raft's guarantees do not hold across such a fork, but two others must: a member accepts no
//! entry, snapshot, vote or acknowledgment from another history, and no healthy member halts. To
//! check them independently of the core's stamps, the fuzzer gives every entry a unique identity,
//! and follows it through messages, snapshots and disks.

mod checks;
mod faults;
mod healing;
mod random_step;
mod replica;
mod tree;

use std::collections::BTreeMap;

use detcd_raft::{Message, NodeId, Payload, RaftCore, Ready, RoleKind};

use self::checks::{Input, Summary};
use self::replica::{Replica, Sender, TracedMessage};
use self::tree::Tree;
use crate::raft::fault_profile::FaultProfile;
use crate::raft::member::{self, Member, PendingInstall};
use crate::raft::network::{Network, SnapshotReport};
use crate::raft::stats::Stats;
use crate::raft::violation::Violation;
use sim_machine::random::SimRng;

/// A group whose history forks.
pub(super) struct ForkingGroup {
    rng: SimRng,
    profile: FaultProfile,
    network: Network<TracedMessage>,
    replicas: BTreeMap<NodeId, Replica>,
    tree: Tree,
    reports: Vec<SnapshotReport>,
    next_ctx: u64,
    stats: Stats,
}

impl ForkingGroup {
    /// Generates the fault profile and members from `seed`, without starting the members.
    pub(super) fn new(seed: u64, has_learner: bool, mixes_versions: bool) -> ForkingGroup {
        let mut rng = SimRng::new(seed, "forking group");
        let profile =
            FaultProfile { has_learner, mixes_versions, ..FaultProfile::generate(&mut rng) };
        let members = member::generate_all(&profile, &mut rng);
        ForkingGroup {
            rng,
            network: Network::new(&profile),
            profile,
            replicas: members.into_iter().map(|(id, member)| (id, Replica::new(member))).collect(),
            tree: Tree::new(),
            reports: Vec::new(),
            next_ctx: 0,
            stats: Stats::default(),
        }
    }

    /// Runs `steps` random steps, between which the history forks, and then heals the group.
    pub(super) fn run(&mut self, steps: usize) -> Result<Stats, Violation> {
        match self.fork_and_heal(steps) {
            Ok(()) => Ok(self.stats),
            // A version without stamps can miss a fork, after which no member counts as healthy.
            Err(Violation::HistoriesMerge(_) | Violation::Liveness(_))
                if self.profile.mixes_versions =>
            {
                Ok(self.stats)
            }
            Err(violation) => Err(violation),
        }
    }

    fn fork_and_heal(&mut self, steps: usize) -> Result<(), Violation> {
        for id in self.ids() {
            self.start(id)?;
        }
        for _ in 0..steps {
            self.stats.steps += 1;
            self.random_step()?;
            self.step_faults()?;
        }
        self.heal()
    }

    fn ids(&self) -> Vec<NodeId> {
        self.replicas.keys().copied().collect()
    }

    fn replica(&mut self, id: NodeId) -> &mut Replica {
        self.replicas.get_mut(&id).expect("member should exist")
    }

    /// The core of a member, or `None` while it is down.
    fn core(&self, id: NodeId) -> Option<&RaftCore> {
        self.replicas[&id].member.core.as_ref()
    }

    /// The cores of all running members.
    fn cores(&self) -> impl Iterator<Item = &RaftCore> {
        self.replicas.values().filter_map(|replica| replica.member.core.as_ref())
    }

    /// Starts a member from its disk, unless it is running or has halted.
    fn start(&mut self, id: NodeId) -> Result<(), Violation> {
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        if replica.member.core.is_some() || replica.has_halted {
            return Ok(());
        }

        let (recovered, on_disk) = replica.recover();
        replica.member.start_from(recovered, self.rng.next());
        replica.follow_start(&self.tree, &on_disk)?;
        self.call(id, |_| {})
    }

    fn crash(&mut self, id: NodeId) {
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        self.stats.crashes += u64::from(replica.member.core.is_some());
        replica.member.crash(&mut self.rng);
        replica.after_write.clear();
    }

    /// Calls a method of a member's core, unless the member is down.
    fn call(&mut self, id: NodeId, call: impl FnOnce(&mut RaftCore)) -> Result<(), Violation> {
        self.drive(id, Input::Local, |member, _| call(member.core.as_mut().expect("running")))
    }

    /// Delivers a message, or drops it if the recipient is down.
    fn deliver(&mut self, mut traced: TracedMessage) -> Result<(), Violation> {
        let to = traced.message.to;
        let member = &self.replicas[&to].member;
        if !member.has_stamps && matches!(traced.message.payload, Payload::Forked { .. }) {
            return Ok(());
        }

        member.strip_unknown_fields(&mut traced.message);
        if self.core(to).is_none() {
            self.drop_message(&traced.message);
        }
        self.drive(to, Input::Message(&traced), |member, _| {
            member.core.as_mut().expect("running").step(traced.message.clone());
        })
    }

    /// Gives a running member one input through `action`, and then checks and handles the effects.
    /// Inputs are never batched, so that each effect has a known cause.
    fn drive(
        &mut self,
        id: NodeId,
        input: Input,
        action: impl FnOnce(&mut Member, &mut SimRng),
    ) -> Result<(), Violation> {
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        let Some(core) = &replica.member.core else { return Ok(()) };
        let before = Summary::of(core);
        action(&mut replica.member, &mut self.rng);
        self.after_input(id, input, &before)
    }

    /// Handles the effects of an input, and adds the group's state to any violation.
    fn after_input(&mut self, id: NodeId, input: Input, before: &Summary) -> Result<(), Violation> {
        self.handle_effects(id, input, before).map_err(|violation| match violation {
            Violation::HistoriesMerge(text) => Violation::HistoriesMerge(self.explain(text, input)),
            Violation::NoFalseProof(text) => Violation::NoFalseProof(self.explain(text, input)),
            other => other,
        })
    }

    fn explain(&self, text: String, input: Input) -> String {
        format!("{text} after {input:?}{}", self.describe())
    }

    fn handle_effects(
        &mut self,
        id: NodeId,
        input: Input,
        before: &Summary,
    ) -> Result<(), Violation> {
        let tree = &mut self.tree;
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        let core = replica.member.core.as_mut().expect("member should be running");
        let term = core.term();
        // A removed leader may commit and step down while handling a single input.
        let is_leader = core.is_leader() || before.role == RoleKind::Leader;
        let mut readies = Vec::new();
        while core.has_ready() {
            readies.push(core.ready());
        }

        let mut reports = readies.iter().flat_map(|ready| &ready.violations);
        if let Some(&report) = reports.find(|report| report.halts()) {
            replica.check_halt(tree, input, report)?;
            replica.has_halted = true;
            self.stats.fork_halts += 1;
            self.crash(id);
            return Ok(());
        }

        match input {
            Input::Message(traced) => replica.check_message(tree, traced, before, &readies)?,
            Input::Snapshot { last, installed: true } => replica.follow_install(tree, last)?,
            Input::Local | Input::Snapshot { .. } => {}
        }
        for ready in &mut readies {
            replica.follow_write(tree, input, ready)?;
        }
        let committed_before = replica.committed;
        replica.follow_commit(tree, input, is_leader)?;

        let Replica { last, committed, .. } = *replica;
        let sender = Sender { last, committed_before, committed, term, is_leader };
        for ready in readies {
            self.dispatch(id, ready, sender);
        }
        Ok(())
    }

    /// Hands the parts of a `Ready` to the network, the disk and the state machine.
    fn dispatch(&mut self, id: NodeId, ready: Ready, sender: Sender) {
        let trace = |message| TracedMessage { message, sender };
        for message in ready.messages {
            self.send(trace(message));
        }

        let replica = self.replica(id);
        if let Some(mut write) = ready.write {
            replica.after_write.push_back(write.messages.drain(..).map(trace).collect());
            replica.member.disk.put(write);
        }
        for entry in ready.committed {
            replica.member.dispatched = entry.index;
            replica.member.applying.push_back(entry);
        }

        // The sender of the offer may have got another disk in the meantime.
        if let Some(offer) = ready.snapshot
            && !self.fetch_snapshot(id, offer.from, offer.index)
        {
            self.reports.push(SnapshotReport {
                leader: offer.from,
                follower: id,
                succeeded: false,
            });
        }
    }

    fn send(&mut self, mut traced: TracedMessage) {
        self.replicas[&traced.message.from].member.strip_unknown_fields(&mut traced.message);
        self.stats.messages += 1;
        if let Some(lost) = self.network.put(traced) {
            self.drop_message(&lost.message);
        }
    }

    /// Drops a message. If it offered a snapshot, the leader will learn that the transfer failed.
    fn drop_message(&mut self, message: &Message) {
        if matches!(message.payload, Payload::Snapshot { .. }) {
            let Message { from: leader, to: follower, .. } = *message;
            self.reports.push(SnapshotReport { leader, follower, succeeded: false });
        }
    }

    /// Downloads a snapshot at or after `index` from member `from`. Returns false if it has none.
    fn fetch_snapshot(&mut self, id: NodeId, from: NodeId, index: u64) -> bool {
        let source = &self.replicas[&from];
        let Some(core) = &source.member.core else { return false };
        let state = source.member.machine.clone();
        if state.index < index {
            return false;
        }

        let last = self.tree.at(source.last, state.index);
        let install = PendingInstall { from, state, sender_term: core.term(), prepared: false };
        let replica = self.replica(id);
        if replica.member.install.as_ref().is_none_or(|running| !running.prepared) {
            replica.installing = last;
            replica.member.install = Some(install);
        }
        true
    }

    /// Advances a member's pending snapshot installation, if any.
    fn install(&mut self, id: NodeId) -> Result<(), Violation> {
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        let Some(core) = &replica.member.core else { return Ok(()) };
        let before = Summary::of(core);
        let Some(finished) = replica.member.step_install(&mut self.rng) else { return Ok(()) };

        self.stats.installs += u64::from(finished.installed);
        self.reports.push(SnapshotReport { leader: finished.from, follower: id, succeeded: true });
        let input = Input::Snapshot { last: replica.installing, installed: finished.installed };
        self.after_input(id, input, &before)
    }

    /// Tells a core that a write is durable, and sends the messages that waited for it.
    fn report_synced(&mut self, id: NodeId) -> Result<(), Violation> {
        let replica = self.replica(id);
        let Some(write) = replica.member.disk.next_synced() else { return Ok(()) };
        for traced in replica.after_write.pop_front().expect("each write has its messages") {
            self.send(traced);
        }
        self.call(id, |core| core.persisted(write.seq))
    }

    /// Delivers the snapshot report at `position` to its leader.
    fn report_snapshot(&mut self, position: usize) -> Result<(), Violation> {
        let SnapshotReport { leader, follower, succeeded } = self.reports.swap_remove(position);
        self.call(leader, |core| core.report_snapshot(follower, succeeded))
    }

    /// Applies up to `count` committed entries on a member.
    fn apply(&mut self, id: NodeId, count: usize) -> Result<(), Violation> {
        if self.replicas[&id].member.applying.is_empty() {
            return Ok(());
        }
        self.drive(id, Input::Local, |member, _| _ = member.apply(count))
    }

    fn checkpoint(&mut self, id: NodeId) -> Result<(), Violation> {
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        if replica.member.core.is_some() {
            replica.checkpointed = self.tree.at(replica.last, replica.member.machine.index);
        }
        self.drive(id, Input::Local, Member::checkpoint)
    }
}
