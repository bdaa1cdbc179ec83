//! A group member: a Raft core, a disk, a state machine and the queues between them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use detcd_raft::{ConfChange, Config, Entry, EntryKind, Index, NodeId, RaftCore, SoftState, Term};

use crate::raft::disk::{Disk, Manifest};
use sim_machine::random::SimRng;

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
    pub(crate) fn new(config: Config) -> Member {
        Member {
            config,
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
        let config = Config { seed, ..self.config.clone() };
        let core = RaftCore::new(config, self.disk.image.recover());
        self.machine = self.disk.image.manifest.clone();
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

    /// Applies up to `count` entries and returns the number of membership changes among them.
    pub(crate) fn apply(&mut self, count: usize) -> u64 {
        let Some(core) = &mut self.core else { return 0 };
        let mut changes = 0;
        for _ in 0..count {
            let Some(entry) = self.applying.pop_front() else { break };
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

        if !pending.prepared {
            pending.prepared = core.prepare_install(pending.state.index, pending.state.term);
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
        let Manifest { index, term, ref conf, ref removed } = state;
        self.disk.put_manifest(state.clone());
        core.install_snapshot(index, term, conf.clone(), removed.clone(), sender_term);
        self.dispatched = index;
        self.last_written = core.last_index();
        self.machine = state;
        Some(FinishedInstall { from, installed: true })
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

fn decode(data: &Bytes) -> Option<ConfChange> {
    match data[..] {
        [0, node] => Some(ConfChange::AddVoter(node.into())),
        [1, node] => Some(ConfChange::AddLearner(node.into())),
        [2, node] => Some(ConfChange::Promote(node.into())),
        [3, node] => Some(ConfChange::Remove(node.into())),
        _ => None,
    }
}
