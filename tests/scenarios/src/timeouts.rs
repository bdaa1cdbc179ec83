//! A wait that times out inside the server fails the request with an error that says so.

use sim_scenario::*;

const TIMED_OUT: &str = "etcdserver: request timed out";

/// The follower gets its read index from the leader, but cannot apply that far.
#[test]
fn read_times_out_on_a_follower_whose_disk_hangs() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stall_fsync(2);
        cluster.client(0).put("k", "v").await.unwrap();

        let read = cluster.client(2).with_timeout(secs(9)).get("k").await;
        assert_eq!(read.unwrap_err(), TIMED_OUT);
    });
}

#[test]
fn isolated_member_does_not_report_a_new_token_as_invalid() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.client(2).enable_auth().await.unwrap();
        cluster.isolate(2);
        let root = cluster.client(0).login("root", "root").await.unwrap();

        assert_eq!(root.via(2).get_serializable("k").await.unwrap_err(), TIMED_OUT);
    });
}

/// The lagging member does not know that revoking the lease would delete an audited key.
#[test]
fn lease_is_not_revoked_if_its_audit_times_out() {
    let audited = Scenario::new().flag("audit-log", "/audit.log").flag("audit-rules", "writes:k");
    audited.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(0);
        let lease = client.grant(60).await.unwrap();
        cluster.stall_fsync(2);
        client.put_with_lease("k", "v", lease).await.unwrap();

        assert_eq!(client.via(2).revoke(lease).await.unwrap_err(), TIMED_OUT);
        assert_eq!(client.get("k").await.unwrap(), "v");
    });
}

#[test]
fn snapshot_fails_if_its_client_stalls_for_minutes() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0).with_timeout(secs(200));
        for key in ["a", "b"] {
            client.put(key, vec![0; 1 << 20]).await.unwrap();
        }

        let download = cluster.spawn(async move { client.save_snapshot().await });
        sleep(millis(30)).await;
        cluster.inject(Fault::CutClients { target: Target::Member(0), for_ms: 140_000 });

        assert_eq!(download.await.unwrap_err().code, Code::Cancelled);
    });
}
