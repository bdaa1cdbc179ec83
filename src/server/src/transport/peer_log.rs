//! Logs connection events for one peer.
//!
//! Messages with `remote-peer-id` or `peer-id` match etcd's `rafthttp`, because startup scripts and
//! tools wait for them.

use super::peer_routes::{Cause, RouteFailure};
use crate::metrics::hex;
use crate::settings::Settings;
use crate::state::State;
use detcd_env::locks::Mutex;
use detcd_env::{Clock, MonotonicTime, RateLimiter};
use detcd_net::{Route, advice};
use detcd_raft::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between log lines about the same failure.
pub const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The prefix of the error for a member of another cluster, which is sent only as a string. The
/// scripts in Bitnami's image search the log for this etcd message.
pub(crate) const CLUSTER_ID_MISMATCH: &str = "cluster ID mismatch";
/// Why a peer's messages are rejected. Both members log it, so it must make sense on either side.
pub(super) const TOO_OLD: &str = "the sender runs a version of detcd older than 1.0.0-rc.2: \
    upgrade it (docs/operations/upgrades.md)";
/// A failure is logged when it has lasted this many election timeouts. Members rarely start at the
/// same moment.
const LOG_DELAY_ELECTIONS: u32 = 2;
/// The maximum number of route failures logged at a time.
const FAILURES_MAX: usize = 8;

/// Logs what happens between this member and another one. Its methods may lock the state.
pub(crate) struct PeerLog {
    clock: Arc<dyn Clock>,
    settings: Arc<Settings>,
    state: Arc<State>,
    id: NodeId,
    searches: Mutex<Option<Streak>>,
    failures: RateLimiter,
    rejections: RateLimiter,
    absences: RateLimiter,
}

/// A run of connection attempts that all succeeded or all failed.
#[derive(Clone, Copy)]
struct Streak {
    is_found: bool,
    since: MonotonicTime,
}

impl PeerLog {
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        settings: Arc<Settings>,
        state: Arc<State>,
        id: NodeId,
    ) -> PeerLog {
        PeerLog {
            clock,
            settings,
            state,
            id,
            searches: Mutex::default(),
            failures: RateLimiter::every(LOG_INTERVAL),
            rejections: RateLimiter::every(LOG_INTERVAL),
            absences: RateLimiter::every(LOG_INTERVAL),
        }
    }

    /// Logs that the peer became active, for the first time or after a silence.
    pub(crate) fn active(&self) {
        tracing::info!("peer-id" = hex(self.id), "peer became active");
        tracing::info!(
            "stream-reader-type" = "stream Message",
            "local-member-id" = hex(self.settings.member_id),
            "remote-peer-id" = hex(self.id),
            "established TCP streaming connection with remote peer"
        );
    }

    /// Logs that the member has gone silent.
    pub(crate) fn inactive(&self, silence: Duration) {
        let error = format!("nothing was received for {silence:.1?}");
        tracing::warn!(
            "stream-reader-type" = "stream Message",
            "local-member-id" = hex(self.settings.member_id),
            "remote-peer-id" = hex(self.id),
            error,
            "lost TCP streaming connection with remote peer"
        );
        tracing::warn!(
            "peer-id" = hex(self.id),
            error,
            "peer became inactive (message send to peer failed)"
        );
    }

    /// Logs that nothing is listening at any of the peer's addresses.
    pub(crate) fn down(&self, was_connected: bool) {
        if !was_connected {
            tracing::info!(member = self.name(), "peer is not running yet");
        } else if self.absences.allows(self.clock.now()).is_some() {
            tracing::warn!(member = self.name(), "peer is refusing connections");
        }
    }

    /// Logs that this member rejected the peer's messages because of its version.
    pub(crate) fn too_old(&self) {
        if self.rejections.allows(self.clock.now()).is_some() {
            tracing::warn!(member = self.name(), reason = TOO_OLD, "rejected request from peer");
        }
    }

    /// Logs that the peer rejected this member.
    pub(crate) fn rejected_by_peer(&self, reason: &str) {
        if self.rejections.allows(self.clock.now()).is_some() {
            let error =
                if reason.contains(CLUSTER_ID_MISMATCH) { Some(CLUSTER_ID_MISMATCH) } else { None };
            tracing::warn!(member = self.name(), error, reason, "peer rejected the connection");
        }
    }

    /// Called after connecting to the peer. Logs an address change, and warns if the peer accepts
    /// connections but has long been silent. `heard_at` is the time of its last message.
    pub(crate) fn connected(&self, before: Option<&Route>, route: &Route, heard_at: MonotonicTime) {
        if let Some(before) = before.filter(|before| *before != route) {
            tracing::info!(
                member = self.name(),
                %before,
                %route,
                "using an alternate peer address"
            );
        }

        if self.is_due(self.record_search(true).max(heard_at)) {
            tracing::warn!(
                member = self.name(),
                urls = self.settings.peer_urls.join(","),
                advice = "check that the peer can resolve and reach this member's peer URLs; see \
                          the peer's log for the cause",
                "peer is reachable but has not connected to this member"
            );
        }
    }

    /// Logs why the peer is unreachable: immediately for a rejection, and otherwise if it persists.
    pub(super) fn not_found(&self, failures: &[RouteFailure]) {
        let since = self.record_search(false);
        let (rejections, others): (Vec<&RouteFailure>, _) =
            failures.iter().partition(|failure| failure.cause == Cause::Rejected);
        if let Some(rejection) = rejections.first() {
            self.rejected_by_peer(&rejection.error);
        }

        if others.is_empty() || !self.is_due(since) {
            return;
        }
        for RouteFailure { at, error, .. } in others.into_iter().take(FAILURES_MAX) {
            let advice = advice(error);
            tracing::warn!(member = self.name(), url = at, error, advice, "cannot reach peer");
        }
    }

    /// Records the result of a connection attempt, and returns when the current streak began.
    fn record_search(&self, is_found: bool) -> MonotonicTime {
        let mut streak = self.searches.lock();
        let now = self.clock.now();
        match *streak {
            Some(streak) if streak.is_found == is_found => streak.since,
            Some(_) | None => {
                *streak = Some(Streak { is_found, since: now });
                now
            }
        }
    }

    fn name(&self) -> String {
        self.state.describe_member(self.id)
    }

    /// Whether to log a problem that began at `since`: it has lasted long enough, and the rate
    /// limit allows a line.
    fn is_due(&self, since: MonotonicTime) -> bool {
        let now = self.clock.now();
        now - since >= LOG_DELAY_ELECTIONS * self.settings.election_timeout
            && self.failures.allows(now).is_some()
    }
}
