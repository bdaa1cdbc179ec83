//! Runs a cluster of real servers in the simulated runtime: carries out a plan and judges the
//! result.
//!
//! The supervisor runs on the runtime's own node. It starts the members and the clients, begins
//! each action of the plan at its time, and restarts members that stopped because of a disk fault.
//! At the end it heals the cluster and demands progress. Everything that happens is recorded in one
//! `book`, whose checkers look at every event at once. The history of the clients is judged at
//! the end.

/// The clients and operators, which send requests.
pub mod actors;
/// The record of everything that happens, with the checkers that read it.
pub mod book;
/// Heals the cluster and demands that it works.
pub mod ending;
/// Carries out the faults.
pub mod faults;
/// The members, their disks, and the links between them.
pub mod harness;
/// The cluster beside which `crate::lab` runs a service.
pub mod lab;
/// Checks of disks, queues and values, which no client sees.
pub mod probes;

use crate::checker::{Guarantee, Violation, backup, leadership, lease, linearizability, liveness};
use crate::checker::{lock, refused, watch};
use crate::history;
use crate::model::Model;
use crate::options::Mode;
use crate::outcome::Outcome;
use crate::plan::Plan;
use actors::{backups, client, guards, lessee, locker, membership, operator, watcher, wild};
use book::{SharedBook, record};
use ending::{burden, heal, rollback};
use faults::{disaster, tasks};
use harness::cluster::{self, Cluster, Stop};
use harness::nodes::{BACKUP_NODES, CROWD_NODE, IMPATIENT_NODES, LESSEE_NODES, LOCKER_NODES};
use harness::nodes::{GUARD_NODES, WATCHER_NODES, WILD_NODES};
use madsim::Config;
use madsim::runtime::Runtime;
use probes::{bounds, platters, values};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// A run that simulates more time than this is stuck.
const SIMULATED_MAX: Duration = Duration::from_secs(600);
/// How long a member stays down after a disk fault stopped it, if the fault does not say.
const DOWN_MS: u64 = 200;

/// Carries out a plan.
pub fn run(plan: &Plan, keep_trace: bool) -> Outcome {
    let mut config = Config::default();
    let (low, high) = plan.options.latency_us;
    config.net.send_latency = Duration::from_micros(low)..Duration::from_micros(high);
    let mut runtime = Runtime::with_seed_and_config(plan.seed, config);
    runtime.set_time_limit(SIMULATED_MAX);
    let plan = plan.clone();
    runtime.block_on(async move { simulate(plan, keep_trace).await })
}

async fn simulate(plan: Plan, keep_trace: bool) -> Outcome {
    let book = SharedBook::new(cluster::ids(plan.options.members), plan.places(), keep_trace);
    let checkpoint_interval = plan.options.lease_checkpoint_ms * 1_000_000;
    book.lock().history.leases.checkpoint_interval = checkpoint_interval;
    book.lock().has_quotas = !plan.options.quotas.is_empty();
    book.lock().fuzzes_requests = plan.workload.wild > 0;
    let (cluster, stops) = Cluster::start(&plan, &book);
    let supervisor = tokio::spawn(supervise(cluster.clone(), stops));
    let enroller = tokio::spawn(membership::enrol(cluster.clone()));
    let pruner = tokio::spawn(prune(cluster.clone()));
    let bounds = tokio::spawn(bounds::watch(cluster.clone()));
    let values = tokio::spawn(values::watch(cluster.clone()));
    let until = Instant::now() + Duration::from_millis(plan.duration_ms);
    let mut clients: Vec<_> = (0..plan.workload.clients)
        .map(|client| {
            let life = client::run(plan.clone(), client, book.clone(), until);
            cluster.client_node(client).spawn(life)
        })
        .collect();
    clients.extend((0..plan.workload.lessees).map(|lessee| {
        let life = lessee::run(cluster.clone(), lessee, until);
        cluster.client_node(LESSEE_NODES + lessee).spawn(life)
    }));
    clients.extend((0..plan.workload.lockers).map(|locker| {
        let life = locker::run(cluster.clone(), locker, until);
        cluster.client_node(LOCKER_NODES + locker).spawn(life)
    }));
    clients.extend((0..plan.workload.impatient).map(|number| {
        let life = locker::impatient::run(cluster.clone(), number, until);
        cluster.client_node(IMPATIENT_NODES + number).spawn(life)
    }));
    clients.extend((0..plan.workload.wild).map(|number| {
        let life = wild::run(cluster.clone(), number, until);
        cluster.client_node(WILD_NODES + number).spawn(life)
    }));
    clients.extend((0..plan.workload.guards).map(|number| {
        let life = guards::read(cluster.clone(), number, until);
        cluster.client_node(GUARD_NODES + number).spawn(life)
    }));
    if plan.workload.guards > 0 {
        let life = guards::administer(cluster.clone(), until);
        clients.push(cluster.client_node(CROWD_NODE).spawn(life));
    }
    if plan.workload.crowd > 0 {
        let life = locker::impatient::crowd(cluster.clone());
        clients.push(cluster.client_node(CROWD_NODE).spawn(life));
    }
    clients.extend((0..plan.workload.backups).map(|number| {
        let life = backups::run(cluster.clone(), number, until);
        cluster.client_node(BACKUP_NODES + number).spawn(life)
    }));
    let watchers: Vec<_> = (0..plan.workload.watchers)
        .map(|watcher| {
            let life = watcher::run(cluster.clone(), watcher);
            cluster.client_node(WATCHER_NODES + watcher).spawn(life)
        })
        .collect();
    if !plan.options.quotas.is_empty() {
        let life = operator::run(plan.clone(), book.clone(), until);
        cluster.client_node(operator::CLIENT).spawn(life);
    }
    let faults = disturb(&cluster, until).await;
    for fault in faults {
        fault.abort();
    }
    if !book.is_broken() {
        finish(&cluster, clients, watchers).await;
        // After a rollback, one member is gone for good.
        if !rollback::demand(&cluster).await {
            burden::lay(&cluster).await;
            disaster::strike(&cluster).await;
        }
    }
    supervisor.abort();
    enroller.abort();
    pruner.abort();
    bounds.abort();
    values.abort();
    let outcome = judge(&cluster);
    cluster.kill_all();
    // The runtime drops the tasks of a dead node only at the time when they would have run.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.prune();
    outcome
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
            () = cluster.book().broken() => return faults,
            () = tokio::time::sleep_until(at) => {}
        }
        faults.push(tokio::spawn(tasks::carry_out(cluster.clone(), number, action)));
    }
    tokio::select! {
        biased;
        () = cluster.book().broken() => {}
        () = tokio::time::sleep_until(until) => {}
    }
    faults
}

/// Heals, demands progress, and waits for the clients.
async fn finish(cluster: &Cluster, clients: Vec<JoinHandle<()>>, watchers: Vec<JoinHandle<()>>) {
    let healing = heal::heal(cluster).await;
    let book = cluster.book();
    if let Err(violation) = liveness::check(&healing) {
        // The first violation is the verdict. After a violation the run is not healed to the end.
        if !book.is_broken() {
            book.violated(violation);
        }
        return;
    }
    let patience = Duration::from_millis(cluster.plan().workload.timeout_ms + 1_000);
    for client in clients {
        if let Ok(ended) = tokio::time::timeout(patience, client).await {
            ended.expect("a client does not panic");
        }
    }
    for call in cluster.take_guests() {
        let _late = tokio::time::timeout(patience, call).await;
    }
    let owed = book.lock().acknowledged_revision;
    book.ending().update(|ending| ending.owed = owed);
    // A watcher whose stream broke without an error notices the silence after a while, and opens a
    // new stream.
    let limit = Duration::from_nanos(healing.limit).max(watcher::SILENCE * 2);
    let patience = Instant::now() + limit;
    for watcher in watchers {
        let left = patience.saturating_duration_since(Instant::now());
        if tokio::time::timeout(left, watcher).await.is_err() {
            book.ending().update(|ending| ending.over = true);
        }
    }
    // A watcher that was too late records what is missing.
    tokio::time::sleep(Duration::from_secs(1)).await;
    bounds::settle(cluster, &book.ending().get().core).await;
    platters::check(cluster);
}

/// Restarts members that stopped because of a disk fault. A stop without such a fault is a bug.
async fn supervise(cluster: Cluster, mut stops: mpsc::UnboundedReceiver<Stop>) {
    while let Some(stop) = stops.recv().await {
        let member = stop.member;
        if cluster.boots(member) != stop.boot || cluster.is_held_down(member) {
            continue;
        }
        let book = cluster.book();
        book.line(format_args!("m{member} has stopped: {}", stop.reason));
        // Only a damaged log excuses this: a member with damaged checkpoints gets its state from
        // another member.
        if stop.at_start && cluster.is_log_rotten(member) && !cluster.is_excused(&stop) {
            book.reach("refused to start");
            book.lock().members[member].out = true;
            cluster.hold_down(member, false);
            continue;
        }
        if rollback::has_halted(&cluster, &stop) {
            book.lock().members[member].out = true;
            cluster.hold_down(member, false);
            continue;
        }
        if membership::is_gone(&cluster, &stop) {
            book.reach("removed member stopped");
            book.lock().members[member].out = true;
            cluster.hold_down(member, false);
            continue;
        }
        let joins_later = membership::may_join_later(&cluster, &stop);
        if !cluster.is_excused(&stop) && !joins_later {
            cluster::needless(book, &stop);
            continue;
        }
        if !joins_later {
            book.reach("stopped by its disk");
        }
        let down_ms = cluster.down_ms(member).max(DOWN_MS);
        // Its device failed, so in most cases the whole machine restarts.
        cluster.hold_down(member, !cluster.keeps_cache(member));
        platters::check(&cluster);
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

/// Judges everything that was recorded.
fn judge(cluster: &Cluster) -> Outcome {
    let plan = cluster.plan();
    let simulated_ms = cluster.book().now() / 1_000_000;
    let mut book = cluster.book().lock();
    let mut violation = book.violation.clone();
    let mut inconclusive = false;
    // A wrong answer to a client explains more than a violation of Liveness, and takes its place.
    // Any other violation that came before stays the verdict.
    let unexplained = platters::unexplained(cluster, &book);
    let hints = platters::hints(&book, &unexplained);
    let replayed = match plan.workload.has_model() {
        true => refused::check(&book.history.operations, &unexplained)
            .and_then(|()| linearizability::replay(&book.history, &hints)),
        false => Ok((linearizability::Ruling::Consistent, Model::default())),
    };
    match replayed {
        Ok((linearizability::Ruling::Consistent, model)) => {
            if violation.is_none() && plan.workload.has_model() {
                violation = further(&book, &model).err();
            }
        }
        Ok((linearizability::Ruling::Inconclusive, _)) => inconclusive = true,
        Err(broken) => {
            let keep = violation.as_ref().is_some_and(|v| v.guarantee != Guarantee::Liveness);
            if !keep {
                violation = Some(broken);
            }
        }
    }
    if violation.is_none() {
        violation = judge_leadership(plan, &book).err();
    }
    note_unknown(&mut book);
    let first_fault = book.first_fault;
    let late = |called| first_fault.is_some_and(|at| called > at);
    let acknowledged = book.history.acknowledged();
    let clients = plan.workload.clients;
    let by_clients = |o: &&history::Operation| {
        o.client < clients && matches!(o.outcome, history::Outcome::Done(_))
    };
    let after_fault =
        book.history.operations.iter().filter(by_clients).filter(|o| late(o.called)).count();
    let unknown = |o: &&history::Operation| matches!(o.outcome, history::Outcome::Unknown(_));
    let unknown = book.history.operations.iter().filter(unknown).count() as u64;
    let elections = book.raft.elections() as u64;
    let operations = book.history.operations.len() as u64;
    let record = record::record(plan, &mut book, violation.as_ref());
    let history = record.is_some().then(|| std::mem::take(&mut book.history));
    let figures = &mut book.figures;
    figures.simulated_ms = simulated_ms;
    figures.operations = operations;
    figures.acknowledged = acknowledged as u64;
    figures.unknown = unknown;
    figures.elections = elections;
    figures.silent_runs = u64::from(first_fault.is_some() && after_fault == 0);
    let full = plan.options.members >= 3 && figures.faults >= 5 && acknowledged >= 100;
    figures.full_runs = u64::from(full);
    figures.inconclusive_runs = u64::from(inconclusive);
    Outcome {
        plan: plan.clone(),
        violation,
        inconclusive,
        trace_hash: book.trace.hash(),
        trace_lines: book.trace.len(),
        trace: book.trace.kept().map(str::to_string).collect(),
        marks: book.marks.clone(),
        figures: book.figures.clone(),
        record,
        history,
    }
}

/// Checks the demands on leaders in the modes that leave a quorum undisturbed.
fn judge_leadership(plan: &Plan, book: &book::Book) -> Result<(), Violation> {
    let election = plan.options.election_ms * 1_000_000;
    match plan.mode {
        Mode::Safety | Mode::Liveness | Mode::Lite => Ok(()),
        Mode::SlowDisk => {
            let moves = |a| leadership::moves_rarely(&book.elected, a, election * 2);
            book.ailing.iter().try_for_each(moves)
        }
        Mode::PartialCut => {
            let quorum = plan.options.members / 2 + 1;
            let Some(core) = heal::connected(plan, quorum) else { return Ok(()) };
            let begins = plan.actions.first().map_or(0, |action| action.at_ms * 1_000_000);
            leadership::stays(&book.elected, &core, begins, election * 3)
        }
    }
}

/// Runs all checkers that need the true states.
fn further(book: &book::Book, model: &Model) -> Result<(), Violation> {
    let history = &book.history;
    let compactions = history.compactions();
    history.streams.iter().try_for_each(|s| watch::check(model, &compactions, s))?;
    history.backups.iter().try_for_each(|b| backup::check(model, b))?;
    lease::check(history)?;
    lease::check_keys(history, model)?;
    if let Some(closing) = &book.closing {
        lease::check_closing(&history.leases, closing)?;
    }
    lease::check_carried(&history.leases, &book.carried)?;
    lock::check(model, &history.queues)?;
    lock::check_losses(model, history)
}

/// Sets the marks for writes of unknown outcome: some were applied, or some were lost.
fn note_unknown(book: &mut book::Book) {
    let gaps = book.history.unexplained_revisions().len();
    let unknown = |o: &&history::Operation| {
        matches!(o.outcome, history::Outcome::Unknown(_)) && o.request.may_write()
    };
    let unknown = book.history.operations.iter().filter(unknown).count();
    if gaps > 0 && unknown > 0 {
        book.marks.reach("unknown write applied");
    }
    if unknown > gaps {
        book.marks.reach("unknown write lost");
    }
}
