//! A follower catches up from the log whenever the retained entries reach back far enough.

use crate::support::{incompressible, put_keys};
use sim_scenario::*;

/// Waits until m2 has caught up, and returns whether it needed a snapshot.
async fn catches_up_from_a_snapshot(cluster: &Cluster) -> bool {
    let client = cluster.client(2);
    eventually(secs(10), async || client.put("k", "v").await.is_ok()).await;

    // The metric has no series until the first snapshot.
    match client.metric("etcd_network_snapshot_receive_success").await {
        Ok(count) => count > 0.0,
        Err(error) if error.code == Code::NotFound => false,
        Err(error) => panic!("scrape failed: {error}"),
    }
}

/// The control for the other scenarios, which would also pass if the metric were never updated.
#[test]
fn follower_behind_the_retained_log_needs_a_snapshot() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        put_keys(&cluster.client(0), 100).await;
        sleep(secs(10)).await;

        cluster.restart(2);
        assert!(catches_up_from_a_snapshot(&cluster).await);
    });
}

#[test]
fn installed_snapshot_is_not_reported_as_a_compaction() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        put_keys(&cluster.client(0), 100).await;
        sleep(secs(10)).await;
        cluster.restart(2);
        assert!(catches_up_from_a_snapshot(&cluster).await);

        let client = cluster.client(2);
        let compacted_at = async || client.metric("etcd_debugging_mvcc_db_compaction_last").await;
        assert_eq!(compacted_at().await, Ok(0.0));

        client.compact(2).await.unwrap();
        eventually(secs(1), async || compacted_at().await.unwrap() > 0.0).await;
    });
}

/// The same task reclaims space and installs snapshots.
#[test]
fn snapshot_does_not_wait_until_the_file_system_has_freed_space() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1);
    scenario.configure(|plan| plan.options.disks.reclaim_delay_ms = 60_000).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        put_keys(&cluster.client(2), 30).await;
        let client = cluster.client(2).with_timeout(secs(120));
        let defragment = cluster.spawn(async move { client.defragment().await.unwrap() });

        let isolation = cluster.isolate(2);
        sleep(secs(6)).await;
        put_keys(&cluster.client(0), 100).await;
        sleep(secs(4)).await;
        assert!(!defragment.is_finished());

        isolation.end();
        assert!(catches_up_from_a_snapshot(&cluster).await);
    });
}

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
        assert!(!catches_up_from_a_snapshot(&cluster).await);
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
        assert!(!catches_up_from_a_snapshot(&cluster).await);
    });
}

/// At 600 kbit/s, the 2 MB take 27 seconds.
#[test]
fn snapshot_over_a_slow_link_arrives_without_a_retry() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 1);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stop(2).await;
        let client = cluster.client(0);
        client.put("large/0", incompressible(0, 1_000_000)).await.unwrap();
        client.put("large/1", incompressible(1, 1_000_000)).await.unwrap();
        put_keys(&client, 100).await;
        sleep(secs(10)).await;

        cluster.inject(Fault::SlowLinks {
            bytes_per_second: 75_000,
            value_bytes: 1,
            for_ms: 60_000,
        });
        let start = Instant::now();
        cluster.restart(2);
        eventually(secs(40), async || cluster.log(2).contains("snapshot installed")).await;

        assert!(start.elapsed() > secs(25), "the link should be throttled");
        assert!(!cluster.log(2).contains("snapshot transfer interrupted"));
    });
}
