//! A follower that exchanges Raft messages with the leader can get its snapshot, whichever of the
//! two can open connections.

use crate::support::{incompressible, key, put_keys, restart_and_wait, wait_for_state};
use sim_scenario::*;

const INSTALLED: &str = "snapshot installed";

fn with_short_log() -> Scenario {
    Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1)
}

/// Makes m0 the leader, stops m2, and writes enough for m2 to need a snapshot of about `bytes`.
async fn leave_m2_behind(cluster: &Cluster, bytes: usize) {
    cluster.move_leader(0).await.unwrap();
    cluster.stop(2).await;
    for number in 0..40 {
        cluster.client(0).put(key(number), incompressible(number, bytes / 40)).await.unwrap();
    }
    sleep(secs(2)).await;
}

/// Waits until m2 has installed a snapshot, and checks that it then counts toward the quorum.
async fn assert_m2_catches_up(cluster: &Cluster, timeout_secs: u64) {
    eventually(secs(timeout_secs), async || cluster.log(2).contains(INSTALLED)).await;
    wait_for_state(&cluster.client(2), "serving").await;

    let leader = cluster.leader().await;
    assert_ne!(leader, 2);
    cluster.stop(1 - leader).await;
    cluster.client(leader).put("k", "v").await.unwrap();
}

fn slow_down_links(cluster: &Cluster, bytes_per_second: u64, for_secs: u64) {
    cluster.inject(Fault::SlowLinks { bytes_per_second, value_bytes: 1, for_ms: for_secs * 1000 });
}

#[test]
fn follower_fetches_a_snapshot_over_its_existing_connection() {
    with_short_log().run(async |cluster| {
        // The first transfers fail, so that m2 is connected but behind when the firewall applies.
        leave_m2_behind(&cluster, 1000).await;
        cluster.inject(Fault::AbortSnapshotTransfer { after_chunks: 0, times: 6 });
        cluster.restart(2);
        eventually(secs(10), async || cluster.log(2).contains("transfer interrupted")).await;
        sleep(millis(100)).await;

        let _firewall = cluster.block_dialing(2);
        assert_m2_catches_up(&cluster, 10).await;
    });
}

#[test]
fn restarted_follower_that_can_dial_no_peer_receives_a_snapshot() {
    with_short_log().run(async |cluster| {
        leave_m2_behind(&cluster, 1000).await;

        let _firewall = cluster.block_dialing(2);
        cluster.restart(2);

        assert_m2_catches_up(&cluster, 5).await;
    });
}

/// Each chunk takes longer than the initial timeout.
#[test]
fn pushed_snapshot_crosses_a_slow_link_without_an_election() {
    with_short_log().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        cluster.client(0).put("large", incompressible(0, 400_000)).await.unwrap();
        put_keys(&cluster.client(0), 40).await;
        sleep(secs(2)).await;
        let term = cluster.term();

        slow_down_links(&cluster, 80_000, 40);
        let _firewall = cluster.block_dialing(2);
        cluster.restart(2);

        let start = Instant::now();
        assert_m2_catches_up(&cluster, 35).await;
        assert!(start.elapsed() > secs(5), "the links should be throttled");
        assert_eq!(cluster.term(), term);
    });
}

/// Restarts m2 behind a firewall, and returns during a transfer that takes several seconds.
async fn start_slow_push(cluster: &Cluster) -> impl Drop {
    leave_m2_behind(cluster, 400_000).await;
    slow_down_links(cluster, 100_000, 20);
    let firewall = cluster.block_dialing(2);
    cluster.restart(2);

    // The metric exists once the first transfer has begun.
    let leader = cluster.client(0);
    let sending = "etcd_network_snapshot_send_inflights_total";
    eventually(secs(10), async || leader.metric(sending).await.is_ok()).await;
    sleep(secs(1)).await;
    assert!(!cluster.log(2).contains(INSTALLED));
    firewall
}

#[test]
fn new_leader_pushes_its_snapshot_if_the_old_one_crashes() {
    with_short_log().run(async |cluster| {
        let _firewall = start_slow_push(&cluster).await;

        cluster.crash(0);

        eventually(secs(20), async || cluster.log(2).contains(INSTALLED)).await;
        eventually(secs(10), async || cluster.client(1).put("k", "v").await.is_ok()).await;
    });
}

#[test]
fn pushed_snapshot_survives_a_leadership_transfer() {
    with_short_log().run(async |cluster| {
        let _firewall = start_slow_push(&cluster).await;

        cluster.move_leader(1).await.unwrap();

        assert_m2_catches_up(&cluster, 20).await;
    });
}

#[test]
fn pushed_snapshot_continues_after_a_connection_reset() {
    with_short_log().run(async |cluster| {
        let _firewall = start_slow_push(&cluster).await;

        cluster.inject(Fault::ResetConnections {
            target: Target::Member(2),
            times: 1,
            period_ms: 1,
        });

        assert_m2_catches_up(&cluster, 20).await;
        assert!(cluster.log(2).contains("transfer interrupted"));
    });
}

/// Makes m0 a leader that has moved without telling anyone its address, so that only it can open
/// connections. It then writes enough for a lagging member to need a snapshot.
async fn make_leader_undialable(cluster: &Cluster) {
    cluster.move_member(0, /* updates_flags */ false);
    sleep(secs(5)).await;
    cluster.move_leader(0).await.unwrap();
    put_keys(&cluster.client(0), 40).await;
}

#[test]
fn undialable_leader_pushes_its_snapshot() {
    with_short_log().run(async |cluster| {
        cluster.move_leader(1).await.unwrap();
        cluster.stop(2).await;
        make_leader_undialable(&cluster).await;

        restart_and_wait(&cluster, 2).await;

        assert_eq!(cluster.leader().await, 0);
        assert!(cluster.client(0).metric("etcd_network_snapshot_send_success").await.is_ok());
        assert_m2_catches_up(&cluster, 1).await;
    });
}

#[test]
fn undialable_leader_pushes_its_snapshot_to_a_new_member() {
    with_short_log().spare_members(1).run(async |cluster| {
        make_leader_undialable(&cluster).await;
        sleep(secs(10)).await;

        cluster.client(0).add_member(3).await.unwrap();

        wait_for_state(&cluster.client(3), "serving").await;
        assert_eq!(cluster.leader().await, 0);
        assert!(cluster.log(3).contains(INSTALLED));
    });
}
