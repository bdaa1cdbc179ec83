//! The leader changes again and again, faster than leases run out. A lease that nobody renews must
//! end all the same. The model demands that one which is renewed keeps its full time.

use sim_check::guarantee::Guarantee;
use sim_cluster::caller::Caller;
use sim_cluster::clients::operator;
use sim_cluster::members::cluster::Cluster;
use sim_cluster::members::waiting::wait_for_leader;
use sim_machine::time::{Nanos, SECOND};
use sim_machine::timer;
use sim_plan::fault::Target;
use std::time::Duration;

const TTL_SECS: u64 = 10;
/// How long a lease may live after its grant or renewal, not counting the changes of leader.
const LIFETIME_MAX: Nanos = 3 * TTL_SECS * SECOND;

pub(crate) async fn check(cluster: &Cluster) {
    cluster.run_client(change_leaders_until_expiry).await;
}

/// Grants two leases, renews one of them once, and replaces the leader until both have expired.
/// Returns `None` if a grant fails or a lease lives too long.
async fn change_leaders_until_expiry(mut caller: Caller) -> Option<()> {
    let cluster = caller.cluster.clone();
    let event_log = cluster.event_log();
    let healed = cluster.endpoints();
    let term_length = Duration::from_millis(*caller.rng.pick(&[2_500, 4_000]));

    let (never_renewed, _) = caller.grant(healed[0], 0, TTL_SECS as i64).await?;
    let (renewed, _) = caller.grant(healed[0], 0, TTL_SECS as i64).await?;
    let mut deadline = event_log.now() + LIFETIME_MAX;

    for moves in 0.. {
        timer::sleep(term_length).await;
        let began = event_log.now();
        if [never_renewed, renewed].iter().all(|id| event_log.lock().leases[id].is_end) {
            break;
        }
        if began > deadline {
            event_log.fail(Guarantee::LeaseUpper, format!("a lease has outlived {moves} leaders"));
            return None;
        }

        // Renew late, when the lease's remaining TTL has been persisted: a renewal must reset that.
        let leader = cluster.resolve(Target::Leader);
        if moves == 2 {
            caller.renew(leader, renewed).await;
            deadline = event_log.now() + LIFETIME_MAX;
        }

        if caller.rng.chance(300) {
            cluster.hold_down(leader, /* power_cut */ false);
            cluster.release(leader);
        } else {
            operator::move_leader(caller.fork(), cluster.resolve(Target::Follower)).await;
        }
        wait_for_leader(&cluster, &healed).await;
        deadline += event_log.now() - began;
    }

    event_log.reach("lease outlived many leaders");
    Some(())
}
