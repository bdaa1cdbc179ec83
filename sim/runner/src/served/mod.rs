//! A cluster that serves real clients: the simulated side of `serve` and `exec`.
//!
//! Its script exchanges bytes with the [`Outside`] once per tick. It depends on nothing else in the
//! real world, so the same inputs at the same ticks repeat a run.

mod connections;
mod control;
mod faults;
mod narrator;
mod outbox;
mod process;
mod recording;

use connections::Connections;
use detcd_env::locks::Mutex;
use futures::FutureExt;
use narrator::Narrator;
use outbox::Outbox;
use recording::Recording;
use sim_bridge::message::{Input, Output, Outside};
use sim_bridge::setup::{Kind, Setup};
use sim_check::guarantee::Guarantee;
use sim_check::observation::Observation;
use sim_check::outcome::Outcome;
use sim_check::scope::RunKind;
use sim_cluster::caller::tap::Tap;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::restore;
use sim_cluster::members::waiting::{agreed_leader, limit};
use sim_cluster::network::addresses::client_address;
use sim_cluster::network::sockets;
use sim_faults::controlled::ControlledFaults;
use sim_machine::time::{MILLISECOND, Nanos};
use sim_machine::timer;
use sim_plan::Plan;
use sim_scenario::internals::Assertions;
use std::rc::Rc;
use std::time::Duration;

const BUSY_TICK: Duration = Duration::from_millis(1);
/// Longer ticks save CPU while no client is active, and delay the next request by up to one tick.
const IDLE_TICK: Duration = Duration::from_millis(10);
/// How long ticks stay short after a client's last activity.
const BUSY_TIME: Nanos = 100 * MILLISECOND;

/// Runs the cluster of `setup`, whose plan is `plan`, until `outside` ends the run or a guarantee
/// is violated. Also returns remarks about the responses that were not checked.
pub fn serve(
    setup: &Setup,
    plan: &Plan,
    keep_trace: bool,
    outside: &mut dyn Outside,
) -> (Outcome, Vec<String>) {
    let outside = Mutex::new(outside);
    let remarks = Mutex::new(Vec::new());
    let exchange = |now, outputs| outside.lock().exchange(now, outputs);

    let outcome = sim_scenario::internals::run(plan, keep_trace, &|cluster| {
        let script = script(cluster.internals().clone(), setup, &exchange);
        script.map(|found| *remarks.lock() = found).boxed_local()
    });
    (outcome, remarks.into_inner())
}

async fn script(
    cluster: Cluster,
    setup: &Setup,
    exchange: &impl Fn(Duration, Vec<Output>) -> Vec<Input>,
) -> Vec<String> {
    let event_log = cluster.event_log();
    event_log.observe(Observation::KindChanged(RunKind::Served));
    if let Some(backup) = &setup.backup
        && let Err(error) = restore::start_from_backup(&cluster, backup).await
    {
        event_log.fail(Guarantee::Assertion, format!("cannot restore the backup: {error}"));
        return Vec::new();
    }

    let tap = Tap::new(&cluster);
    let outbox = Outbox::default();
    let faults = Rc::new(ControlledFaults::new(cluster.clone()));
    let mut connections = Connections::new(&cluster, setup, &tap, &faults, &outbox);
    let mut narrator = Narrator::new(event_log);
    let mut recording = Recording::new(&cluster, &tap);
    let schedule = Setup { backup: None, ..setup.clone() };
    drop(madsim::task::spawn_local(faults::run(cluster.clone(), schedule, faults, tap.clone())));

    let mut listening = vec![false; cluster.slot_count()];
    let mut is_ready = false;
    let mut active_at = 0;
    let mut late = Duration::ZERO;
    let failure = 'ticks: loop {
        let is_busy = event_log.now() < active_at + BUSY_TIME;
        let tick = if is_busy { BUSY_TICK } else { IDLE_TICK };
        timer::sleep(tick.max(std::mem::take(&mut late))).await;
        let now = event_log.now();
        recording.limit();

        let mut outputs = outbox.take();
        if !outputs.is_empty() {
            active_at = now;
        }
        report_listeners(&mut listening, &mut outputs);
        if !is_ready && has_started(&cluster) {
            is_ready = true;
            outputs.push(Output::Ready);
        }
        if is_ready {
            outputs.extend(narrator.lines().into_iter().map(Output::Narration));
        }

        for input in exchange(Duration::from_nanos(now), outputs) {
            match input {
                Input::Opened(id, destination) => connections.open(id, destination),
                Input::Connection(id, event) => {
                    active_at = now;
                    connections.deliver(id, event);
                }
                Input::Late(ms) => late = Duration::from_millis(ms.into()),
                Input::End(failure) => break 'ticks failure,
            }
        }
    };

    drop(narrator);
    let remarks = match setup.backup {
        Some(_) => vec!["responses were not checked, because the model lacks the backup".into()],
        None => recording.check(),
    };
    if let Some(failure) = failure {
        event_log.fail(Guarantee::Assertion, failure);
    } else if matches!(setup.kind, Kind::Command { .. }) && tap.traffic().requests == 0 {
        let text = "the command sent no request to the cluster in ETCDCTL_ENDPOINTS";
        event_log.fail(Guarantee::Assertion, text.into());
    }
    remarks
}

/// Reports the members that have opened or closed their client ports since the last tick.
fn report_listeners(listening: &mut [bool], outputs: &mut Vec<Output>) {
    for (member, was_listening) in listening.iter_mut().enumerate() {
        let is_listening = sockets::is_listening(client_address(member));
        if std::mem::replace(was_listening, is_listening) != is_listening {
            outputs.push(Output::Listening { member: member as u8, is_listening });
        }
    }
}

/// Whether clients may begin: all members serve, or a plan keeps them from ever doing so.
fn has_started(cluster: &Cluster) -> bool {
    let members = Vec::from_iter(0..cluster.plan().options.members);
    let is_serving = |member: &usize| {
        cluster.server(*member).is_some_and(|it| it.lifecycle.check_serving().is_ok())
    };
    let has_fault = cluster.event_log().lock().first_fault.is_some();

    (agreed_leader(cluster, &members) && members.iter().all(is_serving))
        || has_fault
        || cluster.event_log().now() > limit(&cluster.plan().options)
}
