//! A process on a copy of a member's disk exits without affecting the cluster.

use crate::support::{assert_keys, put_keys, restart_and_wait};
use sim_scenario::*;

#[test]
fn clones_of_running_members_exit() {
    Scenario::new().background_load(20).run(async |cluster| {
        put_keys(&cluster.client(cluster.leader().await), 3).await;
        let term = cluster.term();

        for member in cluster.members() {
            let copy = cluster.copy_disk(member);
            let error = timeout(secs(10), cluster.run_clone(member, &copy)).await.unwrap();
            assert!(error.contains("is already running at"), "{error}");
        }
        assert_eq!(cluster.term(), term);
    });
}

#[test]
fn outdated_clone_does_not_replace_a_stopped_member() {
    Scenario::new().run(async |cluster| {
        let follower = cluster.others(cluster.leader().await)[0];
        let client = cluster.client(follower);
        let copy = cluster.copy_disk(follower);
        put_keys(&client, 3).await;
        cluster.stop(follower).await;

        let error = timeout(secs(20), cluster.run_clone(follower, &copy)).await.unwrap();
        assert!(error.contains("appears to be an outdated copy"), "{error}");

        restart_and_wait(&cluster, follower).await;
        assert_keys(&client, 3).await;
    });
}
