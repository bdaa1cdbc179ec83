//! The last steps of runs in which a majority loses its disks. The checkers judge the results.

use sim_faults::{data_loss, heal, pods};
use sim_plan::PODS_MAX;
use sim_scenario::{Cluster, Member, millis, secs, sleep};

/// Completes the plan's restore or forced start, if it took place. The new cluster must then serve.
pub(super) async fn recover(cluster: &Cluster) {
    let sim = cluster.internals();
    let forced = sim.endpoints().into_iter().find(|member| sim.state(*member).is_forced);
    let Some(survivor) = forced else { return rejoin(cluster).await };

    // The former members keep running, and must not disturb it.
    sim.run_state().healed_members = vec![survivor];
    sim.heal_member(survivor);
    heal::check_that_all_serve(sim).await;
}

/// Follows the advice that members print after a backup was restored on only some of them: wipes
/// the others, and has them join.
async fn rejoin(cluster: &Cluster) {
    let sim = cluster.internals();
    let (restored, others): (Vec<Member>, Vec<Member>) =
        sim.endpoints().into_iter().partition(|member| sim.state(*member).is_restored);
    if restored.is_empty() {
        return;
    }

    for member in sim.endpoints() {
        sim.heal_member(member);
    }
    let down = Vec::from_iter(others.iter().map(|member| data_loss::wipe(sim, *member)));
    for member in &others {
        sim.state(*member).joins = true;
        sim.event_log().reach("backup restored on some members");
    }
    drop(down);
    heal::check_that_all_serve(sim).await;
}

/// Wipes every volume except one, whose pod is slow to start. The empty pods must wait for an
/// operator, even though they form a majority.
pub(super) async fn lose_volumes(cluster: &Cluster) {
    let sim = cluster.internals();
    let mut rng = cluster.rng();
    let survivor = rng.index(pods::replicas(sim));
    for pod in 0..PODS_MAX {
        let down = if pod == survivor {
            sim.hold_down(pod, /* power_cut */ true)
        } else {
            data_loss::wipe(sim, pod)
        };
        let down_ms = if pod == survivor { rng.log_between(50, 4_000) } else { rng.below(500) };
        sim.undo_after(millis(down_ms), down);
    }
    sleep(secs(5)).await;
}
