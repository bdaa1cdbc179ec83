//! A member repairs corrupt data files and manifests from its peers, or exits if it has none.

use crate::support::{assert_keys, incompressible, put_keys, restart_and_wait, wait_for_state};
use sim_scenario::*;

const KEYS: usize = 20;

/// Flips a bit in the first block of each matching file.
fn corrupt_all(cluster: &Cluster, member: Member, suffix: &str) {
    let files = cluster.files(member, suffix);
    assert!(!files.is_empty(), "there is nothing to corrupt");
    for file in files {
        file.flip_bit(100);
    }
}

/// Writes keys until they survive only in checkpoints, because the first WAL segment is deleted.
async fn release_first_segment(cluster: &Cluster) {
    let client = cluster.client(0);
    let first = cluster.files(0, ".wal").remove(0);
    let has_released = |member| cluster.files(member, ".wal")[0].path() != first.path();

    put_keys(&client, KEYS).await;
    let all_have_released = async || {
        client.put("filler", [b'x'; 8000]).await.unwrap();
        cluster.members().into_iter().all(has_released)
    };
    eventually(secs(30), all_have_released).await;
}

fn with_short_wal() -> Scenario {
    Scenario::new()
        .flag("snapshot-count", 10)
        .flag("scrub-bytes-per-second", 0)
        .configure(|plan| plan.options.wal_segment_bytes = 64 << 10)
}

#[test]
fn scrub_detects_corruption_in_unread_data() {
    let scenario =
        Scenario::new().flag("resident-bytes", 0).flag("scrub-bytes-per-second", 100_000_000);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(1);
        put_keys(&client, KEYS).await;
        client.defragment().await.unwrap();

        corrupt_all(&cluster, 1, ".run");
        cluster.wait_for_log(1, "replaced corrupt data file").await;
        assert_keys(&client, KEYS).await;
    });
}

#[test]
fn member_is_rebuilt_if_peers_compacted_its_corrupt_value() {
    let scenario = Scenario::new().flag("resident-bytes", 0).flag("scrub-bytes-per-second", 0);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let old = incompressible(0, 1000);
        cluster.client(1).put("k", &old).await.unwrap();
        cluster.client(1).defragment().await.unwrap();

        let pause = cluster.pause(1);
        corrupt_all(&cluster, 1, ".run");

        // To apply this transaction, the paused member needs the value that it has lost.
        let client = cluster.client(0);
        let swap = Txn::new().if_value("k", old).then_put("k", "new");
        assert!(client.txn(swap).await.unwrap().succeeded);
        client.compact(client.put("later", "v").await.unwrap()).await.unwrap();
        sleep(millis(500)).await;

        pause.end();
        cluster.wait_for_log(1, "cannot repair a corrupt value").await;
        cluster.wait_for_log(1, "member state is trusted").await;
        wait_for_state(&cluster.client(1), "serving").await;
        assert_eq!(cluster.client(1).get("k").await.unwrap(), "new");
    });
}

#[test]
fn member_with_only_corrupt_checkpoints_is_rebuilt_from_a_peer() {
    with_short_wal().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        release_first_segment(&cluster).await;

        for suffix in [".manifest", ".run"] {
            cluster.crash(1);
            corrupt_all(&cluster, 1, suffix);
            let logged_before = cluster.log(1).len();
            cluster.restart(1);
            assert_eq!(cluster.wait_for(TriggerEvent::TransferBegun).await, 1);

            // The rebuild also survives a crash.
            restart_and_wait(&cluster, 1).await;
            let log = &cluster.log(1)[logged_before..];
            assert!(log.contains("no checkpoint can be loaded"), "{log}");
            assert!(log.contains("rebuilding state from a peer"), "{log}");
            assert_keys(&cluster.client(1), KEYS).await;
        }
        cluster.client(1).put("k", "v").await.unwrap();
    });
}

#[test]
fn single_member_with_only_corrupt_checkpoints_exits_with_an_error() {
    with_short_wal().members(1).run(async |cluster| {
        release_first_segment(&cluster).await;
        cluster.crash(0);
        corrupt_all(&cluster, 0, ".manifest");

        cluster.restart(0);
        let output = cluster.wait_for_exit(0).await + &cluster.log(0);
        for text in [".manifest is corrupt at byte", "no other member", "restore a backup"] {
            assert!(output.contains(text), "{text}: {output}");
        }
    });
}

#[test]
fn corrupt_majority_is_rebuilt_from_a_lagging_member() {
    with_short_wal().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        release_first_segment(&cluster).await;
        cluster.crash(2);
        cluster.client(0).put("k", "acknowledged by a majority").await.unwrap();

        for member in [0, 1] {
            cluster.crash(member);
            corrupt_all(&cluster, member, ".manifest");
        }
        cluster.heal().await;

        for member in [0, 1] {
            assert!(cluster.log(member).contains("no checkpoint can be loaded"));
        }
        for member in cluster.members() {
            let client = cluster.client(member);
            wait_for_state(&client, "serving").await;
            assert_keys(&client, KEYS).await;
            assert_eq!(client.get("k").await.unwrap(), "acknowledged by a majority");
        }
        cluster.client(2).put("k", "v").await.unwrap();
    });
}

#[test]
fn single_member_rewrites_deleted_files_from_open_handles() {
    Scenario::new().members(1).flag("resident-bytes", 0).run(async |cluster| {
        let client = cluster.client(0);
        put_keys(&client, KEYS).await;
        client.defragment().await.unwrap();

        let has_two_intact_checkpoints =
            async || cluster.files(0, ".manifest").len() == 2 && !cluster.internals().is_corrupt(0);
        for suffix in [".run", ".manifest"] {
            cluster.files(0, suffix).iter().for_each(File::delete);
            eventually(secs(120), &has_two_intact_checkpoints).await;
        }

        restart_and_wait(&cluster, 0).await;
        assert_keys(&client, KEYS).await;
    });
}

#[test]
fn values_are_repaired_over_an_existing_connection() {
    let scenario = Scenario::new().flag("resident-bytes", 0).flag("scrub-bytes-per-second", 0);
    scenario.run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(1);
        put_keys(&client, KEYS).await;
        client.defragment().await.unwrap();

        let _firewall = cluster.block_dialing(1);
        corrupt_all(&cluster, 1, ".run");

        assert_keys(&client, KEYS).await;
        assert!(client.metric("detcd_repaired_values_total").await.unwrap() > 0.0);
    });
}
