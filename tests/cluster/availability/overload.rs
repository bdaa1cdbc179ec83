//! Thousands of concurrent writes wait while nothing can be committed, and all succeed afterward.

use crate::binary;
use crate::support::client::{RPC_TIMEOUT, channel, kv};
use crate::support::client::{leader, put_request, wait_writable, written_keys};
use detcd_proto::etcdserverpb::kv_client::KvClient;
use harness::{Cluster, metrics, usage};
use std::time::{Duration, Instant};
use tonic::Status;

const CLIENTS: usize = 8_000;
const CONNECTIONS: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(30);
/// Less than the time it takes the leader to detect quorum loss.
const PAUSE_MAX: Duration = Duration::from_secs(7);
/// Allows about 30 KiB per client in an unoptimized build.
const MEMORY_MIB_MAX: f64 = 300.0;

fn signal(pids: &[u32], name: &str) {
    for pid in pids {
        harness::signal(*pid, name);
    }
}

#[tokio::test]
async fn thousands_of_puts_wait_for_a_quorum_and_are_served() {
    // With this election timeout, the leader does not step down while the others are stopped.
    let flags = ["--heartbeat-interval=1000", "--election-timeout=10000"];
    let cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");

    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    let pids = cluster.pids();
    let others: Vec<u32> =
        (0..3).filter(|member| *member != leader_index).map(|m| pids[m]).collect();

    // Pause both followers so that nothing can be committed.
    signal(&others, "-STOP");

    let channels: Vec<_> = (0..CONNECTIONS).map(|_| channel(&urls[leader_index])).collect();
    let mut calls = Vec::new();
    for number in 0..CLIENTS {
        let mut client = KvClient::new(channels[number % CONNECTIONS].clone());
        let request = put_request(&format!("w/{number:05}"), &"v".repeat(1024));
        calls.push(tokio::spawn(async move {
            let response = tokio::time::timeout(RPC_TIMEOUT, client.put(request)).await;
            response.unwrap_or_else(|_| Err(Status::internal("no response"))).map(drop)
        }));
    }

    let pending = || metrics::value(&urls[leader_index], "etcd_server_proposals_pending").unwrap();
    let begin = Instant::now();
    while pending() < CLIENTS as f64 && begin.elapsed() < PAUSE_MAX {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    signal(&others, "-CONT");

    for call in calls {
        let response = call.await.unwrap();
        assert!(response.is_ok(), "{response:?}");
    }

    assert_eq!(written_keys(&urls[leader_index]).await.len(), CLIENTS);
    let memory = usage::peak_rss_mib(&pids[leader_index..=leader_index]);
    assert!(memory < MEMORY_MIB_MAX, "{memory} MiB");
    kv(&urls[leader_index]).put(put_request("after", "")).await.unwrap();
}
