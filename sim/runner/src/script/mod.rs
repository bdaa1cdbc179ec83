//! Runs a script in place of a plan's phases, under the same monitors and checkers. The scenario
//! API in `sim/scenario` is built on this module.

pub use crate::faults::scripted::Faults;

use crate::post_heal::{planned, rollback};
use crate::{heal, phases};
use futures::future::LocalBoxFuture;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::generator::ROOT;
use sim_check::guarantee::{Guarantee, Violation};
use sim_check::history::calls::{Request, Response};
use sim_check::outcome::Outcome;
use sim_cluster::caller::Caller;
use sim_cluster::event_log::{SharedEventLog, record};
use sim_cluster::members::cluster::Cluster;
use sim_cluster::probes::{bounds, durable_images, logs};
use sim_cluster::{clients, runtime};
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::Plan;
use sim_plan::fault::Fault;
use sim_plan::script::DURATION_MAX;
use std::cell::OnceCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tonic::Status;

/// Runs `script` on the cluster that `plan` describes. If a server panics, `take_panic` must
/// return the message, which becomes the violation.
pub fn run<'a>(
    plan: &Plan,
    keep_trace: bool,
    script: &dyn Fn(Cluster) -> LocalBoxFuture<'a, ()>,
    take_panic: fn() -> String,
) -> Outcome {
    runtime::lower_thresholds(plan.options.thresholds);

    // Keep the event log outside of the runtime, so that its trace survives a panic.
    let event_log = OnceCell::new();
    let run_script = async |cluster: &Cluster| {
        event_log.get_or_init(|| cluster.event_log().clone());
        cluster.event_log().lock().is_scripted = true;
        script(cluster.clone()).await;
    };

    let result = catch_unwind(AssertUnwindSafe(|| {
        let runtime = runtime::runtime(plan, DURATION_MAX + phases::SIMULATED_MAX);
        runtime.block_on(phases::simulate(plan.clone(), keep_trace, run_script))
    }));
    result.unwrap_or_else(|_| match event_log.get() {
        Some(event_log) => salvage(plan, event_log, take_panic),
        None => Outcome::panicked(plan, take_panic()),
    })
}

/// The outcome of a run that a server's panic has ended, with the trace up to that point.
fn salvage(plan: &Plan, event_log: &SharedEventLog, take_panic: fn() -> String) -> Outcome {
    let mut event_log = event_log.lock();
    let at = event_log.events.iter().flatten().last().map(|event| event.at);
    let violation = Violation::new(Guarantee::NoPanic, at, take_panic());

    let mut outcome = Outcome::panicked(plan, String::new());
    outcome.totals.simulated_ms = at.unwrap_or(0) / MILLISECOND;
    outcome.trace = event_log.trace.kept().map(str::to_string).collect();
    outcome.record = record::record(plan, &mut event_log, Some(&violation));
    outcome.violation = Some(violation);
    outcome
}

/// Starts the clients of the plan's workload, which run until [`stop_load`].
pub fn start_load(cluster: &Cluster) {
    let event_log = cluster.event_log();
    event_log.lock().phase_end = event_log.now() + DURATION_MAX.as_nanos() as Nanos;
    clients::start(cluster);
}

/// Tells all background clients to stop, and waits for their last requests.
pub async fn stop_load(cluster: &Cluster) {
    let event_log = cluster.event_log();
    event_log.lock().phase_end = event_log.now();
    phases::join_clients(cluster).await;
}

/// Checks the history so far. Never returns if there is a violation, which ends the run.
pub async fn check_history(cluster: &Cluster) {
    phases::check_history(cluster);
    if cluster.event_log().has_violation() {
        std::future::pending::<()>().await;
    }
}

/// Requires the cluster to recover after the script, and checks its queues, disks and logs.
pub async fn finish(cluster: &Cluster) {
    stop_load(cluster).await;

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
        planned::run_labeled(cluster, "rollback", action, rollback::check(cluster)).await;
    }
}

/// Sends a script's request to `member`, or else to one of the caller's endpoints, and tells the
/// checkers about its side effects.
///
/// # Errors
/// The status with which the request failed.
pub async fn send(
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
