//! The steps around a script: its background load, and the final checks.

use crate::{post_heal, rollback};
use sim_check::scope::RunKind;
use sim_cluster::clients;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::probes::{bounds, durable_images, logs};
use sim_faults::heal;
use sim_machine::time::Nanos;
use sim_plan::fault::Fault;
use sim_plan::script::DURATION_MAX;

/// Starts the clients of the plan's workload, which run until [`stop_load`].
pub(crate) fn start_load(cluster: &Cluster) {
    cluster.run_state().phase_end = cluster.event_log().now() + DURATION_MAX.as_nanos() as Nanos;
    clients::start(cluster);
}

/// Tells all background clients to stop, and waits for their last requests.
pub(crate) async fn stop_load(cluster: &Cluster) {
    cluster.run_state().phase_end = cluster.event_log().now();
    clients::join(cluster).await;
}

/// Checks the history so far. Never returns if there is a violation, which ends the run.
pub async fn check_history(cluster: &Cluster) {
    cluster.event_log().check_history();
    if cluster.event_log().has_violation() {
        std::future::pending::<()>().await;
    }
}

/// Requires the cluster to recover after the script, and checks its queues, disks and logs.
pub(crate) async fn finish(script: &crate::Cluster) {
    let cluster = &script.sim;
    stop_load(cluster).await;

    // An application may have enabled authentication or filled the quota, so that the requests
    // which show a recovery would fail.
    if cluster.event_log().view().kind == RunKind::Application {
        return durable_images::check(cluster);
    }

    // No recovery is possible if the script has destroyed a majority.
    let voters = cluster.event_log().view().voters();
    let remaining =
        voters.iter().filter(|voter| !cluster.event_log().view().members[**voter].is_retired);
    if remaining.count() > voters.len() / 2 {
        heal::heal(cluster).await;
        bounds::settle(cluster, &cluster.endpoints()).await;
    }
    durable_images::check(cluster);
    logs::check(cluster);

    if cluster.has_fault(|fault| matches!(fault, Fault::Rollback { .. })) {
        let action = "a disk is reverted to its earlier copy";
        post_heal::run_labeled(cluster, "rollback", action, rollback::check(script)).await;
    }
}
