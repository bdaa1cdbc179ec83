//! Checks that leases behave as in etcd when leaders change faster than the TTL.
//!
//! A lease is *long* if its TTL exceeds the interval of lease checkpoints, and *short* otherwise.
//! The plan's interval decides which kind this check gets. For both kinds, the model requires that
//! a renewed lease keeps its full TTL.

use sim_check::guarantee::Guarantee;
use sim_cluster::caller::Caller;
use sim_cluster::clients::operator;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_for_leader;
use sim_machine::timer;
use sim_plan::fault::Target;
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
pub(crate) async fn check(cluster: &Cluster) {
    if cluster.plan().options.lease_checkpoint_ms < TTL_SECS * 1_000 {
        cluster.run_client(check_long_leases_expire).await;
        return;
    }

    // A client whose token expires needs a commit to authenticate again.
    if !cluster.plan().workload.users {
        cluster.run_client(check_renewal_needs_no_commit).await;
    }
    cluster.run_client(check_short_lease_expires).await;
}

/// Grants two leases, renews one of them once, and replaces the leader until both have expired.
/// Like the other scripts, it returns `None` if a grant fails or a guarantee is violated.
async fn check_long_leases_expire(mut caller: Caller) -> Option<()> {
    let never_renewed = grant(&mut caller).await?;
    let renewed = grant(&mut caller).await?;

    // Renew late, when the lease's remaining TTL is in the log: a renewal must reset that.
    timer::sleep(TERM).await;
    caller.renew(caller.cluster.resolve(Target::Leader), renewed).await;

    for _ in 0..TERMS_MAX {
        // Each new leader adds an election timeout to the lease.
        replace_leader(&mut caller).await;
        timer::sleep(TERM + election_timeout(&caller)).await;
        if has_expired(&caller, never_renewed) && has_expired(&caller, renewed) {
            caller.event_log().reach("long lease expired despite leader changes");
            return Some(());
        }
    }

    let text = format!("a long lease has outlived {TERMS_MAX} leaders");
    caller.event_log().fail(Guarantee::TimelyExpiry, text);
    None
}

/// A client holds a lease, the leader changes, and before the next renewal the disks of all
/// followers hang. The client renews at the leader, and must keep its lease.
async fn check_renewal_needs_no_commit(mut caller: Caller) -> Option<()> {
    let cluster = caller.cluster.clone();
    let renewal_interval = Duration::from_secs(TTL_SECS / 3);
    let id = grant(&mut caller).await?;
    replace_leader(&mut caller).await;
    timer::sleep(renewal_interval).await;

    let leader = cluster.resolve(Target::Leader);
    for follower in cluster.endpoints().into_iter().filter(|member| *member != leader) {
        cluster.stall_syncs(follower, HANG);
    }

    // The last of these renewals comes after the hang.
    for _ in 0..HANG.as_secs() / renewal_interval.as_secs() + 2 {
        if caller.renew(leader, id).await != Some(true) {
            let text = "a short lease can't be renewed while the followers' disks hang";
            caller.event_log().fail(Guarantee::NoEarlyExpiry, text.to_string());
            return None;
        }
        timer::sleep(renewal_interval).await;
    }

    caller.event_log().reach("lease renewed without commits");
    Some(())
}

/// Each new leader resets a short lease to its full TTL even without renewals. The lease expires
/// once leadership is stable.
async fn check_short_lease_expires(mut caller: Caller) -> Option<()> {
    let id = grant(&mut caller).await?;

    // Two terms together exceed the TTL, so the lease survives only if each leader resets it.
    // Without a new leader, the check can't conclude anything.
    for _ in 0..2 {
        let has_new_leader = replace_leader(&mut caller).await;
        if !has_new_leader {
            return Some(());
        }

        timer::sleep(TERM).await;
        if has_expired(&caller, id) {
            let text = format!("a new leader expired a lease of {TTL_SECS} s within {TERM:?}");
            caller.event_log().fail(Guarantee::NoEarlyExpiry, text);
            return None;
        }
    }

    // A new leader adds an election timeout to the TTL, and its clock may be slow.
    timer::sleep(TERM + election_timeout(&caller)).await;
    if !has_expired(&caller, id) {
        let text = "a short lease did not expire under a stable leader";
        caller.event_log().fail(Guarantee::TimelyExpiry, text.to_string());
        return None;
    }

    caller.event_log().reach("short lease outlived many leaders");
    Some(())
}

async fn grant(caller: &mut Caller) -> Option<i64> {
    let member = caller.cluster.endpoints()[0];
    let (id, _) = caller.grant(member, /* id */ 0, TTL_SECS as i64).await?;
    Some(id)
}

fn election_timeout(caller: &Caller) -> Duration {
    Duration::from_millis(caller.cluster.plan().options.election_ms)
}

fn has_expired(caller: &Caller, id: i64) -> bool {
    caller.event_log().lock().leases[&id].is_end
}

/// Restarts the leader, or asks it to transfer leadership. Returns whether a new term has a leader
/// afterwards.
async fn replace_leader(caller: &mut Caller) -> bool {
    let cluster = caller.cluster.clone();
    let terms_before = cluster.event_log().lock().raft.elections();

    if caller.rng.chance(300) {
        let leader = cluster.resolve(Target::Leader);
        cluster.kill_and_hold(leader, /* power_cut */ false);
        cluster.release(leader);
    } else {
        operator::move_leader(caller.fork(), cluster.resolve(Target::Follower)).await;
    }

    wait_for_leader(&cluster, &cluster.endpoints()).await;
    cluster.event_log().lock().raft.elections() > terms_before
}
