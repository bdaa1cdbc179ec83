//! Full disks: what is rejected, what still works, and how the member recovers.

use crate::binary;
use crate::support::client::{channel, get_request, kv, with_timeout};
use crate::support::client::{leader, put, status, wait_writable};
use crate::support::members::{make_undialable, move_leader, wait_for_state};
use crate::support::space::{SPACE_EXCEEDED, SmallDisk, alarms, assert_no_space};
use crate::support::timeouts::LONG_TIMEOUT;
use crate::support::values::{VALUE_BYTES, check_values, put_values};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, eventually_async, http, scratch_dir, skip};

fn value(bytes: usize) -> String {
    "v".repeat(bytes)
}

/// Deletes nonexistent 1 MiB keys, so that only the WAL grows.
async fn grow_log(url: &str, mebibytes: usize) {
    for number in 0..mebibytes {
        let key = format!("{number}/{}", value(1 << 20)).into();
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        with_timeout(kv(url).delete_range(request)).await.expect("delete should succeed");
    }
}

/// Fetches `/status`, which a member serves in every state.
async fn status_page(url: &str) -> serde_json::Value {
    let response = http::Request::get(url, "/status").send_async().await;
    let body = response.map(|response| response.body).unwrap_or_default();
    serde_json::from_str(&body).unwrap_or_default()
}

/// Starts three members. The first has its data directory on `disk`, and these flags.
fn start_on(disk: &SmallDisk, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).unwrap();
    cluster.members[0].dir = disk.dir.join("m0");
    cluster.spawn_with(0, flags).unwrap();
    for index in 1..3 {
        cluster.spawn(index).unwrap();
    }
    for index in 0..3 {
        cluster.wait_ready(index, LONG_TIMEOUT).unwrap();
    }
    cluster
}

/// A member with a full disk stops serving, so that clients fail over. When another member dies,
/// the full one is needed for quorum, and serves everything except writes that add data.
#[tokio::test]
async fn full_member_stops_serving_unless_needed_for_quorum() {
    let Some(disk) = SmallDisk::mount("full", /* mebibytes */ 400) else {
        return skip("this process may not mount a file system");
    };
    let mut cluster = start_on(&disk, &["--disk-reserve-bytes=134217728"]);
    let urls = cluster.endpoints();

    put(&urls[0], "kept", "value").await.unwrap();
    move_leader(&urls, 0).await;

    // The first failed put must be a connection error, not an out-of-space error.
    let filler = disk.fill_leaving(1 << 20);
    eventually_async(LONG_TIMEOUT, "the member rejects clients", async || {
        let Err(status) = put(&urls[0], "a", "b").await else { return false };
        assert_ne!(status.message(), SPACE_EXCEEDED);
        true
    })
    .await;

    wait_for_state(&urls[0], "disk-full").await;
    assert_eq!(http::get_async(&urls[0], "/readyz").await.status, 503);
    leader(&urls[1..], LONG_TIMEOUT).await.expect("a new leader should be elected");
    for url in &urls[1..] {
        put(url, "meanwhile", "yes").await.expect("other members should have space");
    }

    cluster.kill(2).unwrap();
    wait_for_state(&urls[0], "serving").await;
    assert_no_space("a put on a full disk", put(&urls[0], "a", "b").await);
    assert!(alarms(&urls[1]).await.is_empty(), "unexpected alarm");
    let read = with_timeout(kv(&urls[0]).range(get_request("kept"))).await;
    assert_eq!(read.expect("reads should still work").kvs.len(), 1);

    // Write more than fits in the current segment, so that the WAL needs the reserve.
    grow_log(&urls[0], /* mebibytes */ 80).await;
    let errors = status(&urls[0]).await.expect("status should still work").errors;
    assert!(errors.iter().any(|text| text.contains("disk of this member is full")), "{errors:?}");

    std::fs::remove_file(filler).unwrap();
    assert!(wait_writable(&urls[0], LONG_TIMEOUT).await, "writes should resume");
    assert!(disk.dir.join("m0/member/reserve").exists(), "disk reserve should be recreated");
}

#[tokio::test]
async fn follower_with_a_full_data_disk_bounds_its_log_and_raises_no_alarm() {
    let Some(disk) = SmallDisk::mount("no-checkpoints", /* mebibytes */ 100) else {
        return skip("this process may not mount a file system");
    };
    let wal_dir = scratch_dir("wal").unwrap();
    let cluster = start_on(&disk, &[&format!("--wal-dir={}", wal_dir.display())]);
    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;

    let filler = disk.fill_leaving(0);
    wait_for_state(&urls[0], "disk-full").await;

    // On this volume, the bound is 32 MiB.
    let count = (48 << 20) / VALUE_BYTES;
    put_values(&urls[1], 0..count).await.expect("other members should have space");
    assert!(alarms(&urls[1]).await.is_empty());

    // Without the third member, quorum would depend on a member that accepts no entries.
    let id = status(&urls[2]).await.unwrap().header.unwrap().member_id;
    let mut client = pb::cluster_client::ClusterClient::new(channel(&urls[1]));
    let removed = with_timeout(client.member_remove(pb::MemberRemoveRequest { id })).await;
    assert_eq!(removed.expect_err("should be rejected").message(), "etcdserver: unhealthy cluster");

    let applied = status_page(&urls[0]).await["applied"].as_u64().unwrap();
    assert!(applied < count * 9 / 10, "member applied {applied} of {count} entries");

    std::fs::remove_file(filler).unwrap();
    wait_for_state(&urls[0], "serving").await;
    check_values(&urls[0], [0, count - 1].into_iter()).await;
    drop(cluster);
    std::fs::remove_dir_all(wal_dir).unwrap();
}

#[tokio::test]
async fn full_member_stops_serving_even_if_a_healthy_voter_is_undialable() {
    let Some(disk) = SmallDisk::mount("hidden-voter", /* mebibytes */ 100) else {
        return skip("this process may not mount a file system");
    };
    let mut cluster = start_on(&disk, &[]);
    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;
    make_undialable(&mut cluster, 2);

    disk.fill_leaving(0);
    wait_for_state(&urls[0], "disk-full").await;
}
