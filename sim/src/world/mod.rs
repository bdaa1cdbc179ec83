//! Runs a cluster of real servers in the simulated runtime: carries out a plan and checks the
//! result.
//!
//! The supervisor runs on the runtime's own node. It starts the members and the clients, begins
//! each action of the plan at its time, and restarts members that stopped because of a disk fault.
//! At the end it heals the cluster and demands progress. Everything that happens is recorded in one
//! `event_log`, whose checkers look at every event at once. The history of the clients is checked
//! at the end.

pub(crate) mod actors;
mod beyond_raft;
pub(crate) mod event_log;
pub(crate) mod faults;
pub(crate) mod harness;
pub(crate) mod post_heal;
pub(crate) mod probes;
pub(crate) mod scenario;
mod switch;

use crate::api;
use crate::checker::{Guarantee, Violation, backup, leadership, lease, linearizability, liveness};
use crate::checker::{lock, refused, watch};
use crate::fault::Fault;
use crate::history;
use crate::model::Model;
use crate::options::Mode;
use crate::outcome::Outcome;
use crate::plan::Plan;
use crate::post_heal_check::PostHealCheck;
use crate::random::SimRng;
use actors::{
    api_client, backups, client, fuzz_client, hostile, lease_client, lock_client, membership,
    operator, scraper, watcher,
};
use event_log::{SharedEventLog, record};
use faults::{disaster, tasks};
use harness::cluster::{self, Cluster, Stop};
use harness::nodes::{API_NODES, FUZZ_NODES, SCRAPER_NODE, WATCHER_NODES};
use harness::nodes::{
    BACKUP_NODES, LEASE_CLIENT_NODES, LOCK_CLIENT_NODES, RETRYING_NODES, WAITERS_NODE,
};

use post_heal::{heal, large_keyspace, planned, rollback, space, wrong_urls};
use probes::{bounds, durable_images, logs, values};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A run that simulates more time than this is stuck.
const SIMULATED_MAX: Duration = Duration::from_secs(600);
/// How long a member stays down after a disk fault stopped it, if the fault does not say.
const DOWN_MS: u64 = 200;

/// Carries out a plan.
pub(crate) fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    let thresholds = harness::lower_thresholds(plan.options.thresholds);
    let runtime = harness::runtime(plan, SIMULATED_MAX);
    let mut outcome = if plan.switches {
        runtime.block_on(switch::simulate(plan.clone(), keep_trace))
    } else if plan.beyond_raft {
        runtime.block_on(beyond_raft::simulate(plan.clone(), keep_trace))
    } else {
        runtime.block_on(simulate(plan.clone(), keep_trace))
    };
    drop(runtime);
    let lowered = thresholds.take().into_iter();
    outcome.trace.extend(lowered.map(|(name, value)| format!("threshold {name} = {value}\n")));
    outcome
}

async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let event_log = SharedEventLog::new(cluster::ids(&plan.options), plan.places(), keep_trace);
    let checkpoint_interval = plan.options.lease_checkpoint_ms * 1_000_000;
    event_log.lock().history.leases.checkpoint_interval = checkpoint_interval;
    event_log.lock().has_quotas = !plan.options.quotas.is_empty();
    event_log.lock().fuzzes_requests = plan.workload.fuzz_clients > 0;
    event_log.lock().api = api_history(&plan);
    let (cluster, stops) = Cluster::start(&plan, &event_log);
    let supervisor = tokio::spawn(supervise(cluster.clone(), stops));
    let starter = tokio::spawn(membership::start_added(cluster.clone()));
    let pruner = tokio::spawn(prune(cluster.clone()));
    let bounds = tokio::spawn(bounds::watch(cluster.clone()));
    let values = tokio::spawn(values::watch(cluster.clone()));
    let until = Instant::now() + Duration::from_millis(plan.duration_ms);
    let clients = start_clients(&cluster, until);
    let watchers: Vec<_> = (0..plan.workload.watchers)
        .map(|watcher| {
            let task = watcher::run(cluster.clone(), watcher);
            cluster.client_node(WATCHER_NODES + watcher).spawn(task)
        })
        .collect();
    if !plan.options.quotas.is_empty() {
        let task = operator::run(plan.clone(), event_log.clone(), until);
        cluster.client_node(operator::CLIENT).spawn(task);
    }
    let faults = disturb(&cluster, until).await;
    for fault in faults {
        fault.abort();
    }
    if !event_log.is_broken() {
        finish(&cluster, clients, watchers).await;
        check_api(&event_log);
        logs::check(&cluster);
        check_last(&cluster).await;
    }
    supervisor.abort();
    starter.abort();
    pruner.abort();
    bounds.abort();
    values.abort();
    let mut outcome = check_run(&cluster);
    for member in (0..cluster.members()).filter(|_| keep_trace) {
        let [log, _] = cluster.logs(member);
        outcome.trace.extend(log.lines().map(|line| format!("log of m{member}: {line}\n")));
    }
    cluster.kill_all();
    // The runtime drops the tasks of a dead node only at the time when they would have run.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.prune();
    outcome
}

/// The checks that leave the cluster unfit for the others, or whose requests are in no history.
async fn check_last(cluster: &Cluster) {
    let rolled_back = planned::run(cluster, PostHealCheck::Rollback, rollback::check(cluster));
    if rolled_back.await {
        return;
    }

    planned::run(cluster, PostHealCheck::WrongUrls, wrong_urls::check(cluster)).await;
    planned::run(cluster, PostHealCheck::Space, space::check(cluster)).await;
    planned::run(cluster, PostHealCheck::LargeKeyspace, large_keyspace::run(cluster)).await;
    if cluster.plan().disaster.is_some() {
        let action = "a majority is lost, and one member is forced into a new cluster";
        planned::labelled(cluster, "disaster", action, disaster::run(cluster)).await;
    }
}

/// Begins every action at its time, until `until` or until a guarantee is broken.
async fn disturb(cluster: &Cluster, until: Instant) -> Vec<JoinHandle<()>> {
    let start = Instant::now();
    let mut faults = Vec::new();
    let plan = cluster.plan().clone();
    for (number, action) in plan.actions.into_iter().enumerate() {
        let at = start + Duration::from_millis(action.at_ms);
        tokio::select! {
            biased;
            () = cluster.event_log().broken() => return faults,
            () = tokio::time::sleep_until(at) => {}
        }
        faults.push(tokio::spawn(tasks::execute(cluster.clone(), number, action)));
    }
    tokio::select! {
        biased;
        () = cluster.event_log().broken() => {}
        () = tokio::time::sleep_until(until) => {}
    }
    faults
}

/// Heals, demands progress, and waits for the clients.
async fn finish(cluster: &Cluster, clients: Vec<JoinHandle<()>>, watchers: Vec<JoinHandle<()>>) {
    let healing = heal::heal(cluster).await;
    let event_log = cluster.event_log();
    if let Err(violation) = liveness::check(&healing) {
        // The first violation is the verdict. After a violation the run is not healed to the end.
        if !event_log.is_broken() {
            event_log.violated(violation);
        }
        return;
    }
    let timeout = Duration::from_millis(cluster.plan().workload.timeout_ms + 1_000);
    for client in clients {
        if let Ok(ended) = tokio::time::timeout(timeout, client).await {
            ended.expect("a client does not panic");
        }
    }
    for call in cluster.take_burst_calls() {
        let _late = tokio::time::timeout(timeout, call).await;
    }
    let owed = event_log.lock().acknowledged_revision;
    event_log.watch_goal().update(|goal| goal.owed = owed);
    // A watcher whose stream broke without an error notices the silence after a while, and opens a
    // new stream.
    let limit = Duration::from_nanos(healing.limit).max(watcher::SILENCE * 2);
    let timeout = Instant::now() + limit;
    for watcher in watchers {
        let left = timeout.saturating_duration_since(Instant::now());
        if tokio::time::timeout(left, watcher).await.is_err() {
            event_log.watch_goal().update(|goal| goal.over = true);
        }
    }
    // A watcher that was too late records what is missing.
    tokio::time::sleep(Duration::from_secs(1)).await;
    bounds::settle(cluster, &event_log.watch_goal().get().core).await;
    durable_images::check(cluster);
}

/// Restarts members that stopped because of a disk fault. A stop without such a fault is a bug.
async fn supervise(cluster: Cluster, mut stops: mpsc::UnboundedReceiver<Stop>) {
    while let Some(stop) = stops.recv().await {
        let member = stop.member;
        if cluster.boots(member) != stop.boot || cluster.is_held_down(member) {
            continue;
        }
        let event_log = cluster.event_log();
        event_log.line(format_args!("m{member} has stopped: {}", stop.reason));
        if membership::is_gone(&cluster, &stop) {
            event_log.reach("removed member stopped");
            event_log.lock().members[member].out = true;
            cluster.hold_down(member, false);
            continue;
        }
        let is_requested = stop.reason == "Requested" && cluster.state(member).is_terminated;
        let is_expected = is_requested || membership::may_join_later(&cluster, &stop);
        if !cluster.is_excused(&stop) && !is_expected {
            cluster::needless(event_log, &stop);
            continue;
        }
        if !is_expected {
            event_log.reach("stopped by its disk");
        }
        if is_requested {
            event_log.reach("stopped by a signal");
        }
        let down_ms = cluster.down_ms(member).max(DOWN_MS);
        // Its device failed, so in most cases the whole machine restarts.
        cluster.hold_down(member, !is_requested && !cluster.keeps_cache(member));
        durable_images::check(&cluster);
        let cluster = cluster.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(down_ms)).await;
            // Healing may have started it meanwhile. If it is down again, another fault did that.
            if cluster.boots(member) == stop.boot && cluster.is_held_down(member) {
                cluster.release(member);
            }
        });
    }
}

/// Makes the runtime forget finished tasks, which it keeps otherwise.
async fn prune(cluster: Cluster) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.prune();
    }
}

/// Checks everything that was recorded.
fn check_run(cluster: &Cluster) -> Outcome {
    let plan = cluster.plan();
    let simulated_ms = cluster.event_log().now() / 1_000_000;
    let mut event_log = cluster.event_log().lock();
    let mut violation = event_log.violation.clone();
    let mut inconclusive = false;
    // A wrong response to a client explains more than a violation of Liveness, and takes its place.
    // Any other violation that came before stays the verdict.
    let unexplained = durable_images::unexplained(cluster, &event_log);
    let hints = durable_images::hints(&event_log, &unexplained);
    let replayed = match plan.workload.has_model() {
        true => refused::check(&event_log.history.operations, &unexplained)
            .and_then(|()| linearizability::replay(&event_log.history, &hints)),
        false => Ok((linearizability::Verdict::Consistent, Model::default())),
    };
    match replayed {
        Ok((linearizability::Verdict::Consistent, model)) => {
            if violation.is_none() && plan.workload.has_model() {
                violation = check_against_model(&event_log, &model).err();
                count_compared(&mut event_log);
            }
        }
        Ok((linearizability::Verdict::Inconclusive, _)) => inconclusive = true,
        Err(broken) => {
            let keep = violation.as_ref().is_some_and(|v| v.guarantee != Guarantee::Liveness);
            if !keep {
                violation = Some(broken);
            }
        }
    }
    if violation.is_none() {
        violation = check_leadership(plan, &event_log).err();
    }
    note_unknown(&mut event_log);
    let first_fault = event_log.first_fault;
    let late = |called| first_fault.is_some_and(|at| called > at);
    let (api_calls, api_done, api_is_late) = event_log.api_calls;
    let acknowledged = event_log.history.acknowledged() + api_done;
    let clients = plan.workload.clients;
    let by_clients = |o: &&history::Operation| {
        o.client < clients && matches!(o.outcome, history::Outcome::Done(_))
    };
    let after_fault =
        event_log.history.operations.iter().filter(by_clients).filter(|o| late(o.called)).count();
    let unknown = |o: &&history::Operation| matches!(o.outcome, history::Outcome::Unknown(_));
    let unknown = event_log.history.operations.iter().filter(unknown).count() as u64;
    let elections = event_log.raft.elections() as u64;
    let operations = (event_log.history.operations.len() + api_calls) as u64;
    let record = record::record(plan, &mut event_log, violation.as_ref());
    let history = record.is_some().then(|| std::mem::take(&mut event_log.history));
    let totals = &mut event_log.totals;
    totals.clusters.insert(plan.options.members, 1);
    totals.simulated_ms = simulated_ms;
    totals.operations = operations;
    totals.acknowledged = acknowledged as u64;
    totals.unknown = unknown;
    totals.elections = elections;
    totals.silent_runs = u64::from(first_fault.is_some() && after_fault == 0 && !api_is_late);
    let full = plan.options.members >= 3 && totals.faults >= 3 && acknowledged >= 50;
    totals.full_runs = u64::from(full);
    totals.inconclusive_runs = u64::from(inconclusive);
    Outcome {
        plan: plan.clone(),
        violation,
        inconclusive,
        trace_hash: event_log.trace.hash(),
        trace_lines: event_log.trace.len(),
        trace: event_log.trace.kept().map(str::to_string).collect(),
        coverage: event_log.coverage.clone(),
        totals: event_log.totals.clone(),
        record,
        history,
    }
}

/// Checks the demands on leaders in the modes that leave a quorum undisturbed.
fn check_leadership(plan: &Plan, event_log: &event_log::EventLog) -> Result<(), Violation> {
    let election = plan.options.election_ms * 1_000_000;
    match plan.mode {
        Mode::Safety | Mode::Liveness | Mode::Lite => Ok(()),
        Mode::SlowDisk => {
            let moves = |a| leadership::moves_rarely(&event_log.elected, a, election * 2);
            event_log.fault_windows.iter().try_for_each(moves)
        }
        Mode::PartialCut => {
            let quorum = plan.options.members / 2 + 1;
            let Some(core) = heal::connected(plan, quorum) else { return Ok(()) };
            let begins = plan.actions.first().map_or(0, |action| action.at_ms * 1_000_000);
            leadership::stays(&event_log.elected, &core, begins, election * 3)
        }
    }
}

/// Runs all checkers that need the true states.
fn check_against_model(event_log: &event_log::EventLog, model: &Model) -> Result<(), Violation> {
    let history = &event_log.history;
    let compactions = history.compactions();
    history.streams.iter().try_for_each(|s| watch::check(model, &compactions, s))?;
    history.backups.iter().try_for_each(|b| backup::check(model, b))?;
    lease::check(history)?;
    lease::check_keys(history, model)?;
    if let Some(deadline) = &event_log.deadline {
        lease::check_deadline(&history.leases, deadline)?;
    }
    lease::check_failover(&history.leases, &event_log.carried)?;
    lock::check(model, &history.queues)?;
    lock::check_losses(model, history)
}

/// Counts what `check_against_model` has compared, for the summary of a sweep.
fn count_compared(event_log: &mut event_log::EventLog) {
    let event_log::EventLog { history, totals, .. } = event_log;
    let deliveries = history.streams.iter().flat_map(|stream| &stream.deliveries);
    totals.watch_events = deliveries.map(|delivery| delivery.events.len() as u64).sum();
    totals.leases = history.leases.grants.len() as u64;
    totals.locks = history.queues.acquisitions.len() as u64;
    totals.backups = history.backups.len() as u64;
}

/// Records the coverage points for writes of unknown outcome: some were applied, or some were lost.
fn note_unknown(event_log: &mut event_log::EventLog) {
    let gaps = event_log.history.unexplained_revisions().len();
    let unknown = |o: &&history::Operation| {
        matches!(o.outcome, history::Outcome::Unknown(_)) && o.request.may_write()
    };
    let unknown = event_log.history.operations.iter().filter(unknown).count();
    if gaps > 0 && unknown > 0 {
        event_log.coverage.reach("unknown write applied");
    }
    if unknown > gaps {
        event_log.coverage.reach("unknown write lost");
    }
}

/// Starts all clients that end by themselves, at `until` or soon after it.
fn start_clients(cluster: &Cluster, until: Instant) -> Vec<JoinHandle<()>> {
    let (plan, event_log) = (cluster.plan(), cluster.event_log());
    let mut clients: Vec<_> = (0..plan.workload.clients)
        .map(|client| {
            let task = client::run(plan.clone(), client, event_log.clone(), until);
            cluster.client_node(client).spawn(task)
        })
        .collect();
    clients.extend((0..plan.workload.lease_clients).map(|number| {
        let task = lease_client::run(cluster.clone(), number, until);
        cluster.client_node(LEASE_CLIENT_NODES + number).spawn(task)
    }));
    clients.extend((0..plan.workload.lock_clients).map(|number| {
        let task = lock_client::run(cluster.clone(), number, until);
        cluster.client_node(LOCK_CLIENT_NODES + number).spawn(task)
    }));
    clients.extend((0..plan.workload.retrying_lock_clients).map(|number| {
        let task = lock_client::retrying::run(cluster.clone(), number, until);
        cluster.client_node(RETRYING_NODES + number).spawn(task)
    }));
    clients.extend((0..plan.workload.fuzz_clients).map(|number| {
        let task = fuzz_client::run(cluster.clone(), number, until);
        cluster.client_node(FUZZ_NODES + number).spawn(task)
    }));
    if plan.workload.lock_waiters > 0 {
        let task = lock_client::retrying::lock_waiters(cluster.clone());
        clients.push(cluster.client_node(WAITERS_NODE).spawn(task));
    }
    clients.extend((0..plan.workload.backups).map(|number| {
        let task = backups::run(cluster.clone(), number, until);
        cluster.client_node(BACKUP_NODES + number).spawn(task)
    }));
    clients.extend((0..plan.workload.api_clients).map(|number| {
        let task = api_client::run(cluster.clone(), number, until);
        cluster.client_node(API_NODES + number).spawn(task)
    }));
    if SimRng::new(plan.seed, "workload/scraper").chance(200) {
        let node = cluster.client_node(SCRAPER_NODE);
        clients.push(node.spawn(scraper::run(cluster.clone(), until)));
        clients.push(node.spawn(hostile::run(cluster.clone(), until)));
    }
    clients
}

/// An empty history for the model of the whole API, if that judges the run.
fn api_history(plan: &Plan) -> Option<api::calls::History> {
    let number =
        |flag: &str, default| plan.options.flags.get(flag).map_or(Ok(default), |n| n.parse());
    let fills_disk =
        plan.actions.iter().any(|action| matches!(action.fault, Fault::NoSpace { .. }));
    let limits = api::calls::Limits {
        txn_ops: number("max-txn-ops", 128).expect("a number"),
        request_bytes: number("max-request-bytes", 3 << 19).expect("a number"),
        lease_ttl_secs_min: (3 * plan.options.election_ms).div_ceil(2_000) as i64,
        may_lack_space: fills_disk || !plan.options.quotas.is_empty(),
    };
    (!plan.workload.has_model() && !plan.corrupts())
        .then(|| api::calls::History { limits, ..Default::default() })
}

/// Judges the calls of the API clients. What follows them may begin another log.
fn check_api(event_log: &SharedEventLog) {
    let Some(history) = event_log.lock().api.take() else { return };
    let is_done = |call: &&api::calls::Call| matches!(call.outcome, Some(Ok(_)));
    let first_fault = event_log.lock().first_fault.unwrap_or(0);
    let done = || history.calls.iter().filter(is_done);
    event_log.lock().api_calls =
        (history.calls.len(), done().count(), done().any(|call| call.context.called > first_fault));
    if let Err(violation) = api::check::check(&history) {
        event_log.violated_before_all(violation);
    }
}
