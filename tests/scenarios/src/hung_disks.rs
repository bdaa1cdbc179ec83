//! Streams and probes on a member whose disk hangs.

use crate::support::{key, put_keys, restart_and_wait};
use sim_scenario::*;

#[test]
fn hung_follower_reports_a_revoked_lease_and_keeps_renewing_others() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(1).with_timeout(secs(1));
        let revoked = client.grant(10).await.unwrap();
        let kept = client.grant(10).await.unwrap();
        let stream = client.keep_alive_stream().await.unwrap();

        cluster.freeze_disk(1);
        cluster.client(2).revoke(revoked).await.unwrap();

        for _ in 0..5 {
            assert_eq!(stream.renew(revoked).await.unwrap(), 0);
            assert_eq!(stream.renew(kept).await.unwrap(), 10);
            sleep(secs(3)).await;
        }
    });
}

/// The revocation can be neither committed nor ruled out, so no member knows the lease's fate.
#[test]
fn undecidable_renewal_times_out_without_blocking_its_stream() {
    Scenario::new().run(async |cluster| {
        let client = cluster.client(1);
        let revoked = client.grant(10).await.unwrap();
        let kept = client.grant(10).await.unwrap();
        let stream = client.keep_alive_stream().await.unwrap();
        sleep(millis(100)).await;

        for member in cluster.members() {
            cluster.freeze_disk(member);
        }
        let revocation = client.with_timeout(secs(1)).revoke(revoked).await;
        assert_eq!(revocation.unwrap_err().code, Code::DeadlineExceeded);
        let same_stream = stream.clone();
        let undecided = cluster.spawn(async move { same_stream.renew(revoked).await });
        sleep(millis(100)).await;

        assert_eq!(timeout(secs(1), stream.renew(kept)).await.unwrap().unwrap(), 10);
        assert_eq!(undecided.await.unwrap_err(), "etcdserver: request timed out");
    });
}

#[test]
fn many_stuck_renewals_do_not_fill_their_stream() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0);
        let revoked = client.grant(10).await.unwrap();
        let kept = client.grant(10).await.unwrap();
        let stream = client.keep_alive_stream().await.unwrap();

        // Renewals of `revoked` must wait for its pending revocation, but must not block `kept`.
        let frozen = cluster.freeze_disk(0);
        let revocation = client.with_timeout(millis(100)).revoke(revoked).await;
        assert_eq!(revocation.unwrap_err().code, Code::DeadlineExceeded);
        let stuck = join_all((0..300).map(|_| stream.renew(revoked)));
        let renew_kept = async {
            sleep(millis(100)).await;
            assert_eq!(timeout(secs(2), stream.renew(kept)).await.unwrap().unwrap(), 10);
            frozen.end();
        };

        let (ttls, ()) = join(stuck, renew_kept).await;
        assert!(ttls.into_iter().all(|ttl| ttl.unwrap() == 0));
    });
}

#[test]
fn readyz_fails_while_a_quorum_of_disks_is_frozen() {
    Scenario::new().run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        sleep(secs(1)).await;
        let status = async |member, path| cluster.client(member).http_get(path).await.unwrap().0;

        cluster.freeze_disk(0);
        cluster.freeze_disk(1);
        assert_eq!(cluster.client(2).put("k", "v").await.unwrap_err().code, Code::Unavailable);
        sleep(secs(5)).await;
        for member in cluster.members() {
            assert_eq!(status(member, "/readyz").await, 503);
            assert_eq!(status(member, "/livez").await, 200);
        }

        cluster.heal().await;
        assert_eq!(status(0, "/readyz").await, 200);
    });
}

#[test]
fn watcher_that_waits_for_the_disk_does_not_delay_progress_notifications() {
    let scenario = Scenario::new().flag("snapshot-count", 10).flag("resident-bytes", 0);
    scenario.flag("watch-progress-notify-interval", "1s").run(async |cluster| {
        let client = cluster.client(1);
        put_keys(&client, 40).await;
        restart_and_wait(&cluster, 1).await;
        let request = pb::WatchCreateRequest {
            key: "idle".into(),
            progress_notify: true,
            ..Default::default()
        };
        let mut idle = client.watch_with(request).await.unwrap();

        cluster.freeze_disk(1);
        let mut replay = client.watch_from("key/", 1).await.unwrap();
        assert!(timeout(millis(500), replay.next()).await.is_none());

        for _ in 0..3 {
            assert!(timeout(secs(3), idle.next_response()).await.unwrap().is_ok());
        }
    });
}

#[test]
fn watcher_that_waits_for_the_disk_does_not_delay_other_lagging_watchers() {
    Scenario::new().flag("snapshot-count", 100).flag("resident-bytes", 0).run(async |cluster| {
        let client = cluster.client(1);
        put_keys(&client, 40).await;
        cluster.stop(1).await;
        restart_and_wait(&cluster, 1).await;
        let recent = client.put("recent", "v").await.unwrap();

        cluster.freeze_disk(1);
        let mut on_disk = client.watch_from("key/", 1).await.unwrap();
        assert!(timeout(millis(500), on_disk.next()).await.is_none());

        let mut in_memory = client.watch_from("recent", recent).await.unwrap();
        timeout(millis(500), in_memory.next()).await.unwrap().unwrap();

        cluster.end_faults().await;
        on_disk.next().await.unwrap();
    });
}

/// With this limit, a member keeps at most 8 MiB of unapplied entries.
const MEMORY_LIMIT_BYTES: usize = 64 << 20;

/// Writes 16 MiB in 64 puts, or stops at the first failure. Returns how many succeeded.
async fn write_until_failure(client: &Client) -> usize {
    for count in 0..64 {
        if client.put("large", vec![b'v'; 256 << 10]).await.is_err() {
            return count;
        }
    }
    64
}

/// Neither follower would be a better leader, and the two commit entries without the leader's disk.
#[test]
fn hung_leader_without_a_successor_applies_backpressure() {
    Scenario::new().flag("memory-limit-bytes", MEMORY_LIMIT_BYTES).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.partition(&[1], &[2]);
        sleep(secs(3)).await;

        cluster.stall_fsync(0);
        let written = write_until_failure(&cluster.client(1)).await;
        assert!((30..=33).contains(&written), "{written} puts succeeded");

        cluster.heal().await;
        cluster.client(1).put("k", "v").await.unwrap();
    });
}

/// Most of these writes wait in the admission queue, and some in the leader's backlog.
#[test]
fn queued_writes_time_out_while_nothing_commits() {
    Scenario::new().flag("memory-limit-bytes", 2 * MEMORY_LIMIT_BYTES).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stall_fsync(1);
        cluster.stall_fsync(2);

        let client = cluster.client(0).with_timeout(secs(60));
        let puts = join_all((0..50).map(|_| client.put("large", vec![b'v'; 500_000])));

        // A write waits for up to one request timeout in the queue, and another one in Raft.
        for result in timeout(secs(16), puts).await.expect("all puts should end") {
            assert_eq!(result.unwrap_err(), "etcdserver: request timed out");
        }
    });
}

/// The other members keep committing, so only the follower's disk shows that its queue is stuck.
#[test]
fn queued_writes_time_out_on_a_follower_whose_disk_hangs() {
    Scenario::new().flag("memory-limit-bytes", 8 * MEMORY_LIMIT_BYTES).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        cluster.stall_fsync(1);

        let client = cluster.client(1).with_timeout(secs(60));
        let puts = join_all((0..60).map(|_| client.put("large", vec![b'v'; 500_000])));

        // A write waits for up to two request timeouts in the queue, and another one in Raft.
        for result in timeout(secs(23), puts).await.expect("all puts should end") {
            assert_eq!(result.unwrap_err(), "etcdserver: request timed out");
        }
    });
}

#[test]
fn write_that_waits_for_a_hung_checkpoint_times_out() {
    let scenario = Scenario::new().members(1).flag("memory-limit-bytes", MEMORY_LIMIT_BYTES);
    let scenario = scenario.configure(|plan| plan.options.separate_wal_dir = true);
    scenario.run(async |cluster| {
        cluster.leader().await;
        let target = Target::Member(0);
        cluster.inject(Fault::DataStall { target, written_bytes: 1, for_ms: 60_000 });

        // The WAL still works, so puts succeed until they need a checkpoint to free memory.
        let client = cluster.client(0).with_timeout(secs(15));
        let error = loop {
            if let Err(error) = client.put("large", vec![b'v'; 500_000]).await {
                break error;
            }
        };
        assert_eq!(error, "etcdserver: request timed out");
    });
}

#[test]
fn follower_that_cannot_apply_stops_accepting_entries() {
    let scenario = Scenario::new().flag("memory-limit-bytes", MEMORY_LIMIT_BYTES);
    let scenario = scenario.configure(|plan| plan.options.cold_reads_per_mille = 1000);
    scenario.flag("resident-bytes", 0).run(async |cluster| {
        cluster.move_leader(0).await.unwrap();
        let client = cluster.client(0);
        put_keys(&client, 3).await;
        cluster.stop(1).await;
        restart_and_wait(&cluster, 1).await;

        // Applying this put reads the old value from disk.
        cluster.inject(Fault::ReadStall { target: Target::Member(1), for_ms: 10_000 });
        sleep(millis(10)).await;
        let put = pb::PutRequest { key: key(0).into(), ignore_value: true, ..Default::default() };
        client.call(put).await.unwrap();
        assert_eq!(write_until_failure(&client).await, 64);

        let view = cluster.internals().server(1).unwrap().status.view();
        let unapplied = view.last_index - view.applied;
        assert!((30..=40).contains(&unapplied), "{unapplied} entries are unapplied");
    });
}
