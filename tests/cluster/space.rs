//! Tests of an exceeded quota and of a full disk: what is refused, what still works, and how the
//! member recovers.

use crate::binary;
use crate::client::{
    bounded, channel, get_request, kv, leader, put, put_request, status, wait_writable,
};
use crate::garbage::{VALUE_BYTES, check_values, put_values};
use crate::states::wait_state;
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, Run, eventually_async, http, scratch_dir, skip};
use pb::alarm_request::AlarmAction;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tonic::{Code, Status};

pub(crate) const LIMIT: Duration = Duration::from_secs(120);
const EXCEEDED: &str = "etcdserver: mvcc: database space exceeded";

fn value(bytes: usize) -> String {
    "v".repeat(bytes)
}

pub(crate) fn assert_refused<T: std::fmt::Debug>(what: &str, response: Result<T, Status>) {
    let status = response.expect_err(what);
    assert_eq!(status.code(), Code::ResourceExhausted, "{what}: {status:?}");
    assert_eq!(status.message(), EXCEEDED, "{what}");
}

pub(crate) async fn alarms(url: &str, action: AlarmAction, member_id: u64) -> Vec<pb::AlarmMember> {
    let alarm = if action == AlarmAction::Get { 0 } else { pb::AlarmType::Nospace as i32 };
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    let mut client = MaintenanceClient::new(channel(url));
    bounded(client.alarm(request)).await.expect("alarms always get a response").alarms
}

async fn grant(url: &str) -> Result<pb::LeaseGrantResponse, Status> {
    let request = pb::LeaseGrantRequest { ttl: 60, id: 0 };
    bounded(LeaseClient::new(channel(url)).lease_grant(request)).await
}

fn txn(op: Request) -> pb::TxnRequest {
    let success = vec![pb::RequestOp { request: Some(op) }];
    pb::TxnRequest { success, ..Default::default() }
}

pub(crate) async fn delete_all(url: &str) -> i64 {
    let request = pb::DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let deleted = bounded(kv(url).delete_range(request)).await.expect("deletes go on");
    deleted.header.expect("a response has a header").revision
}

/// Puts until one is refused. Returns the number of successful puts.
async fn fill(url: &str, bytes: usize) -> usize {
    for number in 0.. {
        match put(url, &format!("fill/{number}"), &value(bytes)).await {
            Ok(_) => assert!(number < 10_000, "the quota is not kept"),
            refused => {
                assert_refused("a put above the quota", refused);
                return number;
            }
        }
    }
    unreachable!("the loop ends with a refusal")
}

#[tokio::test]
async fn a_quota_refuses_what_takes_room_and_is_cleared_by_compaction() {
    let quota = ["--quota-backend-bytes=4194304"];
    let cluster = Cluster::start(&binary(), 3, &quota).expect("three members start");
    let urls = cluster.endpoints();
    let (first, second) = (&urls[0], &urls[1]);
    assert!(wait_writable(first, LIMIT).await, "a fresh cluster takes writes");
    let count = fill(first, 64 << 10).await;
    assert!((55..=64).contains(&count), "{count} puts of 64 KiB fit into 4 MiB");

    eventually_async(LIMIT, "an alarm", async || {
        !alarms(second, AlarmAction::Get, 0).await.is_empty()
    })
    .await;
    assert_refused("a put at another member", put(second, "a", "b").await);
    assert_refused("a lease", grant(second).await);
    let writes = txn(Request::RequestPut(put_request("a", "b")));
    assert_refused("a transaction with a put", bounded(kv(second).txn(writes)).await);
    let reads = txn(Request::RequestRange(get_request("fill/0", false)));
    bounded(kv(second).txn(reads)).await.expect("a transaction without a put");
    let read = bounded(kv(second).range(get_request("fill/0", false))).await;
    assert_eq!(read.expect("reads go on").kvs.len(), 1);
    let output = status(first).await.expect("the status goes on");
    assert!(output.errors.iter().any(|text| text.contains("alarm:NOSPACE")), "{:?}", output.errors);
    assert_eq!(output.db_size_quota, 4 << 20);
    assert!(output.db_size as u64 > (4 << 20) * 9 / 10, "{}", output.db_size);

    // If an operator clears the alarm, the next write that exceeds the quota raises it again.
    for alarm in alarms(first, AlarmAction::Get, 0).await {
        alarms(first, AlarmAction::Deactivate, alarm.member_id).await;
    }
    fill(first, 64 << 10).await;
    eventually_async(LIMIT, "an alarm", async || {
        !alarms(second, AlarmAction::Get, 0).await.is_empty()
    })
    .await;

    let revision = delete_all(second).await;
    let compaction = pb::CompactionRequest { revision, physical: true };
    bounded(kv(second).compact(compaction)).await.expect("compaction goes on");
    let mut client = MaintenanceClient::new(channel(second));
    bounded(client.defragment(pb::DefragmentRequest {})).await.expect("it responds");
    let cleared = || async { alarms(first, AlarmAction::Get, 0).await.is_empty() };
    eventually_async(LIMIT, "every member took its alarm back", cleared).await;
    for url in &urls {
        put(url, "again", "yes").await.expect("there is space");
    }
}

/// A small file system, mounted until this value is dropped.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    /// None if this process may not mount file systems.
    pub(crate) fn mount(label: &str, mebibytes: u64) -> Option<SmallDisk> {
        let dir = scratch_dir(label).expect("a scratch directory");
        let size = format!("size={mebibytes}m");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&dir);
        if !mount.succeeds() {
            std::fs::remove_dir(&dir).expect("it is empty");
            return None;
        }
        Some(SmallDisk(dir))
    }

    /// Uses all of its space except this many bytes.
    fn fill(&self, free_bytes: u64) -> PathBuf {
        let path = self.0.join("filler");
        let mut file = File::create(&path).expect("a file fits");
        while free(&self.0) > free_bytes {
            let bytes = (free(&self.0) - free_bytes).min(16 << 20);
            let bytes = usize::try_from(bytes).expect("it is small");
            file.write_all(&vec![1; bytes]).expect("there was space");
        }
        path
    }
}

pub(crate) fn free(dir: &Path) -> u64 {
    let text = Command::new("df").args(["--output=avail", "-B1"]).arg(dir).run().stdout;
    let line = text.lines().nth(1).expect("df names one file system");
    line.trim().parse().expect("a number of bytes")
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if Command::new("umount").arg("-l").arg(&self.0).succeeds() {
            drop(std::fs::remove_dir(&self.0));
        }
    }
}

pub(crate) async fn move_leader(urls: &[String], target: usize) {
    let target_id = status(&urls[target]).await.expect("it is up").header.expect("one").member_id;
    eventually_async(LIMIT, "the leadership moved", async || {
        let Some(now) = leader(urls, LIMIT).await else { return false };
        if now == target {
            return true;
        }
        let mut client = MaintenanceClient::new(channel(&urls[now]));
        drop(bounded(client.move_leader(pb::MoveLeaderRequest { target_id })).await);
        false
    })
    .await;
}

/// Deletes keys that do not exist, with names of a mebibyte, so that only the log grows.
async fn grow_log(url: &str, mebibytes: usize) {
    for number in 0..mebibytes {
        let key = format!("{number}/{}", value(1 << 20)).into();
        let request = pb::DeleteRangeRequest { key, ..Default::default() };
        bounded(kv(url).delete_range(request)).await.expect("deletes go on");
    }
}

/// The page `/status` of a member, which it serves in every state.
async fn status_page(url: &str) -> serde_json::Value {
    let response = http::Request::get(url, "/status").send_async().await;
    let body = response.map(|response| response.body).unwrap_or_default();
    serde_json::from_str(&body).unwrap_or_default()
}

/// Starts three members. The first has its data directory on `disk`, and these flags.
fn start_on(disk: &SmallDisk, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(&binary(), 3, &[]).expect("ports are free");
    cluster.members[0].dir = disk.0.join("m0");
    cluster.spawn_with(0, flags).expect("it starts");
    (1..3).for_each(|index| cluster.spawn(index).expect("it starts"));
    (0..3).for_each(|index| cluster.wait_ready(index, LIMIT).expect("it is ready"));
    cluster
}

#[tokio::test]
async fn a_full_member_steps_aside_unless_the_cluster_needs_it() {
    let Some(disk) = SmallDisk::mount("full", 400) else {
        return skip("this process may not mount a file system");
    };
    let mut cluster = start_on(&disk, &["--disk-reserve-bytes=134217728"]);
    let urls = cluster.endpoints();
    put(&urls[0], "kept", "value").await.expect("there is space");
    move_leader(&urls, 0).await;

    // The first put that fails is turned away with its connection, and none is refused for space.
    let filler = disk.fill(1 << 20);
    eventually_async(LIMIT, "it turns clients away", async || {
        let Err(status) = put(&urls[0], "a", "b").await else { return false };
        assert_ne!(status.message(), EXCEEDED);
        true
    })
    .await;
    wait_state(&urls[0], "disk-full").await;
    assert_eq!(http::get_async(&urls[0], "/readyz").await.status, 503);
    leader(&urls[1..], LIMIT).await.expect("another member leads");
    for url in &urls[1..] {
        put(url, "meanwhile", "yes").await.expect("the others have space");
    }

    cluster.kill(2).expect("it ends");
    wait_state(&urls[0], "serving").await;
    assert_refused("a put on a full disk", put(&urls[0], "a", "b").await);
    assert!(alarms(&urls[1], AlarmAction::Get, 0).await.is_empty(), "that is no alarm");
    let read = bounded(kv(&urls[0]).range(get_request("kept", false))).await;
    assert_eq!(read.expect("reads go on").kvs.len(), 1);
    // More than the free part of a segment, so that the log needs the reserve.
    grow_log(&urls[0], 80).await;
    let errors = status(&urls[0]).await.expect("the status goes on").errors;
    assert!(errors.iter().any(|text| text.contains("disk of this member is full")), "{errors:?}");

    std::fs::remove_file(filler).expect("it is there");
    assert!(wait_writable(&urls[0], LIMIT).await, "the member takes writes again");
    assert!(disk.0.join("m0/member/reserve").exists(), "the reserve stands again");
}

#[tokio::test]
async fn a_follower_without_checkpoints_raises_no_alarm_and_bounds_its_entries() {
    let Some(disk) = SmallDisk::mount("no-checkpoints", 100) else {
        return skip("this process may not mount a file system");
    };
    let wal_dir = scratch_dir("wal").expect("a scratch directory");
    let cluster = start_on(&disk, &[&format!("--wal-dir={}", wal_dir.display())]);
    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;

    let filler = disk.fill(0);
    wait_state(&urls[0], "disk-full").await;
    // On this volume, the bound is 32 MiB.
    let count = (48 << 20) / VALUE_BYTES;
    put_values(&urls[1], 0..count).await.expect("the others have space");
    assert!(alarms(&urls[1], AlarmAction::Get, 0).await.is_empty());
    // Without the third member, the quorum would depend on one that takes no entries.
    let id = status(&urls[2]).await.expect("it serves").header.expect("a header").member_id;
    let mut client = pb::cluster_client::ClusterClient::new(channel(&urls[1]));
    let removed = bounded(client.member_remove(pb::MemberRemoveRequest { id })).await;
    assert_eq!(removed.expect_err("it is refused").message(), "etcdserver: unhealthy cluster");

    let applied = status_page(&urls[0]).await["applied"].as_u64().expect("a number");
    assert!(applied < count * 9 / 10, "it has taken {applied} of {count} entries");

    std::fs::remove_file(filler).expect("it is there");
    wait_state(&urls[0], "serving").await;
    check_values(&urls[0], [0, count - 1].into_iter()).await;
    drop(cluster);
    std::fs::remove_dir_all(wal_dir).expect("it was made here");
}

#[tokio::test]
async fn a_full_member_steps_aside_for_a_voter_that_it_cannot_dial() {
    let Some(disk) = SmallDisk::mount("hidden-voter", 100) else {
        return skip("this process may not mount a file system");
    };
    let mut cluster = start_on(&disk, &[]);
    let urls = cluster.endpoints();
    move_leader(&urls, 1).await;
    crate::moved_members::hide(&mut cluster, 2);

    disk.fill(0);
    wait_state(&urls[0], "disk-full").await;
}
