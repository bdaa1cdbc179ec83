//! Checks that leases behave as in etcd when leaders change faster than the TTL.
//!
//! A lease is *long* if its TTL exceeds the interval of lease checkpoints, and *short* otherwise.
//! The plan's interval decides which kind this check gets. For both kinds, the model requires that
//! a renewed lease keeps its full TTL.

use super::election_timeout;
use sim_check::guarantee::Guarantee;
use sim_cluster::clients::operator;
use sim_cluster::event_log::SharedEventLog;
use sim_cluster::members::waiting::wait_for_leader;
use sim_scenario::internals::Assertions;
use sim_scenario::{Client, Cluster, Member, Target, join, millis, sleep};
use std::time::Duration;

const TTL_SECS: u64 = 9;
/// Duration of each leader's term: less than the TTL, but enough to checkpoint at least three
/// seconds of a long lease.
const TERM: Duration = Duration::from_secs(6);
/// A long lease must expire within this number of terms after its grant or renewal.
const TERMS_MAX: u64 = 5;
/// How long the followers' disks hang, which exceeds the TTL.
const HANG: Duration = Duration::from_secs(11);

/// Runs the check for long leases, or else those for short ones.
pub(super) async fn check(cluster: &Cluster) {
    let plan = cluster.internals().plan();
    if plan.options.lease_checkpoint_ms < TTL_SECS * 1_000 {
        check_long_leases_expire(cluster).await;
        return;
    }

    // A client whose token expires needs a commit to authenticate again.
    if !plan.workload.users {
        check_renewal_needs_no_commit(cluster).await;
    }
    check_short_lease_expires(cluster).await;
}

/// Grants two leases, renews one of them once, and replaces the leader until both have expired.
/// Like the other scripts, it returns `None` if a grant fails or a guarantee is violated.
async fn check_long_leases_expire(cluster: &Cluster) -> Option<()> {
    let never_renewed = grant(cluster).await?;
    let renewed = grant(cluster).await?;

    // Renew late, when the lease's remaining TTL is in the log: a renewal must reset that.
    sleep(TERM).await;
    drop(client(cluster, last_leader(cluster)).renew(renewed).await);

    for _ in 0..TERMS_MAX {
        // Each new leader adds an election timeout to the lease.
        replace_leader(cluster).await;
        sleep(TERM + election_timeout(cluster)).await;
        if has_expired(cluster, never_renewed) && has_expired(cluster, renewed) {
            event_log(cluster).reach("long lease expired despite leader changes");
            return Some(());
        }
    }

    let text = format!("a long lease has outlived {TERMS_MAX} leaders");
    event_log(cluster).fail(Guarantee::TimelyExpiry, text);
    None
}

/// A client holds a lease, the leader changes, and before the next renewal the disks of all
/// followers hang. The client renews at the leader, and must keep its lease.
async fn check_renewal_needs_no_commit(cluster: &Cluster) -> Option<()> {
    let renewal_interval = Duration::from_secs(TTL_SECS / 3);
    let id = grant(cluster).await?;
    replace_leader(cluster).await;
    sleep(renewal_interval).await;

    let leader = last_leader(cluster);
    let hang = async {
        for follower in cluster.internals().endpoints().into_iter().filter(|it| *it != leader) {
            cluster.stall_fsync(follower);
        }
        sleep(HANG).await;
        cluster.end_faults().await;
    };

    // The last of these renewals comes after the hang.
    let renew = async {
        for _ in 0..HANG.as_secs() / renewal_interval.as_secs() + 2 {
            if !client(cluster, leader).renew(id).await.is_ok_and(|ttl| ttl > 0) {
                let text = "a short lease can't be renewed while the followers' disks hang";
                event_log(cluster).fail(Guarantee::NoEarlyExpiry, text.to_string());
                return None;
            }
            sleep(renewal_interval).await;
        }
        event_log(cluster).reach("lease renewed without commits");
        Some(())
    };
    join(hang, renew).await.1
}

/// Each new leader resets a short lease to its full TTL even without renewals. The lease expires
/// once leadership is stable.
async fn check_short_lease_expires(cluster: &Cluster) -> Option<()> {
    let id = grant(cluster).await?;

    // Two terms together exceed the TTL, so the lease survives only if each leader resets it.
    // Without a new leader, the check can't conclude anything.
    for _ in 0..2 {
        let has_new_leader = replace_leader(cluster).await;
        if !has_new_leader {
            return Some(());
        }

        sleep(TERM).await;
        if has_expired(cluster, id) {
            let text = format!("a new leader expired a lease of {TTL_SECS} s within {TERM:?}");
            event_log(cluster).fail(Guarantee::NoEarlyExpiry, text);
            return None;
        }
    }

    // A new leader adds an election timeout to the TTL, and its clock may be slow.
    sleep(TERM + election_timeout(cluster)).await;
    if !has_expired(cluster, id) {
        let text = "a short lease did not expire under a stable leader";
        event_log(cluster).fail(Guarantee::TimelyExpiry, text.to_string());
        return None;
    }

    event_log(cluster).reach("short lease outlived many leaders");
    Some(())
}

fn event_log(cluster: &Cluster) -> &SharedEventLog {
    cluster.internals().event_log()
}

fn last_leader(cluster: &Cluster) -> Member {
    cluster.internals().resolve(Target::Leader)
}

/// A client with the timeout of the plan's other clients.
fn client(cluster: &Cluster, member: Member) -> Client {
    cluster.client(member).with_timeout(millis(cluster.internals().plan().workload.timeout_ms))
}

async fn grant(cluster: &Cluster) -> Option<i64> {
    client(cluster, cluster.internals().endpoints()[0]).grant(TTL_SECS as i64).await.ok()
}

fn has_expired(cluster: &Cluster, id: i64) -> bool {
    event_log(cluster).view().leases[&id].is_end
}

/// Restarts the leader, or asks it to transfer leadership. Returns whether a new term has a leader
/// afterwards.
async fn replace_leader(cluster: &Cluster) -> bool {
    let sim = cluster.internals();
    let term = cluster.term();

    if cluster.rng().chance(300) {
        cluster.restart(last_leader(cluster));
    } else {
        let follower = sim.resolve(Target::Follower);
        sim.run_client(|caller| operator::move_leader(caller, follower)).await;
    }

    wait_for_leader(sim, &sim.endpoints()).await;
    cluster.term() > term
}
