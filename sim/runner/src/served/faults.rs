//! The faults that a served cluster gets by itself: those of its plan, or those of its seed.

use sim_bridge::setup::{Kind, Setup, fault_targets};
use sim_cluster::caller::tap::Tap;
use sim_cluster::clients;
use sim_cluster::members::cluster::Cluster;
use sim_faults::controlled::ControlledFaults;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_machine::timer;
use sim_plan::service_faults::{self, Choice};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Injects the faults, and returns when none is left to begin.
pub(super) async fn run(cluster: Cluster, setup: Setup, faults: Rc<ControlledFaults>, tap: Tap) {
    // Some faults bring their own clients, which would stop at the end of the phase.
    cluster.run_state().phase_end = Nanos::MAX;

    match setup.kind {
        Kind::Plan(_) => run_plan(cluster, faults).await,
        Kind::Command { seed, members, faults: Some(names) } => {
            let choice = match names.as_str() {
                "" => Choice::default(),
                names => names.parse().expect("`exec` has checked the names"),
            };
            let targets = fault_targets(members.into(), setup.instances);

            // A command may take long to build or start, and would miss the faults until then.
            while tap.traffic().requests == 0 {
                timer::sleep(POLL_INTERVAL).await;
            }
            faults.schedule(service_faults::generate(seed, targets, &choice), None).await;
        }
        Kind::Command { faults: None, .. } | Kind::Idle { .. } => {}
    }
}

/// Runs the first phase of the plan, with its clients. If the plan has a time for a diagnosis, the
/// faults that are active then remain until they are healed, and later ones never begin.
async fn run_plan(cluster: Cluster, faults: Rc<ControlledFaults>) {
    let plan = cluster.plan();
    let event_log = cluster.event_log();
    let start = Instant::now();
    cluster.run_state().phase_end = event_log.now() + plan.duration_ms * MILLISECOND;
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
    cluster.run_state().phase_end = Nanos::MAX;
}
