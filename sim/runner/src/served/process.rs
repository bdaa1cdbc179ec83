//! The real processes of an instance, as faults see them.

use super::outbox::Outbox;
use detcd_timeline::service::BarKind;
use sim_bridge::message::Output;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::network::instances::Process;
use sim_cluster::owned::Undo;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

pub(super) struct RealProcess {
    pub(super) instance: u8,
    pub(super) client: u64,
    pub(super) event_log: SharedEventLog,
    pub(super) outbox: Outbox,
    pub(super) pauses: AtomicU32,
}

impl Process for RealProcess {
    /// The signal precedes any response that is still on its way, because outputs keep their order.
    fn pause(self: Arc<Self>) -> Undo {
        self.outbox.push(Output::Pause(self.instance));
        if self.pauses.fetch_add(1, Ordering::Relaxed) == 0 {
            self.event_log.set_instance_state(self.client, BarKind::Paused, "is paused");
        }

        Undo::new(move || {
            self.outbox.push(Output::Resume(self.instance));
            if self.pauses.fetch_sub(1, Ordering::Relaxed) == 1 {
                self.event_log.set_instance_state(self.client, BarKind::Running, "resumes");
            }
        })
    }

    fn kill(self: Arc<Self>) -> Option<Undo> {
        None
    }
}
