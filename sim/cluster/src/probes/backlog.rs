//! Samples how far a member is ahead of its checkpoint.

use crate::members::cluster::Cluster;
use sim_check::observation::samples::Backlog;

/// The backlog of a member now; `None` if it is within its limit, or the member is down.
pub(crate) fn sample(cluster: &Cluster, member: usize) -> Option<Backlog> {
    let server = cluster.server(member)?;
    let checkpoints = &server.internals.checkpoints;
    let unwritten_bytes = checkpoints.unwritten_bytes();
    let unwritten_bytes_max = checkpoints.unwritten_bytes_max(server.settings.limits.memory());
    if unwritten_bytes <= unwritten_bytes_max {
        return None;
    }

    Some(Backlog {
        member,
        at: cluster.event_log().now(),
        checkpoint_index: checkpoints.newest(),
        last_index: server.status.view().last_index,
        unwritten_bytes,
        unwritten_bytes_max,
    })
}
