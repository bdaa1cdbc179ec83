//! Leadership transfer (thesis, section 3.10).
//!
//! The leader stops accepting proposals, waits until the target has the whole log, and tells it to
//! campaign. If the driver leaves the choice to the core, the leader tries one voter after another.

use std::cmp::Reverse;

use super::Leader;
use crate::config::Config;
use crate::errors::TransferRejected;
use crate::message::{NodeId, Payload};
use crate::state::State;

/// The number of heartbeat intervals a successor has to take over before the leader tries the next
/// one. Taking over costs a round trip and two fsyncs.
const TAKEOVER_HEARTBEATS: u32 = 3;

/// The state of a leadership transfer. The default is that none is in progress.
#[derive(Default)]
pub(super) struct Transfer {
    /// The voter that is to take over.
    pub(super) target: Option<NodeId>,
    /// The targets that `transfer_to_best_voter` has tried. Empty if the driver chose the target.
    tried: Vec<NodeId>,
    /// The tick at which the last of `tried` was chosen.
    tried_at: u64,
}

impl Transfer {
    /// Whether the core chooses the target, and may choose another.
    fn is_automatic(&self) -> bool {
        !self.tried.is_empty()
    }
}

impl Leader {
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.target.is_some()
    }

    /// Starts a leadership transfer to `target`.
    pub(crate) fn transfer_to(
        &mut self,
        state: &mut State,
        target: NodeId,
    ) -> Result<(), TransferRejected> {
        if !state.conf.voters.contains(&target) {
            return Err(TransferRejected::NotAVoter);
        }

        // An explicit target ends an automatic search for one.
        self.transfer.tried.clear();
        if target != state.id() && Some(target) != self.transfer.target {
            // Give the target a full election timeout.
            self.election_elapsed = 0;
            self.set_target(state, target);
        }
        Ok(())
    }

    /// Starts a leadership transfer to the most suitable voter.
    pub(crate) fn transfer_to_best_voter(
        &mut self,
        state: &mut State,
    ) -> Result<(), TransferRejected> {
        if !self.transfer.is_automatic() {
            let target = self.best_target(state, &[]).ok_or(TransferRejected::NoTransferee)?;
            self.election_elapsed = 0;
            self.try_target(state, target);
        }
        Ok(())
    }

    /// Tells `peer` to campaign if it is the target and has the whole log on disk.
    pub(super) fn send_timeout_now_if_caught_up(&self, state: &mut State, peer: NodeId) {
        let is_target = self.transfer.target == Some(peer);
        if is_target && self.progress[&peer].matched == state.log.last_index() {
            state.send(peer, Payload::TimeoutNow);
        }
    }

    /// Tries the next voter if the chosen target is removed, is down or has timed out.
    pub(super) fn check_transfer_timeout(&mut self, state: &mut State) {
        if !self.transfer.is_automatic() {
            return;
        }

        let target = self.transfer.target;
        let is_up = target.is_some_and(|target| self.progress[&target].responded_at.is_some());
        let timeout = u64::from(TAKEOVER_HEARTBEATS * state.config.heartbeat_ticks);
        if !is_up || state.ticks - self.transfer.tried_at >= timeout {
            self.try_next_target(state);
        }
    }

    /// Records that a follower is down and cannot take over leadership.
    pub(crate) fn peer_down(&mut self, state: &mut State, peer: NodeId) {
        if let Some(progress) = self.progress.get_mut(&peer) {
            progress.responded_at = None;
        }
        if self.transfer.is_automatic() && self.transfer.target == Some(peer) {
            self.try_next_target(state);
        }
    }

    /// Redirects the transfer to the best voter that has not been tried, or else starts over. If no
    /// voter is available, as happens just after an election, the next tick retries.
    fn try_next_target(&mut self, state: &mut State) {
        if let Some(untried) = self.best_target(state, &self.transfer.tried) {
            self.try_target(state, untried);
        } else if let Some(best) = self.best_target(state, &[]) {
            self.transfer.tried.clear();
            self.try_target(state, best);
        }
    }

    fn try_target(&mut self, state: &mut State, target: NodeId) {
        self.transfer.tried.push(target);
        self.transfer.tried_at = state.ticks;
        self.set_target(state, target);
    }

    fn set_target(&mut self, state: &mut State, target: NodeId) {
        self.transfer.target = Some(target);
        self.needs_flush = true;
        self.send_timeout_now_if_caught_up(state, target);
    }

    /// Picks a voter that is not `excluded` and was active within the last election timeout.
    /// Prefers, in order: a response within two heartbeat intervals, the shortest election timeout,
    /// the longest log, and the most recent response.
    fn best_target(&self, state: &State, excluded: &[NodeId]) -> Option<NodeId> {
        let Config { election_ticks, heartbeat_ticks, .. } = state.config;
        self.progress
            .iter()
            .filter(|(peer, progress)| {
                state.conf.voters.contains(peer)
                    && !excluded.contains(peer)
                    && progress.responded_within(election_ticks, state.ticks)
            })
            .max_by_key(|(peer, progress)| {
                let is_responsive = progress.responded_within(2 * heartbeat_ticks, state.ticks);
                let timeout = Reverse(state.timeout_ms_of(**peer));
                (is_responsive, timeout, progress.matched, progress.responded_at)
            })
            .map(|(peer, _)| *peer)
    }
}
