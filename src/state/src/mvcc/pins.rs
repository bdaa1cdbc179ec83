//! Pins keep the records visible at a revision from being swept, even after that revision is
//! compacted. Multi-step reads depend on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const POISONED: &str = "lock poisoned";

/// The revisions that are being read, each with the number of its readers.
#[derive(Clone, Debug, Default)]
pub(super) struct Pins(Arc<Mutex<BTreeMap<i64, usize>>>);

impl Pins {
    /// Prevents the records visible at `revision` from being removed until the returned pin is
    /// dropped.
    pub(super) fn pin(&self, revision: i64) -> Pin {
        *self.0.lock().expect(POISONED).entry(revision).or_default() += 1;
        Pin { pins: self.clone(), revision }
    }

    /// The earliest revision that is being read.
    pub(super) fn oldest(&self) -> Option<i64> {
        self.0.lock().expect(POISONED).first_key_value().map(|(revision, _)| *revision)
    }

    /// Whether `pin` was created by this store, as opposed to a store that this one has replaced.
    pub(super) fn owns(&self, pin: &Pin) -> bool {
        Arc::ptr_eq(&self.0, &pin.pins.0)
    }
}

/// A guard that keeps the records visible at one revision from being removed.
#[derive(Debug)]
pub(crate) struct Pin {
    pins: Pins,
    revision: i64,
}

impl Pin {
    pub(super) fn revision(&self) -> i64 {
        self.revision
    }
}

impl Clone for Pin {
    fn clone(&self) -> Pin {
        self.pins.pin(self.revision)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut readers = self.pins.0.lock().expect(POISONED);
        let count = readers.get_mut(&self.revision).expect("a pin is counted until it is dropped");
        *count -= 1;
        if *count == 0 {
            readers.remove(&self.revision);
        }
    }
}
