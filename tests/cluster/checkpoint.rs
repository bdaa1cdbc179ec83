//! Tests that a member that was down while the log was released catches up with a snapshot, and
//! that its watchers miss nothing.

use crate::binary;
use crate::client::{CALL_MAX, bounded, channel, kv, leader, put, wait_writable};
use crate::kill::everything;
use detcd_proto::etcdserverpb as pb;
use harness::Run;
use harness::{Cluster, eventually_async};
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Far more entries than the log keeps.
const WRITES: usize = 400;

/// The revisions that a watch of `w/` from `start` on receives, up to `end`.
async fn watched(url: &str, start: i64, end: i64) -> Vec<i64> {
    let create = pb::WatchCreateRequest {
        key: "w/".into(),
        range_end: "w0".into(),
        start_revision: start,
        ..Default::default()
    };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests =
        futures::StreamExt::chain(futures::stream::iter([request]), futures::stream::pending());
    let mut client = WatchClient::new(channel(url));
    let mut stream = client.watch(requests).await.expect("a stream").into_inner();
    let mut revisions = Vec::new();
    while revisions.last().is_none_or(|last| *last < end) {
        let message = tokio::time::timeout(CALL_MAX, stream.message()).await;
        let message = message.expect("an event in time").expect("no error").expect("no end");
        assert!(!message.canceled, "{message:?}");
        let kvs = message.events.into_iter().filter_map(|event| event.kv);
        revisions.extend(kvs.map(|kv| kv.mod_revision));
    }
    revisions
}

#[tokio::test]
async fn a_member_that_fell_behind_the_log_comes_back_by_a_snapshot() {
    let flags = ["--snapshot-count=50", "--snapshot-catchup-entries=5", "--resident-bytes=1000"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).expect("three members start");
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "a fresh cluster takes writes");
    let first = put(&urls[0], "w/first", "value").await.expect("a put");
    let first = first.header.expect("a response has a header").revision;
    let led = leader(&urls, TIMEOUT).await.expect("a leader");
    let lagging = (led + 1) % urls.len();
    cluster.kill(lagging).expect("the member dies");
    let mut last = first;
    for number in 0..WRITES {
        let value = format!("{number:0>100}");
        let response =
            put(&urls[led], &format!("w/{}", number % 100), &value).await.expect("a put");
        last = response.header.expect("a response has a header").revision;
    }
    cluster.spawn(lagging).expect("the member starts again");
    cluster.wait_ready(lagging, TIMEOUT).expect("the member serves again");
    eventually_async(TIMEOUT, "the member catches up", async || {
        everything(&urls[lagging]).await.len() >= 101
    })
    .await;
    let log = cluster.log(lagging).expect("the member writes a log");
    assert!(log.contains("snapshot installed"), "it came back by the log:\n{log}");
    let expected: Vec<i64> = (first..=last).collect();
    assert_eq!(watched(&urls[lagging], first, last).await, expected, "every event once, in order");
    // The member has stored its new state, so it also survives a kill.
    cluster.kill(lagging).expect("the member dies");
    cluster.spawn(lagging).expect("the member starts again");
    cluster.wait_ready(lagging, TIMEOUT).expect("the member serves again");
    assert_eq!(everything(&urls[lagging]).await, everything(&urls[led]).await);
    let compact = pb::CompactionRequest { revision: last, physical: true };
    bounded(kv(&urls[lagging]).compact(compact)).await.expect("a compaction");
    assert_eq!(watched(&urls[led], last, last).await, [last]);
}

#[tokio::test]
async fn a_log_on_a_disk_of_its_own_is_never_left_behind() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).expect("a member is prepared");
    let url = cluster.endpoints().remove(0);
    let wal_dir = cluster.members[0].dir.with_extension("wal");
    let flag = |dir: &Path| format!("--wal-dir={}", dir.display());
    cluster.spawn_with(0, &[&flag(&wal_dir)]).expect("the binary runs");
    cluster.wait_ready(0, TIMEOUT).expect("the member serves");
    put(&url, "w/key", "value").await.expect("a put");
    assert!(!cluster.members[0].dir.join("member/wal").exists(), "the log is elsewhere");
    cluster.kill(0).expect("the member dies");
    // Without the flag it finds its log. With another directory in the flag, it refuses to begin a
    // new log.
    cluster.spawn(0).expect("the member starts again");
    cluster.wait_ready(0, TIMEOUT).expect("the member serves again");
    assert_eq!(everything(&url).await.len(), 1);
    cluster.kill(0).expect("the member dies");
    let other = cluster.members[0].dir.with_extension("other");
    cluster.spawn_with(0, &[&flag(&other)]).expect("the binary runs");
    let status = cluster.wait_exit(0, TIMEOUT).expect("a process to wait for");
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
    let log = cluster.log(0).expect("the member writes a log");
    assert!(log.contains(&*wal_dir.to_string_lossy()), "it says where the log is:\n{log}");
}

#[tokio::test]
async fn a_rehearsal_on_copies_leaves_the_original_log_alone() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).expect("a member is prepared");
    let url = cluster.endpoints().remove(0);
    let original = cluster.members[0].dir.with_extension("original");
    let original_log = original.join("log").display().to_string();
    cluster.members[0].dir = original.join("data");
    cluster.spawn_with(0, &["--wal-dir", &original_log]).expect("the binary runs");
    cluster.wait_ready(0, TIMEOUT).expect("the member serves");
    put(&url, "w/key", "value").await.expect("a put");
    cluster.kill(0).expect("the member dies");

    let copy = original.with_extension("copy");
    let untouched = original.with_extension("untouched");
    for target in [&copy, &untouched] {
        assert!(Command::new("cp").arg("-a").arg(&original).arg(target).succeeds());
    }

    cluster.members[0].dir = copy.join("data");
    let verified =
        harness::detcdutl().args(["verify", "--data-dir"]).arg(copy.join("data")).output();
    let warning = String::from_utf8(verified.expect("it runs").stderr).expect("text");
    assert!(warning.contains("that is the log of the original"), "{warning}");

    cluster.spawn_with(0, &["--force-new-cluster"]).expect("the binary runs");
    let status = cluster.wait_exit(0, TIMEOUT).expect("a process to wait for");
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
    let log = cluster.log(0).expect("the member writes a log");
    let refusal = log.lines().last().expect("it says why");
    assert!(refusal.contains("a copy of the log") && !refusal.contains(&original_log), "{refusal}");

    let flag = format!("--wal-dir={}", copy.join("log").display());
    cluster.spawn_with(0, &["--force-new-cluster", &flag]).expect("the binary runs");
    cluster.wait_ready(0, TIMEOUT).expect("the copy serves");
    assert_eq!(everything(&url).await.len(), 1);
    assert!(Command::new("diff").arg("-r").arg(original).arg(untouched).succeeds());
}
