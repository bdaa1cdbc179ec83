//! Tests with more connections than a process may have: disk and operator must still be served.

use crate::binary;
use crate::client::{bounded, kv, put_request, wait_writable};
use harness::{Cluster, scratch_dir};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(40);
const IDLE: usize = 600;

/// The response to an HTTP request. None if the server closes the connection first.
fn ask(host: &str, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect(host).ok()?;
    stream.set_read_timeout(Some(LIMIT)).ok()?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).ok()?;
    text.starts_with("HTTP/1.1 200").then_some(text)
}

/// Starts a member that may open only this many files and sockets. Returns also the directory of
/// its start script.
fn start(descriptors: usize) -> (PathBuf, Cluster) {
    let dir = scratch_dir("descriptors").expect("a directory");
    let script = dir.join("detcd");
    let server = binary();
    let text = format!("#!/bin/sh\nulimit -n {descriptors}\nexec {} \"$@\"\n", server.display());
    fs::write(&script, text).expect("a script");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("it may be run");
    let cluster = Cluster::start(&script, 1, &["--snapshot-count=20"]).expect("a member starts");
    (dir, cluster)
}

#[tokio::test]
async fn idle_connections_leave_room_for_the_disk_and_the_operator() {
    let (dir, cluster) = start(400);
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, LIMIT).await, "it takes writes");
    let host = url.strip_prefix("http://").expect("a plain address").to_string();

    // Beyond the limit, the oldest of them are closed.
    let idle: Vec<_> = (0..IDLE).filter_map(|_| TcpStream::connect(&host).ok()).collect();
    let begin = Instant::now();
    let metrics = loop {
        if let Some(text) = ask(&host, "/metrics") {
            break text;
        }
        assert!(begin.elapsed() < LIMIT, "an operator finds no place");
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let refused = "detcd_refused_connections_total{port=\"clients\"} ";
    assert!(metrics.lines().any(|line| line.starts_with(refused)), "nobody was refused");
    drop(idle);
    assert!(wait_writable(&url, LIMIT).await, "places are given back");

    // Checkpoints and log segments need files while all connections are in use.
    let mut writer = kv(&url);
    bounded(writer.put(put_request("first", ""))).await.expect("it has a connection");
    let idle: Vec<_> = (0..IDLE).filter_map(|_| TcpStream::connect(&host).ok()).collect();
    let value = "v".repeat(1 << 20);
    for _ in 0..70 {
        bounded(writer.put(put_request("large", &value))).await.expect("it goes on");
    }
    drop(idle);
    fs::remove_dir_all(dir).expect("it was made here");
}

#[tokio::test]
async fn a_member_with_too_many_open_files_waits_and_goes_on() {
    // Less than the lowest limit for connections, together with the files that a member needs.
    let (dir, cluster) = start(40);
    let url = cluster.endpoints().remove(0);
    assert!(wait_writable(&url, LIMIT).await, "it takes writes");
    let host = url.strip_prefix("http://").expect("a plain address").to_string();
    let mut writer = kv(&url);
    bounded(writer.put(put_request("first", ""))).await.expect("it has a connection");
    let idle: Vec<_> = (0..60).filter_map(|_| TcpStream::connect(&host).ok()).collect();
    let begin = Instant::now();
    while !cluster.log(0).expect("it has a log").contains("too many open files") {
        assert!(begin.elapsed() < LIMIT, "no file was missing");
        // The log waits until it can open its next segment, and this put waits with it.
        let put = writer.put(put_request("more", &"v".repeat(1 << 20)));
        let _unknown = tokio::time::timeout(Duration::from_secs(1), put).await;
    }
    drop(idle);
    assert!(wait_writable(&url, LIMIT).await, "it does not go on");
    fs::remove_dir_all(dir).expect("it was made here");
}
