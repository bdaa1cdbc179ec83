//! Tests that a backup needs little memory, however large the values are.

use crate::binary;
use crate::support::client::{RPC_TIMEOUT, channel, put, wait_writable, with_timeout};
use detcd_proto::etcdserverpb::SnapshotRequest;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use harness::{Cluster, usage};
use std::time::Duration;

/// One step of a backup may read this many values.
const VALUES: usize = 128;
const VALUE_BYTES: usize = 1 << 20;
/// A quarter of the values.
const GROWTH_MIB_MAX: f64 = 32.0;

/// Waits for checkpoints and data file rewrites to finish, since they also use memory.
async fn wait_idle(pids: &[u32]) {
    for _ in 0..30 {
        let before = usage::cpu_seconds(pids);
        tokio::time::sleep(Duration::from_secs(2)).await;
        if usage::cpu_seconds(pids) - before < 0.05 {
            return;
        }
    }
    panic!("a member without clients is still busy after a minute");
}

#[tokio::test]
async fn a_backup_copies_only_a_few_large_values_at_a_time() {
    let cluster = Cluster::start(&binary(), 1, &[]).unwrap();
    let url = cluster.endpoints().remove(0);
    let pids = cluster.pids();
    assert!(wait_writable(&url, RPC_TIMEOUT).await, "member should accept writes");

    for number in 0..VALUES {
        put(&url, &format!("k{number}"), &"v".repeat(VALUE_BYTES)).await.unwrap();
    }
    wait_idle(&pids).await;

    usage::reset_peak_rss(&pids);
    let before = usage::peak_rss_mib(&pids);
    let mut client = MaintenanceClient::new(channel(&url));
    let mut stream = with_timeout(client.snapshot(SnapshotRequest {})).await.unwrap();
    let mut bytes = 0;
    while let Some(chunk) = stream.message().await.unwrap() {
        bytes += chunk.blob.len();
    }
    assert!(bytes > VALUES * VALUE_BYTES, "{bytes} bytes");

    let grown = usage::peak_rss_mib(&pids) - before;
    println!("the backup took {grown:.0} MiB");
    assert!(grown < GROWTH_MIB_MAX, "{grown} MiB");
}
