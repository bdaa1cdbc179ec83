//! The leader changes again and again, faster than leases run out. A lease that nobody renews must
//! end all the same. The model demands that one which is renewed keeps its full time.

use crate::checker::Guarantee;
use crate::fault::Target;
use crate::time::{Nanos, SECOND};
use crate::timer;
use crate::world::actors::operator;
use crate::world::caller::Caller;
use crate::world::harness::cluster::Cluster;
use crate::world::harness::waiting::wait_for_leader;
use std::time::Duration;

const TTL_SECS: u64 = 10;
/// The time by which both must have ended, not counting the time of the moves.
const LIFETIME_MAX: Nanos = 3 * TTL_SECS * SECOND;

pub(crate) async fn check(cluster: &Cluster) {
    cluster.run_client(keep_moving).await;
}

async fn keep_moving(mut caller: Caller) -> Option<()> {
    let cluster = caller.cluster.clone();
    let event_log = cluster.event_log();
    let core = cluster.endpoints();
    let term = Duration::from_millis(*caller.rng.pick(&[2_500, 4_000]));

    let (spared, _) = caller.grant(core[0], 0, TTL_SECS as i64).await?;
    let (renewed, _) = caller.grant(core[0], 0, TTL_SECS as i64).await?;
    let mut deadline = event_log.now() + LIFETIME_MAX;

    for moves in 0.. {
        timer::sleep(term).await;
        let began = event_log.now();
        if [spared, renewed].iter().all(|id| event_log.lock().leases[id].is_end) {
            break;
        }
        if began > deadline {
            event_log.fail(Guarantee::LeaseUpper, format!("a lease has outlived {moves} leaders"));
            return None;
        }

        // By now its remaining time has been saved.
        let leader = cluster.resolve(Target::Leader);
        if moves == 2 {
            caller.renew(leader, renewed).await;
            deadline = event_log.now() + LIFETIME_MAX;
        }

        if caller.rng.chance(300) {
            cluster.hold_down(leader, false);
            cluster.release(leader);
        } else {
            operator::move_leader(caller.fork(), cluster.resolve(Target::Follower)).await;
        }
        wait_for_leader(&cluster, &core).await;
        deadline += event_log.now() - began;
    }

    event_log.reach("lease outlived many leaders");
    Some(())
}
