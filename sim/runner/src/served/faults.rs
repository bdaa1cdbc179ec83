//! The faults that a served cluster gets by itself: those of its plan, or those of its seed.

use sim_bridge::setup::Kind;
use sim_cluster::caller::tap::Tap;
use sim_cluster::clients;
use sim_cluster::members::cluster::Cluster;
use sim_faults::controlled::ControlledFaults;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_machine::timer;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

/// Starts the faults in the background.
pub(super) fn start(cluster: &Cluster, kind: &Kind, faults: &Rc<ControlledFaults>, tap: &Tap) {
    // Some faults bring their own clients, which would stop at the end of the phase.
    cluster.event_log().lock().phase_end = Nanos::MAX;

    match kind {
        Kind::Plan(_) => drop(madsim::task::spawn_local(run_plan(cluster.clone(), faults.clone()))),
        Kind::Idle { .. } | Kind::Command { .. } => _ = tap,
    }
}

/// Runs the first phase of the plan, with its clients. If the plan has a time for a diagnosis, the
/// faults that are active then remain until they are healed, and later ones never begin.
async fn run_plan(cluster: Cluster, faults: Rc<ControlledFaults>) {
    let plan = cluster.plan();
    let event_log = cluster.event_log();
    let start = Instant::now();
    event_log.lock().phase_end = event_log.now() + plan.duration_ms * MILLISECOND;
    clients::start(&cluster);

    let end_ms = plan.workload.diagnose_at_ms.unwrap_or(plan.duration_ms);
    let end = start + Duration::from_millis(end_ms);
    let held_from = plan.workload.diagnose_at_ms.map(|_| end);
    let mut actions = plan.first_actions();
    actions.retain(|action| action.at_ms <= end_ms);
    actions.sort_by_key(|action| action.at_ms);
    faults.schedule(actions.into_iter(), held_from).await;
    timer::Timer::new(end).await;

    if held_from.is_none() {
        faults.end_scheduled().await;
        event_log.note("the plan is over, and the cluster keeps running");
    } else if !faults.was_healed() {
        event_log.note("holding: the active faults remain until you heal them");
    }

    clients::join(&cluster).await;
    event_log.lock().phase_end = Nanos::MAX;
}
