//! Metrics that count watchers, peers and failures.

use sim_scenario::*;

#[test]
fn watcher_is_counted_as_soon_as_it_is_created() {
    Scenario::new().members(1).run(async |cluster| {
        let client = cluster.client(0);
        let mut watches = Vec::new();
        for _ in 0..5 {
            watches.push(client.watch("k").await.unwrap());
            let count = client.metric("etcd_debugging_mvcc_watcher_total").await.unwrap();
            assert_eq!(count, watches.len() as f64);
        }
    });
}

/// Whether the member has counted exactly one request with this method and status code.
async fn handled_once(client: &Client, method: &str, code: &str) -> bool {
    let labels = format!(r#"grpc_code="{code}",grpc_method="{method}""#);
    client.metric(&format!("grpc_server_handled_total{{{labels}}}")).await == Ok(1.0)
}

#[test]
fn abandoned_requests_count_toward_latency() {
    Scenario::new().members(2).run(async |cluster| {
        let client = cluster.client(cluster.leader().await).with_timeout(millis(300));
        client.get("k").await.unwrap();
        let metric = async |name| client.metric(name).await.unwrap();
        let requests = metric("etcd_server_request_duration_seconds_count").await;
        let ranges = metric("etcd_server_range_duration_seconds_count").await;

        cluster.crash(1 - cluster.leader().await);
        assert_eq!(client.put("k", "v").await.unwrap_err().code, Code::DeadlineExceeded);
        assert_eq!(client.get("k").await.unwrap_err().code, Code::DeadlineExceeded);
        sleep(millis(100)).await;

        assert_eq!(metric("etcd_server_request_duration_seconds_count").await, requests + 2.0);
        assert_eq!(metric("etcd_server_range_duration_seconds_count").await, ranges + 1.0);
    });
}

#[test]
fn canceled_and_rejected_requests_are_counted() {
    Scenario::new().members(2).run(async |cluster| {
        let client = cluster.client(0);
        let metric = async |name| client.metric(name).await.unwrap();
        let histogram = client.metric("grpc_server_handling_seconds_count").await;
        assert_eq!(
            histogram.unwrap_err().code,
            Code::NotFound,
            "should require --metrics=extensive"
        );

        // Without a quorum, a put stays pending until its client cancels it.
        cluster.crash(1);
        let writer = client.clone();
        let put =
            cluster.spawn(async move { writer.with_timeout(millis(500)).put("k", "v").await });
        eventually(secs(1), async || metric("etcd_server_proposals_pending").await > 0.0).await;

        assert_eq!(put.await.unwrap_err().code, Code::DeadlineExceeded);
        eventually(secs(1), async || handled_once(&client, "Put", "Canceled").await).await;
        assert!(metric("etcd_server_proposals_failed_total").await >= 1.0);

        // Once the member has no leader, it rejects a stream that requires one.
        sleep(secs(4)).await;
        assert_eq!(metric("etcd_server_has_leader").await, 0.0);
        assert_eq!(client.require_leader().watch("k").await.unwrap_err(), "etcdserver: no leader");
        assert!(handled_once(&client, "Watch", "Unavailable").await);
    });
}

#[test]
fn removed_members_leave_no_series_behind() {
    Scenario::new().members(1).spare_members(2).run(async |cluster| {
        let client = cluster.client(0);
        let mut labels = Vec::new();
        for member in 1..=2 {
            client.add_learner(member).await.unwrap();
            sleep(secs(5)).await;
            assert_eq!(client.metric("etcd_network_active_peers").await.unwrap(), 1.0);

            labels.push(format!("\"{:x}\"", cluster.id(member)));
            client.remove_member(member).await.unwrap();
            sleep(secs(5)).await;
        }

        let (status, page) = client.http_get("/metrics").await.unwrap();
        assert_eq!(status, 200);
        for line in page.lines() {
            assert!(!labels.iter().any(|label| line.contains(label)), "{line}");
        }
    });
}

#[test]
fn only_a_leader_that_misses_a_heartbeat_counts_a_send_failure() {
    Scenario::new().run(async |cluster| {
        let failures = async |member| {
            let client = cluster.client(member);
            client.metric("etcd_server_heartbeat_send_failures_total").await.unwrap()
        };
        cluster.move_leader(0).await.unwrap();
        sleep(secs(1)).await;
        assert_eq!(failures(0).await, 0.0);

        // The pause is longer than a heartbeat interval, but too short to cause an election.
        let pauses = [cluster.pause(0), cluster.pause(1)];
        sleep(millis(300)).await;
        for pause in pauses {
            pause.end();
        }

        assert_eq!(failures(0).await, 1.0);
        assert_eq!(failures(1).await, 0.0);
    });
}
