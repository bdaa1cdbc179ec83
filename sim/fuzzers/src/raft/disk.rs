//! A member's simulated disk, consisting of durable data and pending writes.

use std::collections::{BTreeSet, VecDeque};

use detcd_raft::{
    ConfState, Entry, HardState, Index, Lineage, Loss, Message, NodeId, Recovered, Term, Write,
};

use sim_machine::random::SimRng;

/// A durable checkpoint of the state machine.
#[derive(Clone, Debug, Default)]
pub(crate) struct Manifest {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) lineage: Lineage,
    pub(crate) conf: ConfState,
    pub(crate) removed: BTreeSet<NodeId>,
}

/// The data that survives a crash. `entries` begin at index `base + 1`, and have no gaps.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    pub(crate) hard_state: HardState,
    pub(crate) base: Index,
    pub(crate) base_term: Term,
    pub(crate) entries: Vec<Entry>,
    pub(crate) manifest: Manifest,
    pub(crate) loss: Loss,
    /// The entries that the disk has lost.
    pub(crate) lost: Vec<(Index, Term)>,
}

impl Image {
    fn restart_log(&mut self, index: Index, term: Term) {
        self.base = index;
        self.base_term = term;
        self.entries.clear();
    }

    /// Appends or overwrites an entry. Panics if that would leave a gap.
    fn append(&mut self, entry: Entry) {
        let last = self.base + self.entries.len() as u64;
        assert!(entry.index > self.base, "entry {} at or below {}", entry.index, self.base);
        assert!(entry.index <= last + 1, "entry {} leaves a gap after {last}", entry.index);
        self.entries.truncate((entry.index - self.base - 1) as usize);
        self.entries.push(entry);
    }

    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base {
            return Some(self.base_term);
        }
        let offset = index.checked_sub(self.base + 1)?;
        self.entries.get(offset as usize).map(|entry| entry.term)
    }

    /// Whether the entry would survive a crash, in the log or inside the manifest.
    pub(crate) fn holds(&self, index: Index, term: Term) -> bool {
        index <= self.manifest.index || self.term(index) == Some(term)
    }

    /// Whether the entry is durable, or was before the disk lost data. A leader may rightly count
    /// an acknowledgement that was sent before the loss.
    pub(crate) fn was_ever_durable(&self, index: Index, term: Term) -> bool {
        self.holds(index, term) || self.lost.contains(&(index, term))
    }

    /// The state that a member reads from its disk at startup. If the log does not contain the
    /// checkpoint's last entry, the checkpoint's index and term are given as the start of the log,
    /// and `RaftCore` decides which entries to keep.
    pub(crate) fn recover(&self) -> Recovered {
        let Manifest { index, term, ref lineage, ref conf, ref removed } = self.manifest;
        let is_consistent = self.base <= index && self.term(index) == Some(term);
        let (snapshot_index, snapshot_term) =
            if is_consistent { (self.base, self.base_term) } else { (index, term) };
        Recovered {
            hard_state: self.hard_state,
            loss: self.loss,
            conf_state: conf.clone(),
            removed: removed.clone(),
            lineage: lineage.clone(),
            snapshot_index,
            snapshot_term,
            entries: self.entries.clone(),
            applied: index,
        }
    }
}

/// A write that has become durable.
pub(crate) struct SyncedWrite {
    pub(crate) seq: u64,
    /// The messages that had to wait for the sync.
    pub(crate) messages: Vec<Message>,
}

/// A durable image plus the writes that have been submitted but not synced.
#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) image: Image,
    waiting: VecDeque<Write>,
    /// Durable writes not yet reported to the core.
    synced: VecDeque<SyncedWrite>,
}

impl Disk {
    pub(crate) fn put(&mut self, write: Write) {
        self.waiting.push_back(write);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.synced.is_empty()
    }

    /// Whether any durable write has yet to be reported to the core.
    pub(crate) fn has_unreported_sync(&self) -> bool {
        !self.synced.is_empty()
    }

    /// Syncs up to `count` writes, in order.
    pub(crate) fn sync(&mut self, count: usize) {
        for _ in 0..count {
            let Some(mut write) = self.waiting.pop_front() else { return };
            let messages = std::mem::take(&mut write.messages);
            self.synced.push_back(SyncedWrite { seq: write.seq, messages });
            // Store all parts of the write, so their order does not matter.
            Self::store(&mut self.image, write, usize::MAX, false);
        }
    }

    /// Takes the next unreported durable write, along with the messages that it unblocks.
    pub(crate) fn next_synced(&mut self) -> Option<SyncedWrite> {
        self.synced.pop_front()
    }

    /// Simulates a power failure. A random prefix of the pending writes survives, and the last of
    /// them may be torn.
    pub(crate) fn power_fail(&mut self, rng: &mut SimRng) {
        let survivors = rng.index(self.waiting.len() + 1);
        for position in 0..survivors {
            let write = self.waiting[position].clone();
            let torn = position + 1 == survivors && rng.chance(500);
            let parts = if torn { rng.index(write.entries.len() + 2) } else { usize::MAX };
            let entries_first = torn && rng.chance(500);
            Self::store(&mut self.image, write, parts, entries_first);
        }
        self.waiting.clear();
        self.synced.clear();
    }

    /// Stores a write, or only its first `parts` parts if a power cut tears it. The hard state is
    /// one part, and so is each entry. `entries_first` stores the entries before the hard state.
    /// The commit index is never stored without the entries that it covers.
    fn store(image: &mut Image, write: Write, mut parts: usize, entries_first: bool) {
        if let Some((index, term)) = write.reset_to {
            if parts == 0 {
                return;
            }
            image.restart_log(index, term);
        }

        // Term and vote may come before the entries.
        let hard_state = write.hard_state.unwrap_or(image.hard_state);
        let hard_first = !entries_first && parts > 0;
        if hard_first {
            parts -= 1;
            image.hard_state = HardState { commit: image.hard_state.commit, ..hard_state };
        }

        for entry in write.entries {
            if parts == 0 {
                return;
            }
            parts -= 1;
            image.append(entry);
        }

        // Only a complete write stores the commit index.
        if hard_first || (entries_first && parts > 0) {
            image.hard_state = hard_state;
            image.loss = write.loss.unwrap_or(image.loss);
        }
    }

    /// Atomically persists a checkpoint or an installed snapshot.
    pub(crate) fn put_manifest(&mut self, manifest: Manifest) {
        assert!(manifest.index >= self.image.manifest.index, "manifest index decreased");
        self.image.manifest = manifest;
    }

    /// Removes the durable entries up to `index`, if the manifest covers them.
    pub(crate) fn release(&mut self, index: Index) {
        // The real WAL processes operations in order, so a release must not overtake a pending
        // write to the same entries.
        if self.waiting.iter().filter_map(first_index).any(|first| first <= index) {
            return;
        }

        let image = &mut self.image;
        let Some(term) = image.term(index) else { return };
        if index > image.base && index <= image.manifest.index {
            image.entries.drain(..(index - image.base) as usize);
            image.base = index;
            image.base_term = term;
        }
    }
}

/// The first log index that a write modifies, if any.
fn first_index(write: &Write) -> Option<Index> {
    match write.reset_to {
        Some((base, _)) => Some(base),
        None => write.entries.first().map(|entry| entry.index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_raft::EntryKind;

    #[test]
    fn release_does_not_overtake_a_pending_write() {
        let entry =
            |index| Entry { term: 1, index, kind: EntryKind::Normal, data: bytes::Bytes::new() };
        let mut disk = Disk::default();
        disk.put(Write { entries: (1..=7).map(entry).collect(), ..Write::default() });
        disk.sync(1);
        disk.put(Write { entries: vec![entry(5)], ..Write::default() });
        disk.put_manifest(Manifest { index: 9, term: 2, ..Manifest::default() });
        disk.release(7);
        assert_eq!(disk.image.base, 0);
        disk.release(4);
        assert_eq!(disk.image.base, 4);
        disk.sync(1);
        assert_eq!((disk.image.base, disk.image.entries.len()), (4, 1));
    }
}
