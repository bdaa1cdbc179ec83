//! The random steps of a run with forks, apart from the faults that cause them.

use bytes::Bytes;
use detcd_raft::{NodeId, RaftCore};

use crate::raft::fault_profile::Step;
use crate::raft::forks::ForkingGroup;
use crate::raft::member::{encode, generate_change};
use crate::raft::network::Picked;
use crate::raft::violation::Violation;

impl ForkingGroup {
    pub(super) fn any_member(&mut self) -> NodeId {
        1 + self.rng.below(self.replicas.len() as u64)
    }

    /// Executes one random step.
    pub(super) fn random_step(&mut self) -> Result<(), Violation> {
        let id = self.any_member();
        match Step::pick(&self.profile, &mut self.rng) {
            Step::Tick => self.call(id, RaftCore::tick),
            Step::Sync => {
                let count = self.rng.index(4);
                self.replica(id).member.disk.sync(count);
                self.report_synced(id)
            }
            Step::Apply => {
                let count = 1 + self.rng.index(4);
                self.apply(id, count)
            }
            Step::Propose => self.propose(id),
            Step::Read if self.profile.reads => {
                self.next_ctx += 1;
                let ctx = self.next_ctx;
                self.call(id, |core| _ = core.read_index(ctx))
            }
            Step::Read | Step::RareEvent => self.rare_event(id),
            Step::Deliver => match self.network.pick(&mut self.rng) {
                Picked::Nothing => Ok(()),
                Picked::Lost(traced) => {
                    self.drop_message(&traced.message);
                    Ok(())
                }
                Picked::Arrives(traced) => self.deliver(traced),
            },
        }
    }

    /// Proposes an entry. All have the same data, so that nothing but the core's own marks can tell
    /// two histories apart.
    pub(super) fn propose(&mut self, id: NodeId) -> Result<(), Violation> {
        self.call(id, |core| _ = core.propose(vec![Bytes::from_static(b"put")]))
    }

    /// Triggers a rare event on a member, if the fault profile enables it.
    pub(super) fn rare_event(&mut self, id: NodeId) -> Result<(), Violation> {
        let peer = self.any_member();
        match self.rng.below(12) {
            0 if self.profile.crashes => {
                self.crash(id);
                Ok(())
            }
            1 | 2 => self.start(id),
            3 | 4 if self.profile.conf_changes => {
                let change = generate_change(&mut self.rng, peer);
                self.call(id, |core| _ = core.propose_conf_change(encode(&change), change))
            }
            5 | 6 if self.profile.checkpoints => self.checkpoint(id),
            7 if self.profile.transfers => self.call(id, |core| _ = core.transfer_leader(peer)),
            8 if !self.reports.is_empty() => {
                let position = self.rng.index(self.reports.len());
                self.report_snapshot(position)
            }
            9 => self.install(id),
            _ => match self.rng.below(12) {
                0 | 1 => self.call(id, RaftCore::campaign),
                2 | 3 => self.call(id, |core| core.report_peer_down(peer)),
                4 if self.profile.checkpoints => self.rebuild(id, peer),
                _ => self.call(id, |core| core.report_unreachable(peer)),
            },
        }
    }

    /// Begins to replace a follower's state with that of any peer, as a repair does.
    fn rebuild(&mut self, id: NodeId, peer: NodeId) -> Result<(), Violation> {
        let member = &self.replicas[&id].member;
        let is_follower = self.core(id).is_some_and(|core| !core.is_leader());
        let may_begin = is_follower && id != peer && member.install.is_none();
        if !may_begin || !self.fetch_snapshot(id, peer, member.dispatched) {
            return Ok(());
        }

        self.replica(id).member.install.as_mut().expect("just fetched").prepared = true;
        self.call(id, |core| _ = core.hold_apply())
    }
}
