//! The script that executes a plan.
//!
//! In the first phase, clients work while the plan's faults pile up. Then the cluster is healed. In
//! the second phase the clients work again, and a single fault hits a healthy cluster, so the
//! checkers accept few failures. Everything is recorded in one `event_log`, whose checkers process
//! each event as it occurs. The client history is checked at the end.

use crate::{archive, lagging, outage, scripts};
use sim_cluster::clients;
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::{bounds, durable_images, logs};
use sim_faults::{heal, schedule};
use sim_machine::random::SimRng;
use sim_machine::time::MILLISECOND;
use sim_plan::World;
use sim_plan::fault::Action;
use sim_plan::second_phase::Phase;
use sim_scenario::Cluster;

/// The script of a plan: both phases, and the checks after healing.
pub(crate) async fn run(cluster: Cluster) {
    let sim = cluster.internals();
    let plan = sim.plan();
    let backup = archive::Backup::start(sim);
    let diagnose = |at_ms| AbortOnDrop(tokio::spawn(outage::investigate_at(sim.clone(), at_ms)));
    let operator = plan.workload.diagnose_at_ms.map(diagnose);

    let first_actions = plan.first_actions();
    if plan.world == World::MajorityDataLoss {
        // The branches may disagree on the members, so the clients call all of them.
        sim.run_state().healed_members = Vec::from_iter(0..plan.options.members);
        run_phase(&cluster, plan.duration_ms, &first_actions, 0).await;
        return scripts::run_after_data_loss(&cluster).await;
    }

    run_phase(&cluster, plan.duration_ms, &first_actions, 0).await;
    heal::heal(sim).await;

    if let Some(Phase { duration_ms, actions }) = &plan.second_phase {
        heal::wait_until_fault_free(sim).await;
        sim.event_log().line(format_args!("the second phase begins"));
        run_phase(&cluster, *duration_ms, actions, first_actions.len()).await;
        heal::heal(sim).await;
    }

    // The archiver counts as a client, and finishes only after its faults have ended.
    if let Some(backup) = backup {
        backup.end_faults();
    }

    clients::join(sim).await;
    bounds::settle(sim, &sim.endpoints()).await;
    if SimRng::new(plan.seed, "metrics").chance(100) {
        heal::wait_until_fault_free(sim).await;
        sim.run_client(clients::metrics::check).await;
    }
    durable_images::check(sim);
    logs::check(sim);
    drop(operator);

    scripts::run(&cluster).await;
}

/// Runs the clients for a time, and begins each action when it is due. The actions get their
/// numbers in the timeline from `first_number` on.
async fn run_phase(cluster: &Cluster, duration_ms: u64, actions: &[Action], first_number: usize) {
    let sim = cluster.internals();
    sim.run_state().phase_end = sim.event_log().now() + duration_ms * MILLISECOND;
    clients::start(sim);
    for _ in 0..sim.plan().workload.racing_clients {
        // An action that waits for an event has no known time to race against.
        let timed = actions.iter().filter(|action| action.after.is_none());
        let times_ms = timed.map(|action| action.at_ms).collect();
        sim.spawn_client(|caller| clients::burst::race_faults(caller, times_ms));
    }

    let faults = schedule::run_actions(sim, actions, first_number, duration_ms);
    if sim.plan().workload.lagging {
        futures::future::join(faults, lagging::run(cluster)).await;
    } else {
        faults.await;
    }
}
