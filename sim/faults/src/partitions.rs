//! Faults that cut links. Several of them also send the requests that a stale member would get
//! wrong.

use crate::{Effect, clocks, ms, sleep_ms};
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_cluster::clients::{lease_probe, stale_read_probe};
use sim_cluster::members::cluster::{Cluster, Link};
use sim_cluster::network::addresses::peer_address;
use sim_cluster::network::sockets::{self, Impairment};
use sim_cluster::owned::Undo;
use sim_machine::time::MILLISECOND;
use sim_plan::fault::{Direction, Fault, Target};
use sim_plan::faults_of;
use std::time::Duration;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::Isolate { target, direction, for_ms } => {
            Effect::reversible(isolate(cluster, cluster.resolve(target), direction), for_ms)
        }
        Fault::CutLinks { ref links, for_ms, .. } => {
            Effect::reversible(cluster.cut(cluster.member_links(links)), for_ms)
        }
        Fault::ResetLinks { ref links, for_ms } => {
            Effect::reversible(reset_links(cluster, links), for_ms)
        }
        Fault::CutClients { target, for_ms } => {
            let member = cluster.resolve(target);
            Effect::reversible(cut_clients(cluster, member, cluster.client_links(member)), for_ms)
        }
        Fault::Flap { target, period_ms, times } => {
            Effect::steps(flap(cluster, cluster.resolve(target), period_ms, times))
        }
        Fault::Lag { from, to, for_ms } => {
            Effect::steps(lag(cluster, cluster.resolve(from), cluster.resolve(to), for_ms))
        }
        Fault::StaleLeader { target, per_mille, for_ms } => {
            Effect::steps(stale_leader(cluster, cluster.resolve(target), per_mille, for_ms))
        }
        Fault::LateResponses { target, per_mille, inbound_cut_ms, late_ms, for_ms } => {
            let member = cluster.resolve(target);
            Effect::steps(async move {
                let _slow_clock = clocks::set_rate(cluster, member, per_mille);
                late_responses(cluster, member, inbound_cut_ms, late_ms, for_ms).await;
            })
        }
        Fault::IsolateAfterTransfer { inbound_cut_ms } => {
            let leader = cluster.resolve(Target::Leader);
            Effect::steps(isolate_after_transfer(cluster, leader, inbound_cut_ms))
        }
        faults_of!(
            Network Crash Pause SlowSteps SlowDisk DiskError Corruption Clock Membership Operation
            Overload Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Cuts the links between `member` and all other members.
pub(crate) fn isolate(cluster: &Cluster, member: usize, direction: Direction) -> Undo {
    cluster.cut(cluster.links_around(member, direction))
}

/// Resets the connections between each pair of members, whichever of the two opens them.
fn reset_links(cluster: &Cluster, pairs: &[(usize, usize)]) -> Undo {
    let links: Vec<_> =
        pairs.iter().flat_map(|&(one, other)| [(one, other), (other, one)]).collect();
    let addresses =
        links.iter().map(|&(from, to)| (peer_address(from).ip(), peer_address(to).ip()));

    let mut undo = sockets::impair(addresses.collect(), Impairment::Reset);
    for (from, to) in links {
        undo = undo.and(cluster.tolerate(Cause::CutFrom(to), 1 << from, Duration::ZERO));
    }
    undo
}

/// Cuts `links`, which lead from `member` to clients and back.
pub(crate) fn cut_clients(cluster: &Cluster, member: usize, links: Vec<Link>) -> Undo {
    cluster.cut(links).and(cluster.tolerate(Cause::CutFromClients, 1 << member, Duration::ZERO))
}

async fn flap(cluster: &Cluster, member: usize, period_ms: u64, times: u64) {
    for _ in 0..times {
        let cut = isolate(cluster, member, Direction::Both);
        sleep_ms(period_ms).await;
        drop(cut);
        sleep_ms(period_ms).await;
    }
}

/// Cuts the link from `from` to `to` for `for_ms`, and tries to get a stale read from the follower,
/// which is `to` if `from` leads, and otherwise `from`.
async fn lag(cluster: &Cluster, from: usize, to: usize, for_ms: u64) {
    // Two different targets may resolve to the same member.
    if from == to {
        return;
    }

    let follower = if cluster.event_log().view().members[from].is_leader { to } else { from };
    stale_read_probe::send(cluster, follower, for_ms);
    let _cut = cluster.cut(cluster.member_links(&[(from, to)]));
    sleep_ms(for_ms).await;
}

/// Isolates `member` and runs its clock at `per_mille` of the true rate, so that it may believe
/// that it leads after it was replaced. Meanwhile clients read from it and renew a lease there.
async fn stale_leader(cluster: &Cluster, member: usize, per_mille: u64, for_ms: u64) {
    let event_log = cluster.event_log();
    let was_leader = event_log.view().members[member].is_leader;

    let _slow_clock = clocks::set_rate(cluster, member, per_mille);
    stale_read_probe::send(cluster, member, for_ms);
    cluster.spawn_client(|caller| lease_probe::renew_late(caller, member, for_ms));
    let _cut = isolate(cluster, member, Direction::Both);
    sleep_ms(for_ms).await;

    if was_leader && event_log.view().last_elected() != Some(member) {
        event_log.reach("leader replaced while stale");
    }
}

/// Holds back the responses to a leader's heartbeats until it has been replaced, and then delivers
/// them. The old leader must not take them as a confirmation for newer reads.
async fn late_responses(
    cluster: &Cluster,
    member: usize,
    inbound_cut_ms: u64,
    late_ms: u64,
    for_ms: u64,
) {
    let until = cluster.event_log().now() + for_ms * MILLISECOND;
    stale_read_probe::send(cluster, member, for_ms);

    // Heartbeats still go out, and their responses queue up in the cut links.
    let inbound_cut = isolate(cluster, member, Direction::In);
    sleep_ms(inbound_cut_ms).await;

    // Without heartbeats, the others elect a new leader and accept new writes.
    let _outbound_cut = isolate(cluster, member, Direction::Out);
    let revision = cluster.event_log().view().acknowledged_revision;
    while !is_superseded(cluster, member, revision) && cluster.event_log().now() < until {
        sleep_ms(cluster.plan().options.heartbeat_ms).await;
    }
    sleep_ms(late_ms).await;

    // Deliver the old responses.
    drop(inbound_cut);
    sleep_ms(cluster.plan().options.election_ms).await;
}

/// Whether `leader` has been replaced, and a client has seen a revision above `revision`.
fn is_superseded(cluster: &Cluster, leader: usize, revision: i64) -> bool {
    let view = cluster.event_log().view();
    view.last_elected() != Some(leader) && view.acknowledged_revision > revision
}

/// Makes the leader `member` transfer leadership, and cuts its inbound links before it can learn
/// that the transfer has succeeded.
async fn isolate_after_transfer(cluster: &Cluster, member: usize, inbound_cut_ms: u64) {
    // Grant leases a second ahead, so that the shortest of them are due to expire during the cut.
    if cluster.plan().workload.lease_clients > 0 {
        for _ in 0..4 {
            cluster.spawn_client(|caller| {
                lease_probe::renew_at_successor(caller, member, inbound_cut_ms)
            });
        }
        sleep_ms(990).await;
    }

    let event_log = cluster.event_log();

    // The member may have crashed or lost leadership, for example during the sleep above.
    let Some(server) = cluster.server(member) else { return };
    if !event_log.view().members[member].is_leader {
        return;
    }

    drop(tokio::spawn(async move {
        // 0 means the member with the most complete log.
        let _may_fail = tokio::time::timeout(
            ms(10_000),
            server.maintenance.transfer_leadership(&detcd_server::Caller::server(), None),
        )
        .await;
    }));
    event_log.add_cause(Cause::OperatorTransfer, ALL);

    // After the minimum latency, the message to the successor is sent but can't be answered yet.
    tokio::time::sleep(Duration::from_micros(cluster.plan().options.latency_us.0)).await;
    let _cut = isolate(cluster, member, Direction::In);
    sleep_ms(inbound_cut_ms).await;
    if event_log.view().last_elected() != Some(member) {
        event_log.reach("leader replaced while its inbound links were cut");
    }
}
