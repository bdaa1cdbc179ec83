//! Tests of corrupt files. If a data file is corrupt while its member is running, the member still
//! returns correct values and replaces the data file. If no member can supply the lost state, the
//! operator recovers with `--force-new-cluster`.

use crate::binary;
use crate::support::client::{channel, get_request, kv, with_timeout};
use crate::support::client::{leader, put, wait_writable};
use crate::support::files::checkpoint_files;
use crate::support::members::wait_for_state;
use detcd_proto::etcdserverpb as pb;
use detcd_storage::SegmentName;
use harness::{Cluster, Run, detcdutl};
use pb::maintenance_client::MaintenanceClient;
use std::collections::BTreeMap;
use std::fs;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Generous, because the machine may be busy.
const TIMEOUT: Duration = Duration::from_secs(180);
const KEYS: usize = 200;
/// Offsets that fall within the first block's records, regardless of their contents.
const CORRUPT_BYTES: std::ops::Range<u64> = 100..110;

/// The data files of a member, oldest first.
fn data_files(data_dir: &Path) -> Vec<PathBuf> {
    checkpoint_files(data_dir, "run")
}

/// The length of a file, or 0 if it has been removed.
fn size_bytes(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |found| found.len())
}

/// All values that a member returns.
async fn read_all(url: &str) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut request = get_request("d/");
    request.range_end = "d0".into();
    let response = with_timeout(kv(url).range(request)).await.unwrap();
    response.kvs.iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect()
}

/// Changes some bytes in the first block of a file.
fn corrupt_file(data_file: &Path) {
    let file = OpenOptions::new().read(true).write(true).open(data_file).unwrap();
    for offset in CORRUPT_BYTES {
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 0x55], offset).unwrap();
    }
}

/// A three-member cluster in which one follower has a corrupt data file.
struct Corrupted {
    cluster: Cluster,
    leader_index: usize,
    victim: usize,
}

/// Starts three members that keep no values in memory, writes, and corrupts a data file of one
/// member.
async fn corrupt_cluster() -> Corrupted {
    let flags = ["--snapshot-count=50", "--resident-bytes=0", "--scrub-bytes-per-second=0"];
    let cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");

    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    for number in 0..KEYS {
        let value = format!("{number:0>100}");
        put(&urls[leader_index], &format!("d/{number}"), &value).await.unwrap();
    }

    let victim = (leader_index + 1) % urls.len();
    let data_dir = &cluster.members[victim].dir;
    let begin = Instant::now();
    let mut before = Vec::new();

    // Once new data files stop appearing, the largest one holds values found in no other file.
    let largest = loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let now = data_files(data_dir);
        if now == before
            && let Some(largest) = now.iter().max_by_key(|file| size_bytes(file))
        {
            break largest.clone();
        }
        before = now;
        assert!(begin.elapsed() < TIMEOUT, "no checkpoint was taken");
    };

    corrupt_file(&largest);
    Corrupted { cluster, leader_index, victim }
}

async fn wait_for_repair(cluster: &Cluster, victim: usize) {
    cluster.wait_for_log(victim, "replaced corrupt data file", TIMEOUT).await;
}

#[tokio::test]
async fn corrupt_value_is_never_served_and_is_repaired_from_a_peer() {
    let Corrupted { mut cluster, leader_index, victim } = corrupt_cluster().await;
    let urls = cluster.endpoints();
    let expected = read_all(&urls[leader_index]).await;

    assert_eq!(read_all(&urls[victim]).await, expected, "reads should return the written values");
    wait_for_repair(&cluster, victim).await;

    // The new data file is complete, so the member can start from it.
    cluster.kill(victim).unwrap();
    cluster.spawn(victim).unwrap();
    cluster.wait_ready(victim, TIMEOUT).unwrap();
    assert_eq!(read_all(&urls[victim]).await, expected);
}

/// The largest data file of a member.
fn largest(data_dir: &Path) -> PathBuf {
    let files = data_files(data_dir).into_iter();
    files.max_by_key(|file| size_bytes(file)).unwrap()
}

async fn hash_kv(url: &str, revision: i64) -> u32 {
    let mut client = MaintenanceClient::new(channel(url));
    with_timeout(client.hash_kv(pb::HashKvRequest { revision })).await.unwrap().hash
}

#[tokio::test]
async fn range_stream_and_hash_kv_wait_for_repair() {
    let Corrupted { cluster, leader_index, victim } = corrupt_cluster().await;
    let urls = cluster.endpoints();

    let mut request = get_request("d/");
    request.range_end = "d0".into();

    let mut stream = with_timeout(kv(&urls[victim]).range_stream(request)).await.unwrap();
    let mut found = BTreeMap::new();
    while let Some(response) = stream.message().await.expect("corrupt values should be repaired") {
        let kvs = response.range_response.unwrap().kvs;
        found.extend(kvs.iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())));
    }
    assert_eq!(found, read_all(&urls[leader_index]).await);

    // Corrupt the member again after the repair, this time for HashKV.
    wait_for_repair(&cluster, victim).await;
    corrupt_file(&largest(&cluster.members[victim].dir));
    let response = put(&urls[victim], "last", "put").await.unwrap();
    let revision = response.header.unwrap().revision;

    // HashKV is local, and the follower that responded may have applied the put before the leader.
    read_all(&urls[leader_index]).await;
    assert_eq!(
        hash_kv(&urls[victim], revision).await,
        hash_kv(&urls[leader_index], revision).await
    );
}

/// These values fill more than one WAL segment, so the start of the WAL is released and its state
/// survives only in checkpoints.
const LARGE_BYTES: usize = 1 << 20;
const LARGE_COUNT: usize = 110;
const LARGE_KEYS: usize = 20;

async fn start_members(members: usize) -> Cluster {
    let flags = ["--snapshot-count=15", "--scrub-bytes-per-second=0"];
    let cluster = Cluster::start(&binary(), members, &flags).unwrap();
    assert!(wait_writable(&cluster.endpoints()[0], TIMEOUT).await, "cluster should accept writes");
    cluster
}

/// Writes these large values through the first member.
async fn put_large(cluster: &Cluster, numbers: std::ops::Range<usize>) {
    let url = cluster.endpoints()[0].clone();
    let begin = Instant::now();
    for number in numbers {
        let value = number.to_string().repeat(LARGE_BYTES / number.to_string().len());

        // The leader may be down. Writing the same value twice gives the same state.
        while let Err(status) = put(&url, &format!("d/{}", number % LARGE_KEYS), &value).await {
            assert!(begin.elapsed() < TIMEOUT, "{status:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Waits until every running member has released this entry from its WAL.
async fn wait_for_release(cluster: &Cluster, entry: u64) {
    let begin = Instant::now();
    let log = |index: usize| cluster.members[index].dir.join("member/wal");
    let holds = |index: usize| cluster.is_running(index) && holds_entry(&log(index), entry);
    while (0..cluster.members.len()).any(holds) {
        assert!(begin.elapsed() < TIMEOUT, "no log was released");

        // Writes trigger the checkpoints that release the WAL. A failed write is harmless.
        let _written = put(&cluster.endpoints()[0], "more", "writes").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn holds_entry(dir: &Path, entry: u64) -> bool {
    let files = fs::read_dir(dir).unwrap();
    let names = files.map(|file| file.unwrap().file_name());
    let mut segments = names.filter_map(|name| SegmentName::parse(name.to_str()?));
    segments.any(|segment| segment.first_index <= entry)
}

/// Flips bits in each of a member's checkpoint files that has the given extension.
fn corrupt_all(data_dir: &Path, ending: &str) {
    let paths = checkpoint_files(data_dir, ending);
    assert!(!paths.is_empty(), "there is nothing to corrupt");

    for path in &paths {
        corrupt_file(path);
    }
}

/// Kills the first two of three members and corrupts all their checkpoints.
fn corrupt_two_members(cluster: &mut Cluster) {
    for index in [0, 1] {
        cluster.kill(index).unwrap();
        corrupt_all(&cluster.members[index].dir.clone(), "manifest");
    }
}

fn start_all(cluster: &mut Cluster) {
    for index in 0..cluster.members.len() {
        cluster.spawn(index).unwrap();
    }
}

/// Streams a backup into a file, as `etcdctl snapshot save` does.
async fn save(url: &str, file: &Path) {
    let mut client = MaintenanceClient::new(channel(url));
    let response = with_timeout(client.snapshot(pb::SnapshotRequest {})).await.unwrap();
    let mut stream = response;
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.message().await.unwrap() {
        bytes.extend_from_slice(&chunk.blob);
    }
    fs::write(file, bytes).unwrap();
}

/// Restores the data directory of every member from a backup, as the runbook describes.
fn restore(cluster: &Cluster, file: &Path) {
    let all: Vec<String> =
        cluster.members.iter().map(|m| format!("{}={}", m.name, m.peer_url)).collect();
    for member in &cluster.members {
        let broken = member.dir.with_extension("broken");
        fs::rename(&member.dir, &broken).unwrap();
        detcdutl()
            .args(["snapshot", "restore"])
            .arg(file)
            .args(["--name", &member.name, "--initial-cluster", &all.join(",")])
            .args(["--initial-cluster-token", "test"])
            .args(["--initial-advertise-peer-urls", &member.peer_url])
            .arg("--data-dir")
            .arg(&member.dir)
            .run_ok();
    }
}

/// Two members lose their checkpoints, and the third is too far behind to use their logs. The
/// operator recovers the older state of the third member.
#[tokio::test]
async fn force_new_cluster_recovers_when_entries_are_lost_on_all_members() {
    let mut cluster = start_members(3).await;
    let urls = cluster.endpoints();
    put_large(&cluster, 0..20).await;
    let expected = read_all(&urls[2]).await;
    assert!(!expected.is_empty());

    // The third member misses entries, which the others then release from their logs.
    cluster.kill(2).unwrap();
    put_large(&cluster, 20..23).await;
    let mut client = MaintenanceClient::new(channel(&urls[0]));
    let missed = with_timeout(client.status(pb::StatusRequest {})).await.unwrap().raft_index;
    put_large(&cluster, 23..LARGE_COUNT + 20).await;
    wait_for_release(&cluster, missed).await;

    corrupt_two_members(&mut cluster);
    start_all(&mut cluster);

    // No member's state is recent enough to continue from the first entry in its peers' logs.
    cluster.wait_for_log(0, "cannot rebuild this member's state", TIMEOUT).await;
    wait_for_state(&urls[2], "catching-up").await;
    put(&urls[2], "key", "value").await.expect_err("member should not accept connections");

    // The operator backs up the lagging member and restores all members from that backup.
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    cluster.spawn_with(2, &["--force-new-cluster"]).unwrap();
    cluster.wait_ready(2, TIMEOUT).unwrap();

    let file = cluster.members[2].dir.with_extension("db");
    save(&urls[2], &file).await;
    assert!(read_all(&urls[2]).await == expected, "lagging member lost data");

    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    restore(&cluster, &file);
    start_all(&mut cluster);

    for (index, url) in urls.iter().enumerate() {
        cluster.wait_ready(index, TIMEOUT).unwrap();
        assert!(read_all(url).await == expected, "at {index}");
    }
    put(&urls[0], "after", "it").await.expect("restored cluster should accept writes");
}
