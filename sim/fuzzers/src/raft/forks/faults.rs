//! The faults that fork a history, and the partitions that let each side of a fork grow.

use detcd_raft::{ConfChange, Entry, EntryKind, HardState, NodeId, Write};

use crate::raft::forks::ForkingGroup;
use crate::raft::forks::replica::tag;
use crate::raft::member::{ELECTION_TICKS, decode, encode};
use crate::raft::violation::Violation;

impl ForkingGroup {
    /// With a small probability, copies or replaces disks, or changes the partition.
    pub(super) fn step_faults(&mut self) -> Result<(), Violation> {
        match self.rng.below(1000) {
            0..4 => self.fork(),
            4..8 => {
                let side = self.pick_side();
                self.run_apart(&side)
            }
            8..12 => {
                self.network.heal();
                Ok(())
            }
            12..18 => {
                self.replicas
                    .values_mut()
                    .filter(|it| !it.has_halted)
                    .for_each(|it| it.copy_disk());
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Wipes or reverts some members, or forces one to start a new cluster.
    fn fork(&mut self) -> Result<(), Violation> {
        let mut side = self.pick_side();
        match self.rng.below(5) {
            // The first copy of each disk is the empty one.
            0 | 1 => side.iter().for_each(|id| self.replace_disk(*id, usize::MAX)),
            2 | 3 => {
                // A member that only lags can complete the majority.
                let age = self.rng.index(4);
                let reverted = 1 + self.rng.index(side.len());
                side[..reverted].iter().for_each(|id| self.replace_disk(*id, age));
            }
            _ => {
                side.truncate(1);
                self.force_new_cluster(side[0]);
            }
        }

        for id in &side {
            self.start(*id)?;
        }
        if self.rng.chance(700) { self.run_apart(&side) } else { Ok(()) }
    }

    /// Picks a random, nonempty set of members, which is often a majority of the initial voters.
    fn pick_side(&mut self) -> Vec<NodeId> {
        let mut ids = self.ids();
        let count = if self.rng.chance(600) {
            ids.truncate(self.profile.initial_members as usize);
            detcd_raft::majority(ids.len())
        } else {
            1 + self.rng.index(ids.len())
        };
        self.rng.shuffle(&mut ids);
        ids.truncate(count);
        ids
    }

    /// Crashes a member, and gives it the copy of its disk that has `age` newer ones, or the
    /// oldest. The current disk becomes the newest copy, so that a later fault can bring it back.
    fn replace_disk(&mut self, id: NodeId, age: usize) {
        self.crash(id);
        self.stats.replaced_disks += 1;

        let replica = self.replica(id);
        let position = (replica.copies.len() - 1).saturating_sub(age);
        if !replica.has_halted {
            replica.copy_disk();
        }
        replica.replace_disk(position);
    }

    /// Commits a member's whole log and the removal of all others, in a new stamped term, like
    /// `--force-new-cluster`.
    fn force_new_cluster(&mut self, id: NodeId) {
        // Only a running member is known to have a log that continues its checkpoint.
        let Some(core) = self.core(id) else { return };
        if !self.replicas[&id].member.disk.is_idle() {
            return;
        }

        let mut conf = core.conf_state().clone();
        for entry in core.entries(core.applied_index() + 1, core.last_index()) {
            if entry.kind == EntryKind::ConfChange {
                conf = conf.with_change(&decode(&entry.data).expect("a valid change"));
            }
        }
        if !conf.contains(id) {
            return;
        }

        let others = conf.voters.iter().chain(&conf.learners).filter(|other| **other != id);
        let promotion = conf.learners.contains(&id).then_some(ConfChange::Promote(id));
        let changes = promotion.into_iter().chain(others.map(|other| ConfChange::Remove(*other)));
        let term = core.term() + 1;
        let stamp_entry = (self.replicas[&id].member.config.stamp_entry)(self.rng.next());
        let mut contents = vec![(EntryKind::Normal, stamp_entry)];
        contents.extend(changes.map(|change| (EntryKind::ConfChange, encode(&change))));

        self.crash(id);
        self.stats.replaced_disks += 1;
        let replica = self.replicas.get_mut(&id).expect("member should exist");
        let mut entries = Vec::new();
        for (kind, data) in contents {
            replica.last = self.tree.append(replica.last);
            let mut entry = Entry { term, index: self.tree.index(replica.last), kind, data };
            tag(&mut entry, replica.last);
            entries.push(entry);
        }
        self.tree.commit(replica.last, term);

        let hard_state = HardState { term, vote: Some(id), commit: self.tree.index(replica.last) };
        let disk = &mut replica.member.disk;
        disk.put(Write { hard_state: Some(hard_state), entries, ..Write::default() });
        disk.sync(1);
        disk.next_synced();
        replica.member.config.is_sole_founder = false;
    }

    /// Partitions `side` from the other members, and lets it run for a while without message
    /// faults. Random steps alone would rarely give it time to elect a leader, commit and compact.
    fn run_apart(&mut self, side: &[NodeId]) -> Result<(), Violation> {
        self.network.heal();
        for other in self.ids().into_iter().filter(|id| !side.contains(id)) {
            for &id in side {
                self.network.cut(id, other);
                self.network.cut(other, id);
            }
        }

        let propose_per_mille = *self.rng.pick(&[0, 100, 500]);
        for _ in 0..self.rng.below(u64::from(ELECTION_TICKS) * 4) {
            self.tick_without_faults(side)?;
            let id = *self.rng.pick(side);
            if self.rng.chance(propose_per_mille) {
                self.propose(id)?;
            }
            if self.rng.chance(300) {
                self.rare_event(id)?;
            }
        }
        Ok(())
    }
}
