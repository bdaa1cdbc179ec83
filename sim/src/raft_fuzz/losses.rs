//! Disks that lose a part of the log, or go back to an earlier copy. The driver knows of the loss,
//! as it does when a checksum fails.

use detcd_raft::Loss;

use crate::raft_fuzz::Group;
use crate::raft_fuzz::disk::Image;
use crate::raft_fuzz::fault_profile::Losses;

impl Group {
    /// Copies a disk or damages one, but only one disk has a loss at a time.
    pub(super) fn step_losses(&mut self) -> Result<(), String> {
        let Losses { rng, per_mille, copy } = &mut self.losses;
        if !rng.chance(*per_mille) {
            return Ok(());
        }
        let any = 1 + rng.below(self.members.len() as u64);
        let Some((id, earlier)) = copy.take() else {
            *copy = Some((any, self.members[&any].disk.image.clone()));
            return Ok(());
        };
        if self.members.iter().any(|(other, it)| *other != id && it.disk.image.loss != Loss::None) {
            return Ok(());
        }
        self.crash(id);
        let (rng, image) =
            (&mut self.losses.rng, &mut self.members.get_mut(&id).expect("a member").disk.image);
        let mut lost = std::mem::take(&mut image.lost);
        lost.extend(image.entries.iter().map(|entry| (entry.index, entry.term)));
        lost.extend((0..=image.manifest.index).map(|index| (index, 0)));
        let covered = image.manifest.index.saturating_sub(image.base) as usize;
        match image.entries.last().filter(|_| covered < image.entries.len() && rng.chance(400)) {
            Some(last) => {
                image.loss = image.loss.max(Loss::Entries { term: last.term, index: last.index });
                image.entries.truncate(covered + rng.index(image.entries.len() - covered));
            }
            None => *image = Image { loss: Loss::Unknown, ..earlier },
        }
        image.lost = lost;
        self.stats.losses += 1;
        self.start(id)
    }

    /// Whether a loss may leave the group without a leader for good: a configuration has so few
    /// voters that it needs each of them.
    pub(super) fn may_be_beyond_repair(&self) -> bool {
        let members = || self.members.values();
        members().any(|member| member.disk.image.loss != Loss::None)
            && members().any(|member| (1..=2).contains(&member.machine.conf.voters.len()))
    }
}
