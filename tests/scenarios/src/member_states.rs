//! Members that are joining, recovering or shutting down (`docs/reference/member-states.md`).

use crate::support::{assert_keys, has_state, key, put_keys, restart_and_wait};
use sim_scenario::*;

#[test]
fn joining_member_raises_no_alarm_and_rejects_unauthenticated_clients() {
    let scenario = Scenario::new()
        .members(1)
        .spare_members(1)
        .flag("feature-gates", "InitialCorruptCheck=true")
        .flag("wait-cluster-ready-timeout", "1ms")
        .flag("snapshot-count", 5)
        .flag("snapshot-catchup-entries", 1);
    scenario.run(async |cluster| {
        let root = cluster.client(0);
        put_keys(&root, 30).await;
        root.enable_auth().await.unwrap();

        // A slow disk leaves the new member without data for seconds.
        cluster.slow_fsync(1, millis(300));
        root.add_learner(1).await.unwrap();

        let anonymous = cluster.client(1).anonymous();
        let mut was_joining = false;
        let is_serving = async || {
            let removal = anonymous.remove_member(1).await.unwrap_err();
            let as_learner = removal == "etcdserver: rpc not supported for learner";
            assert!(as_learner || removal.code == Code::Unavailable, "{removal:?}");

            let read = anonymous.get_serializable(key(1)).await.unwrap_err();
            let is_denied = read == "etcdserver: user name is empty";
            assert!(is_denied || read.code == Code::Unavailable, "{read:?}");

            was_joining |= has_state(&anonymous, "joining").await;
            has_state(&anonymous, "serving").await
        };
        eventually(secs(60), is_serving).await;

        assert!(was_joining);
        assert_eq!(root.http_get("/readyz").await.unwrap(), (200, "ok\n".into()));
        assert!(!cluster.log(1).contains("no majority agrees"));
    });
}

/// Writes new keys until the connection closes, and returns how many were acknowledged.
async fn write_until_disconnected(client: &Client, prefix: String) -> usize {
    let mut count = 0;
    loop {
        if let Err(error) = client.put(format!("{prefix}/{count}"), "v").await {
            assert!(!error.message.contains("etcdserver"), "{error}");
            return count;
        }
        count += 1;
    }
}

#[test]
fn graceful_shutdown_completes_all_accepted_writes() {
    Scenario::new().run(async |cluster| {
        let leader = cluster.leader().await;
        for member in [cluster.others(leader)[0], leader] {
            let client = cluster.client(member);
            let mut watch = client.watch("unused").await.unwrap();

            let write = |writer| write_until_disconnected(&client, format!("m{member}/{writer}"));
            let stop = async {
                sleep(millis(50)).await;
                cluster.stop(member).await;
            };
            let (acknowledged, ()) = join(join_all((0..8).map(write)), stop).await;
            assert_eq!(watch.next().await.unwrap_err().code, Code::Unavailable);

            restart_and_wait(&cluster, member).await;
            let stored = client.get_prefix(format!("m{member}/")).await.unwrap();
            assert_eq!(stored.len(), acknowledged.iter().sum::<usize>());
        }
    });
}

#[test]
fn member_with_a_rolled_back_disk_halts_and_no_write_is_lost() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let copy = cluster.copy_disk(1);
        cluster.crash(2);
        put_keys(&cluster.client(0), 20).await;

        cluster.roll_back_disk(1, &copy);
        cluster.restart(1);
        let reason = cluster.wait_for_exit(1).await;
        assert!(reason.contains("has lost log entries"), "{reason}");
        let error =
            cluster.client(0).put("k", "v").await.expect_err("m1 should not count toward quorum");
        assert_eq!(error.code, Code::Unavailable);

        // On the second restart, there is no leader to reveal the data loss.
        cluster.crash(0);
        cluster.restart(2);
        cluster.restart(1);
        let reason = cluster.wait_for_exit(1).await;
        assert!(reason.contains("has halted"), "{reason}");
        assert!(has_state(&cluster.client(2), "catching-up").await);

        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(2), 20).await;
    });
}

#[test]
fn watch_continues_across_a_snapshot_installation() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("snapshot-catchup-entries", 5);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let mut watch = cluster.client(2).watch("watched").await.unwrap();

        // Outlast the connections, which would otherwise deliver the missed entries late.
        let partition = cluster.isolate(2);
        sleep(secs(6)).await;
        let revision = cluster.client(0).put("watched", "v").await.unwrap();
        put_keys(&cluster.client(0), 50).await;
        partition.end();

        assert_eq!(cluster.wait_for(TriggerEvent::Installed).await, 2);
        assert_eq!(watch.next().await.unwrap().revision, revision);
    });
}
