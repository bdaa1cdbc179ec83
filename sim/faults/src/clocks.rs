//! Clocks that run fast or slow, and wall clocks that jump.

use crate::{Effect, ms};
use sim_check::causes::Cause;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::Undo;
use sim_machine::clock::TRUE_RATE;
use sim_plan::fault::Fault;
use sim_plan::faults_of;
use sim_plan::options::NORMAL_CLOCK_RATES;

pub(crate) fn start<'a>(cluster: &'a Cluster, fault: &'a Fault) -> Effect<'a> {
    match *fault {
        Fault::ClockRate { target, per_mille, for_ms } => {
            Effect::reversible(set_rate(cluster, cluster.resolve(target), per_mille), for_ms)
        }
        Fault::ClockJump { target, by_ms } => {
            let member = cluster.resolve(target);
            jump(cluster, member, by_ms);
            Effect::Lasting(cluster.undo(move |cluster| jump(cluster, member, -by_ms)))
        }
        faults_of!(
            Partition Network Crash Pause SlowSteps SlowDisk DiskError Corruption Membership
            Operation Overload Instance DataLoss Kubernetes
        ) => unreachable!("{fault:?} is of another kind"),
    }
}

/// Runs the member's clock at `per_mille` thousandths of the true rate. A rate beyond normal drift
/// is recorded as a cause.
pub(crate) fn set_rate(cluster: &Cluster, member: usize, per_mille: u64) -> Undo {
    cluster.clock(member).set_rate(per_mille * (TRUE_RATE / 1000));
    if !NORMAL_CLOCK_RATES.contains(&per_mille) {
        cluster.event_log().begin(Cause::BadClock, 1 << member);
    }

    cluster.undo(move |cluster| {
        let usual = cluster.plan().options.clock_rate(member);
        cluster.clock(member).set_rate(usual * (TRUE_RATE / 1000));
        cluster.event_log().end(Cause::BadClock, 1 << member);
    })
}

/// Moves a member's wall clock forward, or backward if `by_ms` is negative.
fn jump(cluster: &Cluster, member: usize, by_ms: i64) {
    let clock = cluster.clock(member);
    let by = ms(by_ms.unsigned_abs());
    if by_ms > 0 { clock.jump_forward(by) } else { clock.jump_back(by) }
}
