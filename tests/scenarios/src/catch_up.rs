//! A follower catches up from the log whenever the retained entries reach back far enough.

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
