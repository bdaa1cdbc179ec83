//! Tests that the space of compacted data comes back without further writes.

use crate::binary;
use crate::client::{bounded, channel, get_request, kv, wait_writable};
use crate::space::{LIMIT, delete_all};
use detcd_proto::etcdserverpb as pb;
use harness::{Cluster, eventually_async};
use pb::maintenance_client::MaintenanceClient;
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use std::fs;
use std::ops::Range;
use std::path::Path;
use tonic::Status;

pub(crate) const VALUE_BYTES: u64 = 256 << 10;

/// The value of key `number`. It can't be compressed.
fn value(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES as usize];
    SmallRng::seed_from_u64(number).fill_bytes(&mut value);
    value
}

fn key(number: u64) -> String {
    format!("value/{number:05}")
}

pub(crate) async fn put_values(url: &str, numbers: Range<u64>) -> Result<(), Status> {
    let mut client = kv(url);
    for number in numbers {
        let (key, value) = (key(number).into(), value(number).into());
        bounded(client.put(pb::PutRequest { key, value, ..Default::default() })).await?;
    }
    Ok(())
}

/// Reads the values at one member, and waits for it until `LIMIT` for each.
pub(crate) async fn check_values(url: &str, numbers: impl Iterator<Item = u64>) {
    for number in numbers {
        let is_right = || async {
            let Ok(read) = bounded(kv(url).range(get_request(&key(number), false))).await else {
                return false;
            };
            assert!(read.kvs.len() == 1 && read.kvs[0].value == value(number), "value {number}");
            true
        };
        eventually_async(LIMIT, "a value is read", is_right).await;
    }
}

pub(crate) async fn compact(url: &str, revision: i64) {
    let compaction = pb::CompactionRequest { revision, physical: false };
    bounded(kv(url).compact(compaction)).await.expect("compactions go on");
}

pub(crate) async fn defragment(url: &str) {
    let mut client = MaintenanceClient::new(channel(url));
    let done = tokio::time::timeout(LIMIT, client.defragment(pb::DefragmentRequest {})).await;
    done.expect("it returns").expect("it frees space");
}

/// The length of all files below a directory.
pub(crate) fn bytes_in(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(dir).expect("it is there").flatten().map(bytes).sum()
}

/// A member with 48 values, of which most are in data files.
async fn filled() -> (Cluster, String) {
    let flags = ["--snapshot-count=20", "--resident-bytes=0"];
    let cluster = Cluster::start(&binary(), 1, &flags).expect("it starts");
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, LIMIT).await, "a fresh member takes writes");
    put_values(&url, 0..48).await.expect("there is space");
    let runs = cluster.members[0].dir.join("member/runs");
    eventually_async(LIMIT, "checkpoints are taken", async || bytes_in(&runs) > 30 * VALUE_BYTES)
        .await;
    (cluster, url)
}

#[tokio::test]
async fn compacted_data_leaves_the_disk_without_writes_and_also_after_a_restart() {
    for restarts in [false, true] {
        let (mut cluster, url) = filled().await;
        compact(&url, delete_all(&url).await).await;
        if restarts {
            cluster.kill(0).expect("it ends");
            cluster.spawn(0).expect("it starts");
        }
        let member = cluster.members[0].dir.join("member");
        let segments = || fs::read_dir(member.join("wal")).expect("it is there").count();
        let is_free = || async { bytes_in(&member.join("runs")) < VALUE_BYTES && segments() == 1 };
        eventually_async(LIMIT, "the space is free", is_free).await;
    }
}

#[tokio::test]
async fn defragment_returns_when_the_space_is_free() {
    let (mut cluster, url) = filled().await;
    // So little is not worth a rewrite otherwise.
    let mut revision = 0;
    for number in (0..48).step_by(4) {
        let delete = pb::DeleteRangeRequest { key: key(number).into(), ..Default::default() };
        let deleted = bounded(kv(&url).delete_range(delete)).await.expect("a delete");
        revision = deleted.header.expect("a response has a header").revision;
    }
    compact(&url, revision).await;
    defragment(&url).await;
    let bytes = bytes_in(&cluster.members[0].dir.join("member/runs"));
    assert!((36 * VALUE_BYTES..37 * VALUE_BYTES).contains(&bytes), "{bytes} for 36 values");
    cluster.kill(0).expect("it ends");
    cluster.spawn(0).expect("it starts");
    check_values(&url, (0..48).filter(|number| number % 4 != 0)).await;
    let deleted = bounded(kv(&url).range(get_request(&key(4), false))).await;
    assert_eq!(deleted.expect("a read").count, 0);
}
