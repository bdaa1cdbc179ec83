//! Clients that stall, lose their network or fail over.

use sim_scenario::*;

#[test]
fn watcher_that_stops_reading_misses_no_event_and_delays_no_other_watcher() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(0);
        let mut stuck = client.named("stuck").with_timeout(secs(1)).watch("k").await.unwrap();
        let mut healthy = client.watch("k").await.unwrap();

        stuck.stop_reading();
        let mut revisions = Vec::new();
        for _ in 0..20 {
            revisions.push(client.put("k", "v".repeat(20_000)).await.unwrap());
            assert_eq!(healthy.next().await.unwrap().revision, revisions[revisions.len() - 1]);
        }
        assert_eq!(stuck.next().await.unwrap_err().code, Code::DeadlineExceeded);

        stuck.resume_reading();
        for revision in revisions {
            assert_eq!(stuck.next().await.unwrap().revision, revision);
        }
    });
}

#[test]
fn watcher_that_never_resumes_reading_is_not_a_violation() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0);
        let mut stuck = client.with_timeout(secs(5)).watch("k").await.unwrap();

        stuck.stop_reading();
        client.put("k", "v").await.unwrap();
        assert_eq!(stuck.next().await.unwrap_err().code, Code::DeadlineExceeded);
    });
}

#[test]
fn lock_holder_that_is_partitioned_from_its_member_loses_the_lock() {
    Scenario::new().run(async |cluster| {
        let holder = cluster.client(0).named("holder");
        let session = holder.grant(3).await.unwrap();
        holder.keep_alive(session);
        holder.lock("jobs", session).await.unwrap();

        // The waiter uses the same member, which it can still reach.
        let waiter = cluster.client(0).named("waiter");
        let lease = waiter.grant(60).await.unwrap();
        let waiting = cluster.spawn(async move { waiter.lock("jobs", lease).await });
        sleep(secs(5)).await;
        assert!(!waiting.is_finished());

        let partition = cluster.partition_client(&holder, 0);
        waiting.await.unwrap();
        assert_eq!(holder.via(1).renew(session).await, Ok(0));

        partition.end();
        eventually(secs(30), async || holder.renew(session).await == Ok(0)).await;
    });
}

#[test]
fn failover_client_keeps_its_lease_and_its_watch_while_members_crash_in_random_order() {
    Scenario::new().run(async |cluster| {
        let client = cluster.failover_client(&[0, 1, 2]);
        let lease = client.grant(10).await.unwrap();
        client.keep_alive(lease);
        let mut watch = client.watch("k").await.unwrap();

        let mut members = cluster.members();
        cluster.rng().shuffle(&mut members);
        for member in members {
            cluster.crash(member);
            cluster.new_leader(member).await;
            sleep(secs(1)).await;

            for _ in 0..3 {
                let revision = client.put_with_lease("k", "v", lease).await.unwrap();
                assert_eq!(watch.next().await.unwrap().revision, revision);
            }
            cluster.heal().await;
            assert_eq!(watch.progress().await, client.revision().await);
        }
    });
}

#[test]
fn failover_client_waits_for_an_endpoint_until_its_timeout() {
    Scenario::new().run(async |cluster| {
        let client = cluster.failover_client(&[2]);
        let crash = cluster.crash(2);
        let error = client.with_timeout(secs(1)).put("k", "lost").await.unwrap_err();
        assert_eq!(error.code, Code::DeadlineExceeded);

        let put = cluster.spawn(async move { client.put("k", "v").await });
        sleep(secs(3)).await;
        crash.end();
        assert_eq!(put.await, Ok(2));
    });
}

#[test]
fn failover_client_avoids_a_member_from_which_it_is_partitioned() {
    Scenario::new().run(async |cluster| {
        let client = cluster.failover_client(&[0, 1]).with_timeout(secs(1));
        client.put("k", "v").await.unwrap();
        sleep(secs(1)).await;

        cluster.partition_client(&client, 0);
        let mut failures = 0;
        for _ in 0..10 {
            failures += usize::from(client.get("k").await.is_err());
        }
        assert_eq!(failures, 1);
    });
}

#[test]
fn random_numbers_follow_the_seed_and_differ_between_generators() {
    Scenario::new().members(1).run(async |cluster| {
        let seed = cluster.internals().plan().seed;
        let first = cluster.rng().next();

        assert_eq!(first, SimRng::new(seed, "script/0").next());
        assert_ne!(first, cluster.rng().next());
    });
}
