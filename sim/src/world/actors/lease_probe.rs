//! Clients that hold leases while a fault could end these too early, or hide them: while a leader
//! can't apply entries, while a member lags, and while leadership changes.

use super::lease_client::LeaseCaller;
use crate::history::leases::LeaseResponse;
use crate::random::SimRng;
use crate::time::Nanos;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::nodes::LEASE_PROBE_NODES;
use madsim::runtime::NodeHandle;
use std::time::Duration;

/// Only the first faults of a run have such clients, up to this number.
const FAULTS_MAX: u64 = 20;
const MILLISECOND: Nanos = 1_000_000;
const SECOND: Nanos = 1_000_000_000;
/// The TTL of leases that are never renewed.
const TTL_SECS: i64 = 2;
/// The longest TTL that a server grants when a client asks for the shortest one.
const SHORTEST_TTL_MS_MAX: u64 = 3_000;
/// The number of leases that end one after the other.
const HELD: u64 = 4;

/// While a leader's disk stalls, it can commit entries but not apply them. Meanwhile a client
/// grants leases through the other members, and at once asks the same member for their remaining
/// time. That member asks the leader, which must not say that they do not exist.
pub(crate) fn spawn_granter(cluster: &Cluster, leader: usize, for_ms: u64) {
    // After that another member leads.
    let for_ms = for_ms.min(cluster.plan().options.election_ms * 2);
    let until = cluster.event_log().now() + for_ms * MILLISECOND;
    let Some(client) = next_client(cluster) else { return };
    let task = grant_and_ask(cluster.clone(), client, leader, until);
    drop(cluster.client_node(client).spawn(task));
}

/// While a follower's disk stalls, it can't apply entries. A client holds leases that the follower
/// has not heard of, and asks it to renew them when their time is up. The follower must not say
/// that they are gone.
pub(crate) fn spawn_late_renewer(cluster: &Cluster, behind: usize, for_ms: u64) {
    let until = last_call(cluster).min(cluster.event_log().now() + for_ms * MILLISECOND);
    if for_ms < SHORTEST_TTL_MS_MAX / 3 {
        return;
    }
    let Some(client) = next_client(cluster) else { return };
    let task = renew_late(cluster.clone(), client, behind, until);
    drop(cluster.client_node(client).spawn(task));
}

/// The number of a new client, if the plan has leases and not too many faults had such clients
/// already.
fn next_client(cluster: &Cluster) -> Option<u64> {
    if !cluster.plan().workload.has_leases() || cluster.members() < 2 {
        return None;
    }
    let mut event_log = cluster.event_log().lock();
    event_log.lease_probes += 1;
    (event_log.lease_probes <= FAULTS_MAX).then_some(LEASE_PROBE_NODES + event_log.lease_probes - 1)
}

/// The time of the last call. Every call must be answered or given up before the cluster is healed.
fn last_call(cluster: &Cluster) -> Nanos {
    let plan = cluster.plan();
    plan.duration_ms.saturating_sub(plan.options.election_ms) * MILLISECOND
}

fn caller(cluster: &Cluster, client: u64) -> LeaseCaller {
    let timeout = Duration::from_millis(cluster.plan().options.election_ms);
    LeaseCaller::new(client, cluster).with_timeout(timeout)
}

/// The other members, by turns.
fn other(cluster: &Cluster, excluded: usize, turn: u64) -> usize {
    let members = cluster.members();
    (excluded + 1 + turn as usize % (members - 1)) % members
}

/// The time of the leader's clock, if there is a leader.
fn leaders_clock(cluster: &Cluster) -> Nanos {
    let leader = cluster.event_log().lock().leaders[1].unwrap_or(0);
    cluster.event_log().clocks()[leader]
}

async fn pause(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

async fn grant_and_ask(cluster: Cluster, client: u64, excluded: usize, until: Nanos) {
    let mut leases = LeaseCaller::new(client, &cluster);
    for turn in 0.. {
        if cluster.event_log().now() >= until || cluster.event_log().is_broken() {
            return;
        }
        let member = other(&cluster, excluded, turn);
        if let Some((id, _)) = leases.grant(member, 0, TTL_SECS).await {
            leases.time_to_live(member, id).await;
            leases.revoke(member, id).await;
        }
        pause(cluster.plan().options.heartbeat_ms).await;
    }
}

async fn renew_late(cluster: Cluster, client: u64, behind: usize, until: Nanos) {
    let mut rng = SimRng::new(cluster.plan().seed, &format!("lease onlooker/{client}"));
    let mut leases = caller(&cluster, client);
    let over = || cluster.event_log().now() >= until || cluster.event_log().is_broken();
    for turn in 0.. {
        if over() {
            return;
        }
        let granted = leases.grant(other(&cluster, behind, turn), 0, 1).await;
        let Some((id, ttl)) = granted else {
            pause(cluster.plan().options.heartbeat_ms).await;
            continue;
        };
        let ttl = ttl.unsigned_abs() * SECOND;
        let mut due = leaders_clock(&cluster) + ttl;
        while !over() {
            let early = rng.below(20) * MILLISECOND;
            if leaders_clock(&cluster) + early < due {
                pause(1).await;
                continue;
            }
            let asked = leaders_clock(&cluster);
            match leases.renew(behind, id, true).await {
                LeaseResponse::Gone => break,
                LeaseResponse::Alive(_) => due = asked + ttl,
                _ => {}
            }
        }
    }
}

/// Leases that are about to end on the leader that granted them.
pub(crate) struct Held {
    node: NodeHandle,
    leases: Vec<(LeaseCaller, i64)>,
}

/// Grants leases that end on `leader` within `within_ms`, one after the other, and waits until the
/// first one is about to end. Returns nothing if the plan has no leases or there is not enough
/// time.
pub(crate) async fn about_to_end(cluster: &Cluster, leader: usize, within_ms: u64) -> Option<Held> {
    let event_log = cluster.event_log();
    let needed = (SHORTEST_TTL_MS_MAX + 4 * within_ms) * MILLISECOND;
    if event_log.now() + needed > last_call(cluster) {
        return None;
    }
    let client = next_client(cluster)?;
    let node = cluster.client_node(client);
    let grant = |nth: u64| {
        let cluster = cluster.clone();
        node.spawn(async move {
            pause(nth * within_ms / HELD).await;
            let mut leases = caller(&cluster, client);
            let (id, ttl) = leases.grant(other(&cluster, leader, nth), 0, 1).await?;
            Some((leases, id, cluster.event_log().clocks()[leader] + ttl.unsigned_abs() * SECOND))
        })
    };
    let granting: Vec<_> = (0..HELD).map(grant).collect();
    let mut held = Held { node, leases: Vec::new() };
    let mut first = Nanos::MAX;
    for grant in granting {
        if let Some((leases, id, due)) = grant.await.ok().flatten() {
            held.leases.push((leases, id));
            first = first.min(due);
        }
    }
    let early = within_ms * MILLISECOND / 5;
    let leads = || event_log.lock().members[leader].leads;
    while first < Nanos::MAX && event_log.clocks()[leader] + early < first && leads() {
        pause(1).await;
    }
    Some(held)
}

impl Held {
    /// Renews them on the next leader after `before`.
    pub(crate) fn keep(self, cluster: &Cluster, before: usize, for_ms: u64) {
        let until = last_call(cluster).min(cluster.event_log().now() + for_ms * MILLISECOND);
        for (leases, id) in self.leases {
            drop(self.node.spawn(keep(cluster.clone(), leases, id, before, until)));
        }
    }
}

async fn keep(cluster: Cluster, mut leases: LeaseCaller, id: i64, before: usize, until: Nanos) {
    while cluster.event_log().now() < until && !cluster.event_log().is_broken() {
        let leader = cluster.event_log().lock().leaders[1].filter(|leader| *leader != before);
        if let Some(leader) = leader
            && leases.renew(leader, id, true).await == LeaseResponse::Gone
        {
            return;
        }
        pause((cluster.plan().options.heartbeat_ms / 4).max(1)).await;
    }
}
