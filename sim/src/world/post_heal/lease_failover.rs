//! After healing, the leader changes once, twice or again and again while leases live. A lease that
//! was renewed must keep its full time, and one that was not must end all the same.

use crate::checker::lease::LeaseFailover;
use crate::history::leases::LeaseResponse;
use crate::options::Mode;
use crate::random::SimRng;
use crate::world::actors::lease_client::LeaseCaller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::FAILOVER_NODE;
use crate::world::harness::waiting::wait_for_leader;
use detcd_server::Caller;
use std::time::Duration;

/// If the remaining time of leases is saved less often than this, the test would need leases that
/// are too long.
const INTERVAL_MS_MAX: u64 = 1_000;
const MILLISECOND: u64 = 1_000_000;

/// Ends the leader's process while two leases live.
pub(crate) async fn check(cluster: &Cluster, core: &[usize]) {
    let plan = cluster.plan();
    let heals_all = matches!(plan.mode, Mode::Safety | Mode::Lite);
    let whole = core.len() > 2 && core.len() == plan.options.members && !plan.changes_members();
    let has_leases = plan.workload.has_leases() && plan.options.quotas.is_empty();
    let is_persisted = plan.options.lease_checkpoint_ms <= INTERVAL_MS_MAX;
    let mut stream = SimRng::new(plan.seed, "carried lease");
    if !(heals_all && whole && has_leases) {
        return;
    }
    let node = cluster.client_node(FAILOVER_NODE);
    let (cluster, core) = (cluster.clone(), core.to_vec());
    let task = match is_persisted {
        true => node.spawn(carry(cluster, core, stream.chance(500))),
        false => node.spawn(keep_moving(cluster, core, stream)),
    };
    task.await.expect("this client does not panic");
}

/// Moves leadership every few seconds, by transfers and crashes. Two leases of 10 s must end within
/// 30 s, not counting the time of the moves. One is renewed once, after its time was checkpointed.
async fn keep_moving(cluster: Cluster, core: Vec<usize>, mut stream: SimRng) -> Option<()> {
    const TTL: u64 = 10_000 * MILLISECOND;
    let event_log = cluster.event_log().clone();
    let term = Duration::from_millis(if stream.chance(500) { 2_500 } else { 4_000 });
    wait_for_leader(&cluster, &core).await;
    let mut leases = LeaseCaller::new(FAILOVER_NODE, &cluster);
    let (from, mut carried) = (event_log.now() + TTL, Vec::new());
    for _ in 0..2 {
        let id = leases.grant(core[0], 0, 10).await?.0;
        carried.push(LeaseFailover { id, from, to: event_log.now() + 3 * TTL });
    }
    for moves in 0.. {
        tokio::time::sleep(term).await;
        let (began, leader) = (event_log.now(), leader_of(&cluster, &core)?);
        let renewed = &mut carried[1];
        if moves == 2 {
            if let LeaseResponse::Alive(_) = leases.renew(leader, renewed.id, true).await {
                renewed.from = began + TTL;
            }
            renewed.to = event_log.now() + 3 * TTL;
        }
        let is_alive = event_log.lock().history.leases.alive().any(|grant| grant.id == renewed.id);
        if !is_alive || began > renewed.to || event_log.is_broken() {
            break;
        }
        if stream.chance(300) {
            depose(&cluster, &core, leader).await;
        } else {
            let next = event_log.lock().id_of(*core.iter().find(|member| **member != leader)?)?;
            let server = cluster.server(leader)?;
            // If the transfer fails, the term is only longer.
            drop(server.maintenance.transfer_leadership(&Caller::anonymous(), next).await);
            wait_for_leader(&cluster, &core).await;
        }
        carried.iter_mut().for_each(|lease| lease.to += event_log.now() - began);
    }
    event_log.lock().carried.extend(carried);
    event_log.reach("lease outlived many leaders");
    Some(())
}

async fn carry(cluster: Cluster, core: Vec<usize>, twice: bool) -> Option<()> {
    let (event_log, options) = (cluster.event_log().clone(), cluster.plan().options.clone());
    // A change of leaders may prolong a lease by several times: the time since its remaining time
    // was last saved, rounded up to a second; the election, and what the next leader adds; and a
    // second until the end is noticed and in the log.
    let added_ms = options.lease_checkpoint_ms + 1_000 + 4 * options.election_ms + 1_000;
    // The second leader must lead for so long that it would show if it did not save the time.
    let (changes, reign_ms) = if twice { (2, 3 * added_ms) } else { (1, 0) };
    let ttl_secs = (2 * added_ms + reign_ms + changes * added_ms).div_ceil(1_000);
    wait_for_leader(&cluster, &core).await;
    let mut leases = LeaseCaller::new(FAILOVER_NODE, &cluster);
    let spared = leases.grant(core[0], 0, ttl_secs as i64).await?;
    let renewed = leases.grant(core[0], 0, ttl_secs as i64).await?;
    let ends = |id, from, to| {
        let (ttl, added) = (ttl_secs * 1_000 * MILLISECOND, changes * added_ms * MILLISECOND);
        LeaseFailover { id, from: from + ttl, to: to + ttl + added }
    };
    let granted_at = event_log.now();
    tokio::time::sleep(Duration::from_millis(added_ms)).await;
    let asked_at = event_log.now();
    let leader = leader_of(&cluster, &core)?;
    if !matches!(leases.renew(leader, renewed.0, true).await, LeaseResponse::Alive(_)) {
        return None;
    }
    let renewed_at = event_log.now();
    depose(&cluster, &core, leader).await;
    if twice {
        tokio::time::sleep(Duration::from_millis(reign_ms)).await;
        depose(&cluster, &core, leader_of(&cluster, &core)?).await;
        event_log.reach("lease carried over twice");
    }
    let carried = [ends(spared.0, 0, granted_at), ends(renewed.0, asked_at, renewed_at)];
    let last = carried.iter().map(|lease| lease.to).max()?;
    let is_there = || event_log.lock().history.leases.alive().any(|grant| grant.id == renewed.0);
    while is_there() && event_log.now() <= last && !event_log.is_broken() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    event_log.lock().carried.extend(carried);
    event_log.reach("lease carried over after the faults");
    Some(())
}

fn leader_of(cluster: &Cluster, core: &[usize]) -> Option<usize> {
    let leader = cluster.event_log().lock().members[core[0]].leader;
    leader.filter(|leader| core.contains(leader))
}

/// Ends the leader's process until another member leads.
async fn depose(cluster: &Cluster, core: &[usize], leader: usize) {
    cluster.hold_down(leader, false);
    let others: Vec<usize> = core.iter().copied().filter(|member| *member != leader).collect();
    wait_for_leader(cluster, &others).await;
    cluster.release(leader);
    wait_for_leader(cluster, core).await;
}
