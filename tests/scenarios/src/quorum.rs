//! Requests to a member that has no leader.

use sim_scenario::*;

fn no_leader() -> Error {
    Error { code: Code::Unavailable, message: "etcdserver: no leader".into() }
}

#[test]
fn member_without_quorum_rejects_requests_and_logs_missing_peers() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(0);
        client.put("k", "v").await.unwrap();
        cluster.crash(1);
        cluster.crash(2);
        eventually(secs(5), async || client.status().await.unwrap().leader == 0).await;

        let impatient = client.with_timeout(millis(50));
        assert_eq!(impatient.get_serializable("k").await.unwrap(), "v");
        assert!(impatient.status().await.unwrap().errors.contains(&no_leader().message));

        // Requests that require a leader fail once the election outlasts the election timeout.
        sleep(millis(1500)).await;
        assert_eq!(impatient.require_leader().put("k", "v").await, Err(no_leader()));

        // Other requests wait for five seconds plus two election timeouts, as in etcd.
        let start = Instant::now();
        let (write, read) = join(client.put("k", "v"), client.get("k")).await;
        assert!(start.elapsed().abs_diff(secs(7)) < millis(250), "{:?}", start.elapsed());
        assert_eq!(write, Err(no_leader()));
        let error = read.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        assert!(error == no_leader() || error == "etcdserver: request timed out", "{error}");
        assert!(cluster.log(0).contains("waiting for m1 http://"));

        cluster.restart(1);
        client.put("k", "v").await.unwrap();
    });
}

/// A client behind a proxy reopens its watch as soon as its member dies.
#[test]
fn stream_that_requires_a_leader_opens_during_a_short_election() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.client(1).put("k", "v").await.unwrap();

        // Stall the election, so that the watch is opened during it.
        cluster.stall_fsync(1);
        cluster.stall_fsync(2);
        cluster.crash(0);
        eventually(secs(3), async || cluster.client(1).status().await.unwrap().leader == 0).await;
        let client = cluster.client(1).require_leader();
        let mut watch = client.watch("k").await.unwrap();

        // After a prolonged election, open streams close and new ones are rejected.
        assert_eq!(watch.next().await, Err(no_leader()));
        assert_eq!(client.watch("k").await.unwrap_err(), no_leader());
    });
}

#[test]
fn request_that_requires_a_leader_succeeds_throughout_leadership_transfers() {
    Scenario::new().run(async |cluster| {
        // Slow votes leave m2 without a leader for several ticks in each transfer.
        cluster.slow_fsync(2, millis(100));
        let client = cluster.client(2).require_leader();

        for successor in [0, 1, 0, 1] {
            // More than an election timeout has passed since m2 was last without a leader.
            sleep(secs(2)).await;
            let operator = cluster.clone();
            let transfer = cluster.spawn(async move { operator.move_leader(successor).await });
            while !transfer.is_finished() {
                client.get_serializable("k").await.unwrap();
            }
            transfer.await.unwrap();
        }
    });
}
