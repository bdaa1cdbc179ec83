//! The outputs that wait for the next tick.

use detcd_env::locks::Mutex;
use sim_bridge::message::Output;
use std::sync::Arc;

/// Clones refer to the same queue. Each connection's window bounds its share.
#[derive(Clone, Default)]
pub(super) struct Outbox(Arc<Mutex<Vec<Output>>>);

impl Outbox {
    pub(super) fn push(&self, output: Output) {
        self.0.lock().push(output);
    }

    pub(super) fn take(&self) -> Vec<Output> {
        std::mem::take(&mut *self.0.lock())
    }
}
