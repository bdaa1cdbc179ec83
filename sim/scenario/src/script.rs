//! The steps around a script: its background load, and the final checks.

use crate::{post_heal, rollback, verdict};
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::generator::ROOT;
use sim_check::history::calls::{Request, Response};
use sim_cluster::caller::Caller;
use sim_cluster::clients;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::probes::{bounds, durable_images, logs};
use sim_faults::heal;
use sim_machine::time::Nanos;
use sim_plan::fault::Fault;
use sim_plan::script::DURATION_MAX;
use tonic::Status;

/// Starts the clients of the plan's workload, which run until [`stop_load`].
pub(crate) fn start_load(cluster: &Cluster) {
    let event_log = cluster.event_log();
    event_log.lock().phase_end = event_log.now() + DURATION_MAX.as_nanos() as Nanos;
    clients::start(cluster);
}

/// Tells all background clients to stop, and waits for their last requests.
pub(crate) async fn stop_load(cluster: &Cluster) {
    let event_log = cluster.event_log();
    event_log.lock().phase_end = event_log.now();
    clients::join(cluster).await;
}

/// Checks the history so far. Never returns if there is a violation, which ends the run.
pub async fn check_history(cluster: &Cluster) {
    verdict::check_history(cluster);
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
    if cluster.event_log().lock().has_application {
        return durable_images::check(cluster);
    }

    // No recovery is possible if the script has destroyed a majority.
    let voters = cluster.event_log().lock().voters();
    let remaining =
        voters.iter().filter(|voter| !cluster.event_log().lock().members[**voter].is_retired);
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

/// Sends a script's request to `member`, or else to one of the caller's endpoints, and tells the
/// checkers about its side effects.
///
/// # Errors
/// The status with which the request failed.
pub(crate) async fn send(
    mut caller: Caller,
    member: Option<usize>,
    request: Request,
) -> Result<Response, Status> {
    expect_disruption(caller.event_log(), &request);
    let result = match member {
        Some(member) => caller.call(member, request.clone()).await,
        None => caller.call_when_ready(request.clone()).await,
    };

    // A slow request can outlast the grace period that began above.
    expect_disruption(caller.event_log(), &request);

    // The background load and the final checks authenticate as root.
    let root_password = match request {
        Request::UserAdd(add) if add.name == ROOT => Some(add.password),
        Request::UserChangePassword(change) if change.name == ROOT => Some(change.password),
        _ => None,
    };
    if result.is_ok() && root_password.is_some() {
        caller.event_log().lock().root_password = root_password;
    }
    result
}

/// Records the leadership transfer or the reconnection that an operator's request causes.
fn expect_disruption(event_log: &SharedEventLog, request: &Request) {
    let leader = event_log.lock().last_elected();
    let member_with_id = |id: u64| event_log.lock().ids.get(&id).copied();

    match request {
        Request::MoveLeader(_) => event_log.add_cause(Cause::OperatorTransfer, ALL),
        Request::MemberRemove(remove) if member_with_id(remove.id) == leader => {
            event_log.add_cause(Cause::OperatorTransfer, ALL);
        }
        Request::MemberUpdate(update) => {
            if let Some(member) = member_with_id(update.id) {
                event_log.add_cause(Cause::BrokenConnections, 1 << member);
            }
        }
        _ => {}
    }
}
