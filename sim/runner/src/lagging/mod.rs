//! The lagging-member workload. Each round stalls or isolates one member, changes leases, keys and
//! permissions through another, and then sends every RPC to the member that missed the changes.
//!
//! Random requests rarely ask a lagging member about exactly what it has missed. The reference
//! model checks the responses, so this module only checks that requests time out.

mod queries;
mod round;

use futures::future::{join, join_all};
use queries::Query;
use round::Round;
use sim_check::causes::Cause;
use sim_check::causes::ledger::ALL;
use sim_check::guarantee::Guarantee;
use sim_check::history::calls::Request;
use sim_cluster::caller::Caller;
use sim_cluster::clients::{backups, watcher};
use sim_machine::random::SimRng;
use sim_machine::timer;
use sim_plan::fault::{Direction, Fault, Target};
use sim_plan::settings;
use sim_scenario::Cluster;
use sim_scenario::internals::Assertions;
use std::time::Duration;
use tokio::time::Instant;

/// A request may wait several times in a row, for example for its token, a read index and the
/// leader. It must return within this many request timeouts.
const TIMEOUTS_MAX: u64 = 4;

/// Runs rounds until the phase ends.
pub(crate) async fn run(cluster: &Cluster) {
    let sim = cluster.internals();
    let mut rng = SimRng::new(sim.plan().seed, "workload/lagging");
    while sim.event_log().now() < sim.phase_end() {
        run_round(cluster, &mut rng).await;
    }
}

/// Prepares data, makes a random member lag, changes the data without it, and then queries it.
async fn run_round(cluster: &Cluster, rng: &mut SimRng) {
    let sim = cluster.internals();
    let round = sim.run_client(Round::prepare).await;

    let member = sim.resolve(Target::Any(rng.index(sim.slot_count())));
    let target = Target::Member(member);
    let mut lag = Some(cluster.begin(pick_lag(rng, target)));
    // With a slow clock, the member still trusts its old leader or role when the queries arrive.
    let slow_clock = Fault::ClockRate { target, per_mille: 250, for_ms: 0 };
    let slow_clock = rng.chance(500).then(|| cluster.begin(slow_clock));
    let round = sim.run_client(|root| round.change(root, member)).await;

    // The member either catches up while the queries wait, or lags until they have timed out.
    let short_lag = lag.take_if(|_| rng.chance(500));
    let delay = Duration::from_millis(rng.between(20, 100));
    let recover = async {
        timer::sleep(delay).await;
        for fault in slow_clock.into_iter().chain(short_lag) {
            fault.end();
        }
    };
    join(sim.run_client(|caller| query(caller, round, member)), recover).await;
    if let Some(lag) = lag {
        lag.end();
    }
}

/// Picks a fault that keeps a member from applying entries, but lets it serve clients.
fn pick_lag(rng: &mut SimRng, target: Target) -> Fault {
    match rng.weighted(&[3, 1, 2, 1]) {
        0 => Fault::FsyncStall { target, for_ms: 0 },
        1 => Fault::DiskFreeze { target, for_ms: 0 },
        2 => Fault::Isolate { target, direction: Direction::Both, for_ms: 0 },
        _ => Fault::Isolate { target, direction: Direction::In, for_ms: 0 },
    }
}

/// Sends all queries concurrently, and waits for those that the request timeout applies to.
async fn query(mut caller: Caller, round: Round, member: usize) {
    let cluster = caller.cluster.clone();
    let timeout_ms = settings::request_timeout_ms(&cluster.plan().options);
    caller.timeout = Duration::from_millis(TIMEOUTS_MAX * timeout_ms);
    caller.login = round.login.clone();

    // The member really lags if it has applied less than the cluster has committed.
    let window = caller.context(member).window;
    if window.local < window.first {
        cluster.event_log().reach("lagging member queried");
    }
    // One of the queries is MoveLeader.
    cluster.event_log().add_cause(Cause::OperatorTransfer, ALL);

    let mut timed = Vec::new();
    for query in queries::for_every_rpc(&mut caller, &round) {
        let mut sender = caller.share(member);
        match query {
            Query::Timed(request) => timed.push(require_response(sender, member, request)),
            Query::Blocking(request) => sender.send(member, request),
            Query::Watch => cluster.spawn_client(|_| watcher::run_random_stream(sender, member)),
            Query::Snapshot => cluster.spawn_client(|_| async move {
                drop(backups::save(&mut sender, member).await);
            }),
        }
    }
    join_all(timed).await;
}

/// Sends a request, and fails the run if the client's timeout expires before the member's.
async fn require_response(mut caller: Caller, member: usize, request: Request) {
    let name = request.name();
    let started_at = Instant::now();
    drop(caller.call(member, request).await);

    // A handwritten plan may add faults, such as a pause, that keep the member from responding.
    let plan = caller.cluster.plan();
    let has_other_faults = plan.has_fault(|fault| !matches!(fault, Fault::SlowSteps { .. }));
    if started_at.elapsed() >= caller.timeout && !has_other_faults {
        let text = format!("{name} neither completed nor timed out on the lagging m{member}");
        caller.event_log().fail(Guarantee::RequestsTerminate, text);
    }
}
