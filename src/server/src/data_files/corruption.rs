//! Tracks corruption in this member's checkpoints, and wakes tasks waiting for its repair.

use detcd_env::Signal;
use detcd_env::locks::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Notify;

/// The progress of the repair of one data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Some of its values may be unreadable.
    Found,
    /// All unreadable values are in memory again, so a new data file may replace this one.
    Healed,
}

/// The corruption that was found and is not repaired yet.
#[derive(Default)]
pub struct Corruption {
    inner: Mutex<Inner>,
    /// Wakes the task that fetches values from other members.
    found: Notify,
    /// The number of repair rounds that have ended.
    rounds: Signal<u64>,
}

#[derive(Default)]
struct Inner {
    files: BTreeMap<u64, Stage>,
    /// The corrupt data files that have not been logged yet.
    unreported: BTreeSet<u64>,
    /// A manifest is corrupt or lost.
    manifest: bool,
    /// The entry that can't be applied until a value is repaired.
    blocked_entry: Option<u64>,
}

impl Corruption {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Marks a data file as corrupt.
    pub fn report(&self, file: u64) {
        let mut inner = self.lock();
        if inner.files.insert(file, Stage::Found).is_none() {
            inner.unreported.insert(file);
        }
        drop(inner);
        self.found.notify_one();
    }

    /// Records the index of the entry that cannot be applied because a value is unreadable. Pass
    /// `None` once the applier resumes.
    pub(crate) fn set_blocked_entry(&self, index: Option<u64>) {
        self.lock().blocked_entry = index;
    }

    /// The entry that can't be applied because a value is missing.
    pub(crate) fn blocked_entry(&self) -> Option<u64> {
        self.lock().blocked_entry
    }

    /// Marks a manifest as corrupt or lost. Returns whether this was already known.
    pub(crate) fn report_manifest(&self) -> bool {
        std::mem::replace(&mut self.lock().manifest, true)
    }

    pub fn is_corrupt(&self, file: u64) -> bool {
        self.lock().files.contains_key(&file)
    }

    /// The number of corrupt data files.
    pub fn files(&self) -> usize {
        self.lock().files.len()
    }

    /// The corrupt data files that were found since the last call.
    pub(crate) fn take_unreported(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.lock().unreported)
    }

    /// Waits until at least one data file has unreadable values, and returns the IDs of those
    /// files.
    pub async fn wait(&self) -> Vec<u64> {
        loop {
            let found = self.in_stage(Stage::Found);
            if !found.is_empty() {
                return found;
            }
            self.found.notified().await;
        }
    }

    fn in_stage(&self, stage: Stage) -> Vec<u64> {
        let inner = self.lock();
        inner
            .files
            .iter()
            .filter(|(_, reached)| **reached == stage)
            .map(|(file, _)| *file)
            .collect()
    }

    /// Notes that all unreadable values of this data file are in memory again.
    pub(crate) fn healed(&self, file: u64) {
        if let Some(stage) = self.lock().files.get_mut(&file) {
            *stage = Stage::Healed;
        }
    }

    /// Notes the end of a repair round, and wakes the tasks that wait for a value.
    pub(crate) fn end_round(&self) {
        self.rounds.update(|rounds| *rounds += 1);
    }

    /// Returns the number of completed repair rounds. Call this before a read so that, if the read
    /// fails, the result can be passed to `repaired_since`.
    pub fn round(&self) -> u64 {
        self.rounds.get()
    }

    /// Completes once a round after `round` has ended.
    pub(crate) async fn repaired_since(&self, round: u64) {
        self.rounds.wait_for(|rounds| *rounds != round).await;
    }

    /// A corrupt data file whose unreadable values are all in memory again, so it can be rewritten.
    pub(crate) fn next_healed(&self) -> Option<u64> {
        self.in_stage(Stage::Healed).first().copied()
    }

    /// Whether a checkpoint is needed to complete a repair.
    pub fn wants_checkpoint(&self) -> bool {
        let manifest = self.lock().manifest;
        manifest || self.next_healed().is_some()
    }

    /// Notes that a manifest was written, which replaces a corrupt one.
    pub(crate) fn manifest_written(&self) {
        self.lock().manifest = false;
    }

    /// Forgets a data file that no longer belongs to the state.
    pub(crate) fn forget(&self, file: u64) {
        self.lock().files.remove(&file);
    }

    /// Forgets all data files for which `open` returns false.
    pub fn retain(&self, open: impl Fn(u64) -> bool) {
        self.lock().files.retain(|file, _| open(*file));
    }
}
