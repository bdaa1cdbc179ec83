//! Runs a cluster of real servers in the simulated runtime: executes a plan and checks the result.
//!
//! In the first phase, clients work while the plan's faults pile up. Then the cluster is healed. In
//! the second phase the clients work again, and a single fault hits a healthy cluster, so the
//! checkers accept few failures. Everything is recorded in one `event_log`, whose checkers process
//! each event as it occurs. The client history is checked at the end.

use crate::faults::{disaster, tasks};
use crate::post_heal::{
    catch_up, copies, large_keyspace, lease_failover, planned, rollback, space, wrong_urls,
};
use crate::{archive, faults, heal, lagging, majority_data_loss, outage, statefulset, store};
use sim_check::guarantee::Guarantee;
use sim_check::history::Call;
use sim_check::history::calls::Request;
use sim_check::history::rejections::has_no_effect;
use sim_check::outcome::Outcome;
use sim_check::{api, availability};
use sim_cluster::clients::membership;
use sim_cluster::event_log::{SharedEventLog, record};
use sim_cluster::members::cluster;
use sim_cluster::members::cluster::{Cluster, Stop, StopKind};
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::{bounds, durable_images, logs, values};
use sim_cluster::{clients, event_log, runtime};
use sim_machine::random::SimRng;
use sim_machine::time::{MILLISECOND, SECOND};
use sim_plan::Plan;
use sim_plan::fault::Action;
use sim_plan::post_heal_check::PostHealCheck;
use sim_plan::second_phase::Phase;
use std::time::Duration;
use tokio::sync::mpsc;

/// A run that simulates more time than this is stuck.
pub(crate) const SIMULATED_MAX: Duration = Duration::from_secs(600);
/// The minimum time for which a member stays down after its process has exited.
const DOWN_MS: u64 = 200;

/// Executes a plan in a new runtime. With `keep_trace`, the outcome has the lines of the trace, and
/// not only their hash.
pub fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    let thresholds = runtime::lower_thresholds(plan.options.thresholds);
    let runtime = runtime::runtime(plan, SIMULATED_MAX);
    let mut outcome = if plan.fuzzes_store {
        runtime.block_on(store::simulate(plan.clone(), keep_trace))
    } else if plan.statefulset {
        runtime.block_on(statefulset::simulate(plan.clone(), keep_trace))
    } else if plan.majority_data_loss {
        runtime.block_on(majority_data_loss::simulate(plan.clone(), keep_trace))
    } else {
        runtime.block_on(simulate(plan.clone(), keep_trace, run_phases))
    };
    drop(runtime);

    // List the lowered thresholds after the trace. They are known only once servers have read them.
    let lowered = thresholds.take().into_iter();
    outcome.trace.extend(lowered.map(|(name, value)| format!("threshold {name} = {value}\n")));
    outcome
}

/// Starts the cluster and its monitors, runs `run_script` until it ends or a guarantee is violated,
/// and checks the history.
pub(crate) async fn simulate(
    plan: Plan,
    keep_trace: bool,
    run_script: impl AsyncFnOnce(&Cluster),
) -> Outcome {
    let event_log =
        SharedEventLog::new(cluster::ids(&plan.options), plan.slots_with_disaster(), keep_trace);
    let (cluster, stops) = Cluster::start(&plan, &event_log);
    let background = [
        tokio::spawn(supervise(cluster.clone(), stops)),
        tokio::spawn(membership::start_added(cluster.clone())),
        tokio::spawn(prune(cluster.clone())),
        tokio::spawn(bounds::watch(cluster.clone())),
        tokio::spawn(values::watch(cluster.clone())),
        tokio::spawn(faults::repairs::watch(cluster.clone())),
    ]
    .map(AbortOnDrop);

    tokio::select! {
        biased;
        () = event_log.wait_for_violation() => {}
        () = run_script(&cluster) => {}
    }
    check_history(&cluster);
    if !event_log.has_violation() {
        run_post_heal_checks(&cluster).await;
    }
    drop(background);

    let mut outcome = outcome(&cluster);
    if keep_trace {
        outcome.trace.extend(event_log.lock().ledger.conditions.lines());
    }

    // madsim frees a killed task only when it is next due to run, so let some time pass.
    cluster.kill_all();
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.prune();
    outcome
}

/// Runs both phases, and those checks after healing whose calls are recorded in the history.
async fn run_phases(cluster: &Cluster) {
    let plan = cluster.plan();
    let backup = archive::Backup::start(cluster);
    let diagnose =
        |at_ms| AbortOnDrop(tokio::spawn(outage::investigate_at(cluster.clone(), at_ms)));
    let _operator = plan.workload.diagnose_at_ms.map(diagnose);

    let first_actions = plan.first_actions();
    run_phase(cluster, plan.duration_ms, &first_actions, 0).await;
    heal::heal(cluster).await;

    if let Some(Phase { duration_ms, actions }) = &plan.second_phase {
        heal::wait_until_fault_free(cluster).await;
        cluster.event_log().line(format_args!("the second phase begins"));
        run_phase(cluster, *duration_ms, actions, first_actions.len()).await;
        heal::heal(cluster).await;
    }

    // The archiver counts as a client, and finishes only after its faults have ended.
    if let Some(backup) = backup {
        backup.end_faults();
    }

    join_clients(cluster).await;
    bounds::settle(cluster, &cluster.endpoints()).await;
    if SimRng::new(plan.seed, "metrics").chance(100) {
        heal::wait_until_fault_free(cluster).await;
        cluster.run_client(clients::metrics::check).await;
    }
    durable_images::check(cluster);
    logs::check(cluster);

    planned::run(cluster, PostHealCheck::LeaseFailover, lease_failover::check(cluster)).await;
    planned::run(cluster, PostHealCheck::Rollback, rollback::check(cluster)).await;
}

/// Waits for all client tasks, including those that are started in the meantime.
pub(crate) async fn join_clients(cluster: &Cluster) {
    let mut tasks = cluster.take_tasks();
    while let Some(task) = tasks.pop() {
        task.await.expect("client panicked");
        tasks.append(&mut cluster.take_tasks());
    }
}

/// Runs the clients for a time, and begins each action when it is due. The actions get their
/// numbers in the timeline from `first_number` on.
async fn run_phase(cluster: &Cluster, duration_ms: u64, actions: &[Action], first_number: usize) {
    let event_log = cluster.event_log();
    event_log.lock().phase_end = event_log.now() + duration_ms * MILLISECOND;
    clients::start(cluster);
    for _ in 0..cluster.plan().workload.racing_clients {
        // An action that waits for an event has no known time to race against.
        let timed = actions.iter().filter(|action| action.after.is_none());
        let times_ms = timed.map(|action| action.at_ms).collect();
        cluster.spawn_client(|caller| clients::burst::race_faults(caller, times_ms));
    }

    let faults = tasks::run_actions(cluster, actions, first_number, duration_ms);
    if cluster.plan().workload.lagging {
        futures::future::join(faults, lagging::run(cluster)).await;
    } else {
        faults.await;
    }
}

/// Checks the history: each response must match the model, each failover must have been in time,
/// each failed call must be explained by an injected fault, and any availability requirements must
/// have been met.
pub(crate) fn check_history(cluster: &Cluster) {
    let is_complete = cluster.event_log().now() >= cluster.plan().duration_ms * MILLISECOND;
    let mut guard = cluster.event_log().lock_ledger();
    let event_log::EventLog { history, ledger, coverage, is_checked, totals, .. } = &mut *guard;
    *is_checked = true;
    if ledger.has_seen_failover {
        coverage.mark_exercised(Guarantee::TimelyFailover);
    }

    // Drop the trailing entries that no member has applied: their contents are unknown.
    while let Some((_, last)) = history.entries.last_key_value()
        && last.revision.is_none()
        && last.request.is_none()
    {
        history.entries.pop_last();
    }

    // The first failing check is the verdict. Availability cannot be checked if a violation ended
    // the run early.
    let mut required_calls = Vec::new();
    let verdict = api::check::check(history, &ledger.conditions, coverage)
        .and_then(|()| {
            if is_complete {
                required_calls = availability::check(cluster.plan(), history, coverage)?;
            }
            Ok(())
        })
        .and_then(|()| match ledger.late_failover.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        })
        .and_then(|()| {
            api::failures::check(&cluster.plan().options, history, &ledger.conditions, coverage)
        });

    // For the summary, count the calls whose failure would have been a violation.
    for (position, Call { context, .. }) in history.calls.iter().enumerate() {
        let is_fault_free = ledger.conditions.is_fault_free(context.member, context.time());
        totals.required_to_succeed +=
            u64::from(is_fault_free || required_calls.contains(&position));
    }
    drop(guard);

    if let Err(violation) = verdict {
        cluster.event_log().override_liveness_violation(violation);
    }
}

/// Runs the checks after healing whose calls are not in the history. Each verifies its own results.
async fn run_post_heal_checks(cluster: &Cluster) {
    // The rollback check may have left members down.
    if cluster.plan().checks.contains(&PostHealCheck::Rollback) {
        return;
    }

    // The scripts do not authenticate, so authentication must be off.
    if cluster.plan().workload.users {
        let disable = Request::AuthDisable(Default::default());
        let response =
            cluster.run_client(|mut root| async move { root.call_any(disable).await }).await;
        if response.is_err() {
            return;
        }
    }

    planned::run(cluster, PostHealCheck::WrongUrls, wrong_urls::check(cluster)).await;
    planned::run(cluster, PostHealCheck::Space, space::check(cluster)).await;
    planned::run(cluster, PostHealCheck::LargeKeyspace, large_keyspace::run(cluster)).await;
    planned::run(cluster, PostHealCheck::CatchUp, catch_up::check(cluster)).await;
    planned::run(cluster, PostHealCheck::Copies, copies::check(cluster)).await;

    // This comes last, because it destroys the cluster.
    if cluster.plan().disaster.is_some() {
        let action = "a majority is lost, and one member is forced into a new cluster";
        planned::run_labeled(cluster, "disaster", action, disaster::run(cluster)).await;
    }
}

/// Restarts members whose process has exited, as systemd would. An exit that no disk fault, signal
/// or membership change explains is a violation.
async fn supervise(cluster: Cluster, mut stops: mpsc::UnboundedReceiver<Stop>) {
    while let Some(mut stop) = stops.recv().await {
        let member = stop.member;

        // Ignore the exit if a fault has killed or restarted the member in the meantime.
        if cluster.boots(member) != stop.boot || cluster.is_held_down(member) {
            continue;
        }

        let event_log = cluster.event_log();
        event_log.line(format_args!("m{member} has stopped: {}", stop.reason));
        let is_removed = membership::is_gone(&cluster, &stop);
        if is_removed {
            event_log.reach("removed member stopped");
        }

        // A removed member, or one whose exit a script is waiting for, is not restarted.
        let is_awaited = std::mem::take(&mut cluster.state(member).is_exit_expected);
        if is_removed || is_awaited {
            cluster.state(member).exit_reason = Some(stop.reason);
            event_log.lock().members[member].is_retired = true;
            cluster.kill_and_hold(member, /* power_cut */ false);
            continue;
        }

        // After a temporary read error, the next start shows whether the data is really lost.
        let has_lost_data = stop.kind == StopKind::Damage && cluster.is_corrupt(member);
        if has_lost_data && !cluster.is_tolerated(&stop) {
            // An operator replaces this member once the cluster is healed.
            event_log.reach("log tail or vote lost");
            event_log.lock().members[member].is_retired = true;
            event_log.lock().healed_members.retain(|healed| *healed != member);
            cluster.kill_and_hold(member, /* power_cut */ false);
            continue;
        }

        let is_requested = stop.kind == StopKind::Requested && cluster.state(member).is_terminated;
        let is_expected = is_requested || membership::may_join_later(&cluster, &stop);
        if !cluster.is_tolerated(&stop) && !is_expected {
            if cluster.plan().is_scripted {
                stop.reason += "\n    hint: if the script expects this exit, call `wait_for_exit`";
            }
            cluster::report_spurious_exit(event_log, &stop);
            continue;
        }
        event_log.mark_exercised(Guarantee::NoSpuriousExit);
        if stop.kind == StopKind::Damage {
            event_log.reach("start failed on a read error");
        } else if !is_expected {
            event_log.reach("stopped by a disk failure");
        }
        if is_requested {
            event_log.reach("stopped by a signal");
        }

        // After a disk failure the whole machine usually reboots, and loses its page cache.
        let power_cut = !is_requested && !cluster.keeps_page_cache(member);
        let down_ms = cluster.down_ms(member).max(DOWN_MS);
        cluster.kill_and_hold(member, power_cut);
        durable_images::check(&cluster);
        tokio::spawn(restart_later(cluster.clone(), stop, down_ms));
    }
}

/// Starts a stopped member again after `down_ms`.
async fn restart_later(cluster: Cluster, stop: Stop, down_ms: u64) {
    tokio::time::sleep(Duration::from_millis(down_ms)).await;

    // Healing may have started the member meanwhile. If it is down again, another fault did that.
    if cluster.boots(stop.member) == stop.boot && cluster.is_held_down(stop.member) {
        cluster.release(stop.member);
    }
}

/// Makes the runtime forget finished tasks, which it keeps otherwise.
async fn prune(cluster: Cluster) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.prune();
    }
}

/// Collects the result of a run: its violation, if any, its trace and its statistics.
fn outcome(cluster: &Cluster) -> Outcome {
    let plan = cluster.plan();
    let mut guard = cluster.event_log().lock();
    let event_log = &mut *guard;
    let violation = event_log.violation.clone();
    let record = record::record(plan, event_log, violation.as_ref());

    let calls = &event_log.history.calls;
    let acknowledged = calls.iter().filter(|call| call.response().is_some());

    // A run counts as silent if its faults lasted over a second and no call succeeded during that
    // time.
    let is_silent = event_log.first_fault.is_some_and(|first_fault| {
        let disturbed = first_fault..plan.duration_ms * MILLISECOND;
        first_fault + SECOND < disturbed.end
            && !acknowledged.clone().any(|call| disturbed.contains(&call.context.called_at))
    });

    let totals = &mut event_log.totals;
    totals.clusters.insert(plan.options.members, 1);
    totals.simulated_ms = cluster.event_log().now() / MILLISECOND;
    totals.operations = calls.len() as u64;
    totals.acknowledged = acknowledged.count() as u64;
    totals.unknown =
        calls.iter().filter_map(Call::error).filter(|text| !has_no_effect(text)).count() as u64;
    totals.elections = event_log.raft.elections() as u64;
    totals.silent_runs = u64::from(is_silent);
    totals.full_runs =
        u64::from(plan.options.members >= 3 && totals.faults >= 3 && totals.acknowledged >= 50);

    Outcome {
        plan: plan.clone(),
        violation,
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.line_count(),
        trace: event_log.trace.kept().map(str::to_string).collect(),
        coverage: event_log.coverage.clone(),
        totals: event_log.totals.clone(),
        history: record.is_some().then(|| event_log.history.clone()),
        record,
    }
}
