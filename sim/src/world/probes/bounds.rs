//! Samples the queues and tasks of the members during the run and after it.

use crate::causes::Timing;
use crate::checker::Guarantee;
use crate::checker::bounds::{Limits, Sample};
use crate::fault::Fault;
use crate::plan::Plan;
use crate::world::harness::cluster::Cluster;
use detcd_server::Load;
use std::time::Duration;

/// The time between two samples.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of tasks of an idle process: its own, and those of the streams between members.
const TASKS_IDLE: usize = 40;
/// What the greedy client opens in the budget of 64 MiB of memory (`actors/greedy.rs`).
const GREEDY_CALLS_MAX: usize = 32 + (36 << 20) / 4 / (6 << 10);
const TASKS_A_PEER: usize = 12;
/// Those of its connections, if there is a wire.
const TASKS_A_PEER_ON_WIRE: usize = 8;
/// The number of events that may be on their way at any moment: ticks, and reports of the server's
/// tasks.
const EVENTS_IDLE: usize = 16;
/// How long a message may take after its link was healed, or a client may wait for a lock.
const DELAYED: Duration = Duration::from_secs(12);

/// Samples the members until the run is over.
pub(crate) async fn watch(cluster: Cluster) {
    let limits = limits(cluster.plan());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for member in 0..cluster.members() {
            let Some(sample) = sample(&cluster, member) else { continue };
            note_limits(&cluster, &sample);
            if let Err(violation) = limits.check_busy(&sample) {
                cluster.event_log().violated(violation);
                return;
            }
        }
    }
}

/// Waits until every member of the core has been seen at its idle level. All clients are done by
/// then.
pub(crate) async fn settle(cluster: &Cluster, core: &[usize]) {
    let plan = cluster.plan();
    let limits = limits(plan);
    let timeout = request_timeout(plan) + DELAYED;
    let event_log = cluster.event_log();
    let until = event_log.now() + u64::try_from(timeout.as_nanos()).expect("a short time");
    let mut busy = core.to_vec();
    loop {
        cluster.prune();
        let look = |member: &usize| sample(cluster, *member);
        let last: Vec<Sample> = busy.iter().filter_map(look).collect();
        let above = |sample: &&Sample| limits.above_idle(sample).is_some();
        busy = last.iter().filter(above).map(|sample| sample.member).collect();
        event_log.judge(Guarantee::BoundedQueues);
        if busy.is_empty() || event_log.is_broken() {
            return;
        }
        if event_log.now() > until {
            if let Err(violation) = limits.check_idle(&last) {
                event_log.violated(violation);
            }
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// A limit that no plan reaches is not tested.
fn note_limits(cluster: &Cluster, Sample { member, load, .. }: &Sample) {
    let Some(server) = cluster.server(*member) else { return };
    let limits = &server.settings.limits;
    for (point, is_reached) in [
        // Clients get half of the table. Their further writes wait for a turn.
        ("limit of pending writes", load.pending_requests >= limits.max_pending_requests / 2),
        ("limit of backups", load.backups >= 4),
        ("limit of waiting reads", load.readers >= limits.max_waiting_reads),
        ("limit of unapplied entries", load.apply_lag >= limits.max_apply_lag),
        (
            "limit of a watch queue",
            load.watch_items >= limits.watch_queue_items * load.watch_streams.max(1),
        ),
    ] {
        if is_reached {
            cluster.event_log().reach(point);
        }
    }
}

fn sample(cluster: &Cluster, member: usize) -> Option<Sample> {
    let server = cluster.server(member)?;
    let load = server.internals.load();
    let charged_bytes = server.admission.held_bytes();
    let at = cluster.event_log().now();
    Some(Sample { at, member, load, charged_bytes, tasks: cluster.tasks(member) })
}

fn request_timeout(plan: &Plan) -> Duration {
    Duration::from_nanos(Timing::of(plan).request_timeout)
}

/// How many reads of `stale_read_probe` may wait. They ask at every heartbeat as long as their
/// fault lasts, and do not wait for responses.
fn stale_read_probes(plan: &Plan) -> usize {
    let held_ms = request_timeout(plan).as_millis() as u64;
    let reads = |fault: &Fault| {
        let (Fault::Lag { for_ms, .. }
        | Fault::StaleLeader { for_ms, .. }
        | Fault::LateResponses { for_ms, .. }) = fault
        else {
            return 0;
        };
        held_ms.min(*for_ms) / plan.options.heartbeat_ms.max(1) + 1
    };
    plan.all_actions().map(|action| reads(&action.fault)).sum::<u64>() as usize
}

/// The limits for the members of a run.
fn limits(plan: &Plan) -> Limits {
    let (options, workload) = (&plan.options, &plan.workload);
    let burst = |fault: &Fault| {
        if let Fault::Burst { requests, .. } = fault { *requests as usize } else { 0 }
    };
    let bursts: usize = plan.all_actions().map(|action| burst(&action.fault)).sum();
    // Other callers that may ask at once: probes, operators, and clients that write during a stall.
    let others = plan.slots() as u64 + workload.rushing_clients + 8;
    let lock_clients = 2 * workload.lock_clients + workload.lock_waiters;
    // A client has several calls open, and some streams.
    let api_calls = 8 * (workload.clients + workload.fuzz_clients + workload.backups);
    let callers =
        api_calls + workload.clients + workload.lease_clients + lock_clients + workload.watchers;
    let callers = (callers + others) as usize;
    // A caller that gave up may ask again while its request still waits.
    let timeout = workload.timeout_ms.min(options.election_ms).max(1);
    let again = request_timeout(plan).as_millis() as usize / timeout as usize + 1;
    let requests = callers * again + bursts + stale_read_probes(plan);
    // A stream of a watcher has two watches, and a client that waits for a lock has one. Broken
    // streams are noticed late.
    let streams = 8 * (workload.watchers + lock_clients + api_calls) as usize + 8;
    let checkpoint = options.checkpoint_entries + options.checkpoints.keep_entries;
    let busy = Load {
        pending_requests: options.pending_max,
        pending_bytes: 16 << 20,
        inbox: requests + 200,
        readers: requests,
        keep_alives: callers * again,
        // One abandoned place in a queue for each call that was given up while no write was
        // possible.
        abandoned: callers * again,
        apply_lag: requests as u64 + 5_000,
        watch_streams: streams,
        watchers: 2 * streams,
        watch_items: streams * (options.watch_queue + 8),
        log_entries: u64::MAX,
        sent: 2 * plan.slots(),
        backups: 4,
    };
    let idle = Load {
        inbox: EVENTS_IDLE,
        log_entries: 2 * checkpoint + 200,
        // States that are being sent to members which are lost for good.
        sent: plan.slots(),
        ..Load::default()
    };
    let tasks_a_peer = TASKS_A_PEER + options.wire.map_or(0, |_| TASKS_A_PEER_ON_WIRE);
    let idle_tasks = TASKS_IDLE + tasks_a_peer * plan.slots();
    let greedy = if options.has_little_memory() { GREEDY_CALLS_MAX } else { 0 };
    Limits { busy, busy_tasks: idle_tasks + 3 * requests + 4 * streams + greedy, idle, idle_tasks }
}
