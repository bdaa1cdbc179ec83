//! The results as tables in Markdown, with a list of the cells in which detcd is worse.

use super::cell::Cell;
use crate::publish::options::{Part, Workload};
use crate::publish::results::Metric::{
    self, AnonymousMemory, BareRoundTrip, BareSync, BareTcp, CpuPerCall, GeneratorCores, IdleCpu,
    LowerBound, OverLowerBound, P50, P99, PeakRss, Rate, ServerCores, Size, Time,
};
use crate::publish::results::{Results, Server};

const CALLS: &[Metric] = &[Rate, P50, P99, CpuPerCall, GeneratorCores];
/// The title, part and columns of each table. Its rows are those that have the first column.
const TABLES: [(&str, Part, &[Metric]); 12] = [
    ("Without TLS", Part::Plain, CALLS),
    ("With mutual TLS", Part::Tls, CALLS),
    ("With 2 ms fsyncs", Part::SlowFsync, CALLS),
    ("After 500,000 deleted keys", Part::Aged, CALLS),
    ("Memory for the same number of requests", Part::Memory, &[AnonymousMemory, PeakRss]),
    (
        "Put latency and its lower bound",
        Part::Plain,
        &[BareSync, BareRoundTrip, LowerBound, P50, OverLowerBound],
    ),
    (
        "Latency by offered rate (puts per second)",
        Part::Curve,
        &[P50, P99, CpuPerCall, GeneratorCores],
    ),
    ("Kubernetes workload latency", Part::Kubernetes, &[P50, P99]),
    (
        "Kubernetes workload resource usage",
        Part::Kubernetes,
        &[ServerCores, AnonymousMemory, PeakRss, GeneratorCores],
    ),
    ("Backup", Part::Backup, &[Time, Size, BareTcp, GeneratorCores]),
    ("Idle CPU usage", Part::Kubernetes, &[IdleCpu]),
    ("Failover time", Part::Failover, &[Time]),
];

/// Renders the list of results in which detcd is worse than etcd, and a table for each benchmark
/// part that was run.
pub(crate) fn all(results: &Results) -> String {
    let mut tables = String::new();
    let mut losses = String::new();
    for (title, part, columns) in TABLES {
        let rows = results.rows(part, columns[0]);
        if rows.is_empty() {
            continue;
        }

        let titles: Vec<&str> = columns.iter().map(|metric| metric.title()).collect();
        tables += &format!("\n### {title}\n\n| | {} |\n", titles.join(" | "));
        tables += &format!("|---|{}\n", "--:|".repeat(columns.len()));

        for row in rows {
            tables += &format!("| {row} |");
            for &metric in columns {
                let cell = Cell::new(results, part, row, metric);
                tables += &format!(" {} |", cell.text());
                if cell.is_loss() {
                    losses += &format!("- {title}; {row}; {}: {}\n", metric.title(), cell.text());
                }
            }
            tables += "\n";
        }
    }

    if !results.names.contains_key(&Server::Etcd) {
        return tables;
    }
    if losses.is_empty() {
        losses += "Nowhere in this run.\n";
    }
    format!("### Where detcd is worse\n\n{losses}{tables}")
}

/// The few figures that the README shows.
pub(super) fn short(results: &Results) -> String {
    let mut text = "| | etcd | detcd | detcd / etcd | Per-round range |\n".to_string();
    text += "|---|--:|--:|--:|--:|\n";

    // Latency is quoted for one client, because under load it mostly reflects CPU contention.
    let puts = Workload::Put.title();
    let single = Workload::SinglePut.title();
    let rows = [
        ("Puts per second, 1,000 clients", Part::Plain, puts, Rate),
        ("Peak anonymous MiB during 100,000 puts", Part::Memory, puts, AnonymousMemory),
        ("Single-client put latency, p50 ms", Part::Plain, single, P50),
        ("Single-client put latency with 2 ms fsyncs, p50 ms", Part::SlowFsync, single, P50),
    ];
    for (title, part, row, metric) in rows {
        text += &Cell::new(results, part, row, metric).as_row(title);
    }

    for row in results.rows(Part::Failover, Time) {
        let title = format!("{row}: failover time, ms");
        text += &Cell::new(results, Part::Failover, row, Time).as_row(&title);
    }
    text
}
