//! Runs a cluster of real servers in the simulated runtime: executes a plan and checks the result.
//!
//! In the first phase, clients work while the plan's faults pile up. Then the cluster is healed. In
//! the second phase the clients work again, and a single fault hits a healthy cluster, so the
//! checkers accept few failures. Everything is recorded in one `event_log`, whose checkers process
//! each event as it occurs. The client history is checked at the end.

use crate::scripts::{
    catch_up, copies, disaster, large_keyspace, lease_failover, space, wrong_urls,
};
use crate::{archive, lagging, outage};
use sim_check::history::calls::Request;
use sim_cluster::clients;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::owned::AbortOnDrop;
use sim_cluster::probes::{bounds, durable_images, logs};
use sim_faults::{heal, tasks};
use sim_machine::random::SimRng;
use sim_machine::time::MILLISECOND;
use sim_plan::fault::Action;
use sim_plan::post_heal_check::PostHealCheck;
use sim_plan::second_phase::Phase;
use sim_scenario::internals::{check_history, check_rollback, run_check, run_labeled};

/// The script of a plan.
pub(crate) async fn run(cluster: sim_scenario::Cluster) {
    let cluster = cluster.internals();
    run_phases(cluster).await;
    check_history(cluster).await;
    run_post_heal_checks(cluster).await;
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

    clients::join(cluster).await;
    bounds::settle(cluster, &cluster.endpoints()).await;
    if SimRng::new(plan.seed, "metrics").chance(100) {
        heal::wait_until_fault_free(cluster).await;
        cluster.run_client(clients::metrics::check).await;
    }
    durable_images::check(cluster);
    logs::check(cluster);

    run_check(cluster, PostHealCheck::LeaseFailover, lease_failover::check(cluster)).await;
    run_check(cluster, PostHealCheck::Rollback, check_rollback(cluster)).await;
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

    run_check(cluster, PostHealCheck::WrongUrls, wrong_urls::check(cluster)).await;
    run_check(cluster, PostHealCheck::Space, space::check(cluster)).await;
    run_check(cluster, PostHealCheck::LargeKeyspace, large_keyspace::run(cluster)).await;
    run_check(cluster, PostHealCheck::CatchUp, catch_up::check(cluster)).await;
    run_check(cluster, PostHealCheck::Copies, copies::check(cluster)).await;

    // This comes last, because it destroys the cluster.
    if cluster.plan().disaster.is_some() {
        let action = "a majority is lost, and one member is forced into a new cluster";
        run_labeled(cluster, "disaster", action, disaster::run(cluster)).await;
    }
}
