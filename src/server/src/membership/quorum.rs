//! Logs which members are missing while there is no leader.

use crate::consensus::RaftStatus;
use crate::context::Context;
use crate::lifecycle::Lifecycle;
use crate::state::State;
use crate::transport::streams::Peers;
use detcd_raft::majority;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait before logging that there is no leader, in election timeouts. A normal election
/// finishes sooner.
const TIMEOUT_ELECTIONS: u32 = 3;
/// The interval between log lines.
const INTERVAL: Duration = Duration::from_secs(10);

/// The task that logs missing members.
#[derive(Clone)]
pub(crate) struct QuorumLog {
    pub(crate) context: Arc<Context>,
    pub(crate) state: Arc<State>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) peers: Arc<Peers>,
}

impl QuorumLog {
    /// Logs the missing members from time to time while there is no leader; runs until the server
    /// stops. Only the daemon starts this task.
    pub(crate) async fn run(self) {
        let clock = &self.context.clock;
        let timeout = TIMEOUT_ELECTIONS * self.context.settings.election_timeout;
        let mut report_at = clock.now() + timeout;
        let mut had_leader = false;
        let mut is_reported = false;

        while self.lifecycle.stop_reason().is_none() {
            let now = clock.now();
            if let Some(leader) = self.status.view().leader {
                if is_reported {
                    tracing::info!(
                        leader = self.state.describe_member(leader),
                        "quorum established"
                    );
                }
                had_leader = true;
                is_reported = false;
                report_at = now + timeout;
            } else if now >= report_at && !self.state.is_removed() {
                tracing::warn!("{}", self.no_leader_reason(had_leader));
                is_reported = true;
                report_at = now + INTERVAL;
            }
            clock.sleep(self.context.settings.election_timeout / 2).await;
        }
    }

    /// Why there is no leader, as far as this member knows.
    fn no_leader_reason(&self, had_leader: bool) -> String {
        let voters = self.state.read().members.voters();
        if voters.is_empty() {
            return "no leader yet: this new member is waiting for the leader to contact it"
                .to_string();
        }

        let mut missing = voters.clone();
        missing.retain(|id| {
            *id != self.context.settings.member_id && self.peers.connected_for(*id).is_none()
        });
        if voters.len() - missing.len() >= majority(voters.len()) {
            return "no leader: enough members are connected, and an election is in progress"
                .to_string();
        }

        let mut names: Vec<String> =
            missing.into_iter().map(|id| self.state.describe_member(id)).collect();
        names.sort_unstable();
        let summary = if had_leader { "quorum lost" } else { "no quorum yet" };
        format!("{summary}: waiting for {}", names.join(", "))
    }
}
