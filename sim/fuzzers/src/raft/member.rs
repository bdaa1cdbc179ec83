//! A group member: a Raft core, a disk, a state machine and the queues between them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use detcd_raft::{
    ConfChange, ConfState, Config, Entry, EntryKind, Index, Lineage, Message, NodeId, Origin,
    RaftCore, Recovered, SoftState, Term, TermStart, stamp_of,
};

use crate::raft::checker::BOOTSTRAP_INDEX;
use crate::raft::disk::{Disk, Manifest};
use crate::raft::fault_profile::FaultProfile;
use sim_machine::random::SimRng;

pub(crate) const ELECTION_TICKS: u32 = 10;
pub(crate) const HEARTBEAT_TICKS: u32 = 2;
pub(crate) const UNCOMMITTED_BYTES_MAX: usize = 1000;

/// A received snapshot awaiting installation.
pub(crate) struct PendingInstall {
    pub(crate) from: NodeId,
    pub(crate) state: Manifest,
    /// The sender's term when it took the snapshot.
    pub(crate) sender_term: Term,
    /// Whether the core has stopped handing out committed entries, to allow the install.
    pub(crate) prepared: bool,
}

/// The outcome of a snapshot installation.
pub(crate) struct FinishedInstall {
    /// The sender of the snapshot.
    pub(crate) from: NodeId,
    /// False if the core rejected the snapshot.
    pub(crate) installed: bool,
}

/// A linearizable read that the core has accepted but not yet served or rejected.
pub(crate) struct PendingRead {
    /// The group's last committed index when the read began.
    pub(crate) committed: Index,
    /// The leader that must confirm the read.
    pub(crate) leader: Option<NodeId>,
    pub(crate) age_ticks: u32,
}

/// One member of the group. `core` is `None` while it is down.
pub(crate) struct Member {
    pub(crate) config: Config,
    mixes_versions: bool,
    /// Whether the running version has stamps. If not, it begins its terms with an empty entry, and
    /// neither sends, reads nor stores stamps, like detcd 1.0.0.
    pub(crate) has_stamps: bool,
    pub(crate) core: Option<RaftCore>,
    pub(crate) disk: Disk,
    /// The state machine: only its position and configuration matter here.
    pub(crate) machine: Manifest,
    /// Committed entries waiting to be applied.
    pub(crate) applying: VecDeque<Entry>,
    /// The last index that the core has delivered to the state machine.
    pub(crate) dispatched: Index,
    /// The log's last index at the previous write. A write at or below it truncates the log.
    pub(crate) last_written: Index,
    pub(crate) install: Option<PendingInstall>,
    /// The pending reads, by context.
    pub(crate) reads: BTreeMap<u64, PendingRead>,
    /// The role, term and leader that the core last reported in a `Ready`.
    pub(crate) soft_state: SoftState,
    /// Whether the disk has lost entries without the driver's knowledge.
    pub(crate) has_unreported_loss: bool,
}

impl Member {
    /// Generates a member with an empty disk, without starting it.
    pub(crate) fn generate(profile: &FaultProfile, rng: &mut SimRng, id: NodeId) -> Member {
        Member {
            config: generate_config(profile, rng, id),
            mixes_versions: profile.mixes_versions,
            has_stamps: true,
            core: None,
            disk: Disk::default(),
            machine: Manifest::default(),
            applying: VecDeque::new(),
            dispatched: 0,
            last_written: 0,
            install: None,
            reads: BTreeMap::new(),
            soft_state: SoftState::default(),
            has_unreported_loss: false,
        }
    }

    /// Gives an initial member its first snapshot, which holds the initial configuration.
    pub(crate) fn bootstrap(&mut self, manifest: Manifest) {
        let image = &mut self.disk.image;
        image.base = manifest.index;
        image.base_term = manifest.term;
        image.hard_state.term = manifest.term;
        image.hard_state.commit = manifest.index;
        image.manifest = manifest;
    }

    /// Starts the member from the durable contents of its disk.
    pub(crate) fn start(&mut self, seed: u64) {
        self.start_from(self.disk.image.recover(), seed);
    }

    /// Like `start`, for a caller that has already read the disk.
    pub(crate) fn start_from(&mut self, mut recovered: Recovered, seed: u64) {
        let mut config = Config { seed, ..self.config.clone() };
        self.has_stamps = !self.mixes_versions || seed.is_multiple_of(2);
        if !self.has_stamps {
            config.stamp_entry = |_| Bytes::new();
            recovered.lineage = Lineage::default();
        }

        let lineage = recovered.lineage.clone();
        let core = RaftCore::new(config, recovered);
        self.machine = Manifest { lineage, ..self.disk.image.manifest.clone() };
        self.dispatched = self.machine.index;
        self.last_written = core.last_index();
        self.soft_state = SoftState { term: core.term(), ..SoftState::default() };
        self.core = Some(core);
    }

    /// Simulates a power failure, which loses in-memory state and a random part of the unsynced
    /// writes.
    pub(crate) fn crash(&mut self, rng: &mut SimRng) {
        self.core = None;
        self.disk.power_fail(rng);
        self.applying.clear();
        self.install = None;
        self.reads.clear();
    }

    /// Removes what this member's version does not know from a message that it sends or receives.
    pub(crate) fn strip_unknown_fields(&self, message: &mut Message) {
        if !self.has_stamps {
            message.provenance = None;
        }
    }

    /// Advances the member's clock, if it is running.
    pub(crate) fn tick(&mut self) {
        let Some(core) = &mut self.core else { return };
        core.tick();
        for read in self.reads.values_mut() {
            read.age_ticks += 1;
        }
    }

    /// Whether the member can make progress without a message or a tick.
    pub(crate) fn has_work(&self) -> bool {
        let Some(core) = &self.core else { return false };
        core.has_ready()
            || !self.disk.is_idle()
            || !self.applying.is_empty()
            || self.install.is_some()
    }

    /// Describes the member on one line, for failure messages.
    pub(crate) fn describe(&self) -> String {
        let Some(core) = &self.core else { return "down".to_string() };
        format!(
            "{:?} {:?} log {}..{}/{} persisted {} applied {} {:?} {:?}",
            core.role(),
            core.hard_state(),
            core.first_index(),
            core.last_index(),
            core.last_term(),
            core.persisted_index(),
            core.applied_index(),
            core.conf_state(),
            core.progress(),
        )
    }

    /// Applies up to `count` entries and returns the number of membership changes among them.
    pub(crate) fn apply(&mut self, count: usize) -> u64 {
        let Some(core) = &mut self.core else { return 0 };
        let mut changes = 0;
        for _ in 0..count {
            let Some(entry) = self.applying.pop_front() else { break };
            if self.has_stamps {
                let lineage = &mut self.machine.lineage;
                lineage.record(self.machine.term, &entry);
                if self.mixes_versions {
                    lineage.origin = Some(Origin::Unstamped);
                } else if entry.index == BOOTSTRAP_INDEX + 1 {
                    lineage.origin = Some(Origin::Founded(stamp_of(&entry.data)));
                }
                core.set_origin(lineage.origin.expect("the first entry should set the origin"));
            }

            self.machine.index = entry.index;
            self.machine.term = entry.term;
            if entry.kind == EntryKind::ConfChange {
                let change = decode(&entry.data).unwrap();
                self.machine.conf = core.apply_conf_change(&change);
                self.machine.removed = core.removed().clone();
                changes += 1;
            }
        }
        core.applied(self.machine.index);
        changes
    }

    /// Writes a checkpoint and randomly compacts the log behind it.
    pub(crate) fn checkpoint(&mut self, rng: &mut SimRng) {
        let Some(core) = &mut self.core else { return };
        self.disk.put_manifest(self.machine.clone());

        // The in-memory and on-disk logs are compacted independently.
        let keep = rng.below(4);
        let upto = self.machine.index.saturating_sub(keep);
        if rng.chance(700) {
            core.compact(upto);
            assert!(core.first_index() > upto, "the log still holds {upto} after compaction");
        }
        if rng.chance(700) {
            self.disk.release(upto);
        }
    }

    /// Continues an install. Returns `None` if there is none, or if it needs another step.
    pub(crate) fn step_install(&mut self, rng: &mut SimRng) -> Option<FinishedInstall> {
        let core = self.core.as_mut()?;
        let pending = self.install.as_mut()?;
        let from = pending.from;

        if !self.has_stamps {
            pending.state.lineage = Lineage::default();
        }

        if !pending.prepared {
            let Manifest { index, term, ref lineage, .. } = pending.state;
            pending.prepared = core.prepare_install(index, term, lineage);
            if !pending.prepared {
                self.install = None;
                return Some(FinishedInstall { from, installed: false });
            }

            // Sometimes other steps happen between the preparation and the install.
            if rng.chance(500) {
                return None;
            }
        }

        // Entries that were handed out must be applied before the state is replaced.
        self.apply(usize::MAX);
        let core = self.core.as_mut().expect("checked above");

        let PendingInstall { state, sender_term, .. } = self.install.take().expect("checked above");
        let Manifest { index, term, lineage, conf, removed } = state.clone();
        self.disk.put_manifest(state.clone());
        core.install_snapshot(index, term, lineage, conf, removed, sender_term);
        self.dispatched = index;
        self.last_written = core.last_index();
        self.machine = state;
        Some(FinishedInstall { from, installed: true })
    }
}

/// Generates the members of a run, without starting them.
pub(crate) fn generate_all(profile: &FaultProfile, rng: &mut SimRng) -> BTreeMap<NodeId, Member> {
    let mut conf =
        ConfState { voters: (1..=profile.initial_members).collect(), learners: [].into() };
    if profile.has_learner {
        conf.learners.insert(profile.initial_members + 1);
    }

    // Membership changes need two spare members, which start with empty disks.
    let spares = if profile.conf_changes { 2 } else { 0 };
    let mut members = BTreeMap::new();
    for id in 1..=profile.initial_members + u64::from(profile.has_learner) + spares {
        let mut member = Member::generate(profile, rng, id);
        if conf.contains(id) {
            let mut lineage = Lineage::default();
            lineage.push(TermStart { index: BOOTSTRAP_INDEX, term: 1, stamp: 0 });
            member.bootstrap(Manifest {
                index: BOOTSTRAP_INDEX,
                term: 1,
                lineage,
                conf: conf.clone(),
                removed: [].into(),
            });
        }
        members.insert(id, member);
    }
    members
}

/// Generates a member's Raft settings. Size limits are often tiny so that runs hit them.
fn generate_config(profile: &FaultProfile, rng: &mut SimRng, id: NodeId) -> Config {
    Config {
        id,
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: HEARTBEAT_TICKS,
        max_append_bytes: *rng.pick(&[1, 100, 1000]),
        max_inflight_messages: *rng.pick(&[1, 2, 16]),
        max_inflight_bytes: *rng.pick(&[64, 10_000]),
        pre_vote: profile.pre_vote,
        initial_tick_advance: rng.chance(500),
        check_quorum: profile.check_quorum,
        is_sole_founder: profile.initial_members == 1 && id == 1,
        seed: rng.next(),
        stamp_entry: |random| Bytes::copy_from_slice(&random.to_be_bytes()),
        max_uncommitted_bytes: UNCOMMITTED_BYTES_MAX,
        max_ready_bytes: *rng.pick(&[1, 100, 10_000]),
    }
}

/// Generates a change that concerns `node`. It may be invalid.
pub(crate) fn generate_change(rng: &mut SimRng, node: NodeId) -> ConfChange {
    match rng.below(5) {
        0 => ConfChange::AddVoter(node),
        1 => ConfChange::AddLearner(node),
        2 => ConfChange::Promote(node),
        _ => ConfChange::Remove(node),
    }
}

/// Encodes a change as the data of an entry: one byte for its kind, and one for the member.
pub(crate) fn encode(change: &ConfChange) -> Bytes {
    let (kind, node) = match *change {
        ConfChange::AddVoter(node) => (0, node),
        ConfChange::AddLearner(node) => (1, node),
        ConfChange::Promote(node) => (2, node),
        ConfChange::Remove(node) => (3, node),
    };
    Bytes::from(vec![kind, node as u8])
}

pub(crate) fn decode(data: &Bytes) -> Option<ConfChange> {
    match data[..] {
        [0, node] => Some(ConfChange::AddVoter(node.into())),
        [1, node] => Some(ConfChange::AddLearner(node.into())),
        [2, node] => Some(ConfChange::Promote(node.into())),
        [3, node] => Some(ConfChange::Remove(node.into())),
        _ => None,
    }
}
