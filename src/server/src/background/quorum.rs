//! Logs which members are missing while there is no leader.

use crate::service::handle::Handle;
use detcd_raft::message::NodeId;
use detcd_raft::quorum::majority;
use std::time::Duration;

/// How long there may be no leader before it is logged, in election timeouts. An ordinary election
/// is over by then.
const TIMEOUT_ELECTIONS: u32 = 3;
/// The time between two log lines.
const INTERVAL: Duration = Duration::from_secs(10);

/// Logs the missing members from time to time while there is no leader; runs until the server
/// stops. Only the daemon starts this task.
pub async fn run(handle: Handle) {
    let shared = handle.shared();
    let clock = &shared.env.clock;
    let timeout = TIMEOUT_ELECTIONS * shared.election_timeout;
    let mut report_at = clock.now() + timeout;
    let (mut had_leader, mut is_reported) = (false, false);
    while shared.stop_reason().is_none() {
        let now = clock.now();
        if handle.has_leader() {
            if is_reported {
                tracing::info!(leader = shared.named(handle.view().leader), "there is a quorum");
            }
            (had_leader, is_reported) = (true, false);
            report_at = now + timeout;
        } else if now >= report_at && !shared.is_removed() {
            tracing::warn!("{}", missing(&handle, had_leader));
            is_reported = true;
            report_at = now + INTERVAL;
        }
        clock.sleep(shared.election_timeout / 2).await;
    }
}

/// Why there is no leader, as far as this member knows.
fn missing(handle: &Handle, had_leader: bool) -> String {
    let (shared, peers) = (handle.shared(), handle.peers());
    let voters = shared.state().members.voters();
    if voters.is_empty() {
        return "no leader yet: this new member waits to hear from the leader of its cluster"
            .to_string();
    }
    let is_missing = |id: &NodeId| *id != shared.member_id && peers.connected_for(*id).is_none();
    let missing: Vec<NodeId> = voters.iter().copied().filter(is_missing).collect();
    if voters.len() - missing.len() >= majority(voters.len()) {
        return "no leader: enough members are connected, and an election is under way".to_string();
    }
    let mut names: Vec<String> = missing.into_iter().map(|id| shared.named(id)).collect();
    names.sort_unstable();
    let what = if had_leader { "the quorum is lost" } else { "no quorum yet" };
    format!("{what}: waiting for {}", names.join(", "))
}
