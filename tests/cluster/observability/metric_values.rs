//! Compares all metrics with etcd's after the same workload: types, labels, buckets, and the values
//! on the leader and a follower.
//!
//! `REWRITE=1` with etcd 3.7.1 in `DETCD_PROGRAM` records the expected lines.

use super::script::{TIMEOUT, WAIT};
use crate::binary;
use crate::support::client::{channel, get_request, leader, op, put, put_request, with_timeout};
use anyhow::ensure;
use detcd_proto::etcdserverpb as pb;
use futures::stream::{StreamExt, iter, pending};
use harness::metrics::{MetricsPage, Sample};
use harness::{Cluster, Wait, eventually, http, metrics, retry_async};
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::transport::Channel;

const RECORDED: &str = "tests/cluster/observability/testdata/metrics.txt";

/// Prefixes of metrics that detcd intentionally omits (`docs/reference/compatibility.md`).
const MISSING: [&str; 10] = [
    "go_",
    "promhttp_",
    "etcd_server_go_version",
    "etcd_debugging_store_",
    "etcd_debugging_server_watch_send_loop_",
    "etcd_debugging_disk_backend_commit_",
    "etcd_debugging_snap_save_marshalling_",
    "etcd_grpc_proxy_",
    "process_network_",
    "process_virtual_memory_max_bytes",
];

/// Values that depend on time, or on how data is stored and sent.
const IGNORED_PREFIXES: [&str; 12] = [
    "process_",
    "os_",
    "etcd_disk_",
    "etcd_network_",
    "etcd_mvcc_db_",
    "etcd_debugging_mvcc_db_",
    "etcd_debugging_mvcc_index_",
    "etcd_server_slow_",
    "etcd_server_heartbeat_",
    "etcd_debugging_snap_",
    "etcd_snap_",
    "detcd_",
];

/// Like `IGNORED_PREFIXES`, but matched as substrings. Lease expiry is a separate operation in
/// detcd, and etcd counts the end of a stream as a message.
const IGNORED_SUBSTRINGS: [&str; 6] = [
    "_bucket{",
    "seconds_sum",
    "=\"LeaseExpire\"",
    "op=\"LeaseRevoke",
    "type=\"LeaseRevoke",
    "msg_received_total{grpc_method=\"LeaseKeepAlive",
];

/// Issues Kubernetes-style reads and writes, plus a few failing requests.
async fn use_keys(channel: &Channel) {
    let mut kv = pb::kv_client::KvClient::new(channel.clone());
    // The default comparison is "version equals 0".
    let is_absent = |key: &'static str| pb::Compare { key: key.into(), ..Default::default() };
    let put = |key, prev_kv| pb::PutRequest { prev_kv, ..put_request(key, "value") };
    let delete = |key: &'static str| pb::DeleteRangeRequest {
        key: key.into(),
        prev_kv: true,
        ..Default::default()
    };
    let read = || op(Request::RequestRange(get_request("a")));

    for prev_kv in [false, true, true] {
        with_timeout(kv.put(put("w", prev_kv))).await.unwrap();
        with_timeout(kv.range(pb::RangeRequest { serializable: prev_kv, ..get_request("w") }))
            .await
            .unwrap();

        let compare = vec![is_absent("a"), is_absent("b")];
        let success = vec![op(Request::RequestPut(put("a", true)))];
        let txn = pb::TxnRequest { compare: compare.clone(), success, failure: vec![read()] };
        with_timeout(kv.txn(txn)).await.unwrap();
        let txn = pb::TxnRequest { compare, success: Vec::new(), failure: vec![read(); 16] };
        with_timeout(kv.txn(txn)).await.unwrap();
    }

    let success = vec![op(Request::RequestDeleteRange(delete("a"))); 2];
    with_timeout(kv.txn(pb::TxnRequest { success, ..Default::default() })).await.unwrap();
    with_timeout(kv.delete_range(delete("none"))).await.unwrap();

    with_timeout(kv.put(put("", false))).await.expect_err("no key");
    with_timeout(kv.put(pb::PutRequest { lease: 99, ..put("a", false) }))
        .await
        .expect_err("no lease");

    let compaction = pb::CompactionRequest { revision: 3, physical: true };
    with_timeout(kv.compact(compaction)).await.unwrap();
    let old = pb::RangeRequest { revision: 2, ..get_request("w") };
    with_timeout(kv.range(old)).await.expect_err("revision should be compacted");
}

/// Revokes one lease and lets another expire, each with two keys.
async fn use_leases(channel: &Channel) {
    let mut leases = pb::lease_client::LeaseClient::new(channel.clone());
    let mut kv = pb::kv_client::KvClient::new(channel.clone());
    for (id, ttl, keys) in [(7, 600, ["k1", "k2"]), (8, 3, ["k3", "k4"])] {
        with_timeout(leases.lease_grant(pb::LeaseGrantRequest { ttl, id })).await.unwrap();
        let put = |key| pb::PutRequest { lease: id, ..put_request(key, "v") };
        let success = keys.map(|key| op(Request::RequestPut(put(key)))).into();
        with_timeout(kv.txn(pb::TxnRequest { success, ..Default::default() })).await.unwrap();
    }

    let requests = iter([pb::LeaseKeepAliveRequest { id: 7 }; 3]);
    let mut alive = with_timeout(leases.lease_keep_alive(requests)).await.unwrap();
    while alive.message().await.unwrap().is_some() {}
    with_timeout(leases.lease_revoke(pb::LeaseRevokeRequest { id: 7 })).await.unwrap();
}

/// Sends the requests whose effects on the metrics are compared.
async fn workload(url: &str) {
    let channel = channel(url);
    let create = pb::WatchCreateRequest { key: "w".into(), prev_kv: true, ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut watches = pb::watch_client::WatchClient::new(channel.clone());
    let mut events = with_timeout(watches.watch(iter([create]).chain(pending()))).await.unwrap();
    events.message().await.unwrap();

    use_keys(&channel).await;
    use_leases(&channel).await;

    let mut maintenance = pb::maintenance_client::MaintenanceClient::new(channel.clone());
    with_timeout(maintenance.status(pb::StatusRequest {})).await.unwrap();
    with_timeout(maintenance.hash_kv(pb::HashKvRequest { revision: 0 })).await.unwrap();
    with_timeout(maintenance.hash(pb::HashRequest {})).await.unwrap();

    let mut auth = pb::auth_client::AuthClient::new(channel.clone());
    with_timeout(auth.role_add(pb::AuthRoleAddRequest { name: "r".into() })).await.unwrap();
    let mut cluster = pb::cluster_client::ClusterClient::new(channel);
    with_timeout(cluster.member_list(pb::MemberListRequest::default())).await.unwrap();

    for path in ["/health", "/readyz", "/livez"] {
        http::get(url, path);
    }

    // The watch stays open.
    tokio::spawn(async move { while events.message().await.is_ok_and(|next| next.is_some()) {} });
}

/// A line for each metric, with its type, the names of its labels, and its buckets.
fn shapes(page: &MetricsPage) -> Vec<String> {
    page.types.iter().map(|(name, kind)| shape(page, name, kind)).collect()
}

/// The line of [`shapes`] for one metric.
fn shape(page: &MetricsPage, name: &str, kind: &str) -> String {
    let series = if kind == "histogram" { format!("{name}_bucket") } else { name.to_string() };
    let samples = page.samples.iter().filter(|sample| sample.name() == series);

    let mut names = BTreeSet::new();
    let mut bounds = Vec::new();
    for (label, text) in samples.flat_map(|sample| sample.labels()) {
        names.insert(label);
        if label == "le" {
            bounds.push(text.parse::<f64>().unwrap());
        }
    }
    bounds.sort_by(f64::total_cmp);
    bounds.dedup();

    // The last bound is `+Inf`, which every histogram has.
    let buckets = match bounds[..] {
        [first, .., last, _] => format!(" {} from {first} to {last}", bounds.len() - 1),
        _ => String::new(),
    };
    format!("{name} {kind} {}{buckets}", Vec::from_iter(names).join(",")).trim().to_string()
}

/// Whether a series must change by the same amount in etcd and in detcd.
fn is_compared(series: &str) -> bool {
    !IGNORED_SUBSTRINGS.iter().any(|part| series.contains(part))
        && !IGNORED_PREFIXES.iter().any(|start| series.starts_with(start))
}

/// The number of entries that a member has `committed` or `applied`.
fn proposals(url: &str, kind: &str) -> f64 {
    metrics::value(url, &format!("etcd_server_proposals_{kind}_total")).unwrap()
}

/// A line for each series that has changed, with the difference.
fn changes(before: &MetricsPage, after: &MetricsPage, role: &str) -> Vec<String> {
    let before = BTreeMap::from_iter(before.samples.iter().map(|old| (&old.series, old.value)));

    let mut lines = Vec::new();
    for Sample { series, value } in &after.samples {
        // A labeled counter has no series until its first increment.
        let change = value - before.get(series).unwrap_or(&0.0);
        if change != 0.0 && is_compared(series) {
            lines.push(format!("{series} {role} {change:+}"));
        }
    }
    lines
}

#[tokio::test]
async fn metrics_match_etcd_for_the_same_workload() {
    // Use a long election timeout, since a leader change would skew the counters.
    let flags = ["--metrics=extensive", "--election-timeout=2000"];
    let cluster = Cluster::start(&binary(), 3, &flags).unwrap();
    let urls = cluster.endpoints();
    let leader_index = leader(&urls, TIMEOUT).await.unwrap();
    let members = [("leader", &urls[leader_index]), ("follower", &urls[(leader_index + 1) % 3])];

    for url in &urls {
        eventually(WAIT, "the cluster version is set", || {
            metrics::scrape(url).unwrap().value(r#"etcd_cluster_version{cluster_version="3.7"}"#)
                == Ok(1.0)
        });
    }

    // etcd's Raft log gauges are accurate only after a write.
    put(&urls[leader_index], "first", "").await.unwrap();
    eventually(WAIT, "both members apply the put", || {
        members.iter().all(|(_, url)| {
            let has_caught_up =
                |kind| proposals(url, kind) == proposals(&urls[leader_index], "committed");
            has_caught_up("committed") && has_caught_up("applied")
        })
    });

    let before = members.map(|(_, url)| metrics::scrape(url).unwrap());
    workload(&urls[leader_index]).await;

    let lines = || {
        let mut lines = BTreeSet::new();
        for ((role, url), before) in members.iter().zip(&before) {
            let after = metrics::scrape(url).unwrap();
            lines.extend(shapes(&after).into_iter().chain(changes(before, &after, role)));
        }
        lines.retain(|line| !MISSING.iter().any(|start| line.starts_with(start)));
        lines
    };

    if std::env::var_os("REWRITE").is_some() {
        harness::assert_is_etcd(&binary());
        tokio::time::sleep(Duration::from_secs(10)).await;
        let text: String = lines().iter().map(|line| format!("{line}\n")).collect();
        std::fs::write(RECORDED, text).unwrap();
    }

    let recorded = std::fs::read_to_string(RECORDED).unwrap();
    let theirs = BTreeSet::from_iter(recorded.lines().map(String::from));
    retry_async(Wait::up_to(TIMEOUT).pause_ms(300), async || {
        let ours = lines();
        let lacking: Vec<_> = theirs.difference(&ours).collect();

        // detcd may export extra metrics, but must not record extra counts in etcd's.
        let is_count = |line: &&String| line.contains(" leader ") || line.contains(" follower ");
        let more: Vec<_> = ours.difference(&theirs).filter(is_count).collect();
        ensure!(
            lacking.is_empty() && more.is_empty(),
            "only etcd: {lacking:#?}\nonly detcd: {more:#?}"
        );
        Ok(())
    })
    .await
    .unwrap();
}
