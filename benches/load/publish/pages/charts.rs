//! The two charts of the published benchmark, as SVG.

use crate::publish::options::Part;
use crate::publish::parts::curve;
use crate::publish::results::{Metric, Results, SERVERS, Server};
use crate::report::chart::{self, Bars, Line, Panel};
use anyhow::Result;

/// Plots throughput, with one bar per workload and server.
pub(super) fn rates(results: &Results) -> Result<String> {
    let rows = results.rows(Part::Plain, Metric::Rate);
    let series = SERVERS.map(|server| Bars {
        label: results.names[&server].clone(),
        values: rows
            .iter()
            .map(|row| results.median(Part::Plain, row, Metric::Rate, server))
            .collect(),
    });
    chart::bars("Requests per second, 256-byte values, no TLS (higher is better)", &rows, &series)
}

/// Plots put latency against offered rate, with one line per server.
pub(super) fn latencies(results: &Results) -> Result<String> {
    let panels = [Metric::P50, Metric::P99].map(|metric| Panel {
        title: format!("{} (logarithmic)", metric.title()),
        x_label: "Offered puts per second".to_string(),
        is_logarithmic: true,
        lines: SERVERS.map(|server| latency_line(results, metric, server)).into(),
    });
    chart::lines("Put latency by offered rate, up to saturation", &panels)
}

fn latency_line(results: &Results, metric: Metric, server: Server) -> Line {
    let points = curve::sustained_rates(results, server)
        .into_iter()
        .map(|rate| (rate as f64, results.median(Part::Curve, &rate.to_string(), metric, server)))
        .collect();
    Line { label: results.names[&server].clone(), points }
}
