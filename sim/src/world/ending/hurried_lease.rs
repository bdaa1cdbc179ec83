//! After healing, a lease runs out at a moment at which its leader refuses requests, because there
//! are too many. The leader must end the lease nonetheless, as soon as there is room.

use crate::checker::lease::Carried;
use crate::model::NO_LEASE;
use crate::options::Mode;
use crate::random::Stream;
use crate::world::actors::lessee::LeaseCaller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::HURRIED_NODE;
use crate::world::harness::waiting::wait_for_leader;
use detcd_proto::etcdserverpb::LeaseRevokeRequest;
use detcd_server::service::handle::{Caller, Handle};
use std::time::Duration;
use tokio::time::Instant;

const SECOND: u64 = 1_000_000_000;
/// Members that accept more requests at once are left out.
const PENDING_MAX: usize = 100;
/// How long before and after the end of the lease there are too many requests.
const CROWDED: Duration = Duration::from_millis(25);
/// The time until the end is noticed, in the log and applied, once there is room.
const LATE_MAX: u64 = 3 * SECOND;

/// In some of the runs in which a burst is too much for a member.
pub async fn demand(cluster: &Cluster, core: &[usize]) {
    let plan = cluster.plan();
    let is_small = plan.options.pending_max <= PENDING_MAX && plan.options.quotas.is_empty();
    let is_free = matches!(plan.mode, Mode::Safety) && plan.workload.has_leases();
    let wanted = Stream::new(plan.seed, "hurried lease").chance(300);
    if is_small && is_free && wanted && !core.is_empty() {
        let life = run_out(cluster.clone(), core.to_vec());
        let ended = cluster.client_node(HURRIED_NODE).spawn(life).await;
        ended.expect("this client does not panic");
    }
}

async fn run_out(cluster: Cluster, core: Vec<usize>) -> Option<()> {
    let book = cluster.book().clone();
    wait_for_leader(&cluster, &core).await;
    let leader = book.lock().members[core[0]].leader.filter(|leader| core.contains(leader))?;
    let server = cluster.server(leader)?;
    let called = book.now();
    let (id, ttl) = LeaseCaller::new(HURRIED_NODE, &cluster).grant(leader, 0, 1).await?;
    let life = Duration::from_secs(ttl.unsigned_abs());
    tokio::time::sleep(life.saturating_sub(CROWDED)).await;
    let until = Instant::now() + 2 * CROWDED;
    let crowd: Vec<_> = (0..2 * cluster.plan().options.pending_max)
        .map(|_| tokio::spawn(insist(server.clone(), until)))
        .collect();
    for one in crowd {
        one.await.expect("a request does not panic");
    }
    let due = Carried { id, from: called + life.as_nanos() as u64, to: book.now() + LATE_MAX };
    let is_there = || book.lock().history.leases.alive().any(|grant| grant.id == id);
    while is_there() && book.now() <= due.to && !book.is_broken() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    book.lock().carried.push(due);
    book.reach("lease ended in a crowd");
    Some(())
}

/// Sends one request after the other. They take room in the log, but have no effect.
async fn insist(server: Handle, until: Instant) {
    while Instant::now() < until {
        let request = LeaseRevokeRequest { id: NO_LEASE };
        let _refused = server.lease_revoke(&Caller::anonymous(), request).await;
        tokio::time::sleep(Duration::from_micros(100)).await;
    }
}
