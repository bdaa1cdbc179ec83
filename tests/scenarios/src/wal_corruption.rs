//! A member recovers from WAL corruption with its memory, its checkpoints or its peers.

use crate::support::{assert_keys, put_keys, restart_and_wait, value, wait_for_state};
use sim_scenario::*;

const KEYS: usize = 20;

fn last_segment(cluster: &Cluster, member: Member) -> File {
    cluster.files(member, ".wal").pop().unwrap()
}

/// Flips a bit in the WAL entry of the first put, on member 0.
fn corrupt_first_put(cluster: &Cluster) {
    let segment = last_segment(cluster, 0);
    segment.flip_bit(segment.find(&value(0)).unwrap());
}

/// The contents of a stopped member's log and vote files.
fn log_files(cluster: &Cluster, member: Member) -> Vec<Vec<u8>> {
    let files = [".wal", "vote.0", "vote.1"].map(|suffix| cluster.files(member, suffix));
    files.iter().flatten().map(File::read).collect()
}

/// Its `--initial-cluster` lists only itself, so it could otherwise bootstrap a second cluster.
#[test]
fn bootstrap_member_does_not_start_after_losing_its_wal() {
    let scenario = Scenario::new().members(1).spare_members(2).flag("strict-reconfig-check", false);
    scenario.run(async |cluster| {
        let client = cluster.client(0);
        for member in [1, 2] {
            client.add_member(member).await.unwrap();
            wait_for_state(&cluster.client(member), "serving").await;
        }
        put_keys(&client, KEYS).await;

        cluster.crash(0);
        last_segment(&cluster, 0).delete();
        cluster.restart(0);

        let reason = cluster.wait_for_exit(0).await;
        assert!(reason.contains("detcdctl member rejoin"), "{reason}");
        eventually(secs(10), async || cluster.client(1).put("k", "v").await.is_ok()).await;
        assert_keys(&cluster.client(1), KEYS).await;
    });
}

/// Flipping the bits back stands for a read error that lasts for only one start.
#[test]
fn majority_that_cannot_read_its_votes_once_changes_nothing() {
    Scenario::new().run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;

        for member in [0, 1] {
            cluster.crash(member);
            let intact = log_files(&cluster, member);
            let votes = ["vote.0", "vote.1"].map(|name| cluster.files(member, name).remove(0));
            votes.iter().for_each(|file| file.flip_bit(40));

            cluster.restart(member);
            let reason = cluster.wait_for_exit(member).await;
            assert!(reason.contains("start the member again"), "{reason}");

            votes.iter().for_each(|file| file.flip_bit(40));
            assert_eq!(log_files(&cluster, member), intact);
        }

        cluster.restart(0);
        restart_and_wait(&cluster, 1).await;
        eventually(secs(10), async || cluster.client(1).put("k", "v").await.is_ok()).await;
        assert_keys(&cluster.client(1), KEYS).await;
    });
}

/// Restarts m0 while `count` consecutive reads fail, beginning with read number `first`. If that
/// start fails, the supervisor repeats it. Returns whether startup reached the failing reads.
async fn restart_with_failing_reads(cluster: &Cluster, first: u64, count: u64) -> bool {
    cluster.crash(0);
    let disk = cluster.internals().disk(0);
    let before = disk.counters();
    let first = before.reads + first;
    disk.set_faults(|faults| faults.failing_reads = first..first + count);
    if count > 1 {
        // A burst may outlast startup. The scrub then rewrites a file with the same contents.
        cluster.internals().mark_damaged(0);
    }

    cluster.restart(0);
    eventually(secs(60), async || cluster.internals().server(0).is_some()).await;
    disk.set_faults(|faults| faults.failing_reads = 0..0);
    disk.counters().temporary_read_errors > before.temporary_read_errors
}

#[test]
fn burst_of_read_errors_at_startup_sets_nothing_aside() {
    for count in [1, 3, 20] {
        Scenario::new().flag("snapshot-count", 8).run(async |cluster| {
            cluster.move_leader(1).await.unwrap();
            put_keys(&cluster.client(0), KEYS).await;

            let mut first = 0;
            while restart_with_failing_reads(&cluster, first, count).await {
                first += 1;
            }
            assert!(first > 5, "startup should read the votes, a checkpoint and the WAL");

            cluster.heal().await;
            assert!(!cluster.log(0).contains("set the old files aside"));
            assert_keys(&cluster.client(0), KEYS).await;
        });
    }
}

#[test]
fn member_with_a_gap_in_its_log_recovers_from_the_leader() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(1).await.unwrap();
        put_keys(&cluster.client(0), KEYS).await;

        cluster.crash(0);
        corrupt_first_put(&cluster);
        restart_and_wait(&cluster, 0).await;

        cluster.wait_for_log(0, "has recovered its lost log data").await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn single_member_rewrites_its_deleted_wal() {
    Scenario::new().members(1).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;

        cluster.files(0, ".wal").iter().for_each(File::delete);
        cluster.wait_for_log(0, "replaced damaged WAL").await;

        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn scrub_repairs_the_wal_and_vote_files_of_an_idle_single_member() {
    Scenario::new().members(1).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;

        corrupt_first_put(&cluster);
        cluster.files(0, "vote.1")[0].delete();
        cluster.wait_for_log(0, "replaced damaged WAL").await;
        assert_eq!(cluster.files(0, "vote.1").len(), 1);

        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn single_member_skips_corruption_that_a_checkpoint_covers() {
    Scenario::new().members(1).flag("snapshot-count", 10).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;
        eventually(secs(5), async || !cluster.files(0, ".manifest").is_empty()).await;

        cluster.crash(0);
        corrupt_first_put(&cluster);

        restart_and_wait(&cluster, 0).await;
        cluster.wait_for_log(0, "no required entries were lost").await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn wal_bit_flip_loses_nothing_after_a_clean_shutdown() {
    Scenario::new().members(1).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;

        cluster.stop(0).await;
        corrupt_first_put(&cluster);

        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn wal_bit_flip_loses_nothing_after_an_idle_checkpoint() {
    Scenario::new().members(1).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;
        eventually(secs(120), async || !cluster.files(0, ".manifest").is_empty()).await;

        cluster.crash(0);
        corrupt_first_put(&cluster);

        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

#[test]
fn corruption_before_the_end_of_the_wal_stops_a_single_member() {
    Scenario::new().members(1).run(async |cluster| {
        put_keys(&cluster.client(0), KEYS).await;
        cluster.crash(0);
        let segment = last_segment(&cluster, 0);
        let offset = segment.find(&value(5)).unwrap();
        segment.flip_bit(offset);

        cluster.restart(0);
        let reason = cluster.wait_for_exit(0).await;
        assert!(reason.contains(segment.path().to_str().unwrap()), "{reason}");

        // The failed startup modified nothing, so the member starts once the bit is restored.
        segment.flip_bit(offset);
        restart_and_wait(&cluster, 0).await;
        assert_keys(&cluster.client(0), KEYS).await;
    });
}

/// The remaining segments look like a complete log, so only the vote files reveal the loss.
#[test]
fn deleted_last_segment_stops_a_single_member() {
    let scenario = Scenario::new().members(1);
    scenario.configure(|plan| plan.options.wal_segment_bytes = 64 << 10).run(async |cluster| {
        for _ in 0..20 {
            cluster.client(0).put("k", vec![b'v'; 10_000]).await.unwrap();
        }
        cluster.crash(0);
        assert!(cluster.files(0, ".wal").len() > 1);
        last_segment(&cluster, 0).delete();

        cluster.restart(0);
        let reason = cluster.wait_for_exit(0).await;
        assert!(reason.contains("restore a backup"), "{reason}");
    });
}
