//! A member that cannot start exits with an error naming the cause: a port in use, or an unusable
//! data directory. A torn write at the end of the WAL does not prevent startup.

use crate::binary;
use crate::support::client::{get_request, host, kv, put, with_timeout};
use harness::Cluster;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for startup or shutdown on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Checks that a member exits with an error during startup, and returns its log.
fn fails_to_start(cluster: &mut Cluster, index: usize) -> String {
    cluster.spawn(index).unwrap();
    let status = cluster.wait_exit(index, TIMEOUT).unwrap();
    let log = cluster.log(index).unwrap();
    let status = status.unwrap_or_else(|| panic!("still running after {TIMEOUT:?}:\n{log}"));
    assert!(!status.success(), "{status:?}:\n{log}");
    assert!(!log.contains("panicked"), "member panicked:\n{log}");
    log
}

#[test]
fn startup_error_names_the_port_in_use() {
    let holder = Cluster::start(&binary(), 1, &[]).unwrap();
    let mut second = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let taken = holder.members[0].client_url.clone();
    second.members[0].client_url.clone_from(&taken);

    let log = fails_to_start(&mut second, 0);
    assert!(log.contains(host(&taken)), "log should mention {taken}:\n{log}");
    assert!(log.to_lowercase().contains("in use"), "{log}");
}

#[test]
fn startup_error_names_the_uncreatable_data_directory() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let blocker = cluster.members[0].dir.with_extension("file");
    fs::write(&blocker, "not a directory").unwrap();
    cluster.members[0].dir = blocker.join("data");

    let log = fails_to_start(&mut cluster, 0);
    assert!(log.contains(&*blocker.to_string_lossy()), "log should mention the path:\n{log}");
}

#[test]
fn etcd_data_directory_without_wal_is_rejected_with_import_advice() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let dir = cluster.members[0].dir.clone();
    fs::create_dir_all(dir.join("member/snap")).unwrap();
    fs::write(dir.join("member/snap/db"), "its database").unwrap();

    let log = fails_to_start(&mut cluster, 0);
    assert!(log.contains("detcdutl snapshot restore --skip-hash-check"), "{log}");
    assert!(!dir.join("member/runs").exists(), "directory should not be initialized");
}

#[test]
fn etcd_wal_is_not_reported_as_corrupt() {
    let mut cluster = Cluster::prepare(&binary(), 1, &[]).unwrap();
    let wal = cluster.members[0].dir.with_extension("wal");
    fs::create_dir_all(&wal).unwrap();

    // Every etcd WAL segment starts with a zero checksum record.
    let begin = [4, 0, 0, 0, 0, 0, 0, 0x84, 8, 4, 16, 0, 0, 0, 0, 0];
    let segment = wal.join("0000000000000000-0000000000000000.wal");
    fs::write(&segment, begin).unwrap();

    let flag = format!("--wal-dir={}", wal.display());
    cluster.spawn_with(0, &[&flag]).unwrap();
    let status = cluster.wait_exit(0, TIMEOUT).unwrap().expect("member should exit");
    let log = cluster.log(0).unwrap();

    assert!(!status.success(), "{log}");
    for part in ["contains an etcd WAL", "pass both", "detcdutl snapshot restore"] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert!(!log.contains("is corrupt"), "{log}");
    assert_eq!(fs::read(&segment).unwrap(), begin, "segment should be unchanged");
}

/// All files below a directory whose path contains `part`.
fn files_with(dir: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap()) {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files_with(&path, part));
        } else if path.to_string_lossy().contains(part) {
            found.push(path);
        }
    }
    found
}

/// Finds these bytes in the log. Returns the file and the position.
fn find(dir: &Path, needle: &[u8]) -> (PathBuf, usize) {
    for path in files_with(dir, "wal") {
        let bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(needle.len()).position(|window| window == needle) {
            return (path, at);
        }
    }
    panic!("no file below {} holds {:?}", dir.display(), String::from_utf8_lossy(needle));
}

/// Starts a member, writes some keys, and kills it.
async fn killed_member() -> Cluster {
    let mut cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    for number in 0..20 {
        put(&url, &format!("key-{number:02}"), &format!("value-{number:02}")).await.unwrap();
    }
    cluster.kill(0).unwrap();
    cluster
}

#[tokio::test]
async fn torn_wal_tail_is_truncated() {
    let mut cluster = killed_member().await;
    let url = cluster.endpoints().remove(0);

    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    let long = "the last value ".repeat(300);
    put(&url, "last", &long).await.unwrap();
    cluster.kill(0).unwrap();

    let (path, at) = find(&cluster.members[0].dir, b"the last value ");
    let mut bytes = fs::read(&path).unwrap();

    // A power cut keeps or loses whole sectors. Here the last write lost all sectors except its
    // first.
    bytes[at.next_multiple_of(512)..].fill(0);
    fs::write(&path, &bytes).unwrap();

    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).expect("torn write should not prevent startup");
    let read = with_timeout(kv(&url).range(get_request("key-19"))).await.unwrap();
    assert_eq!(read.kvs[0].value.as_ref(), b"value-19");
    let read = with_timeout(kv(&url).range(get_request("last"))).await.unwrap();
    assert!(read.kvs.is_empty(), "torn write should be discarded");
    put(&url, "after", "value").await.unwrap();

    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    let read = with_timeout(kv(&url).range(get_request("after"))).await.unwrap();
    assert_eq!(read.kvs.len(), 1, "write after the truncation should survive");
}

#[test]
fn local_cluster_rejects_the_data_of_another_size() {
    let dir = harness::scratch_dir("local-cluster").unwrap();
    fs::create_dir(dir.join("m1")).unwrap();

    // Without the check, the cluster would run until it is stopped.
    let mut command = std::process::Command::new("timeout");
    command.arg("30").arg(binary()).args(["local-cluster", "--data-dir"]).arg(&dir);
    let error = String::from_utf8(command.output().unwrap().stderr).unwrap();

    assert!(error.contains("Run with --members 1"), "{error}");
    assert!(!dir.join("m2").exists());
    fs::remove_dir_all(dir).unwrap();
}
