//! When a removed member exits, and members that promote themselves.

use sim_scenario::*;

/// Waits for a member to exit, and asserts that it reports its removal.
async fn assert_exits_as_removed(cluster: &Cluster, member: Member) {
    let message = "permanently removed from the cluster";
    let reason = cluster.wait_for_exit(member).await;

    // A running member logs the message, and a failed startup returns it.
    let output = if reason == "Removed" { cluster.log(member) } else { reason };
    assert!(output.contains(message), "{output}");
}

#[test]
fn member_removed_while_down_exits_on_restart() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.crash(2);
        cluster.client(0).remove_member(2).await.unwrap();

        cluster.restart(2);
        assert_exits_as_removed(&cluster, 2).await;
        cluster.client(0).put("k", "v").await.unwrap();
    });
}

#[test]
fn removed_member_runs_until_a_quorum_applies_the_removal() {
    Scenario::new().flag("strict-reconfig-check", false).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.crash(2);
        cluster.client(0).remove_member(0).await.unwrap();

        // Member 2 does not know of the removal, and might need the vote of member 0.
        sleep(secs(4)).await;
        assert!(cluster.is_running(0));

        cluster.restart(2);
        assert_exits_as_removed(&cluster, 0).await;
        cluster.client(1).put("k", "v").await.unwrap();
    });
}

#[test]
fn removed_member_exits_even_if_quorum_includes_an_unknown_member() {
    let scenario = Scenario::new().spare_members(1).flag("strict-reconfig-check", false);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.crash(2);
        cluster.client(0).remove_member(2).await.unwrap();
        cluster.client(0).add_member(3).await.unwrap();
        eventually(secs(10), async || cluster.client(3).put("k", "v").await.is_ok()).await;

        // The quorum is now m0 and m3, which was added while m2 was down.
        cluster.crash(1);
        cluster.restart(2);
        assert_exits_as_removed(&cluster, 2).await;
    });
}

#[test]
fn removed_member_resumes_waiting_for_quorum_after_a_crash() {
    let scenario = Scenario::new().flag("strict-reconfig-check", false).flag("snapshot-count", 1);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.crash(2);
        sleep(secs(1)).await;
        let newest_checkpoint = || cluster.files(0, ".manifest").last().map(File::read);
        let before = newest_checkpoint();
        cluster.client(0).remove_member(0).await.unwrap();
        eventually(secs(10), async || newest_checkpoint() != before).await;

        let logged_before = cluster.log(0).len();
        cluster.restart(0);
        sleep(secs(4)).await;
        assert!(cluster.is_running(0));
        let log = &cluster.log(0)[logged_before..];
        assert!(log.contains("stops once a quorum of its peers has applied"), "{log}");
        assert!(!log.contains("ready to serve client requests"), "{log}");

        cluster.restart(2);
        assert_exits_as_removed(&cluster, 0).await;
        cluster.client(1).put("k", "v").await.unwrap();

        // All members now know of the removal.
        cluster.restart(0);
        assert_exits_as_removed(&cluster, 0).await;
    });
}

#[test]
fn learner_promotes_itself_if_the_leader_has_the_flag_too() {
    let scenario = Scenario::new().members(1).spare_members(1).member_flag(1, "auto-promote", true);
    scenario.run(async |cluster| {
        // The leader rejects the self-promotion until it is restarted with the flag.
        cluster.client(0).add_learner(1).await.unwrap();
        cluster.wait_for_log(1, "PermissionDenied").await;

        cluster.set_flag(0, "auto-promote", true);
        cluster.restart(0);
        let client = cluster.client(1);
        eventually(secs(30), async || client.http_get("/readyz").await.unwrap().0 == 200).await;
        assert_eq!(client.via(0).http_get("/readyz").await.unwrap().0, 200);
        assert!(client.http_get("/status").await.unwrap().1.contains(r#""voters":2"#));
    });
}

/// Operators wait for a learner's `/health` before they promote it.
#[test]
fn learner_is_healthy_only_while_it_reaches_the_leader() {
    Scenario::new().members(1).spare_members(1).run(async |cluster| {
        cluster.client(0).add_learner(1).await.unwrap();
        let learner = cluster.client(1);
        let status = async |path| learner.http_get(path).await.map(|(status, _)| status).ok();

        eventually(secs(30), async || status("/health").await == Some(200)).await;
        assert_eq!(status("/readyz").await, Some(503));

        cluster.isolate(1);
        assert_eq!(status("/health").await, Some(503));
        assert_eq!(status("/health?serializable=true").await, Some(200));
    });
}
