//! Faults that delay, lose, damage or misroute messages, or that break connections.

use crate::{Effect, ms, sleep_ms};
use detcd_server::Server;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::observation::Observation;
use sim_cluster::clients::burst;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::launcher::{Launch, Observer};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::network::addresses::{client_url, peer_address};
use sim_cluster::network::sockets::{self, Impairment};
use sim_cluster::owned::Undo;
use sim_machine::random::SimRng;
use sim_plan::fault::Fault;
use sim_plan::faults_of;
use sim_settings::Start;
use std::ops::Range;
use std::time::Duration;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::Delay { ref links, from_ms, to_ms, for_ms } => {
            Effect::reversible(delay(cluster, links, ms(from_ms)..ms(to_ms)), for_ms)
        }
        Fault::Loss { ref links, per_mille, for_ms } => {
            Effect::reversible(lose_packets(cluster, links, per_mille), for_ms)
        }
        Fault::LagMember { target, lag_ms, for_ms } => {
            let member = cluster.resolve(target);
            let peers = (0..cluster.slot_count()).filter(|peer| *peer != member);
            let links = Vec::from_iter(peers.map(|peer| (peer, member)));
            let lag = ms(lag_ms)..ms(lag_ms + 1);
            let undo = impair(cluster, &links, Impairment::Latency(lag.clone()), lag.end);
            Effect::reversible(undo, for_ms)
        }
        Fault::SlowLinks { bytes_per_second, value_bytes, for_ms } => {
            cluster.spawn_client(|caller| burst::put_long_value(caller, value_bytes));
            let cause = cluster.tolerate(Cause::SlowLinks, ALL, Duration::ZERO);
            Effect::reversible(sockets::limit_rate(bytes_per_second).and(cause), for_ms)
        }
        Fault::AcceptError { target, for_ms } => {
            let member = cluster.resolve(target);
            let cause = cluster.tolerate(Cause::BrokenConnections, 1 << member, Duration::ZERO);
            Effect::reversible(sockets::fail_accepts(peer_address(member).ip()).and(cause), for_ms)
        }
        Fault::AddressReuse { target, to, for_ms } => {
            let undo = reuse_address(cluster, cluster.resolve(target), cluster.resolve(to));
            Effect::reversible(undo, for_ms)
        }
        Fault::WrongToken { target, for_ms } => {
            Effect::reversible(replace_with_impostor(cluster, cluster.resolve(target)), for_ms)
        }
        Fault::ResetConnections { target, times, period_ms } => {
            let member = cluster.resolve(target);
            Effect::steps(async move {
                for _ in 0..times {
                    cluster.reset_connections(member);
                    sleep_ms(period_ms).await;
                }
            })
        }
        Fault::FailPeerCalls { per_mille, for_ms } => {
            let cause = cluster.tolerate(Cause::FailedPeerCalls, ALL, Duration::ZERO);
            let rng = SimRng::new(cluster.plan().seed ^ cluster.event_log().now(), "peer calls");
            cluster.traffic_faults().fail_calls(Some((per_mille, rng)));
            let undo = cluster.undo(|cluster| cluster.traffic_faults().fail_calls(None));
            Effect::reversible(undo.and(cause), for_ms)
        }

        // These wait for the next message or snapshot transfer.
        Fault::FlipInTransit { bit } => {
            cluster.traffic_faults().add_flip(bit);
            Effect::done()
        }
        Fault::AbortSnapshotTransfer { after_chunks, times } => {
            cluster.traffic_faults().add(after_chunks, times, None);
            Effect::done()
        }
        Fault::StallSnapshotTransfer { after_chunks, times, for_ms } => {
            cluster.traffic_faults().add(after_chunks, times, Some(ms(for_ms)));
            Effect::done()
        }
        faults_of!(
            Partition Crash Pause SlowSteps SlowDisk DiskError Corruption Clock Membership Operation
            Overload Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Sets the latency of these links, or of the whole network if there are none.
fn delay(cluster: &Cluster, links: &[(usize, usize)], latency: Range<Duration>) -> Undo {
    // A delayed message can arrive after the fault has ended.
    let in_flight = latency.end;
    if !links.is_empty() {
        return impair(cluster, links, Impairment::Latency(latency), in_flight);
    }

    cluster.net().update_config(|config| config.send_latency = latency);
    let undo = cluster.undo(|cluster| {
        let (low, high) = cluster.plan().options.latency_us;
        let usual = Duration::from_micros(low)..Duration::from_micros(high);
        cluster.net().update_config(|config| config.send_latency = usual);
    });
    undo.and(cluster.tolerate(Cause::BadNetwork, ALL, in_flight))
}

/// Drops packets on these links, or on the whole network if there are none.
fn lose_packets(cluster: &Cluster, links: &[(usize, usize)], per_mille: u64) -> Undo {
    if !links.is_empty() {
        return impair(cluster, links, Impairment::Loss { per_mille }, sockets::RETRANSMISSION_MAX);
    }

    cluster.net().update_config(|config| config.packet_loss_rate = per_mille as f64 / 1000.0);
    let undo = cluster.undo(|it| it.net().update_config(|config| config.packet_loss_rate = 0.0));
    undo.and(cluster.tolerate(Cause::BadNetwork, ALL, Duration::ZERO))
}

/// Delays or drops the packets on `links`. `in_flight` is the longest time for which a packet can
/// still be affected after the fault.
fn impair(
    cluster: &Cluster,
    links: &[(usize, usize)],
    impairment: Impairment,
    in_flight: Duration,
) -> Undo {
    let ends = links.iter().fold(0, |members, (from, to)| members | 1 << from | 1 << to);
    let addresses =
        links.iter().map(|(from, to)| (peer_address(*from).ip(), peer_address(*to).ip()));
    let impaired = sockets::impair(addresses.collect(), impairment);
    impaired.and(cluster.tolerate(Cause::BadNetwork, ends, in_flight))
}

/// Makes the peers that dial `member` reach a different member, preferably `other`.
fn reuse_address(cluster: &Cluster, member: usize, other: usize) -> Undo {
    let other = if other == member { (member + 1) % cluster.slot_count() } else { other };
    let cause =
        cluster.tolerate(Cause::BrokenConnections, 1 << member | 1 << other, Duration::ZERO);
    let redirect = sockets::redirect(peer_address(member), peer_address(other));
    cluster.reset_connections(member);
    redirect.and(cause)
}

/// Replaces `member` with a process that has its name and peer URLs, but an empty disk and a wrong
/// token.
fn replace_with_impostor(cluster: &Cluster, member: usize) -> Undo {
    let down = cluster.hold_down(member, /* power_cut */ false);
    let machine = cluster.spare_machine();
    let start = Start {
        token: "another",
        client_url: client_url(machine.number),
        joins: false,
        forces_new_cluster: false,
        ..cluster.start_of(member)
    };

    let is_alone = start.cluster.len() == 1;
    let observer = Box::new(Impostor { member, is_alone, event_log: cluster.event_log().clone() });
    machine.launch(Launch { observer, ..Launch::new(cluster.options(member), &start) });
    let redirect = sockets::redirect(peer_address(member), peer_address(machine.number));
    machine.kill_on_drop().and(redirect).and(down)
}

/// Watches a process with a wrong token, which stays at revision 1 unless it forms its own cluster.
#[derive(Clone)]
struct Impostor {
    member: usize,
    is_alone: bool,
    event_log: SharedEventLog,
}

impl Observer for Impostor {
    fn started(&self, server: &Server) {
        let Impostor { member, is_alone, event_log } = self.clone();
        let handle = server.handle();
        event_log.reach("process with a wrong token started");
        tokio::spawn(async move {
            while is_alone || handle.state.read().store.revision() == 1 {
                sleep_ms(100).await;
            }
            event_log.observe(Observation::ImpostorGotData { member });
        });
    }
}
