//! Lease renewals do not depend on disk I/O, and survive a leader change.

use sim_scenario::*;

/// As in etcd, the first renewal after a leader change must not wait for a commit.
#[test]
fn new_leader_renews_leases_while_commits_are_stalled() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(0);
        cluster.move_leader(1).await.unwrap();
        let lease = client.grant(9).await.unwrap();
        cluster.move_leader(0).await.unwrap();
        client.put("committed", "in this term").await.unwrap();
        sleep(secs(3)).await;

        cluster.stall_fsync(1);
        cluster.stall_fsync(2);
        for _ in 0..4 {
            assert_eq!(client.with_timeout(millis(100)).renew(lease).await, Ok(9));
            sleep(secs(3)).await;
        }

        cluster.end_faults().await;
        client.put("committed", "again").await.unwrap();
        assert_eq!(client.renew(lease).await, Ok(9));
    });
}

/// The follower retries with the next leader instead of failing the client's stream.
#[test]
fn renewal_waits_for_a_failover() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(1);
        let lease = client.grant(60).await.unwrap();

        cluster.isolate(0);
        assert_eq!(client.renew(lease).await, Ok(60));
    });
}

/// The leader's disk is slower than its peers', but not enough to trigger a leadership transfer.
#[test]
fn leader_with_apply_lag_renews_live_leases_but_not_revoked_ones() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.slow_fsync(0, millis(2800));
        cluster.slow_fsync(1, millis(700));
        cluster.slow_fsync(2, millis(700));
        let client = cluster.client(1);
        let lease = client.grant(5).await.unwrap();

        let writer = cluster.client(2);
        let writes = cluster.spawn(async move {
            loop {
                let _timed_out = writer.put("k", "v").await;
            }
        });
        for _ in 0..12 {
            assert_eq!(client.renew(lease).await, Ok(5));
            sleep(secs(1)).await;
        }

        client.revoke(lease).await.unwrap();
        assert_eq!(client.renew(lease).await, Ok(0));
        assert_eq!(client.time_to_live(lease).await, Ok(-1));
        writes.cancel();
    });
}
