//! A restore or a forced start never reuses the revisions of the writes that it loses.

use crate::binary;
use crate::support::client::{
    channel, get_request, kv, op, put, put_request, wait_writable, with_timeout,
};
use crate::support::members::{stop, wipe};
use crate::support::timeouts::TIMEOUT;
use crate::support::tools::{ctl, restore, salvage};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_proto::etcdserverpb::watch_client::WatchClient;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use futures::{StreamExt, stream};
use harness::{Cluster, Run, detcdutl};
use std::path::{Path, PathBuf};

/// The revision of the only put in `start_with_backup`.
const KEPT: i64 = 2;
const LOST_WRITES: usize = 11;

async fn start_with_backup(member_count: usize) -> (Cluster, PathBuf) {
    let cluster = Cluster::start(&binary(), member_count, &[]).unwrap();
    let file = cluster.members[0].dir.with_file_name("backup.db");
    put_and_save(&cluster.members[0].client_url, "saved", &file).await;
    (cluster, file)
}

async fn put_and_save(url: &str, value: &str, file: &Path) {
    put(url, "key", value).await.unwrap();
    ctl(url, &format!("snapshot save {}", file.display()));
}

fn start(cluster: &mut Cluster, members: &[usize], flags: &[&str]) {
    for index in members {
        cluster.spawn_with(*index, flags).unwrap();
    }
    for index in members {
        cluster.wait_ready(*index, TIMEOUT).unwrap();
    }
}

/// Restores and starts a single member. Returns its revision.
async fn restore_alone(cluster: &mut Cluster, file: &Path, flags: &[&str]) -> i64 {
    wipe(cluster, &[0]);
    restore(cluster, 0, file, flags);
    start(cluster, &[0], &[]);
    revision(&cluster.members[0].client_url).await
}

/// Kills and restarts a single member. Returns its revision.
async fn restart_alone(cluster: &mut Cluster, flags: &[&str]) -> i64 {
    cluster.kill(0).unwrap();
    start(cluster, &[0], flags);
    revision(&cluster.members[0].client_url).await
}

async fn revision(url: &str) -> i64 {
    with_timeout(kv(url).range(get_request("key"))).await.unwrap().header.unwrap().revision
}

/// Puts `key` as many times as writes are lost, and returns the last revision.
async fn write(url: &str, value: &str) -> i64 {
    for _ in 0..LOST_WRITES {
        put(url, "key", value).await.unwrap();
    }
    revision(url).await
}

/// The value of `key` at `revision`, or the error message.
async fn read_at(url: &str, revision: i64) -> String {
    match with_timeout(kv(url).range(pb::RangeRequest { revision, ..get_request("key") })).await {
        Ok(response) => String::from_utf8_lossy(&response.kvs[0].value).into(),
        Err(status) => status.message().into(),
    }
}

/// The first response after `created` to a watch of `key`.
async fn watch_from(url: &str, start_revision: i64) -> pb::WatchResponse {
    let create = pb::WatchCreateRequest { key: "key".into(), start_revision, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());
    let mut watch = with_timeout(WatchClient::new(channel(url)).watch(requests)).await.unwrap();

    assert!(watch.message().await.unwrap().unwrap().created);
    tokio::time::timeout(TIMEOUT, watch.message()).await.unwrap().unwrap().unwrap()
}

/// Acts as a client that has seen the `lost` revision, after as many new writes as were lost.
async fn assert_loss_is_noticed(url: &str, lost: i64) {
    let jumped_to = revision(url).await;
    write(url, "new").await;

    let swap = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "key".into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(lost)),
            ..Default::default()
        }],
        success: vec![op(pb::request_op::Request::RequestPut(put_request("key", "swapped")))],
        failure: Vec::new(),
    };
    assert!(!with_timeout(kv(url).txn(swap)).await.unwrap().succeeded, "an unseen value was lost");

    for start_revision in [KEPT + 2, lost + 1] {
        let response = watch_from(url, start_revision).await;
        assert!(response.canceled && response.compact_revision == jumped_to, "{response:?}");
    }
    assert!(read_at(url, KEPT + 1).await.ends_with("has been compacted"));

    // A client that has seen only kept writes continues, and so does one that has reloaded.
    for start_revision in [KEPT + 1, jumped_to] {
        let response = watch_from(url, start_revision).await;
        assert_eq!(response.events[0].kv.as_ref().unwrap().mod_revision, jumped_to + 1);
    }
    assert_eq!([read_at(url, KEPT).await, read_at(url, jumped_to).await], ["saved"; 2]);
}

#[tokio::test]
async fn clients_notice_the_writes_that_a_restore_loses() {
    let (mut cluster, file) = start_with_backup(3).await;
    let urls = cluster.endpoints();
    let lost = write(&urls[0], "lost").await;

    wipe(&mut cluster, &[0, 1, 2]);
    for index in 0..3 {
        restore(&cluster, index, &file, &[]);
    }

    // The jump does not wait for the last member, which follows it later.
    start(&mut cluster, &[0, 1], &[]);
    assert_loss_is_noticed(&urls[1], lost).await;
    start(&mut cluster, &[2], &[]);
    assert_eq!(revision(&urls[2]).await, revision(&urls[1]).await);
}

#[tokio::test]
async fn clients_notice_the_writes_that_a_forced_start_loses() {
    let (mut cluster, _) = start_with_backup(3).await;
    let urls = cluster.endpoints();
    assert_eq!(revision(&urls[0]).await, KEPT);
    stop(&mut cluster, 0);
    assert!(wait_writable(&urls[1], TIMEOUT).await);
    let lost = write(&urls[1], "lost").await;

    wipe(&mut cluster, &[1, 2]);
    start(&mut cluster, &[0], &["--force-new-cluster"]);
    assert_loss_is_noticed(&urls[0], lost).await;
}

#[tokio::test]
async fn every_forced_start_of_a_member_that_has_run_jumps_unless_disabled() {
    const FORCE: &str = "--force-new-cluster";
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    assert_eq!(restart_alone(&mut cluster, &[FORCE]).await, 1, "a bootstrap loses nothing");
    assert_eq!(restart_alone(&mut cluster, &[]).await, 1);

    let first = restart_alone(&mut cluster, &[FORCE]).await;
    assert!(first > 1_000_000);

    // The directory could be a copy from that run, on which writes have since been lost.
    let jumped_to = restart_alone(&mut cluster, &[FORCE]).await;
    assert!(jumped_to > first);
    for flags in [&[][..], &[FORCE, "--revision-jump=false"]] {
        assert_eq!(restart_alone(&mut cluster, flags).await, jumped_to, "{flags:?}");
    }
}

#[tokio::test]
async fn each_restore_of_a_backup_jumps_past_the_previous_one_unless_disabled() {
    let (mut cluster, file) = start_with_backup(1).await;
    let url = cluster.endpoints().remove(0);

    restore_alone(&mut cluster, &file, &[]).await;
    let lost = write(&url, "lost").await;
    restore_alone(&mut cluster, &file, &[]).await;
    assert_loss_is_noticed(&url, lost).await;

    assert_eq!(restore_alone(&mut cluster, &file, &["--bump-revision=0"]).await, KEPT);
    assert_eq!(
        read_at(&url, 1 + KEPT).await,
        "etcdserver: mvcc: required revision is a future revision"
    );
}

#[tokio::test]
async fn backups_keep_a_jump_without_changing_the_keys_or_the_hash() {
    let (mut cluster, file) = start_with_backup(1).await;
    let url = cluster.endpoints().remove(0);
    let dir = cluster.members[0].dir.clone();
    let hash = || ctl(&url, "endpoint hashkv").split(", ").nth(1).unwrap().to_string();
    let original_hash = hash();

    // No write follows this jump. `backup` compares the file's hash with the member's.
    let jumped_to = restore_alone(&mut cluster, &file, &[]).await;
    assert_eq!(hash(), original_hash);
    let report = ctl(&url, &format!("backup {}", dir.with_file_name("backups").display()));
    assert!(report.contains(&format!("checked, at revision {jumped_to}")), "{report}");

    ctl(&url, &format!("snapshot save {}", file.display()));
    let status = detcdutl().args(["snapshot", "status"]).arg(&file).run_ok();
    assert!(status.contains(&format!(", {jumped_to}, 1, ")), "{status}");

    cluster.kill(0).unwrap();
    let salvaged = dir.with_file_name("salvaged.db");
    salvage(&dir, &["--backup", salvaged.to_str().unwrap()]);
    assert_eq!(restore_alone(&mut cluster, &salvaged, &["--bump-revision=0"]).await, jumped_to);

    // The skipped revisions survive a restore, both before and after a write, and a checkpoint.
    for expected in [jumped_to, jumped_to + 1] {
        assert_eq!(restore_alone(&mut cluster, &file, &["--bump-revision=0"]).await, expected);
        stop(&mut cluster, 0);
        start(&mut cluster, &[0], &[]);
        assert_eq!(hash() == original_hash, expected == jumped_to);
        assert!(read_at(&url, KEPT + 1).await.ends_with("has been compacted"));
        assert_eq!([read_at(&url, KEPT).await, read_at(&url, jumped_to).await], ["saved"; 2]);
        put_and_save(&url, "later", &file).await;
    }
}
