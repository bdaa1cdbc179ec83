//! Checks that the queries of the dashboard and of the alerts find the series of real members.

use super::prometheus::{ALERTS, Prometheus, TIMEOUT};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

const DASHBOARD: &str = "packaging/prometheus/dashboard.json";

/// What etcd's alerts and dashboards (`contrib/mixin`) read and ours do not.
const SELECTORS_OF_ETCD: [&str; 7] = [
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_server_proposals_committed_total",
    r#"grpc_server_started_total{grpc_type="unary"}"#,
    r#"grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#,
    r#"grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}"#,
];

/// Runs every query of the dashboard as Grafana would. Each must have a number under a light load,
/// which the calls of `write` make.
pub(super) fn check_dashboard(prometheus: &Prometheus, write: impl Fn()) -> Result<()> {
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(DASHBOARD)?)?;

    let mut query_count = 0;
    for panel in dashboard["panels"].as_array().context("the dashboard has no panels")? {
        let title = panel["title"].as_str().unwrap_or_default();
        for target in panel["targets"].as_array().into_iter().flatten() {
            let expression = for_all_members(target["expr"].as_str().unwrap_or_default());
            // A quantile of no measurements is NaN, which draws nothing.
            let query = format!("({}) > -Inf", expression.replace("$__rate_interval", "30s"));

            let begin = Instant::now();
            while prometheus.count_results(&query)? == 0 {
                ensure!(begin.elapsed() <= TIMEOUT, "the panel {title:?} stays empty: {query}");
                write();
                std::thread::sleep(Duration::from_secs(1));
            }
            query_count += 1;
        }
    }

    println!("dashboard: {query_count} queries have a response");
    Ok(())
}

/// Checks that each selector in the alerts and the dashboard has matched a series in this run.
pub(super) fn check_selectors(prometheus: &Prometheus) -> Result<()> {
    // The dashboard is JSON, so its quotes are escaped.
    let text = fs::read_to_string(ALERTS)? + &fs::read_to_string(DASHBOARD)?;
    let text = for_all_members(&text.replace("\\\"", "\""));

    let mut selectors = BTreeSet::from(SELECTORS_OF_ETCD);
    for (brace, _) in text.match_indices("{job=") {
        selectors.extend(selector_around(&text, brace));
    }

    for selector in &selectors {
        let count = prometheus.count_results(&format!("count_over_time({selector}[1h])"))?;
        ensure!(count > 0, "no member has served {selector}");
    }
    println!("{} selectors have matched series of real members", selectors.len());
    Ok(())
}

/// Sets the variables with which the dashboard selects members.
fn for_all_members(query: &str) -> String {
    query.replace("$job", ".*").replace("$instance", ".*")
}

/// The selector, like `name{job="detcd"}`, whose opening brace is at this offset.
fn selector_around(text: &str, brace: usize) -> Option<&str> {
    let before_name =
        text[..brace].trim_end_matches(|letter: char| letter.is_alphanumeric() || letter == '_');
    let closing_brace = brace + text[brace..].find('}')?;
    Some(&text[before_name.len()..=closing_brace])
}
