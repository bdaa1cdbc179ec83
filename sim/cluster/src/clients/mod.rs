//! Simulated clients and operators.

mod administrator;
pub mod backups;
pub mod burst;
pub mod client;
mod frames;
pub(crate) mod fuzz_client;
pub mod greedy;
pub(crate) mod hostile;
pub mod lease_client;
pub mod lease_probe;
pub(crate) mod lock_client;
pub mod membership;
pub mod metrics;
pub mod operator;
mod pinned;
mod random_writer;
mod real;
pub(crate) mod scraper;
pub mod stale_read_probe;
pub mod watcher;
mod write_probe;

use crate::members::cluster::Cluster;
use sim_machine::random::SimRng;
use sim_plan::World;
use sim_plan::availability::{Bounds, Disk};

/// Starts the clients of the plan's workload. All end with the current phase, or soon after it.
pub fn start(cluster: &Cluster) {
    let workload = &cluster.plan().workload;
    for number in 0..workload.clients {
        cluster.spawn_client(|caller| client::run(caller, number));
    }
    for _ in 0..workload.watchers {
        cluster.spawn_client(watcher::run);
    }
    for _ in 0..workload.lease_clients {
        cluster.spawn_client(lease_client::run);
    }
    for _ in 0..workload.lock_clients {
        cluster.spawn_client(lock_client::run);
    }
    for _ in 0..workload.backups {
        cluster.spawn_client(backups::run);
    }
    for _ in 0..workload.fuzz_clients {
        cluster.spawn_client(fuzz_client::run);
    }

    for _ in 0..workload.real_watch_clients {
        cluster.spawn_client(real::watch::run);
    }
    for _ in 0..workload.real_lock_clients {
        cluster.spawn_client(real::lock::run);
    }

    if workload.probe_ms > 0 {
        cluster.spawn_client(write_probe::run);
    }
    if workload.revokes {
        cluster.spawn_client(administrator::run);
    }
    if workload.lock_waiters > 0 {
        cluster.spawn_client(lock_client::contend);
    }

    let may_compact =
        workload.weights.compact + workload.weights.any + workload.follow_ups_per_mille > 0;
    match cluster.plan().world {
        // These clients would interfere with a script, for example by deleting its keys.
        World::Cluster if !cluster.plan().is_scripted => start_implied(cluster),
        World::MajorityDataLoss if !may_compact => cluster.spawn_client(random_writer::run),
        _ => {}
    }
}

/// Starts the clients that follow from the plan's seed, options and condition.
fn start_implied(cluster: &Cluster) {
    let workload = &cluster.plan().workload;
    if !cluster.plan().options.quotas.is_empty() {
        cluster.spawn_client(operator::run);
    }

    if let Some(condition) = &cluster.plan().condition {
        let ttl_secs = Bounds::of(condition, &cluster.plan().options).lease_ttl_secs();
        cluster.spawn_client(pinned::renew_missing_lease);
        cluster.spawn_client(|caller| pinned::operate(caller, condition.clone()));
        cluster.spawn_client(|caller| pinned::write_during_transfer(caller, condition.clone()));
        if condition.disks[condition.leader] == Disk::ReadsStalled {
            cluster.spawn_client(|caller| pinned::compare_cold_value(caller, condition.clone()));
        }
        for member in 0..cluster.plan().options.members {
            cluster.spawn_client(|caller| pinned::hold_lease(caller, member, ttl_secs));
            cluster.spawn_client(|caller| pinned::watch(caller, member));
        }
    } else if SimRng::new(cluster.plan().seed, "workload/scraper").chance(200) {
        cluster.spawn_client(scraper::run);
        cluster.spawn_client(hostile::run);
    }

    let mut rng = SimRng::new(cluster.plan().seed, "workload/rare events");
    if rng.chance(100) && workload.lease_clients > 0 && workload.watchers > 0 {
        cluster.spawn_client(lease_client::abandon_many);
    }
    if rng.chance(30) && workload.weights.any > 0 {
        cluster.spawn_client(operator::downgrade);
        cluster.spawn_client(operator::make_mistakes);
    }
}

/// Waits for all client tasks, including those that are started in the meantime.
pub async fn join(cluster: &Cluster) {
    let mut tasks = cluster.take_tasks();
    while let Some(task) = tasks.pop() {
        task.await.expect("client panicked");
        tasks.append(&mut cluster.take_tasks());
    }
}
