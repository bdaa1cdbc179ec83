//! Tracks this member's state (`member_state`) and tells other tasks what that state permits.

mod halt_file;
mod member_state;

pub(crate) use halt_file::{HaltFile, divergence_message, fork_message, replacement_advice};
pub(crate) use member_state::{Change, Conditions};
pub use member_state::{MemberState, RequestPolicy};

use crate::metrics::Metrics;
use detcd_env::recorder::{Integrity, Recorder};
use detcd_env::{Signal, recorder};
use detcd_proto::{Error, Result};
use std::sync::Arc;

/// Why a server stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// An operator or the process requested shutdown.
    Requested,
    /// This member was removed from the cluster.
    Removed,
    /// The disk failed. Writes that were not acknowledged may be lost; acknowledged writes are not.
    Disk(String),
    /// This member can't apply its log, for lack of memory or because it needs a newer release. The
    /// message gives the cause and the remedy.
    Failed(String),
    /// This member's data can't be trusted, or another process has superseded it, so it must not be
    /// restarted automatically. The message gives the cause and the remedy.
    Halted(String),
}

/// The state of this member, and whether it has stopped.
pub struct Lifecycle {
    conditions: Signal<Conditions>,
    stopped: Signal<Option<StopReason>>,
    metrics: Arc<Metrics>,
    recorder: Arc<dyn Recorder>,
}

impl Lifecycle {
    pub(crate) fn new(
        first: Conditions,
        metrics: Arc<Metrics>,
        recorder: Arc<dyn Recorder>,
    ) -> Lifecycle {
        first.state().report(&metrics);
        Lifecycle { conditions: Signal::new(first), stopped: Signal::new(None), metrics, recorder }
    }

    /// The current state of this member.
    #[inline]
    pub fn member_state(&self) -> MemberState {
        self.conditions.get().state()
    }

    /// Waits until this member's state satisfies `is_wanted`, and returns that state.
    pub async fn await_state(&self, is_wanted: impl Fn(MemberState) -> bool) -> MemberState {
        self.conditions.wait_for(|conditions| is_wanted(conditions.state())).await.state()
    }

    /// Completes when this member has to catch up with a leader before it can serve.
    pub(crate) async fn must_catch_up(&self) {
        self.conditions.wait_for(|conditions| conditions.must_catch_up()).await;
    }

    /// Checks that this member's state permits new client requests.
    ///
    /// # Errors
    /// Returns `Stopped` if the server has stopped, or `NotServing` in any other state that does
    /// not accept requests.
    #[inline]
    pub fn check_serving(&self) -> Result<()> {
        if self.conditions.get().accepts_requests() {
            return Ok(());
        }
        self.check_running()?;
        Err(Error::NotServing)
    }

    /// Completes when this member stops serving and must close watches and other long-lived RPCs.
    /// Returns the error to send them, whose code makes clients retry on another member.
    pub async fn closing(&self) -> Error {
        match self.await_state(|state| state.rules().calls != RequestPolicy::Served).await {
            MemberState::Stopping | MemberState::Stopped | MemberState::Removed => Error::Stopped,
            MemberState::Starting
            | MemberState::Joining
            | MemberState::Recovering
            | MemberState::Verifying
            | MemberState::CatchingUp
            | MemberState::Serving
            | MemberState::DiskFull
            | MemberState::Quarantined => Error::NotServing,
        }
    }

    /// Whether this member's data is trusted, not verified yet, or quarantined.
    pub fn integrity(&self) -> Integrity {
        self.conditions.get().data()
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.integrity() == Integrity::Quarantined
    }

    pub(crate) fn is_trusted(&self) -> bool {
        self.integrity() == Integrity::Trusted
    }

    /// Applies a change and reports the resulting state transition, if any.
    pub(crate) fn change_state(&self, change: Change) {
        let mut new_state = None;
        self.conditions.update(|conditions| {
            let before = conditions.state();
            conditions.change(change);
            if conditions.state() != before {
                new_state = Some(conditions.state());
            }
        });
        if let Some(state) = new_state {
            state.report(&self.metrics);
        }
    }

    /// Stops the server. The first reason is kept.
    pub fn stop(&self, reason: StopReason) {
        self.stopped.update(|stopped| {
            if stopped.is_none() {
                let event = recorder::Event::Stopped { reason: format!("{reason:?}") };
                self.recorder.record(&event);
                *stopped = Some(reason);
            }
        });
        self.change_state(Change::Stopped);
    }

    /// Why the server has stopped; `None` while it runs.
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.stopped.get()
    }

    /// Completes once the server has stopped.
    pub async fn stopped(&self) -> StopReason {
        let stopped = self.stopped.wait_for(Option::is_some).await;
        stopped.expect("stop reason should be set")
    }

    /// Checks that the server is still running.
    ///
    /// # Errors
    /// Returns `Stopped` if the server has stopped.
    #[inline]
    pub fn check_running(&self) -> Result<()> {
        if self.stopped.get().is_some() { Err(Error::Stopped) } else { Ok(()) }
    }
}
