//! Measures on the heap what watchers and reads keep alive, when tiny and huge values are
//! neighbors. The member's own counters play no part.

use crate::support::{key, restart_and_wait};
use sim_machine::heap;
use sim_scenario::pb::WatchCreateRequest;
use sim_scenario::pb::watch_create_request::FilterType;
use sim_scenario::*;

const MIB: i64 = 1 << 20;

/// A member with a block cache of 2 MiB and watch queues of 4 MiB, and no values in memory.
fn small_member() -> Scenario {
    let scenario = Scenario::new().members(1).flag("memory-limit-bytes", 64 * MIB);
    scenario.flag("snapshot-count", 10).flag("resident-bytes", 0)
}

/// The heap that is freed by closing a watch, which stalls while `writes` runs.
async fn bytes_held_by_stalled_watcher(
    client: &Client,
    request: WatchCreateRequest,
    writes: impl Future<Output = ()>,
) -> i64 {
    let watch = client.watch_with(request).await.unwrap();
    watch.stop_reading();
    // The events for these long keys fill the stream's window and the member's output buffer.
    for _ in 0..4 {
        let filler = format!("note/{}", "x".repeat(60_000));
        client.put(&filler, "").await.unwrap();
        client.delete(&filler).await.unwrap();
    }
    writes.await;
    sleep(secs(5)).await;

    let before = heap::used_bytes();
    drop(watch);
    sleep(millis(100)).await;
    before - heap::used_bytes()
}

fn notes() -> WatchCreateRequest {
    WatchCreateRequest { key: "note/".into(), range_end: "note0".into(), ..Default::default() }
}

#[test]
fn watcher_of_tiny_values_does_not_hold_their_huge_neighbors() {
    small_member().run(async |cluster| {
        let client = cluster.client(0);
        let writes = async {
            let mut rng = cluster.rng();
            for _ in 0..40 {
                let huge = vec![b'v'; rng.between(100_000, 500_000) as usize];
                let txn = Txn::new().then_put("huge", huge).then_put("note/a", "tiny");
                client.txn(txn).await.unwrap();
            }
        };

        let held = bytes_held_by_stalled_watcher(&client, notes(), writes).await;
        assert!(held < MIB, "the watcher holds {held} bytes");
    });
}

#[test]
fn watcher_of_deletes_does_not_hold_the_deleted_values() {
    small_member().run(async |cluster| {
        let client = cluster.client(0);
        let writes = async {
            for _ in 0..40 {
                client.put("note/a", vec![b'v'; 300_000]).await.unwrap();
                client.delete("note/a").await.unwrap();
            }
        };

        let request = WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..notes() };
        let held = bytes_held_by_stalled_watcher(&client, request, writes).await;
        assert!(held < MIB, "the watcher holds {held} bytes");
    });
}

#[test]
fn cold_list_of_tiny_values_does_not_hold_their_blocks() {
    // Only the smaller neighbors share their blocks.
    for (keys, neighbor_bytes) in [(40, 300_000), (256, 16_300)] {
        let scenario = small_member().configure(|plan| plan.options.cold_reads_per_mille = 1000);
        scenario.run(async |cluster| {
            let client = cluster.client(0);
            for number in 0..keys {
                let txn = Txn::new().then_put(key(number), "tiny");
                client.txn(txn.then_put("neighbor", vec![b'v'; neighbor_bytes])).await.unwrap();
            }
            cluster.stop(0).await;
            restart_and_wait(&cluster, 0).await;
            sleep(secs(5)).await;

            let before = heap::used_bytes();
            heap::take_peak_bytes();
            assert_eq!(client.get_prefix("key/").await.unwrap().len(), keys);
            let peak = heap::take_peak_bytes() - before;
            assert!(peak < 2 * MIB, "the list of {keys} keys took {peak} bytes");
        });
    }
}
