//! Injects data loss by truncating a log. The driver knows the last entry that the log had, as it
//! does after a checksum failure in the middle of the WAL.

use detcd_raft::{Loss, NodeId};

use crate::raft::Group;
use crate::raft::disk::Image;
use crate::raft::fault_profile::Losses;
use crate::raft::violation::Violation;
use sim_machine::random::SimRng;

impl Group {
    /// With a small probability, restarts a random member with a truncated log.
    pub(super) fn step_losses(&mut self) -> Result<(), Violation> {
        let Losses { rng, per_mille } = &mut self.losses;
        if !rng.chance(*per_mille) {
            return Ok(());
        }

        let id = 1 + rng.below(self.members.len() as u64);

        // Only one disk may be missing data at a time.
        if self.members.keys().any(|other| *other != id && self.has_loss(*other)) {
            return Ok(());
        }

        self.crash(id);
        let member = self.members.get_mut(&id).expect("member should exist");
        lose_entries(&mut member.disk.image, &mut self.losses.rng);
        self.stats.losses += 1;
        self.start(id)
    }

    /// Whether data loss may leave the group permanently leaderless, because some configuration
    /// needs every voter for a quorum.
    pub(super) fn may_be_unrecoverable(&self) -> bool {
        let mut voter_counts = self.members.values().map(|member| member.machine.conf.voters.len());
        let needs_every_voter = voter_counts.any(|count| (1..=2).contains(&count));
        needs_every_voter && self.members.keys().any(|id| self.has_loss(*id))
    }

    fn has_loss(&self, id: NodeId) -> bool {
        self.members[&id].disk.image.loss != Loss::None
    }
}

/// Truncates the log, and records the loss. Entries that the manifest covers are kept.
pub(super) fn lose_entries(image: &mut Image, rng: &mut SimRng) {
    let covered = image.manifest.index.saturating_sub(image.base) as usize;
    let Some(last) = image.entries.get(covered..).and_then(<[_]>::last) else { return };
    image.loss = image.loss.max(Loss::Entries { term: last.term, index: last.index });

    // The checker needs to know which entries were previously durable.
    let kept = covered + rng.index(image.entries.len() - covered);
    image.lost.extend(image.entries.drain(kept..).map(|entry| (entry.index, entry.term)));
}
