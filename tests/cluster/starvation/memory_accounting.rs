//! Checks that admission control charges between one and two times the real memory cost.
//! Undercharging would exceed the memory limit; overcharging would reject clients needlessly.
//!
//! Each test makes a fresh member hold many objects of one kind, and compares the growth in
//! resident memory with the growth in charged memory.

use super::greedy::{connect, indexed_headers, open_http2, send};
use super::keys::{prefix_request, put_keys, put_values};
use crate::binary;
use crate::support::timeouts::TIMEOUT;
use detcd_client::{Client, Config};
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::watch_request::RequestUnion;
use harness::certificates::Certificates;
use harness::http2::{DATA, END_HEADERS, END_STREAM, HEADERS, data_frames, frame};
use harness::{Cluster, free_ports, grpc, http, metrics};
use prost::Message;
use std::time::Duration;
use tokio::net::TcpStream;

/// A member's memory usage, in bytes.
struct Usage {
    /// Memory charged by admission control.
    charged: f64,
    /// Memory reported by the kernel.
    resident: f64,
}

/// A single member whose memory is measured.
struct Member {
    cluster: Cluster,
    url: String,
    metrics_url: String,
}

impl Member {
    fn start() -> Member {
        Member::start_with(None, &[])
    }

    fn start_with(certificates: Option<&Certificates>, more_flags: &[&str]) -> Member {
        detcd_env::descriptors::raise_limit();
        let ports = free_ports(2).unwrap();
        let mut cluster = Cluster::prepare(&binary(), 1, more_flags).unwrap();
        let mut url = cluster.endpoints().remove(0);
        let metrics_url = format!("http://127.0.0.1:{}", ports[0]);

        // Caches, the log and memory retained by the allocator would skew the measurement.
        cluster.members[0].launcher = vec!["env".into(), "MIMALLOC_PURGE_DELAY=0".into()];
        let mut flags = vec![
            format!("--listen-metrics-urls={metrics_url}"),
            "--snapshot-count=100".into(),
            "--snapshot-catchup-entries=1".into(),
            "--resident-bytes=0".into(),
        ];
        if let Some(certificates) = certificates {
            let secure = format!("https://127.0.0.1:{}", ports[1]);
            flags.push(format!("--listen-client-urls={url},{secure}"));
            flags.push(format!("--cert-file={}", certificates.certificate()));
            flags.push(format!("--key-file={}", certificates.key()));
            url = secure;
        }

        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        cluster.spawn_with(0, &flags).unwrap();
        cluster.wait_ready(0, TIMEOUT).unwrap();
        Member { cluster, url, metrics_url }
    }

    /// Returns resident memory excluding file-backed pages, which the kernel may evict at any time.
    fn anonymous_bytes(&self) -> f64 {
        let path = format!("/proc/{}/status", self.cluster.pids()[0]);
        let status = std::fs::read_to_string(path).unwrap();
        let line =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("requires Linux");
        1024.0 * line.trim_end_matches("kB").trim().parse::<f64>().unwrap()
    }

    /// Waits for memory usage to stabilize and returns it.
    async fn usage(&self) -> Usage {
        let mut last = Usage { charged: 0.0, resident: 0.0 };
        loop {
            let charged = metrics::value_async(&self.metrics_url, "detcd_admitted_bytes")
                .await
                .unwrap()
                + metrics::value_async(&self.metrics_url, "detcd_key_memory_bytes").await.unwrap();
            let resident = self.anonymous_bytes();

            let change = (charged - last.charged).abs() + (resident - last.resident).abs();
            last = Usage { charged, resident };
            if change < 200_000.0 {
                return last;
            }
            tokio::time::sleep(Duration::from_millis(1200)).await;
        }
    }

    /// Compares the real cost of `count` objects with their charge, after a warm-up batch that
    /// pages in the code and fills the caches.
    ///
    /// A new buffer or thread can add a one-time 2 MB, so `count` must be large enough that the
    /// objects use many times that amount.
    async fn assert_charge_matches_cost<T>(&self, count: usize, make: impl AsyncFn(usize) -> T) {
        let mut held = Vec::new();
        for _ in 0..count / 2 {
            held.push(make(held.len()).await);
        }
        let before = self.usage().await;

        for _ in 0..count {
            held.push(make(held.len()).await);
        }
        let after = self.usage().await;

        let charge = (after.charged - before.charged) / count as f64;
        let cost = (after.resident - before.resident) / count as f64;
        println!("each of {count} is charged {charge:.0} bytes, and takes {cost:.0}");
        assert!(charge >= cost, "the charge is below the cost");
        assert!(charge <= 2.0 * cost, "the charge is over twice the cost");
    }

    /// Opens a connection with `count` RPCs to `method`, each of which sends `body` and stays open.
    async fn open_rpcs(&self, method: &str, count: usize, body: &[u8]) -> TcpStream {
        send(
            open_http2(&self.url, /* completes_call */ true).await,
            &call_frames(method, count, body),
        )
        .await
    }

    /// Makes a JSON call, and reads the first bytes of its response.
    async fn json(&self, path: &str, body: &str) -> TcpStream {
        let mut stream = connect(&self.url).await;
        let request = http::Request::post(&self.url, &format!("/v3/{path}")).body(body);
        assert_eq!(request.read_status_on(&mut stream).await.unwrap(), 200);
        stream
    }
}

/// Builds frames for `count` RPCs on streams 3, 5, 7 and so on, leaving every stream open.
fn call_frames(method: &str, count: usize, body: &[u8]) -> Vec<u8> {
    let mut frames = Vec::new();
    for id in (3..).step_by(2).take(count) {
        frames.extend(frame(HEADERS, END_HEADERS, id, &indexed_headers(method)));
        frames.extend(data_frames(id, body));
    }
    frames
}

/// Builds a gRPC message that creates a watcher on a unique key.
fn create_watcher(number: usize) -> Vec<u8> {
    let key = format!("/services/{number:08}").into();
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key, ..Default::default() });
    grpc::message(&pb::WatchRequest { request_union: Some(create) }.encode_to_vec())
}

#[tokio::test]
async fn connection_charge_matches_cost() {
    let member = Member::start();
    member
        .assert_charge_matches_cost(3600, async |_| {
            open_http2(&member.url, /* completes_call */ true).await
        })
        .await;
}

#[tokio::test]
async fn tls_connection_charge_matches_cost() {
    let certificates = Certificates::new().unwrap();
    let member = Member::start_with(Some(&certificates), &[]);
    let endpoints = vec![member.url.clone()];
    let config = Config { endpoints, cacert: certificates.ca(), ..Config::default() };
    member
        .assert_charge_matches_cost(960, async |_| Client::connect(config.clone()).await.unwrap())
        .await;
}

#[tokio::test]
async fn json_connection_charge_matches_cost() {
    let member = Member::start();
    member
        .assert_charge_matches_cost(1500, async |_| {
            member.json("kv/range", r#"{"key":"aw=="}"#).await
        })
        .await;
}

#[tokio::test]
async fn json_watch_charge_matches_cost() {
    let member = Member::start();
    let request = r#"{"create_request":{"key":"aw=="}}"#;
    member.assert_charge_matches_cost(1500, async |_| member.json("watch", request).await).await;
}

#[tokio::test]
async fn fast_path_put_charge_matches_cost() {
    // The long timeout keeps writes without a quorum pending for the whole test.
    let member = Member::start_with(None, &["--election-timeout=50000"]);

    // A put uses the most memory inside its handler. Hold it there by adding a second voter that
    // never starts.
    let add = ["member", "add", "absent", "--peer-urls=http://127.0.0.1:1"];
    assert!(harness::detcdctl(&member.url).args(add).output().unwrap().status.success());

    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let puts = call_frames("KV/Put", 100, &grpc::message(&put.encode_to_vec()));
    member
        .assert_charge_matches_cost(60, async |_| {
            send(open_http2(&member.url, /* completes_call */ false).await, &puts).await
        })
        .await;
}

#[tokio::test]
async fn watch_stream_charge_matches_cost() {
    let member = Member::start();
    member
        .assert_charge_matches_cost(32, async |n| {
            member.open_rpcs("Watch/Watch", 100, &create_watcher(n)).await
        })
        .await;
}

#[tokio::test]
async fn keep_alive_stream_charge_matches_cost() {
    let member = Member::start();
    let renewal = grpc::message(&pb::LeaseKeepAliveRequest { id: 1 }.encode_to_vec());
    member
        .assert_charge_matches_cost(32, async |_| {
            member.open_rpcs("Lease/LeaseKeepAlive", 100, &renewal).await
        })
        .await;
}

#[tokio::test]
async fn watcher_charge_matches_cost() {
    let member = Member::start();
    let open_stream = async |stream: usize| {
        let requests: Vec<u8> = (0..1000).flat_map(|n| create_watcher(1000 * stream + n)).collect();
        member.open_rpcs("Watch/Watch", 1, &requests).await
    };
    member.assert_charge_matches_cost(40, open_stream).await;
}

#[tokio::test]
async fn unread_response_charge_matches_cost() {
    let member = Member::start();
    put_values(&member.url, "a/", 20, /* value_bytes */ 100_000).await;

    let read = grpc::message(&prefix_request("a/").encode_to_vec());
    let frames = [
        frame(HEADERS, END_HEADERS, 3, &indexed_headers("KV/Range")),
        frame(DATA, END_STREAM, 3, &read),
    ];
    member
        .assert_charge_matches_cost(20, async |_| {
            send(open_http2(&member.url, /* completes_call */ true).await, &frames.concat()).await
        })
        .await;
}

#[tokio::test]
async fn key_charge_matches_cost() {
    let member = Member::start();
    member
        .assert_charge_matches_cost(20, async |n| {
            put_keys(&member.url, &format!("{n}/"), 10_000, /* key_bytes */ 40).await
        })
        .await;
}

#[tokio::test]
async fn key_version_charge_matches_cost() {
    let member = Member::start();
    member
        .assert_charge_matches_cost(20, async |_| {
            put_keys(&member.url, "a/", 10_000, /* key_bytes */ 40).await
        })
        .await;
}
