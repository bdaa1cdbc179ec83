//! Samples the queues and tasks of the members during the run and after it.

use super::{backlog, leftovers};
use crate::members::cluster::Cluster;
use crate::network::sockets;
use detcd_server::Load;
use sim_check::causes::Timing;
use sim_check::observation::Observation;
use sim_check::observation::samples::{self, Gauges, LoadLimits};
use sim_plan::Plan;
use sim_plan::fault::Fault;
use sim_plan::options::Mode;
use std::time::Duration;

/// The time between two samples.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of tasks of an idle process, without those for its peers.
const TASKS_IDLE: usize = 40;
/// The number of calls that `clients/greedy.rs` opens at a member with 64 MiB of memory: 32 large
/// ones, and enough empty ones of 6 KiB each to fill a quarter of a 36 MiB budget.
const GREEDY_CALLS_MAX: usize = 32 + (36 << 20) / 4 / (6 << 10);
/// The maximum number of tasks for the streams to and from one peer.
const TASKS_PER_PEER: usize = 12;
/// The additional tasks for the connections of one peer, if members communicate over TCP.
const TCP_TASKS_PER_PEER: usize = 8;
/// The maximum number of events in the inbox of an idle member: ticks, and reports of the server's
/// tasks.
const EVENTS_IDLE: usize = 16;
/// How long a message may take after its link was healed, or a client may wait for a lock.
const DELAYED: Duration = Duration::from_secs(12);
/// How long a member may take to release a connection that has ended.
const CLOSING: Duration = Duration::from_secs(1);

/// Samples the members until the run is over.
pub async fn watch(cluster: Cluster) {
    loop {
        // A backlog is sampled before the sleep and checked after it, to see whether the log grew.
        let members = 0..cluster.slot_count();
        let backlogs: Vec<_> =
            members.filter_map(|member| backlog::sample(&cluster, member)).collect();
        tokio::time::sleep(POLL_INTERVAL).await;
        for earlier in backlogs {
            let later = backlog::sample(&cluster, earlier.member);
            cluster.event_log().observe(Observation::Backlog { earlier, later });
        }

        let limits = limits(&cluster);
        for member in 0..cluster.slot_count() {
            let Some(sample) = sample(&cluster, member) else { continue };
            record_reached_limits(&cluster, member);
            cluster.event_log().observe(Observation::Load { sample: &sample, limits: &limits });
        }
    }
}

/// Waits until each healed member has been seen idle, and tells the oracle which ones stay
/// busy. Call it after all clients have ended.
pub async fn settle(cluster: &Cluster, healed: &[usize]) {
    let timeout = request_timeout(cluster.plan()) + DELAYED;
    let mut busy = wait_until_idle(cluster, healed.to_vec(), timeout).await;

    if !busy.is_empty() && cluster.plan().mode == Mode::Liveness {
        end_connections_of_lost_members(cluster, healed);
        let members = busy.iter().map(|sample| sample.member).collect();
        busy = wait_until_idle(cluster, members, CLOSING).await;
    }
    cluster.event_log().observe(Observation::Settled { samples: &busy, limits: &limits(cluster) });
}

/// Waits until each member has been seen idle. Returns the last samples of those that were not,
/// unless the run has already failed.
async fn wait_until_idle(
    cluster: &Cluster,
    mut members: Vec<usize>,
    timeout: Duration,
) -> Vec<samples::Load> {
    let limits = limits(cluster);
    let event_log = cluster.event_log();
    let until =
        event_log.now() + u64::try_from(timeout.as_nanos()).expect("duration should fit in u64");

    loop {
        cluster.prune();
        let mut busy: Vec<samples::Load> =
            members.iter().filter_map(|member| sample(cluster, *member)).collect();
        for sample in &mut busy {
            sample.leftovers = leftovers::find(cluster, sample.member);
        }
        busy.retain(|sample| sample.above_idle(&limits).is_some());

        if event_log.has_violation() {
            return Vec::new();
        }
        if busy.is_empty() || event_log.now() > until {
            return busy;
        }
        members = busy.iter().map(|sample| sample.member).collect();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends two kinds of connections from the members that liveness mode has cut off. A server counts
/// them as those of clients until a Raft message arrives, and is right to keep them open:
///
/// - A member that can't finish its startup asks its peers for the member list forever.
/// - If the last bytes of a connection never arrive, only TCP keepalive ends it, minutes later.
fn end_connections_of_lost_members(cluster: &Cluster, healed: &[usize]) {
    for member in cluster.current() {
        let is_starting = cluster.server(member).is_none() && !cluster.is_held_down(member);
        if is_starting && !healed.contains(&member) {
            cluster.kill_and_hold(member, /* power_cut */ false);
        }
    }
    sockets::reset_abandoned_peer_connections();
}

/// Records a coverage point for each queue that is full. This shows which limits the plans test.
fn record_reached_limits(cluster: &Cluster, member: usize) {
    let Some(server) = cluster.server(member) else { return };
    let load = server.internals.load();
    let limits = &server.settings.limits;
    for (point, is_reached) in [
        // Clients may fill only half of the table. Further writes wait for a permit.
        ("pending write limit reached", load.pending_requests >= limits.max_pending_requests / 2),
        // 4 is the server's `BACKUPS_MAX`.
        ("backup limit reached", load.backups >= 4),
        ("queued read limit reached", load.pending_reads >= limits.max_waiting_reads),
        ("apply lag limit reached", load.apply_lag >= limits.max_apply_lag),
        (
            "watch queue full",
            load.watch_items >= limits.watch_queue_items * load.watch_streams.max(1),
        ),
    ] {
        if is_reached {
            cluster.event_log().reach(point);
        }
    }
}

/// The current load of a member; `None` if it is down.
fn sample(cluster: &Cluster, member: usize) -> Option<samples::Load> {
    let server = cluster.server(member)?;
    let queues = gauges(&server.internals.load());
    let charged_bytes = server.admission.held_bytes();
    Some(samples::Load {
        member,
        queues,
        charged_bytes,
        tasks: cluster.tasks(member),
        leftovers: Vec::new(),
    })
}

fn request_timeout(plan: &Plan) -> Duration {
    Duration::from_nanos(Timing::of(plan).request_timeout)
}

/// The maximum number of reads of `stale_read_probe` that may wait at a member. The probe sends
/// about one per heartbeat interval while its fault lasts, and does not wait for responses.
fn stale_read_probes(plan: &Plan, faults: &[&Fault]) -> usize {
    let held_ms = request_timeout(plan).as_millis() as u64;
    let mut reads = 0;
    for fault in faults {
        if let Fault::Lag { for_ms, .. }
        | Fault::StaleLeader { for_ms, .. }
        | Fault::LateResponses { for_ms, .. } = **fault
        {
            reads += held_ms.min(for_ms) / plan.options.heartbeat_ms.max(1) + 1;
        }
    }
    reads as usize
}

/// The number of requests in all bursts.
fn burst_requests(faults: &[&Fault]) -> usize {
    let mut total = 0;
    for fault in faults {
        if let Fault::Burst { requests, .. } = **fault {
            total += requests as usize;
        }
    }
    total
}

/// Upper bounds on a member's queues and tasks, derived from what the plan's clients can send.
/// `busy` applies at all times, and `idle` once the clients have ended.
fn limits(cluster: &Cluster) -> LoadLimits {
    let plan = cluster.plan();
    let options = &plan.options;
    let workload = &plan.workload;

    // Other concurrent callers: probes, operators, and clients that write during a stall.
    let others = plan.slots() as u64 + workload.racing_clients + 8;
    let lock_clients = 2 * workload.lock_clients + workload.lock_waiters;
    // A client has several calls open, and some streams.
    let api_calls = 8 * (workload.clients + workload.fuzz_clients + workload.backups);
    let callers =
        api_calls + workload.clients + workload.lease_clients + lock_clients + workload.watchers;
    let callers = (callers + others) as usize;

    // A caller that has timed out may call again while the member still holds its last request.
    let timeout_ms = workload.timeout_ms.min(options.election_ms).max(1);
    let calls_per_caller = request_timeout(plan).as_millis() as usize / timeout_ms as usize + 1;
    // A script may have all of its requests and streams open concurrently.
    let scripted = cluster.run_state().scripted_requests;
    let calls = callers * calls_per_caller + scripted;

    let scripted_faults = cluster.scripted_faults();
    let planned_faults = plan.all_actions().map(|action| &action.fault);
    let faults: Vec<&Fault> = planned_faults.chain(&*scripted_faults).collect();

    // The write probe does not wait for responses. It is off if `probe_ms` is 0.
    let probes = (request_timeout(plan).as_millis() as u64).checked_div(workload.probe_ms);
    let requests = calls
        + probes.unwrap_or(0) as usize
        + burst_requests(&faults)
        + stale_read_probes(plan, &faults);

    // Watchers and lock waiters use watch streams. The factor allows for broken streams that the
    // member has not noticed yet.
    let streams = 8 * (workload.watchers + lock_clients + api_calls) as usize + 8 + scripted;

    let retained_entries = options.checkpoint_entries + options.checkpoints.keep_entries;
    let busy = Load {
        pending_requests: options.pending_max,
        pending_bytes: 16 << 20,
        inbox: requests + 200,
        pending_reads: requests,
        keep_alives: calls,
        // Each lock call that is canceled while writes are impossible leaves a key to delete.
        abandoned: calls,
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
        log_entries: 2 * retained_entries + 200,
        // Snapshots that are being sent to members which are permanently lost.
        sent: plan.slots(),
        ..Load::default()
    };

    let tcp_tasks = if options.uses_tcp() { TCP_TASKS_PER_PEER } else { 0 };
    let idle_tasks = TASKS_IDLE + (TASKS_PER_PEER + tcp_tasks) * plan.slots();
    let greedy = if options.has_low_memory_limit() { GREEDY_CALLS_MAX } else { 0 };
    let busy_tasks = idle_tasks + 3 * requests + 4 * streams + greedy;
    LoadLimits { busy: gauges(&busy), busy_tasks, idle: gauges(&idle), idle_tasks }
}

/// All gauges with their names. The pattern names every field, so a new field can't be forgotten.
fn gauges(load: &Load) -> Gauges {
    let Load {
        pending_requests,
        pending_bytes,
        inbox,
        pending_reads,
        keep_alives,
        abandoned,
        apply_lag,
        watch_streams,
        watchers,
        watch_items,
        log_entries,
        sent,
        backups,
    } = *load;
    vec![
        ("pending requests", pending_requests as u64),
        ("bytes of pending requests", pending_bytes as u64),
        ("events in the inbox", inbox as u64),
        ("waiting reads", pending_reads as u64),
        ("waiting keep-alives", keep_alives as u64),
        ("abandoned queue slots", abandoned as u64),
        ("committed but unapplied entries", apply_lag),
        ("watch streams", watch_streams as u64),
        ("watchers", watchers as u64),
        ("revisions waiting in watch streams", watch_items as u64),
        ("in-memory log entries", log_entries),
        ("checkpoints being sent", sent as u64),
        ("backups", backups as u64),
    ]
}
