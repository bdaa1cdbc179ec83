//! Checks that need more time, more data or a more precise sequence than random faults provide.
//!
//! Each is a script on the scenario API. It runs after a plan's faults have been healed, so it
//! meets a worn cluster, and does nothing if that cluster is in no state for it.

mod catch_up;
mod copies;
mod large_keyspace;
mod lease_failover;
mod lost_disks;
mod quorum_guard;
mod space;
mod wrong_urls;

use detcd_timeline::record::EventKind;
use sim_check::history::calls::Request;
use sim_check::observation::Observation;
use sim_cluster::clients;
use sim_cluster::members::waiting::{agreed_leader, limit, wait_for_leader};
use sim_faults::data_loss;
use sim_plan::post_heal_check::PostHealCheck;
use sim_scenario::internals::{check_history, check_rollback, run_labeled};
use sim_scenario::{Cluster, Error, Instant, Member, millis, sleep};
use std::time::Duration;

const RETRY_PAUSE: Duration = millis(100);

/// Runs the checks that the plan names. The history is checked in between.
pub(crate) async fn run(cluster: &Cluster) {
    let sim = cluster.internals();
    let plan = sim.plan();

    // The requests of these two are part of the history.
    run_check(cluster, PostHealCheck::LeaseFailover, lease_failover::check).await;
    run_check(cluster, PostHealCheck::Rollback, check_rollback).await;
    check_history(sim).await;

    // The rollback check may have left members down.
    if plan.checks.contains(&PostHealCheck::Rollback) {
        note_skipped(cluster, "they cannot follow the rollback check");
        return;
    }

    // Some of the remaining requests carry no token.
    if plan.workload.users {
        let disable = Request::AuthDisable(Default::default());
        if sim.run_client(|mut root| async move { root.call_any(disable).await }).await.is_err() {
            note_skipped(cluster, "authentication could not be disabled");
            return;
        }
    }

    // These verify their own results.
    run_check(cluster, PostHealCheck::WrongUrls, wrong_urls::check).await;
    run_check(cluster, PostHealCheck::Space, space::check).await;
    run_check(cluster, PostHealCheck::LargeKeyspace, large_keyspace::check).await;
    run_check(cluster, PostHealCheck::CatchUp, catch_up::check).await;
    run_check(cluster, PostHealCheck::Copies, copies::check).await;

    // These come last, because they leave the cluster incomplete.
    run_check(cluster, PostHealCheck::QuorumGuard, quorum_guard::check).await;
    run_check(cluster, PostHealCheck::LostVolumes, lost_disks::lose_volumes).await;
}

/// Ends a run in which a majority has lost data. Such a cluster need not recover by itself.
pub(crate) async fn run_after_data_loss(cluster: &Cluster) {
    let sim = cluster.internals();
    clients::join(sim).await;
    sim.event_log().observe(Observation::FilesAfterRepairs(&data_loss::files(sim)));
    run_check(cluster, PostHealCheck::Recovery, lost_disks::recover).await;
}

/// Tells the plan's author if the checks that follow the history check do not run.
fn note_skipped(cluster: &Cluster, reason: &str) {
    let sim = cluster.internals();
    if sim.plan().checks.iter().any(|check| *check > PostHealCheck::Rollback) {
        let note = format!("the remaining checks are skipped: {reason}");
        sim.event_log().add_to_timeline(None, || EventKind::Note(note));
    }
}

async fn run_check(cluster: &Cluster, check: PostHealCheck, script: impl AsyncFnOnce(&Cluster)) {
    if cluster.internals().plan().checks.contains(&check) {
        run_labeled(cluster.internals(), check.name(), check.action(), script(cluster)).await;
    }
}

/// Returns the leader and its followers, if there are three or more voters and all are intact.
async fn healthy_voters(cluster: &Cluster) -> Option<(Member, Vec<Member>)> {
    let sim = cluster.internals();
    let mut voters = sim.event_log().view().voters();
    let is_intact = !voters.iter().any(|member| sim.is_corrupt(*member));
    if !is_intact || voters.len() < 3 || voters != sim.endpoints() {
        return None;
    }

    wait_for_leader(sim, &voters).await;
    if !agreed_leader(sim, &voters) {
        return None;
    }
    let leader = sim.event_log().view().members[voters[0]].leader?;
    voters.retain(|member| *member != leader);
    Some((leader, voters))
}

fn election_timeout(cluster: &Cluster) -> Duration {
    millis(cluster.internals().plan().options.election_ms)
}

/// The time limit for an election.
fn election_limit(cluster: &Cluster) -> Duration {
    Duration::from_nanos(limit(&cluster.internals().plan().options))
}

/// Repeats a request until it succeeds. The last attempt begins after `limit`.
async fn retry<T>(
    limit: Duration,
    request: impl AsyncFn() -> Result<T, Error>,
) -> Result<T, Error> {
    let until = Instant::now() + limit;
    loop {
        let is_last_attempt = Instant::now() > until;
        let result = request().await;
        if result.is_ok() || is_last_attempt {
            return result;
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Writes `value` through `member`, with retries for as long as three elections may take.
async fn put(cluster: &Cluster, member: Member, value: &[u8]) -> Result<(), Error> {
    let client = cluster.client(member);
    retry(3 * election_limit(cluster), async || client.put("post-heal", value).await).await?;
    Ok(())
}
