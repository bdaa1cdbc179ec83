//! Restarts members as a service manager would, and tells the oracle about their exits.

use crate::clients::membership;
use crate::members::cluster::{Cluster, Stop, StopKind};
use crate::probes::durable_images;
use sim_check::observation::Observation;
use std::time::Duration;
use tokio::sync::mpsc;

/// The minimum time for which a member stays down after its process has exited.
const DOWN_MS: u64 = 200;
/// The same for a member that may never be able to start.
const BACKOFF_MS: u64 = 500;

/// Restarts members whose process has exited, as systemd would. An exit that no disk fault, signal
/// or membership change explains is a violation.
pub async fn supervise(cluster: Cluster, mut stops: mpsc::UnboundedReceiver<Stop>) {
    while let Some(stop) = stops.recv().await {
        let member = stop.member;

        // Ignore the exit if a fault has killed or restarted the member in the meantime.
        if cluster.boots(member) != stop.boot || cluster.is_held_down(member) {
            continue;
        }

        let event_log = cluster.event_log();
        event_log.line(format_args!("m{member} has stopped: {}", stop.reason));
        if !cluster.plan().world.is_cluster() {
            restart_always(&cluster, stop);
            continue;
        }

        let is_removed = membership::is_gone(&cluster, &stop);
        if is_removed {
            event_log.reach("removed member stopped");
        }

        // A removed member, or one whose exit a script is waiting for, is not restarted.
        let is_awaited = std::mem::take(&mut cluster.state(member).is_exit_expected);
        if is_removed || is_awaited {
            cluster.state(member).exit_reason = Some(stop.reason);
            event_log.set_retired(member, true);
            cluster.kill_and_hold(member, /* power_cut */ false);
            continue;
        }

        // After a temporary read error, the next start shows whether the data is really lost.
        let has_lost_data = stop.kind == StopKind::Damage && cluster.is_corrupt(member);
        if has_lost_data && !cluster.is_tolerated(&stop) {
            // An operator replaces this member once the cluster is healed.
            event_log.reach("log tail or vote lost");
            event_log.set_retired(member, true);
            cluster.run_state().healed_members.retain(|healed| *healed != member);
            cluster.kill_and_hold(member, /* power_cut */ false);
            continue;
        }

        let is_requested = stop.kind == StopKind::Requested && cluster.state(member).is_terminated;
        let is_expected = is_requested || membership::may_join_later(&cluster, &stop);
        let is_explained = is_expected || cluster.is_tolerated(&stop);
        event_log.observe(Observation::Supervised { member, reason: &stop.reason, is_explained });
        if !is_explained {
            continue;
        }
        if stop.kind == StopKind::Damage {
            event_log.reach("start failed on a read error");
        } else if !is_expected {
            event_log.reach("stopped by a disk failure");
        }
        if is_requested {
            event_log.reach("stopped by a signal");
        }

        // After a disk failure the whole machine usually reboots, and loses its page cache.
        let power_cut = !is_requested && !cluster.keeps_page_cache(member);
        let down_ms = cluster.down_ms(member).max(DOWN_MS);
        cluster.kill_and_hold(member, power_cut);
        durable_images::check(&cluster);
        tokio::spawn(restart_later(cluster.clone(), stop, down_ms));
    }
}

/// Restarts a member whatever the reason of its exit, as a kubelet does. A removed pod may rejoin,
/// and a halted member may get another disk.
fn restart_always(cluster: &Cluster, stop: Stop) {
    let member = stop.member;
    let is_orderly = matches!(stop.kind, StopKind::Requested | StopKind::Removed);
    let is_explained = is_orderly || cluster.is_tolerated(&stop);
    let reason = &stop.reason;
    cluster.event_log().observe(Observation::Supervised { member, reason, is_explained });

    cluster.kill_and_hold(member, /* power_cut */ cluster.disk(member).has_crashed());
    tokio::spawn(restart_later(cluster.clone(), stop, BACKOFF_MS));
}

/// Starts a stopped member again after `down_ms`.
async fn restart_later(cluster: Cluster, stop: Stop, down_ms: u64) {
    tokio::time::sleep(Duration::from_millis(down_ms)).await;

    // Healing may have started the member meanwhile. If it is down again, another fault did that.
    if cluster.boots(stop.member) == stop.boot && cluster.is_held_down(stop.member) {
        cluster.release(stop.member);
    }
}
