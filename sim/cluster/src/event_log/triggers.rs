//! Wakes the faults that wait for an event.

use super::SharedEventLog;
use detcd_env::recorder::{Event, Integrity, RoleName, Transfer};
use sim_plan::fault::trigger::{Trigger, TriggerEvent};
use tokio::sync::oneshot;

/// A task that waits for an event.
pub(super) struct ArmedTrigger {
    /// The awaited event. `trigger.nth` is the number of occurrences that are still to come.
    trigger: Trigger,
    wake: oneshot::Sender<usize>,
}

impl SharedEventLog {
    /// Waits for the `nth` event of a kind from now on, and returns the member on which it happens.
    pub async fn wait_for(&self, event: TriggerEvent, nth: u64) -> usize {
        let (wake, woken) = oneshot::channel();
        self.lock().triggers.push(ArmedTrigger { trigger: Trigger { event, nth }, wake });
        woken.await.expect("the event log keeps the trigger")
    }

    /// Counts one occurrence of `kind`, and wakes the tasks that were waiting for this one.
    pub(crate) fn fire_triggers(&self, member: usize, kind: TriggerEvent) {
        let mut event_log = self.lock();
        let due = event_log.triggers.extract_if(.., |ArmedTrigger { trigger, .. }| {
            if trigger.event != kind {
                return false;
            }
            trigger.nth = trigger.nth.saturating_sub(1);
            trigger.nth == 0
        });
        for armed in due {
            let _waiter_may_be_gone = armed.wake.send(member);
        }
    }
}

/// The kind of trigger that `event` fires, or `None` if faults can't wait for such an event.
pub(super) fn trigger_event(event: &Event) -> Option<TriggerEvent> {
    Some(match event {
        Event::Recovered { .. } => TriggerEvent::Started,
        Event::RoleChanged { role: RoleName::Leader, .. } => TriggerEvent::Elected,
        Event::RoleChanged { role: RoleName::Candidate, .. } => TriggerEvent::Candidacy,
        Event::RoleChanged { role: RoleName::Follower, leader: 0, .. } => TriggerEvent::LeaderLost,
        Event::HardState { .. } | Event::Persisted { .. } => TriggerEvent::Synced,
        Event::Committed { .. } => TriggerEvent::Committed,
        Event::Applied { .. } => TriggerEvent::Applied,
        Event::MembersChanged { .. } => TriggerEvent::MembersChanged,
        Event::ChangeProposed { .. } => TriggerEvent::ChangeProposed,
        Event::AutoCompaction { .. } => TriggerEvent::Compacted,
        Event::LeaseGranted { .. } => TriggerEvent::LeaseGranted,
        Event::LeaseEnded { .. } => TriggerEvent::LeaseEnded,
        Event::Checkpointed { .. } => TriggerEvent::Checkpointed,
        Event::Rewritten { .. } => TriggerEvent::Rewritten,
        Event::Transfer(Transfer::Offered | Transfer::Accepted) => TriggerEvent::TransferOffered,
        Event::Transfer(Transfer::Begun | Transfer::Resumed) => TriggerEvent::TransferBegun,
        Event::Transfer(Transfer::Ended) => TriggerEvent::TransferEnded,
        Event::Installed { .. } => TriggerEvent::Installed,
        Event::Integrity { integrity: Integrity::Quarantined, .. }
        | Event::Recovering { is_over: false }
        | Event::CheckpointFallback
        | Event::Corrupt { .. }
        | Event::ScrubFoundCorruption => TriggerEvent::DamageFound,
        Event::LogRepaired | Event::ValuesRepaired { .. } | Event::FileRepaired { .. } => {
            TriggerEvent::Repaired
        }
        Event::Recovering { is_over: true } | Event::Integrity { .. } => TriggerEvent::Recovered,
        Event::SyncStalled { .. } => TriggerEvent::SyncStalled,
        Event::PeerLost { .. } | Event::PeerDown { .. } => TriggerEvent::PeerLost,
        Event::PeerBack { .. } => TriggerEvent::PeerBack,
        Event::Alarm { .. } | Event::OwnAlarm { .. } => TriggerEvent::AlarmChanged,
        Event::DiskFull { .. } => TriggerEvent::DiskFull,
        Event::Stopped { .. } => TriggerEvent::Stopped,
        Event::RoleChanged { .. }
        | Event::LeaderTransfer { .. }
        | Event::LeasesReset { .. }
        | Event::Proposed { .. }
        | Event::WriteFailed
        | Event::RoundTrip { .. } => {
            return None;
        }
    })
}
