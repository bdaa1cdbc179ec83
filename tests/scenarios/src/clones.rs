//! A process on a copy of a member's disk exits without affecting the cluster.

use crate::support::{assert_keys, put_keys, restart_and_wait, value};
use sim_scenario::*;

const LOST_ENTRIES: &str = "has lost log entries that it acknowledged";

/// Whether a process has exited because of the probe, or halted because of the leader's heartbeat.
/// Both messages point to the same page of the manual.
fn is_outdated(error: &str) -> bool {
    let has_reason = error.contains("outdated copy") || error.contains(LOST_ENTRIES);
    has_reason && error.contains("docs/operations/copies.md")
}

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
        assert!(error.contains(LOST_ENTRIES), "{error}");

        restart_and_wait(&cluster, follower).await;
        assert_keys(&client, 3).await;
    });
}

/// This is the old machine's situation after a member has moved together with its host name.
#[test]
fn outdated_clone_that_advertises_the_listed_url_does_not_replace_a_stopped_member() {
    Scenario::new().run(async |cluster| {
        let follower = cluster.others(cluster.leader().await)[0];
        let client = cluster.client(follower);
        let copy = cluster.copy_disk(follower);
        put_keys(&client, 3).await;
        cluster.stop(follower).await;

        let error = timeout(secs(20), cluster.run_clone_with_same_flags(follower, &copy)).await;
        assert!(error.is_some_and(|error| error.contains(LOST_ENTRIES)));

        restart_and_wait(&cluster, follower).await;
        assert_keys(&client, 3).await;
    });
}

/// Moves m2 without `member update`, makes `leader` the leader, and stops m1, so that every write
/// needs m2. Returns the directory that m2 has left behind.
async fn move_in_bare_quorum(cluster: &Cluster, leader: Member, updates_flags: bool) -> DiskCopy {
    cluster.move_leader(0).await.unwrap();
    let old_directory = cluster.copy_disk(2);
    cluster.move_member(2, updates_flags);
    sleep(secs(5)).await;

    cluster.move_leader(leader).await.unwrap();
    cluster.stop(1).await;
    put_keys(&cluster.client(0), 3).await;
    old_directory
}

fn assert_old_directory_exits(leader: Member, updates_flags: bool) {
    Scenario::new().run(async |cluster| {
        let old_directory = move_in_bare_quorum(&cluster, leader, updates_flags).await;
        // A write that is forwarded to the old process is lost, so the client must retry.
        let client = cluster.client(0).with_timeout(secs(1));

        // A service manager restarts the process, which may have halted by then.
        for _ in 0..3 {
            let error = timeout(secs(5), cluster.run_old_directory(2, &old_directory)).await;
            assert!(error.is_some_and(|error| is_outdated(&error)));
            eventually(secs(5), async || client.put("k", "v").await.is_ok()).await;
        }
        assert_keys(&cluster.client(2), 3).await;
    });
}

#[test]
fn old_directory_of_a_moved_follower_exits() {
    assert_old_directory_exits(0, /* updates_flags */ true);
}

#[test]
fn old_directory_of_a_moved_follower_with_unchanged_flags_exits() {
    assert_old_directory_exits(0, /* updates_flags */ false);
}

/// No leader can tell the old directory that it has lost entries.
#[test]
fn old_directory_of_a_moved_leader_exits() {
    assert_old_directory_exits(2, /* updates_flags */ true);
}

async fn list_new_url_of_m2(cluster: &Cluster) {
    let peer_ur_ls = vec!["http://10.0.0.3:2381".to_string()];
    let update = pb::MemberUpdateRequest { id: cluster.id(2), peer_ur_ls };
    cluster.client(0).call(update).await.unwrap();
}

/// No probe can find the moved member, so only the leader's heartbeat reveals the old directory.
#[test]
fn old_directory_does_not_replace_a_moved_member_that_is_down() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let old_directory = cluster.copy_disk(2);
        cluster.move_member(2, /* updates_flags */ true);

        let client = cluster.client(0);
        list_new_url_of_m2(&cluster).await;
        sleep(secs(5)).await;
        put_keys(&cluster.client(2), 3).await;
        cluster.stop(2).await;

        // The second start finds the halt file of the first one.
        for _ in 0..2 {
            let error = timeout(secs(10), cluster.run_old_directory(2, &old_directory)).await;
            assert!(error.is_some_and(|error| error.contains(LOST_ENTRIES)));
        }

        // The moved member has lost nothing, so it can form a quorum with m0.
        cluster.stop(1).await;
        cluster.restart(2);
        eventually(secs(10), async || client.put("k", "v").await.is_ok()).await;
        assert_keys(&cluster.client(2), 3).await;
    });
}

/// If the old directory caught up, it could acknowledge a write that the moved member would later
/// vote without. Unless `updates_url` is set, peers still dial the old address.
fn assert_old_directory_halts_while_the_moved_member_is_down(has_gap: bool, updates_url: bool) {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        put_keys(&cluster.client(2), 3).await;

        cluster.crash(2);
        let segment = cluster.files(2, ".wal").remove(0);
        let offset = segment.find(&value(0)).unwrap();
        let toggle_gap = || has_gap.then(|| segment.flip_bit(offset));
        toggle_gap();
        let old_directory = cluster.copy_disk(2);
        toggle_gap();
        restart_and_wait(&cluster, 2).await;

        cluster.move_member(2, /* updates_flags */ true);
        if updates_url {
            list_new_url_of_m2(&cluster).await;
        }
        sleep(secs(5)).await;
        put_keys(&cluster.client(2), 6).await;
        cluster.stop(2).await;

        let error = timeout(secs(10), cluster.run_old_directory(2, &old_directory)).await;
        assert!(error.is_some_and(|error| error.contains(LOST_ENTRIES)));

        restart_and_wait(&cluster, 2).await;
        assert_keys(&cluster.client(2), 6).await;
    });
}

#[test]
fn old_directory_at_the_listed_url_halts() {
    assert_old_directory_halts_while_the_moved_member_is_down(
        /* has_gap */ false, /* updates_url */ false,
    );
}

#[test]
fn old_directory_with_a_gap_in_its_log_halts() {
    for updates_url in [false, true] {
        assert_old_directory_halts_while_the_moved_member_is_down(
            /* has_gap */ true,
            updates_url,
        );
    }
}

/// Only the leader has the acknowledgments that reveal the old directory. Under another leader it
/// would catch up, and acknowledge writes that the member's current directory lacks.
#[test]
fn leader_does_not_transfer_to_a_follower_that_alone_reaches_an_old_directory() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let old_directory = cluster.copy_disk(2);
        put_keys(&cluster.client(2), 3).await;

        cluster.roll_back_disk(2, &old_directory);
        sleep(secs(2)).await;
        let partition = cluster.partition(&[0], &[2]);
        cluster.restart(2);
        sleep(secs(20)).await;
        assert_eq!(cluster.current_leader(), Some(0));

        partition.end();
        assert!(cluster.wait_for_exit(2).await.contains(LOST_ENTRIES));
    });
}

/// The old directory and m1 both lack the last writes, and would otherwise form a quorum.
#[test]
fn old_directory_exits_while_the_cluster_has_no_leader() {
    Scenario::new().run(async |cluster| {
        let old_directory = move_in_bare_quorum(&cluster, 0, /* updates_flags */ true).await;
        cluster.crash(0);
        sleep(secs(3)).await;

        let error = timeout(secs(5), cluster.run_old_directory(2, &old_directory)).await;
        assert!(error.is_some_and(|error| error.contains("outdated copy")));

        cluster.restart(1);
        let client = cluster.client(2);
        eventually(secs(20), async || client.put("k", "v").await.is_ok()).await;
        assert_keys(&client, 3).await;
    });
}

/// The copy commits on its own, so its log soon looks more complete than the original's.
#[test]
fn copy_that_is_forced_into_a_new_cluster_does_not_stop_the_original() {
    Scenario::new().run(async |cluster| {
        put_keys(&cluster.client(0), 3).await;
        let copy = cluster.copy_disk(0);
        cluster.crash(1);
        cluster.crash(2);
        sleep(secs(5)).await;

        // The copy starts with the original's flags, and the original does not restart meanwhile.
        cluster.internals().set_forces_new_cluster(0, true);
        let exit = timeout(secs(15), cluster.run_clone(0, &copy)).await;
        cluster.internals().set_forces_new_cluster(0, false);

        assert_eq!(exit, None);
        assert!(cluster.is_running(0));
    });
}
