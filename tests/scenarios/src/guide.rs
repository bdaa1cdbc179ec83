//! Three classic etcd incidents with their recovery steps: no leader, an exceeded quota, and data
//! corruption. The runbooks in `docs/runbooks` describe the same steps for a real cluster.

use sim_scenario::*;

const NO_LEADER: &str = "etcdserver: no leader";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Checks the symptom, and what `endpoint status` and `endpoint health` show.
async fn assert_no_leader(client: &Client) {
    eventually(secs(10), async || client.status().await.unwrap().leader == 0).await;

    assert_eq!(client.put("k", "rejected").await.unwrap_err(), NO_LEADER);
    assert!(client.status().await.unwrap().errors.contains(&NO_LEADER.to_string()));
    assert_eq!(client.http_get("/health").await.unwrap().0, 503);
}

#[test]
fn no_leader_while_a_majority_is_down() {
    Scenario::new().run(async |cluster| {
        cluster.crash(1);
        cluster.crash(2);
        assert_no_leader(&cluster.client(0)).await;

        // One more member is enough for a quorum.
        cluster.restart(1);
        cluster.client(0).put("k", "v").await.unwrap();
    });
}

#[test]
fn no_leader_while_all_members_are_partitioned() {
    Scenario::new().run(async |cluster| {
        cluster.isolate(0);
        cluster.isolate(1);
        assert_no_leader(&cluster.client(2)).await;

        cluster.heal().await;
        cluster.client(2).put("k", "v").await.unwrap();
    });
}

/// Slow disks alone do not depose a leader, but an election has to fsync the votes.
#[test]
fn no_leader_while_disks_are_too_slow_for_an_election() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let stalls = [cluster.stall_fsync(1), cluster.stall_fsync(2)];
        cluster.crash(0);
        assert_no_leader(&cluster.client(1)).await;

        stalls.into_iter().for_each(ActiveFault::end);
        cluster.client(1).put("k", "v").await.unwrap();
    });
}

#[test]
fn database_space_exceeded_is_fixed_by_compaction() {
    Scenario::new().flag("quota-backend-bytes", 100_000).run(async |cluster| {
        let client = cluster.client(0);
        let value = "x".repeat(10_000);
        eventually(secs(5), async || client.put("k", &value).await.is_err()).await;
        assert_eq!(client.put("k", &value).await.unwrap_err(), NO_SPACE);
        assert_eq!(client.alarms().await.unwrap()[0].alarm(), pb::AlarmType::Nospace);

        client.compact(client.revision().await.unwrap()).await.unwrap();
        for member in cluster.members() {
            cluster.client(member).defragment().await.unwrap();
        }
        client.disarm_alarms().await.unwrap();
        client.put("k", &value).await.unwrap();

        // The long-term fix is a higher quota.
        for member in cluster.members() {
            cluster.set_flag(member, "quota-backend-bytes", 1_000_000);
            cluster.stop(member).await;
            cluster.heal().await;
        }
        client.put("k", value.repeat(20)).await.unwrap();
    });
}

#[test]
fn corruption_of_all_members_is_fixed_by_restoring_a_snapshot() {
    Scenario::new().background_load(10).run(async |cluster| {
        let client = cluster.client(0);
        client.put("/registry/pods/old", "running").await.unwrap();
        let snapshot = client.save_snapshot().await.unwrap();
        client.put("/registry/pods/new", "running").await.unwrap();

        for member in cluster.members() {
            cluster.corrupt_disk(member);
        }
        cluster.restart(0);
        let error = cluster.wait_for_exit(0).await;
        assert!(error.contains("corrupt"), "{error}");

        cluster.restore(&snapshot).await;
        assert_eq!(client.get("/registry/pods/old").await.unwrap(), "running");
        assert!(!client.get("/registry/pods/new").await.unwrap().exists());
    });
}
