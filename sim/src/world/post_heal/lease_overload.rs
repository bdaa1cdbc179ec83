//! After healing, a lease runs out at a moment at which its leader refuses requests, because there
//! are too many. The leader must end the lease nonetheless, as soon as there is space.

use crate::checker::lease::LeaseFailover;
use crate::model::NO_LEASE;
use crate::options::Mode;
use crate::world::actors::lease_client::LeaseCaller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::OVERLOAD_NODE;
use crate::world::harness::waiting::wait_for_leader;
use detcd_proto::etcdserverpb::LeaseRevokeRequest;
use detcd_server::{Caller, Handle};
use std::time::Duration;
use tokio::time::Instant;

const SECOND: u64 = 1_000_000_000;
/// How long before and after the end of the lease there are too many requests.
const OVERLOADED: Duration = Duration::from_millis(25);
/// The time until the end is noticed, in the log and applied, once there is space.
const LATE_MAX: u64 = 3 * SECOND;

/// Does that if a burst is too much for a member.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) {
    let plan = cluster.plan();
    let is_small = plan.options.takes_few_requests() && plan.options.quotas.is_empty();
    let is_free = matches!(plan.mode, Mode::Safety) && plan.workload.has_leases();
    if is_small && is_free && !core.is_empty() {
        let task = run_out(cluster.clone(), core.to_vec());
        let ended = cluster.client_node(OVERLOAD_NODE).spawn(task).await;
        ended.expect("this client does not panic");
    }
}

async fn run_out(cluster: Cluster, core: Vec<usize>) -> Option<()> {
    let event_log = cluster.event_log().clone();
    wait_for_leader(&cluster, &core).await;
    let leader = event_log.lock().members[core[0]].leader.filter(|leader| core.contains(leader))?;
    let server = cluster.server(leader)?;
    let called = event_log.now();
    let (id, ttl) = LeaseCaller::new(OVERLOAD_NODE, &cluster).grant(leader, 0, 1).await?;
    let task = Duration::from_secs(ttl.unsigned_abs());
    tokio::time::sleep(task.saturating_sub(OVERLOADED)).await;
    let until = Instant::now() + 2 * OVERLOADED;
    let lock_waiters: Vec<_> = (0..2 * cluster.plan().options.pending_max)
        .map(|_| tokio::spawn(flood(server.clone(), until)))
        .collect();
    for one in lock_waiters {
        one.await.expect("a request does not panic");
    }
    let due =
        LeaseFailover { id, from: called + task.as_nanos() as u64, to: event_log.now() + LATE_MAX };
    let is_there = || event_log.lock().history.leases.alive().any(|grant| grant.id == id);
    while is_there() && event_log.now() <= due.to && !event_log.is_broken() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    event_log.lock().carried.push(due);
    event_log.reach("lease ended under overload");
    Some(())
}

/// Sends one request after the other. They take space in the log, but have no effect.
async fn flood(server: Handle, until: Instant) {
    while Instant::now() < until {
        let request = LeaseRevokeRequest { id: NO_LEASE };
        let _refused = server.lease.revoke(&Caller::anonymous(), request).await;
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
}
