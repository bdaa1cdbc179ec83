//! Runs a script on a new cluster, under its monitors and checkers. Every run of a cluster starts
//! here: a scenario has its test as the script, and a plan has its phases.

use crate::cluster::Cluster;
use crate::verdict;
use futures::future::LocalBoxFuture;
use sim_check::outcome::Outcome;
use sim_cluster::clients::membership;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::{Cluster as SimCluster, ids};
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::{bounds, values};
use sim_cluster::runtime;
use sim_cluster::supervisor;
use sim_faults::corruption::repairs;
use sim_machine::time::SECOND;
use sim_plan::Plan;
use sim_report::isolation::take_panic;
use sim_report::watchdog;
use std::cell::OnceCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

/// A script, with its type erased so that the code around it is compiled only once.
pub type Script<'a> = dyn Fn(Cluster) -> LocalBoxFuture<'a, ()> + Sync + 'a;

/// Runs `script` on the cluster that `plan` describes, until it ends or a guarantee is violated.
/// With `keep_trace`, the outcome has the lines of the trace, and not only their hash.
///
/// The thread must have been started by `sim_report::isolation::isolated`.
pub fn run(plan: &Plan, keep_trace: bool, script: &Script<'_>) -> Outcome {
    // Keep the event log outside of the runtime, so that its trace survives a server's panic.
    let kept = OnceCell::new();
    let simulation = async {
        let event_log = SharedEventLog::new(plan, ids(plan), keep_trace);
        simulate(plan, kept.get_or_init(|| event_log), script).await
    };

    let result = catch_unwind(AssertUnwindSafe(|| runtime::run(plan, simulation)));
    result.unwrap_or_else(|_| match kept.get() {
        Some(event_log) => verdict::after_panic(plan, event_log, take_panic()),
        None => Outcome::panicked(plan, take_panic()),
    })
}

async fn simulate(plan: &Plan, event_log: &SharedEventLog, script: &Script<'_>) -> Outcome {
    let (sim, stops) = SimCluster::start(plan, event_log);
    let monitors = [
        tokio::spawn(supervisor::supervise(sim.clone(), stops)),
        tokio::spawn(membership::start_added(sim.clone())),
        tokio::spawn(prune(sim.clone())),
        tokio::spawn(bounds::watch(sim.clone())),
        tokio::spawn(values::watch(sim.clone())),
        tokio::spawn(repairs::watch(sim.clone())),
    ]
    .map(AbortOnDrop);

    let cluster = Cluster::new(sim.clone());
    tokio::select! {
        biased;
        () = event_log.wait_for_violation() => {}
        () = cluster.report_panic(script(cluster.clone())) => {}
    }
    event_log.check_history();
    drop(monitors);
    let outcome = verdict::outcome(&sim);

    // madsim frees a killed task only when it is next due to run, so let some time pass.
    sim.kill_all();
    tokio::time::sleep(Duration::from_secs(1)).await;
    sim.prune();
    outcome
}

/// Makes the runtime forget finished tasks, which it keeps otherwise. Also tells the watchdog
/// that time passes.
async fn prune(cluster: SimCluster) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.prune();
        watchdog::beat(cluster.event_log().now() / SECOND);
    }
}
