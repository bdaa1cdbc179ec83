//! A restored cluster continues at a revision that no client has seen.

use detcd_proto::Error::Compacted;
use sim_scenario::*;

#[test]
fn clients_notice_the_writes_that_a_restore_loses() {
    Scenario::new().background_load(10).run(async |cluster| {
        let client = cluster.client(0);
        client.put("/k", "kept").await.unwrap();
        let snapshot = client.save_snapshot().await.unwrap();
        client.put("/k", "lost").await.unwrap();
        let lost = client.put("/k", "also lost").await.unwrap();

        cluster.restore(&snapshot).await;
        assert!(client.put("/k", "new").await.unwrap() > lost);

        let swap = Txn::new().if_mod_revision("/k", lost).then_put("/k", "swapped");
        assert!(!client.txn(swap).await.unwrap().succeeded);
        let mut resumed = client.watch_from("/k", lost + 1).await.unwrap();
        assert!(resumed.next_response().await.unwrap().compact_revision > lost);

        // The checkers follow the background load across the jump, and through a second one.
        sleep(secs(10)).await;
        let snapshot = client.save_snapshot().await.unwrap();
        cluster.restore(&snapshot).await;
        sleep(secs(3)).await;
        assert_eq!(client.get("/k").await.unwrap(), "new");
    });
}

#[test]
fn retention_by_revisions_does_not_count_skipped_ones() {
    let scenario = Scenario::new().members(1).flag("auto-compaction-mode", "revision");
    scenario.flag("auto-compaction-retention", 20).run(async |cluster| {
        let client = cluster.client(0);
        let mut revisions = Vec::new();
        for _ in 0..40 {
            revisions.push(client.put("k", "v").await.unwrap());
        }
        let snapshot = client.save_snapshot().await.unwrap();

        cluster.restore(&snapshot).await;
        client.put("k", "after the jump").await.unwrap();
        sleep(secs(310)).await;

        let read_at =
            |revision| pb::RangeRequest { key: "k".into(), revision, ..Default::default() };
        assert_eq!(client.call(read_at(revisions[30])).await.unwrap().kvs[0].value, "v");
        assert!(client.call(read_at(revisions[10])).await.unwrap_err().is(Compacted));
    });
}
