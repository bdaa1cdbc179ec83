//! Checks that an overdue checkpoint applies backpressure to writes.
//!
//! Values stay in memory until they are checkpointed, so a member too far ahead of its checkpoint
//! must stop accepting client puts. At twice that backlog, a follower must also stop accepting
//! entries from the leader.

use crate::members::cluster::Cluster;
use sim_check::guarantee::Guarantee;
use sim_check::invariants::raft::has;
use sim_machine::time::Nanos;

/// A sample of a member whose uncheckpointed data exceeded the backpressure limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backlog {
    member: usize,
    at: Nanos,
    /// The last entry of its newest checkpoint.
    checkpoint_index: u64,
    /// The last entry of its log.
    last_index: u64,
    unwritten_bytes: u64,
    unwritten_bytes_max: u64,
}

impl Backlog {
    /// The backlog of a member now; `None` if it is within its limit, or the member is down.
    pub(crate) fn of(cluster: &Cluster, member: usize) -> Option<Backlog> {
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

    /// Checks that a successful put, which began when this sample was taken, did not bypass
    /// backpressure.
    pub(crate) fn check_put(&self, cluster: &Cluster) {
        cluster.event_log().reach("put waited for a checkpoint");
        if self.without_checkpoint(cluster).is_some() {
            let text = format!("a put did not wait for a checkpoint: {self:?}");
            cluster.event_log().fail(Guarantee::BoundedQueues, text);
        }
    }

    /// Checks that a follower's log has not grown since this sample, if its checkpoint was already
    /// overdue then.
    pub(crate) fn check_log(&self, cluster: &Cluster) {
        let view = cluster.event_log().lock().members[self.member].clone();
        let has_followed = !view.is_leader && view.role_since < self.at;
        if !has_followed || self.unwritten_bytes <= 2 * self.unwritten_bytes_max {
            return;
        }

        cluster.event_log().reach("follower waited for a checkpoint");
        if self.without_checkpoint(cluster).is_some_and(|now| now.last_index > self.last_index) {
            let text = format!("a follower accepted entries without a checkpoint: {self:?}");
            cluster.event_log().fail(Guarantee::BoundedQueues, text);
        }
    }

    /// Returns a new sample if the same process could have written a checkpoint since this sample
    /// but has not. A member with a full disk or corrupt state cannot write checkpoints, so it does
    /// not wait for one.
    fn without_checkpoint(&self, cluster: &Cluster) -> Option<Backlog> {
        let now = Backlog::of(cluster, self.member)?;

        let event_log = cluster.event_log().lock_ledger();
        let is_same_state = event_log.members[self.member].loaded_at < self.at;
        let mut conditions = event_log.ledger.conditions.during(self.at..now.at);
        let was_able = conditions.all(|it| !has(it.full | it.damaged, self.member));

        if is_same_state && was_able && now.checkpoint_index == self.checkpoint_index {
            return Some(now);
        }
        None
    }
}
