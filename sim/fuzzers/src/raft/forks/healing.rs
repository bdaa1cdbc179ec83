//! The end of a run with forks: each history that has a quorum must serve, and each member of
//! another history must halt.

use detcd_raft::{EntryKind, NodeId, RaftCore, majority};

use crate::raft::forks::ForkingGroup;
use crate::raft::member::ELECTION_TICKS;
use crate::raft::violation::Violation;

/// The recovery deadline. A member of another history can disrupt many elections.
const HEAL_TICKS_MAX: u32 = 100 * ELECTION_TICKS;

impl ForkingGroup {
    /// Ends the faults, starts every member that has not halted, and waits for the group to settle.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        let ids = self.ids();
        for id in &ids {
            self.start(*id)?;
        }

        loop {
            self.tick_without_faults(&ids)?;
            self.stats.heal_ticks += 1;
            let mut stuck = self.cores().filter(|core| self.lacks_leader(core) || self.lags(core));
            let Some(id) = stuck.next().map(RaftCore::id) else { return Ok(()) };
            if self.stats.heal_ticks > u64::from(HEAL_TICKS_MAX) {
                let members = self.describe();
                return Err(Violation::Liveness(format!("{id} neither serves nor halts{members}")));
            }
        }
    }

    /// Whether no leader has a member's committed entries, although a quorum of its voters has
    /// neither committed more nor any entry that conflicts with them.
    fn lacks_leader(&self, core: &RaftCore) -> bool {
        let committed = self.replicas[&core.id()].committed;
        let conf = core.conf_state();
        let supporters = self.cores().filter(|voter| {
            let unapplied = voter.entries(voter.applied_index() + 1, voter.last_index());
            conf.voters.contains(&voter.id())
                && voter.conf_state() == conf
                && unapplied.iter().all(|entry| entry.kind != EntryKind::ConfChange)
                && self.tree.contains(committed, self.replicas[&voter.id()].committed)
                && !self.tree.are_forked(committed, self.replicas[&voter.id()].last)
        });

        let mut leaders =
            self.settled_leaders().map(|leader| self.replicas[&leader.id()].committed);
        !leaders.any(|theirs| self.tree.contains(theirs, committed))
            && supporters.count() >= majority(conf.voters.len())
    }

    /// Whether a leader lists a member that has not caught up with any leader. Neither a sole voter
    /// nor a leader that the member has removed counts, because they must not halt it.
    fn lags(&self, core: &RaftCore) -> bool {
        // A leader never yields to another history, and only CheckQuorum makes it step down.
        if core.is_leader() && !self.profile.check_quorum {
            return false;
        }

        let is_listed = self.settled_leaders().any(|leader| {
            leader.conf_state().contains(core.id())
                && leader.conf_state().voters.len() > 1
                && !core.removed().contains(&leader.id())
        });
        let committed = self.replicas[&core.id()].committed;
        is_listed && self.settled_leaders().all(|it| self.replicas[&it.id()].committed != committed)
    }

    fn settled_leaders(&self) -> impl Iterator<Item = &RaftCore> {
        self.cores().filter(|core| core.has_committed_in_term())
    }

    /// Ticks each of `ids` once, then runs two fault-free processing rounds among them.
    pub(super) fn tick_without_faults(&mut self, ids: &[NodeId]) -> Result<(), Violation> {
        for id in ids {
            self.call(*id, RaftCore::tick)?;
        }

        for _ in 0..2 {
            for traced in self.network.take(|it| ids.contains(&it.from) && ids.contains(&it.to)) {
                self.deliver(traced)?;
            }
            for &id in ids {
                while !self.replicas[&id].member.disk.is_idle() {
                    self.replica(id).member.disk.sync(usize::MAX);
                    self.report_synced(id)?;
                }
                self.apply(id, usize::MAX)?;
                self.install(id)?;
            }
            while !self.reports.is_empty() {
                self.report_snapshot(0)?;
            }
        }
        Ok(())
    }

    /// Describes each member on one line, for failure messages.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (id, replica) in &self.replicas {
            let state = replica.member.describe();
            let histories = format!("{:?} of {:?}", replica.committed, replica.last);
            let halted = if replica.has_halted { ", halted" } else { "" };
            text.push_str(&format!("\n  {id} has committed {histories}{halted}: {state}"));
        }
        text
    }
}
