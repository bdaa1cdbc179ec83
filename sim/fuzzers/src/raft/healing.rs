//! The healing phase: fault injection stops and the group must recover unaided.

use bytes::Bytes;
use detcd_raft::{Index, Loss, NodeId};

use crate::raft::violation::Violation;
use crate::raft::{ELECTION_TICKS, Group};

/// The recovery deadline, extended up to tenfold while the group is making progress.
const HEAL_TICKS_MAX: u64 = 300;

/// The payload proposed after healing to verify that the group has recovered.
const MARKER: &[u8] = b"after the storm";

impl Group {
    /// Chooses the members that run after the faults: all, or a bare majority. Crashes the others.
    fn survivors(&mut self) -> Vec<NodeId> {
        let mut ids: Vec<NodeId> = self.members.keys().copied().collect();
        // Any other voter may have the only copy of lost entries, so none may stay down.
        if self.profile.loses_a_minority && !self.profile.conf_changes && !self.losses.are_enabled()
        {
            let minority = (self.profile.initial_members - 1) / 2;
            for _ in 0..minority {
                let lost = ids.remove(self.rng.index(ids.len()));
                self.crash(lost);
            }
        }
        ids
    }

    /// Ends the faults. The group must then elect a leader, and apply a new proposal everywhere.
    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.heal_network();
        let ids = self.survivors();
        for id in &ids {
            self.start(*id)?;
        }

        // In a bare majority all members have to agree, which may take longer.
        let election_timeouts = if ids.len() < self.members.len() { 20 } else { 10 };
        let stall_ticks_max = u64::from(ELECTION_TICKS) * election_timeouts;

        let mut proposed_in_term = 0;
        let mut durable_before = 0;
        let mut progressed_at = 0;
        for tick in 1..=HEAL_TICKS_MAX * 10 {
            self.stats.heal_ticks = tick;
            self.tick_without_faults(&ids)?;

            // Measure from the last progress: catching up on a long log takes many ticks, and its
            // last entry may remove the leader and trigger another election.
            let durable = self.durable_entries();
            if durable != durable_before {
                durable_before = durable;
                progressed_at = tick;
            }
            let is_stalled = tick - progressed_at > stall_ticks_max;

            let leader = self.settled_leader();
            if leader.is_none() && is_stalled {
                return Err(Violation::Liveness(format!(
                    "no leader after {tick} ticks{}",
                    self.describe()
                )));
            }
            if tick > HEAL_TICKS_MAX && is_stalled {
                break;
            }
            let Some(leader) = leader else { continue };

            // A leader change may drop the marker, so propose it once per term.
            let core = self.core(leader).expect("leader should be running");
            let term = core.term();
            let conf = core.conf_state().clone();
            if proposed_in_term != term && core.propose(vec![Bytes::from_static(MARKER)]).is_ok() {
                proposed_in_term = term;
            }

            // Shut down removed members, as an operator would.
            for id in &ids {
                if conf.contains(*id) {
                    self.start(*id)?;
                } else {
                    self.crash(*id);
                }
            }

            let last = self.core(leader).expect("leader should be running").last_index();
            let mut expected =
                conf.voters.iter().chain(&conf.learners).filter(|id| ids.contains(id));
            let all_caught_up = expected.all(|id| self.has_caught_up(*id, last));
            if all_caught_up && self.is_marker_committed(last) && self.disks_are_idle() {
                return Ok(());
            }
        }

        let members = self.describe();
        let ticks = self.stats.heal_ticks;
        Err(Violation::Liveness(format!("entries remain unapplied after {ticks} ticks{members}")))
    }

    /// Whether a member is running, has recovered from any data loss, and has applied up to `last`.
    fn has_caught_up(&self, id: NodeId, last: Index) -> bool {
        let member = &self.members[&id];
        let has_recovered = member.core.as_ref().is_some_and(|core| core.loss() == Loss::None);
        has_recovered && member.machine.index == last
    }

    /// Whether `MARKER` is committed at or before `last`.
    fn is_marker_committed(&self, last: Index) -> bool {
        let mut committed = (1..=last).filter_map(|index| self.checker.committed_at(index));
        committed.any(|entry| entry.data == MARKER)
    }

    /// Describes each member on one line, for failure messages.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (id, member) in &self.members {
            text.push_str(&format!("\n  {id}: {}", member.describe()));
        }
        text
    }

    /// The sum of the persisted indexes of all running members. It grows as long as any of them
    /// makes progress.
    fn durable_entries(&self) -> Index {
        self.cores().map(|core| core.persisted_index()).sum()
    }

    fn disks_are_idle(&self) -> bool {
        self.members.values().all(|member| member.core.is_none() || member.disk.is_idle())
    }

    /// The newest leader that has committed an entry in its term and has not been removed.
    pub(super) fn settled_leader(&self) -> Option<NodeId> {
        self.cores()
            .filter(|core| core.has_committed_in_term() && core.conf_state().contains(core.id()))
            .max_by_key(|core| core.term())
            .map(|core| core.id())
    }

    /// Ticks each of `ids` once, then runs four fault-free processing rounds.
    pub(super) fn tick_without_faults(&mut self, ids: &[NodeId]) -> Result<(), Violation> {
        for id in ids {
            self.advance_time(*id, 1)?;
        }

        for _ in 0..4 {
            for message in self.network.drain() {
                self.deliver(message)?;
            }
            self.work_without_faults(ids)?;
        }
        Ok(())
    }

    /// Lets each of `ids` sync, install and apply, then reports finished snapshot transfers.
    pub(super) fn work_without_faults(&mut self, ids: &[NodeId]) -> Result<(), Violation> {
        for id in ids {
            self.sync_until_idle(*id)?;
            self.install(*id)?;
            self.apply(*id, usize::MAX)?;
            self.drain(*id)?;
        }
        while !self.reports.is_empty() {
            self.report_snapshot(0)?;
        }
        Ok(())
    }

    /// Syncs all of a member's writes, including those triggered by a completed sync.
    fn sync_until_idle(&mut self, id: NodeId) -> Result<(), Violation> {
        self.member(id).disk.sync(usize::MAX);
        while !self.members[&id].disk.is_idle() {
            self.report_synced(id)?;
            if self.members[&id].core.is_none() {
                break;
            }
            self.member(id).disk.sync(usize::MAX);
        }
        Ok(())
    }
}
