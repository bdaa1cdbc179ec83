//! Reads and watches on a member whose values are on a slow disk, and not in the page cache.

use crate::support::{key, restart_and_wait};
use sim_scenario::pb::WatchCreateRequest;
use sim_scenario::*;
use std::time::Duration;

const READ_TIME: Duration = Duration::from_millis(10);
/// A block of a data file holds four values.
const VALUE_BYTES: usize = 4 << 10;
const KEYS: usize = 100;

fn cold_member() -> Scenario {
    Scenario::new().members(1).flag("snapshot-count", 10).flag("resident-bytes", 0)
}

/// Writes all keys in a scattered order. Returns the first revision.
async fn write_keys(client: &Client, step: usize) -> i64 {
    let first = client.revision().await.unwrap() + 1;
    for number in 0..KEYS {
        client.put(key(number * step % KEYS), vec![b'v'; VALUE_BYTES]).await.unwrap();
    }
    first
}

/// Restarts the member with all values on disk, where each read then takes `READ_TIME`.
async fn reboot(cluster: &Cluster) {
    cluster.stop(0).await;
    restart_and_wait(cluster, 0).await;
    cluster.internals().disk(0).set_faults(|faults| {
        faults.cold_reads_per_mille = 1000;
        faults.sync_latency = READ_TIME..READ_TIME;
    });
}

fn with_prev_kv(start_revision: i64) -> WatchCreateRequest {
    let (key, range_end) = ("key/".into(), "key0".into());
    WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() }
}

#[test]
fn replay_reads_its_blocks_together() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        write_keys(&client, 1).await;
        let updates = write_keys(&client, 37).await;
        reboot(&cluster).await;

        let start = Instant::now();
        let mut replay = client.watch_with(with_prev_kv(updates)).await.unwrap();
        for _ in 0..KEYS {
            replay.next().await.unwrap();
        }

        // The 200 values are in 50 blocks.
        assert!(start.elapsed() < 15 * READ_TIME, "the replay took {:?}", start.elapsed());
    });
}

#[test]
fn value_compares_read_their_blocks_together() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        write_keys(&client, 37).await;
        reboot(&cluster).await;

        let start = Instant::now();
        let compare = |txn: Txn, number| txn.if_value(key(number), vec![b'v'; VALUE_BYTES]);
        assert!(client.txn((0..KEYS).fold(Txn::new(), compare)).await.unwrap().succeeded);
        assert!(start.elapsed() < 10 * READ_TIME, "the compares took {:?}", start.elapsed());
    });
}

#[test]
fn replays_do_not_delay_a_live_watcher() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        write_keys(&client, 1).await;
        let updates = write_keys(&client, 37).await;
        write_keys(&client, 59).await;
        reboot(&cluster).await;
        let mut live = client.watch_with(with_prev_kv(0)).await.unwrap();

        let start_replay = |number| client.watch_with(with_prev_kv(updates + number));
        let _replays = join_all([0, 40, 80].map(start_replay)).await;
        for number in 0..10 {
            // Each update needs a previous value from another block.
            client.put(key(4 * number * 59 % KEYS), "new").await.unwrap();
            let start = Instant::now();
            live.next().await.unwrap();
            assert!(start.elapsed() < 3 * READ_TIME / 2, "an event took {:?}", start.elapsed());
        }
    });
}

#[test]
fn live_watcher_survives_a_compaction_while_it_waits_for_previous_values() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        write_keys(&client, 1).await;
        reboot(&cluster).await;
        let mut watch = client.watch_with(with_prev_kv(0)).await.unwrap();

        for round in 0..10 {
            // These are committed by one fsync, so the compaction overtakes the disk read.
            let revision = client.revision().await.unwrap();
            let puts = join_all((0..2).map(|number| client.put(key(10 * round + number), "new")));
            let compaction = async {
                sleep(READ_TIME / 2).await;
                client.compact(revision + 2).await.unwrap();
            };
            cluster.internals().disk(0).set_faults(|it| it.sync_latency = READ_TIME..9 * READ_TIME);
            join(puts, compaction).await;

            assert_eq!(watch.next().await.unwrap().revision, revision + 1);
            assert_eq!(watch.next().await.unwrap().revision, revision + 2);
        }
    });
}

#[test]
fn progress_request_is_answered_after_cold_previous_values() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        write_keys(&client, 1).await;
        reboot(&cluster).await;
        let mut watch = client.watch_with(with_prev_kv(0)).await.unwrap();

        let revision = client.put(key(7), "new").await.unwrap();
        assert_eq!(watch.progress().await, Ok(revision));
        assert_eq!(watch.next().await.unwrap().revision, revision);
    });
}

#[test]
fn replay_is_canceled_if_its_values_are_compacted_before_they_are_read() {
    cold_member().run(async |cluster| {
        let client = cluster.client(0);
        let first = write_keys(&client, 1).await;
        for _ in 0..3 {
            write_keys(&client, 37).await;
        }
        reboot(&cluster).await;

        // The first response fills the client's window, and the other events stay queued.
        let mut replay = client.watch_from("key/", first).await.unwrap();
        replay.stop_reading();
        sleep(secs(1)).await;
        client.compact(client.revision().await.unwrap()).await.unwrap();
        sleep(secs(1)).await;

        replay.resume_reading();
        while replay.next_response().await.unwrap().compact_revision == 0 {}
    });
}
