//! The random steps of a fuzzer run: ticks, syncs, deliveries, proposals, reads and faults.

use detcd_raft::NodeId;

use crate::raft::Group;
use crate::raft::fault_profile::Step;
use crate::raft::member::{encode, generate_change};
use crate::raft::network::Picked;
use crate::raft::violation::Violation;

impl Group {
    fn any_member(&mut self) -> NodeId {
        1 + self.rng.below(self.members.len() as u64)
    }

    /// Picks a random member, preferring leaders.
    fn leader_or_any(&mut self) -> NodeId {
        let leaders: Vec<NodeId> =
            self.cores().filter(|core| core.is_leader()).map(|core| core.id()).collect();
        if leaders.is_empty() || self.rng.chance(200) {
            self.any_member()
        } else {
            *self.rng.pick(&leaders)
        }
    }

    /// Executes one random step.
    pub(super) fn random_step(&mut self) -> Result<(), Violation> {
        match Step::pick(&self.profile, &mut self.rng) {
            Step::Tick => self.tick_any(),
            Step::Sync => self.sync_any(),
            Step::Apply => {
                let id = self.any_member();
                let count = 1 + self.rng.index(4);
                self.apply(id, count)
            }
            Step::Propose => {
                let id = self.leader_or_any();
                self.propose(id)
            }
            Step::Read if self.profile.reads => {
                let id = self.leader_or_any();
                self.read(id)
            }
            Step::Read | Step::RareEvent => self.rare_event(),
            Step::Deliver => self.deliver_any(),
        }
    }

    fn tick_any(&mut self) -> Result<(), Violation> {
        let id = self.any_member();
        // The clock of a stale leader runs at a tenth of the speed.
        if self.stale_leader == Some(id) && self.rng.chance(900) {
            return Ok(());
        }

        self.member(id).tick();
        self.after_input(id)
    }

    fn deliver_any(&mut self) -> Result<(), Violation> {
        match self.network.pick(&mut self.rng) {
            Picked::Nothing => Ok(()),
            Picked::Lost(message) => {
                self.drop_message(message);
                Ok(())
            }
            Picked::Arrives(message) => self.deliver(message),
        }
    }

    /// Randomly syncs a few of a member's writes, then reports one completed sync to its core.
    fn sync_any(&mut self) -> Result<(), Violation> {
        let id = self.any_member();
        if self.rng.chance(500) {
            let count = 1 + self.rng.index(3);
            self.member(id).disk.sync(count);
        }
        self.report_synced(id)
    }

    /// Triggers a rare event, if the fault profile enables it.
    fn rare_event(&mut self) -> Result<(), Violation> {
        match self.rng.below(9) {
            0 if self.profile.crashes => {
                let id = self.leader_or_any();
                self.crash(id);
                Ok(())
            }
            1 | 2 => {
                let id = self.any_member();
                self.start(id)
            }
            3 if self.profile.conf_changes => self.change_membership(),
            4 if self.profile.checkpoints => {
                let id = self.any_member();
                let member = self.members.get_mut(&id).expect("member should exist");
                member.checkpoint(&mut self.rng);
                self.after_input(id)
            }
            5 if self.profile.transfers => self.transfer(),
            6 if self.profile.cuts => {
                self.cut_or_heal();
                Ok(())
            }
            7 if !self.reports.is_empty() => {
                let position = self.rng.index(self.reports.len());
                self.report_snapshot(position)
            }
            8 => {
                let id = self.any_member();
                self.install(id)
            }
            _ => self.random_input(),
        }
    }

    /// Proposes a random membership change, usually to a leader. It may be rejected.
    fn change_membership(&mut self) -> Result<(), Violation> {
        let id = self.leader_or_any();
        let node = self.any_member();
        let change = generate_change(&mut self.rng, node);
        if let Some(core) = self.core(id) {
            core.propose_conf_change(encode(&change), change).ok();
        }
        self.after_input(id)
    }

    /// Asks a member, usually a leader, to transfer the leadership to a random member.
    fn transfer(&mut self) -> Result<(), Violation> {
        let id = self.leader_or_any();
        let target = self.any_member();
        if let Some(core) = self.core(id)
            && core.transfer_leader(target).is_ok()
        {
            self.stats.transfers += 1;
        }
        self.after_input(id)
    }

    /// Partitions links in one or both directions, or heals all links.
    fn cut_or_heal(&mut self) {
        if self.rng.chance(400) {
            self.network.heal();
            self.stale_leader = None;
            return;
        }

        let alone = self.leader_or_any();
        if self.rng.chance(400) {
            self.make_stale_leader(alone);
            return;
        }

        let (inward, outward) = *self.rng.pick(&[(true, true), (true, false), (false, true)]);
        for other in self.others(alone) {
            if self.rng.chance(700) {
                if inward {
                    self.network.cut(other, alone);
                }
                if outward {
                    self.network.cut(alone, other);
                }
            }
        }
    }

    /// Isolates a member and slows its clock. In-flight messages still arrive.
    pub(super) fn make_stale_leader(&mut self, alone: NodeId) {
        self.network.heal();
        self.stale_leader = Some(alone);
        for other in self.others(alone) {
            self.network.cut(other, alone);
            self.network.cut(alone, other);
        }
    }

    /// Makes a random core campaign, or reports a peer as gone or unreachable, possibly falsely.
    fn random_input(&mut self) -> Result<(), Violation> {
        let id = self.any_member();
        let peer = self.any_member();
        let kind = self.rng.below(10);
        if let Some(core) = self.core(id) {
            match kind {
                0 | 1 => core.campaign(),
                2 | 3 => core.report_peer_down(peer),
                _ => core.report_unreachable(peer),
            }
        }
        self.after_input(id)
    }
}
