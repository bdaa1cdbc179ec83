//! Faults that kill or pause processes, or that cut their power.

use crate::{Effect, freeze, ms, sleep_ms};
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::Undo;
use sim_cluster::probes::durable_images;
use sim_machine::slow_steps::SlowSteps;
use sim_plan::fault::Fault;
use sim_plan::faults_of;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::Kill { target, down_ms } => {
            let members = [cluster.resolve(target)];
            Effect::reversible(crash(cluster, &members, /* power_cut */ false), down_ms)
        }
        Fault::PowerCut { target, down_ms } => {
            let members = [cluster.resolve(target)];
            Effect::reversible(crash(cluster, &members, /* power_cut */ true), down_ms)
        }
        Fault::PowerCutAll { down_ms } => {
            Effect::reversible(crash(cluster, &cluster.current(), /* power_cut */ true), down_ms)
        }
        Fault::RollingRestart { gap_ms, power_cut } => {
            Effect::steps(restart_in_turn(cluster, gap_ms, power_cut))
        }
        // This only arms the crash. The supervisor restarts the member if it fires.
        Fault::CrashAtDiskOperation { target, nth, down_ms } => {
            let member = cluster.resolve(target);
            cluster.set_down_ms(member, down_ms);
            cluster.disk(member).arm_crash(nth);
            Effect::done()
        }
        Fault::Pause { target, for_ms } => {
            let member = cluster.resolve(target);
            cluster.event_log().begin(Cause::Paused, 1 << member);
            cluster.pause(member);
            Effect::reversible(cluster.undo(move |cluster| cluster.resume(member)), for_ms)
        }
        Fault::Freeze { target, for_ms } => {
            cluster.spawn_client(|caller| freeze::run(caller, cluster.resolve(target), ms(for_ms)));
            Effect::steps(sleep_ms(for_ms))
        }
        Fault::SlowSteps { up_to_ms, for_ms } => {
            // The last delay can end up to `up_to_ms` after the fault.
            let cause = cluster.tolerate(Cause::SlowSteps, ALL, ms(up_to_ms));
            let slow_steps = SlowSteps::begin(cluster.plan().seed, up_to_ms);
            Effect::reversible(Undo::new(move || drop(slow_steps)).and(cause), for_ms)
        }
        faults_of!(
            Partition Network SlowDisk DiskError Corruption Clock Membership Operation Overload
            Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Kills members, and checks that the committed entries are still durable on a quorum. Undoing it
/// starts them again.
pub(crate) fn crash(cluster: &Cluster, members: &[usize], power_cut: bool) -> Undo {
    let down = Vec::from_iter(members.iter().map(|member| cluster.hold_down(*member, power_cut)));
    durable_images::check(cluster);
    Undo::new(move || drop(down))
}

/// Each member is down for a quarter of the gap, and for at least a millisecond.
async fn restart_in_turn(cluster: &Cluster, gap_ms: u64, power_cut: bool) {
    for member in cluster.current() {
        let down = crash(cluster, &[member], power_cut);
        sleep_ms(gap_ms / 4 + 1).await;
        drop(down);
        sleep_ms(gap_ms).await;
    }
}
