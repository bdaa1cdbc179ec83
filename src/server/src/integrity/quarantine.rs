//! Shares the integrity `policy` among the tasks, and checks memory for corruption.

use super::policy::{Action, Event, Policy};
use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::{Change, Lifecycle};
use crate::state::{Repairs, State, Watchers, Writer};
use detcd_env::Threshold;
use detcd_env::locks::{Mutex, MutexGuard};
use detcd_env::recorder::Integrity;
use detcd_env::{recorder, yield_now};
use detcd_state::mvcc::Recheck;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of records checked per acquisition of the state lock.
const STEP_RECORDS: Threshold = Threshold::new("quarantine/step-records", 512, 1);

/// Moves this member into and out of quarantine.
pub(crate) struct Quarantine {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) repairs: Writer<Repairs>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) watchers: Arc<Watchers>,
    pub(crate) policy: Mutex<Policy>,
}

impl Quarantine {
    /// Passes an event to the policy, and publishes its new state. Returns what the caller must do.
    pub(crate) fn report(&self, event: Event) -> Option<Action> {
        let mut policy = self.policy();
        let action = policy.step(event);
        let integrity = policy.integrity();
        drop(policy);

        self.publish(integrity);
        action
    }

    /// See [`Policy::reason_to_set_aside`].
    pub(crate) fn reason_to_set_aside(&self) -> Option<&'static str> {
        self.policy().reason_to_set_aside()
    }

    fn policy(&self) -> MutexGuard<'_, Policy> {
        self.policy.lock()
    }

    /// Tells the other tasks and the operator whether the data is trusted. Entering quarantine
    /// cancels all watchers.
    fn publish(&self, integrity: Integrity) {
        if self.lifecycle.integrity() == integrity {
            return;
        }

        let index = self.status.view().applied;
        match integrity {
            Integrity::Trusted => tracing::info!(index, "member state is trusted"),
            Integrity::Unverified => {}
            Integrity::Quarantined => {
                tracing::error!(index, "member state is corrupt; quarantined until it is rebuilt");
                self.context.metrics.quarantines_total.inc();
            }
        }

        self.lifecycle.change_state(Change::Data(integrity));
        self.context.recorder.record(&recorder::Event::Integrity { integrity, index });
        if integrity == Integrity::Quarantined {
            let revision = self.state.revision();
            self.watchers.hub().end_all(revision);
        }
    }

    /// Stops using a corrupt state until a peer's state is installed.
    pub(crate) fn discard_state(&self) {
        self.repairs.write().mark_lost();
        self.report(Event::ValueLost);
    }

    /// Checks every value in memory against its digest, once per interval; runs until the server
    /// stops. Values on disk are checked whenever they are read.
    pub(crate) async fn recheck(self: Arc<Self>, interval: Duration) {
        if interval.is_zero() {
            return;
        }
        while self.lifecycle.stop_reason().is_none() {
            self.context.clock.sleep(interval).await;
            self.recheck_once().await;
        }
    }

    /// Rehashes every in-memory value, in steps that release the state lock. A mismatch is mixed
    /// into the state hash, so that peers see it, and quarantines this member.
    pub(crate) async fn recheck_once(&self) {
        // `install_count` counts installed snapshots. If it changes, the scanned state has been
        // replaced and the result is meaningless.
        let install_count = self.state.install_count();
        let mut recheck = Recheck::default();
        let corruption = loop {
            let result = {
                let state = self.state.read();
                if self.state.install_count() != install_count {
                    return;
                }
                recheck.step(&state.store, STEP_RECORDS.get())
            };
            yield_now().await;

            // Only the last step has a result: the sum of all digest differences, or 0 if intact.
            if let Some(corruption) = result {
                break corruption;
            }
        };

        {
            let mut state = self.repairs.write();
            if self.state.install_count() != install_count {
                return;
            }
            // Store 0 too, because it clears the result of an earlier check.
            state.set_corruption(corruption);
            if corruption == 0 {
                return;
            }

            // The earlier hashes do not reflect the corruption, so they must not be compared.
            let mut hashes = self.state.hashes();
            hashes.clear();
            // A partly applied entry has no comparable hash. The applier records the next one.
            if !state.is_within_entry() {
                hashes.record(state.applied().index, state.state_hash());
            }
        }

        tracing::error!(
            "detected corruption of an in-memory value: check this machine's RAM \
             (docs/runbooks/corruption.md)"
        );
        self.report(Event::MemoryCorrupt);
    }
}
