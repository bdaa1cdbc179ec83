//! Reads the Prometheus metrics of a member.

use harness::http;

/// Fetches the body of `/metrics`.
pub(crate) fn metrics_page(url: &str) -> String {
    http::get(url, "/metrics").body
}

/// The sum of the series whose lines begin with `name`.
pub(crate) fn metric_value(text: &str, name: &str) -> f64 {
    let lines = text.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

/// Fetches the metrics of a member, and returns the sum of all series of one metric.
pub(crate) async fn metric(url: &str, name: &str) -> f64 {
    metric_value(&http::get_async(url, "/metrics").await.body, name)
}
