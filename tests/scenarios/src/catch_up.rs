//! A follower catches up from the log whenever the retained entries reach back far enough.

use crate::support::{put_keys, restart_and_wait, wait_for_state};
use sim_scenario::*;

#[test]
fn new_leader_catches_up_a_follower_without_a_snapshot() {
    Scenario::new().flag("snapshot-count", 10).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        for _ in 0..40 {
            cluster.client(0).put("k", vec![b'v'; 200_000]).await.unwrap();
        }

        cluster.crash(0);
        cluster.restart(2);
        let client = cluster.client(2);
        eventually(secs(10), async || client.put("k", "v").await.is_ok()).await;

        // The metric exists only after the first snapshot.
        let snapshots = client.metric("etcd_network_snapshot_receive_success").await;
        assert!(snapshots.is_err(), "m2 has received a snapshot");
    });
}

#[test]
fn restarted_leader_catches_up_a_follower_without_a_snapshot() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        for _ in 0..40 {
            cluster.client(0).put("k", vec![b'v'; 200_000]).await.unwrap();
        }

        // Each member takes a checkpoint at shutdown.
        for member in [1, 0] {
            cluster.stop(member).await;
        }
        for member in cluster.members() {
            cluster.restart(member);
        }
        let client = cluster.client(2);
        eventually(secs(10), async || client.put("k", "v").await.is_ok()).await;

        let snapshots = client.metric("etcd_network_snapshot_receive_success").await;
        assert!(snapshots.is_err(), "m2 has received a snapshot");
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

fn with_short_log() -> Scenario {
    Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1)
}

#[test]
fn follower_that_cannot_dial_the_leader_fetches_a_snapshot_from_another_peer() {
    with_short_log().run(async |cluster| {
        cluster.move_leader(1).await.unwrap();
        cluster.stop(2).await;
        make_leader_undialable(&cluster).await;

        restart_and_wait(&cluster, 2).await;

        assert_eq!(cluster.leader().await, 0);
        assert!(cluster.log(2).contains("snapshot installed"));
        cluster.stop(1).await;
        cluster.client(0).put("k", "v").await.unwrap();
    });
}

/// A stateful firewall has this effect: it keeps the connections that carry Raft messages, and
/// blocks the new one that a transfer needs.
#[test]
fn follower_falls_back_to_another_peer_if_a_connected_leader_sends_no_snapshot() {
    with_short_log().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        put_keys(&cluster.client(0), 40).await;

        // The follower makes three attempts per sender.
        cluster.inject(Fault::AbortSnapshotTransfer { after_chunks: 0, times: 3 });
        restart_and_wait(&cluster, 2).await;

        assert_eq!(cluster.leader().await, 0);
        let sent = cluster.client(1).metric("etcd_network_snapshot_send_success").await;
        assert!(sent.is_ok(), "m1 has sent no snapshot");
    });
}

#[test]
fn follower_stops_retrying_an_undialable_leader_promptly() {
    with_short_log().run(async |cluster| {
        cluster.move_leader(1).await.unwrap();
        cluster.stop(2).await;
        make_leader_undialable(&cluster).await;

        restart_and_wait(&cluster, 2).await;

        let attempts = cluster.log(2).matches("snapshot transfer interrupted").count();
        assert!(attempts <= 6, "{attempts} failed attempts");
    });
}

#[test]
fn new_member_that_cannot_dial_the_leader_fetches_a_snapshot_from_another_peer() {
    with_short_log().spare_members(1).run(async |cluster| {
        make_leader_undialable(&cluster).await;
        sleep(secs(10)).await;

        cluster.client(0).add_member(3).await.unwrap();

        wait_for_state(&cluster.client(3), "serving").await;
        assert_eq!(cluster.leader().await, 0);
        assert!(cluster.log(3).contains("snapshot installed"));
    });
}
