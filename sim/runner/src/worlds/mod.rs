//! Clusters that the usual checkers cannot follow, because they may lose data or are founded
//! without a list of members. Each starts its members with the launcher, and has its own checkers.

pub(crate) mod majority_data_loss;
pub(crate) mod partial_restore;
pub(crate) mod statefulset;

use madsim::runtime::Handle;
use sim_check::outcome::Outcome;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::network::sockets;
use sim_plan::Plan;
use std::time::Duration;

/// Runs the operator of a world on its own machine, from which it can reach the members.
async fn simulate<F: Future<Output = ()> + Send + 'static>(
    plan: &Plan,
    keep_trace: bool,
    operate: impl FnOnce(SharedEventLog) -> F,
) -> Outcome {
    let event_log = SharedEventLog::new(plan, Default::default(), keep_trace);
    sockets::begin(plan.seed, &plan.options);

    let runtime = Handle::current();
    let operator = runtime.create_node().name("operator").ip([10, 0, 1, 1].into()).build();
    operator.spawn(operate(event_log.clone())).await.expect("operator panicked");
    runtime.kill(operator.id());

    // madsim frees a killed task only when it is next due to run, so let some time pass.
    tokio::time::sleep(Duration::from_secs(1)).await;
    event_log.outcome(plan.clone())
}
