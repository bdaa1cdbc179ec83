//! One scenario for each fault that the API offers by name.

use sim_scenario::*;

#[test]
fn isolated_leader_serves_no_stale_read() {
    Scenario::new().members(3).run(async |cluster| {
        let old = cluster.leader().await;
        cluster.client(old).put("k", "v1").await.unwrap();

        cluster.isolate(old);
        let new = cluster.new_leader(old).await;
        cluster.client(new).put("k", "v2").await.unwrap();
        assert_eq!(cluster.client(old).get("k").await.unwrap_err().code, Code::Unavailable);

        cluster.heal().await;
        assert_eq!(cluster.client(old).get("k").await.unwrap(), "v2");
    });
}

#[test]
fn partition_discards_the_uncommitted_write_of_the_minority() {
    Scenario::new().members(5).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();

        cluster.partition(&[0, 1], &[2, 3, 4]);
        assert_eq!(
            cluster.client(0).put("minority", "v").await.unwrap_err().code,
            Code::Unavailable
        );
        cluster.client(2).put("majority", "v").await.unwrap();

        cluster.heal().await;
        assert!(!cluster.client(0).get("minority").await.unwrap().exists());
        assert_eq!(cluster.client(0).get("majority").await.unwrap(), "v");
    });
}

#[test]
fn blocked_link_moves_leadership_to_the_member_that_reaches_both_ends() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();

        cluster.block_link(0, 1);
        assert_eq!(cluster.new_leader(0).await, 2);

        for member in cluster.members() {
            cluster.client(member).put("k", "v").await.unwrap();
        }
    });
}

#[test]
fn delayed_follower_slows_only_its_own_clients() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        let remote = cluster.others(leader)[0];
        cluster.delay(remote, millis(80));

        let start = Instant::now();
        cluster.client(leader).put("k", "v").await.unwrap();
        assert!(start.elapsed() < millis(80));

        assert_eq!(cluster.client(remote).get("k").await.unwrap(), "v");
        assert!(start.elapsed() > millis(160));
    });
}

#[test]
fn packet_loss_drops_no_watch_event() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        let lossy = cluster.others(leader)[0];
        let mut watch = cluster.client(lossy).watch("k").await.unwrap();

        cluster.packet_loss(lossy, 10);
        for _ in 0..20 {
            let revision = cluster.client(leader).put("k", "v").await.unwrap();
            assert_eq!(watch.next().await.unwrap().revision, revision);
        }
    });
}

/// Followers notice the closed port, so they do not wait for the election timeout.
#[test]
fn crashed_leader_is_replaced_within_the_election_timeout() {
    Scenario::new().background_load(20).run(async |cluster| {
        let old = cluster.leader().await;
        cluster.client(old).put("k", "v").await.unwrap();

        let start = Instant::now();
        cluster.crash(old);
        let new = cluster.new_leader(old).await;

        assert_eq!(cluster.client(new).get("k").await.unwrap(), "v");
        assert!(start.elapsed() < secs(1), "failover took {:?}", start.elapsed());
    });
}

#[test]
fn power_cut_on_all_members_loses_no_acknowledged_write() {
    Scenario::new().background_load(20).run(async |cluster| {
        cluster.client(0).put("k", "v").await.unwrap();

        for member in cluster.members() {
            cluster.power_cut(member);
        }

        cluster.heal().await;
        assert_eq!(cluster.client(1).get("k").await.unwrap(), "v");
    });
}

/// The old leader wakes up believing that it leads, with a lease that looks long overdue.
#[test]
fn paused_leader_does_not_expire_a_renewed_lease() {
    Scenario::new().run(async |cluster| {
        let old = cluster.leader().await;
        let client = cluster.client(cluster.others(old)[0]);
        let lease = client.grant(5).await.unwrap();
        client.put_with_lease("k", "v", lease).await.unwrap();
        client.keep_alive(lease);

        cluster.pause(old);
        sleep(secs(10)).await;

        cluster.heal().await;
        assert_eq!(cluster.client(old).get("k").await.unwrap(), "v");
    });
}

#[test]
fn slow_fsync_delays_writes_only_if_the_quorum_needs_that_disk() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(0).with_timeout(millis(100));

        cluster.slow_fsync(1, millis(500));
        client.put("k", "v1").await.unwrap();

        cluster.slow_fsync(2, millis(500));
        assert_eq!(client.put("k", "v2").await.unwrap_err().code, Code::DeadlineExceeded);
    });
}

#[test]
fn stalled_fsync_makes_the_leader_step_down() {
    Scenario::new().background_load(20).run(async |cluster| {
        let old = cluster.leader().await;

        let stall = cluster.stall_fsync(old);
        let new = cluster.new_leader(old).await;
        cluster.client(new).put("k", "v").await.unwrap();

        stall.end();
        assert_eq!(cluster.client(old).get("k").await.unwrap(), "v");
    });
}

#[test]
fn frozen_disk_blocks_writes_but_not_the_liveness_probe() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0);

        cluster.freeze_disk(0);
        assert_eq!(client.put("k", "v").await.unwrap_err(), "etcdserver: request timed out");
        assert_eq!(client.http_get("/livez").await.unwrap().0, 200);
    });
}

#[test]
fn full_disk_makes_a_follower_unready_until_space_is_freed() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        let follower = cluster.others(leader)[0];
        let readiness = async || cluster.client(follower).http_get("/readyz").await.unwrap().0;

        cluster.fill_disk(follower);
        eventually(secs(10), async || readiness().await == 503).await;
        cluster.client(leader).put("k", "v").await.unwrap();

        cluster.heal().await;
        assert_eq!(readiness().await, 200);
    });
}

/// Leases use the monotonic clock, so only its rate matters.
#[test]
fn clock_skew_shortens_a_lease_by_rate_but_not_by_offset() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        let client = cluster.client(leader);
        let lease = client.grant(10).await.unwrap();

        cluster.clock_skew(leader, Skew::Ahead(secs(3600)));
        sleep(secs(1)).await;
        assert_eq!(client.time_to_live(lease).await.unwrap(), 8);

        cluster.clock_skew(leader, Skew::Rate(2.0));
        sleep(secs(6)).await;
        assert_eq!(client.time_to_live(lease).await.unwrap(), -1);
    });
}
