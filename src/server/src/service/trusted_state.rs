//! The guard through which the services read keys and leases.

use crate::lifecycle::Lifecycle;
use crate::state::{ReadGuard, State};
use detcd_proto::{Error, Result};
use detcd_state::mvcc::CreationOrder;
use std::sync::Arc;

/// Read access to the state, for as long as it is trusted.
///
/// A member may detect corruption at any time, for example between two chunks of a large range, and
/// must then stop serving clients from that state. The KV, lease, watch and backup services hold
/// this handle instead of a [`State`], so they can't bypass the check.
#[derive(Clone)]
pub(crate) struct TrustedState {
    state: Arc<State>,
    lifecycle: Arc<Lifecycle>,
}

impl TrustedState {
    pub(crate) fn new(state: Arc<State>, lifecycle: Arc<Lifecycle>) -> TrustedState {
        TrustedState { state, lifecycle }
    }

    /// Locks the state for reading. Never hold the guard across an await.
    ///
    /// # Errors
    /// Returns `NotServing` if the state is quarantined or not yet verified by peers.
    #[inline]
    pub(crate) fn read(&self) -> Result<ReadGuard<'_>> {
        self.check(self.state.read())
    }

    /// Like `read`, but waits until no entry is partially applied.
    pub(crate) async fn read_between_entries(&self) -> Result<ReadGuard<'_>> {
        self.check(self.state.read_between_entries().await)
    }

    /// The check is made under the lock, so no snapshot can replace the state after it.
    #[inline]
    fn check<'a>(&self, state: ReadGuard<'a>) -> Result<ReadGuard<'a>> {
        if self.lifecycle.is_trusted() { Ok(state) } else { Err(Error::NotServing) }
    }

    /// See [`State::install_count`].
    pub(crate) fn install_count(&self) -> u64 {
        self.state.install_count()
    }

    /// See [`State::cache_queues`].
    pub(crate) fn cache_queues(&self, found: Vec<CreationOrder>) {
        self.state.cache_queues(found);
    }
}
