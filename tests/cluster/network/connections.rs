//! Disk I/O and operator access must keep working when connections exceed the descriptor limit.

use crate::binary;
use crate::support::client::{kv, put_request, wait_writable, with_timeout};
use harness::{Cluster, Wait, metrics, retry_async, scratch_dir};
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(40);
/// A file descriptor limit large enough for a member and a few clients.
const DESCRIPTORS: usize = 400;
/// More connections than a member with that limit can accept.
const IDLE: usize = 600;

#[tokio::test]
async fn idle_connections_do_not_starve_disk_io_or_metrics() {
    let dir = scratch_dir("descriptors").unwrap();
    let script = dir.join("detcd");
    let server = binary();
    let text = format!("#!/bin/sh\nulimit -n {DESCRIPTORS}\nexec {} \"$@\"\n", server.display());
    fs::write(&script, text).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();

    let cluster = Cluster::start(&script, 1, &["--snapshot-count=20"]).unwrap();
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, TIMEOUT).await, "member should accept writes");
    let host = url.strip_prefix("http://").unwrap().to_string();

    // Once the limit is reached, the oldest idle connections are closed.
    let idle: Vec<_> = (0..IDLE).filter_map(|_| TcpStream::connect(&host).ok()).collect();
    let page = retry_async(Wait::up_to(TIMEOUT).pause_ms(100), async || metrics::scrape(&url));
    let page = page.await.expect("metrics should remain reachable");
    let rejected = r#"detcd_rejected_connections_total{port="clients"}"#;
    assert!(page.value(rejected).is_ok(), "no connection was rejected");

    drop(idle);
    assert!(wait_writable(&url, TIMEOUT).await, "connection slots should be released");

    // Checkpoints and log segments need files while all connections are in use.
    let mut writer = kv(&url);
    with_timeout(writer.put(put_request("first", ""))).await.unwrap();
    let idle: Vec<_> = (0..IDLE).filter_map(|_| TcpStream::connect(&host).ok()).collect();
    let value = "v".repeat(1 << 20);
    for _ in 0..70 {
        with_timeout(writer.put(put_request("large", &value))).await.unwrap();
    }
    drop(idle);
    fs::remove_dir_all(dir).unwrap();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc and prlimit")]
async fn member_logs_and_survives_descriptor_exhaustion() {
    // A new WAL segment needs two descriptors: one for the file and one for its directory.
    for (free_count, warning) in [(0, "too many open files"), (1, "cannot fsync directory")] {
        let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
        let url = cluster.endpoints().remove(0);
        let pid = cluster.pids()[0];
        assert!(wait_writable(&url, TIMEOUT).await, "member should accept writes");

        let mut writer = kv(&url);
        with_timeout(writer.put(put_request("first", ""))).await.unwrap();

        let begin = Instant::now();
        while !cluster.log(0).unwrap().contains(warning) {
            assert!(begin.elapsed() < TIMEOUT, "no {warning:?} in {:?}", cluster.log(0));

            // Recount each time, since the member occasionally opens other files.
            limit_descriptors(pid, free_descriptors(pid)[free_count]);

            // This put blocks while the WAL waits for its next segment.
            let put = writer.put(put_request("more", &"v".repeat(1 << 20)));
            let _unknown = tokio::time::timeout(Duration::from_secs(1), put).await;
        }

        limit_descriptors(pid, DESCRIPTORS);
        assert!(wait_writable(&url, TIMEOUT).await, "member did not recover");
    }
}

/// Returns a process's unused descriptor numbers in ascending order.
fn free_descriptors(pid: u32) -> Vec<usize> {
    let is_free = |number: &usize| fs::read_link(format!("/proc/{pid}/fd/{number}")).is_err();
    (0..DESCRIPTORS).filter(is_free).collect()
}

/// Lets a running process open only the descriptors whose numbers are below `limit`.
fn limit_descriptors(pid: u32, limit: usize) {
    let arguments = [format!("--pid={pid}"), format!("--nofile={limit}:")];
    let status = Command::new("prlimit").args(arguments).status();
    assert!(status.expect("prlimit should be installed").success());
}
