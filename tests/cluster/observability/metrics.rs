//! Checks that every declared metric is updated in a busy three-member cluster.

use crate::binary;
use crate::support::client::{channel, get_request, kv, with_timeout};
use crate::support::client::{leader, op, put, put_request, wait_writable};
use anyhow::ensure;
use detcd_proto::etcdserverpb as pb;
use detcd_server::METRIC_NAMES;
use futures::{StreamExt, stream};
use harness::{Cluster, Wait, http, metrics, retry_async};
use pb::alarm_request::AlarmAction;
use pb::lease_client::LeaseClient;
use pb::maintenance_client::MaintenanceClient;
use pb::request_op::Request;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use std::collections::BTreeSet;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(40);

/// These metrics have nothing to count in detcd.
const ALWAYS_ZERO: [&str; 1] = ["etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds"];

/// These metrics need faults or features that this test does not use.
const NOT_EXERCISED: [&str; 56] = [
    "detcd_audit_lost_lines_total",
    "detcd_certificate_expiry_timestamp_seconds",
    "detcd_client_requests",
    "detcd_client_limited",
    "detcd_corrupt_data_files",
    "detcd_disk_full",
    "detcd_failed_handshakes_total",
    "detcd_foreign_members",
    "detcd_limited_total",
    "detcd_log_lost_lines_total",
    "detcd_misaddressed_members",
    "detcd_disk_stall_seconds",
    "detcd_wal_stall_seconds",
    "detcd_quarantined",
    "detcd_quarantines_total",
    "detcd_raft_violations_total",
    "detcd_rejected_connections_total",
    "detcd_repaired_values_total",
    "detcd_rollback_remaining_seconds",
    "detcd_scrub_bytes_total",
    "detcd_scrub_corruptions_total",
    "detcd_set_aside_bytes",
    "detcd_tls_reload_failed",
    "detcd_unsafe_no_fsync",
    "detcd_value_reads_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_disk_backend_defrag_duration_seconds",
    "etcd_disk_defrag_inflight",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_network_peer_received_failures_total",
    "etcd_network_server_stream_failures_total",
    "etcd_network_snapshot_receive_failures",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_network_snapshot_receive_success",
    "etcd_network_snapshot_receive_total_duration_seconds",
    "etcd_network_snapshot_send_failures",
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_send_success",
    "etcd_network_snapshot_send_total_duration_seconds",
    "etcd_server_healthcheck",
    "etcd_server_healthchecks_total",
    "etcd_server_health_failures",
    "etcd_server_heartbeat_send_failures_total",
    "etcd_server_is_learner",
    "etcd_server_learner_promote_failures",
    "etcd_server_learner_promote_successes",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_read_indexes_failed_total",
    "etcd_server_slow_apply_total",
    "etcd_server_slow_read_indexes_total",
    "etcd_server_snapshot_apply_in_progress_total",
    "etcd_snap_db_save_total_duration_seconds",
    "os_fd_limit",
    "process_max_fds",
];

/// Returns the metrics that have a nonzero sample. Histograms are judged by their count.
fn nonzero_metrics(url: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for sample in metrics::scrape(url).unwrap().samples {
        if sample.value != 0.0 {
            found.insert(sample.name().to_string());
            found.extend(sample.name().strip_suffix("_count").map(str::to_string));
        }
    }
    found
}

/// Sends one request of every kind that a metric counts.
async fn send_each_request_type(url: &str) {
    put(url, "a", "b").await.unwrap();
    with_timeout(kv(url).range(get_request("a"))).await.unwrap();

    let parts = vec![
        op(Request::RequestPut(put_request("c", "d"))),
        op(Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: "a".into(),
            ..Default::default()
        })),
    ];
    let txn = pb::TxnRequest { success: parts, ..Default::default() };
    let txn = with_timeout(kv(url).txn(txn)).await.unwrap();
    let revision = txn.header.unwrap().revision;

    let mut leases = LeaseClient::new(channel(url));
    let grant = |id| pb::LeaseGrantRequest { ttl: 1, id };
    for id in [7, 8] {
        with_timeout(leases.lease_grant(grant(id))).await.unwrap();
    }
    with_timeout(leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 })).await.unwrap();
    let alive = futures::stream::iter([pb::LeaseKeepAliveRequest { id: 8 }]);
    let mut alive = with_timeout(leases.lease_keep_alive(alive)).await.unwrap();
    alive.message().await.unwrap();

    let mut maintenance = MaintenanceClient::new(channel(url));
    let hash = pb::HashKvRequest { revision: 0 };
    with_timeout(maintenance.hash_kv(hash)).await.unwrap();
    with_timeout(maintenance.hash(pb::HashRequest {})).await.unwrap();
    let mut backup = with_timeout(maintenance.snapshot(pb::SnapshotRequest {})).await.unwrap();
    while backup.message().await.unwrap().is_some() {}

    let activate = pb::AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    with_timeout(maintenance.alarm(activate)).await.unwrap();

    let compaction = pb::CompactionRequest { revision, physical: true };
    with_timeout(kv(url).compact(compaction)).await.unwrap();
}

/// Watches the key `w` and waits until the watcher is created.
async fn watch(url: &str) -> tonic::Streaming<pb::WatchResponse> {
    let key = "w".into();
    let create = pb::WatchCreateRequest { key, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([create]).chain(stream::pending());

    let mut stream = with_timeout(WatchClient::new(channel(url)).watch(requests)).await.unwrap();
    stream.message().await.unwrap();
    stream
}

#[tokio::test]
async fn every_declared_metric_is_updated_unless_exempt() {
    // Any feature gate works here.
    let flags = ["--feature-gates=PriorityRequest=true"];
    let mut cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    assert!(wait_writable(&urls[0], TIMEOUT).await, "cluster should accept writes");

    let mut events = watch(&urls[0]).await;
    put(&urls[0], "w", "seen").await.unwrap();
    events.message().await.unwrap();

    // Write enough data to trigger a checkpoint.
    let value = "v".repeat(1 << 20);
    for _ in 0..70 {
        put(&urls[0], "large", &value).await.unwrap();
    }

    for path in ["/health", "/readyz", "/livez"] {
        http::get(&urls[0], path);
    }
    send_each_request_type(&urls[0]).await;

    // The other members lose their leader, and have a peer that they can't reach.
    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    let mut found = nonzero_metrics(&urls[leader_index]);
    cluster.kill(leader_index).unwrap();
    let survivors: Vec<String> =
        (0..3).filter(|index| *index != leader_index).map(|index| urls[index].clone()).collect();
    leader(&survivors, TIMEOUT).await.expect("a new leader should be elected");

    retry_async(Wait::up_to(TIMEOUT).pause_ms(200), async || {
        for url in &survivors {
            found.extend(nonzero_metrics(url));
        }

        let mut missing = METRIC_NAMES.to_vec();
        missing.retain(|name| !found.contains(*name));
        missing.retain(|name| !ALWAYS_ZERO.contains(name) && !NOT_EXERCISED.contains(name));
        ensure!(missing.is_empty(), "metrics never updated: {missing:?}");
        Ok(())
    })
    .await
    .unwrap();

    let zero = ALWAYS_ZERO.iter().filter(|name| found.contains(**name));
    assert_eq!(zero.count(), 0, "a metric in ALWAYS_ZERO is nonzero");
}
