//! The results as tables in Markdown, with a list of the cells in which detcd is worse.

use super::cell::Cell;
use crate::publish::options::{Part, Workload};
use crate::publish::parts::kubernetes;
use crate::publish::results::Metric::{
    self, AnonymousMemory, BareRoundTrip, BareSync, BareTcp, CpuPerCall, GeneratorCores, IdleCpu,
    LowerBound, OverLowerBound, P50, P99, PeakRss, Rate, ServerCores, Size, Time,
};
use crate::publish::results::{Results, Server};

const CALLS: &[Metric] = &[Rate, P50, P99, CpuPerCall, AnonymousMemory, PeakRss, GeneratorCores];
/// The title, part and columns of each table. Its rows are those that have the first column.
const TABLES: [(&str, Part, &[Metric]); 9] = [
    ("Without TLS", Part::Plain, CALLS),
    ("With mutual TLS", Part::Tls, CALLS),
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
    ("Idle CPU usage", Part::Failover, &[IdleCpu]),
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

    let puts = Workload::Put.title();
    let title = "Puts per second, 1,000 clients";
    text += &Cell::new(results, Part::Plain, puts, Rate).as_row(title);

    // Under more load, a latency mostly shows how long the members wait for the shared cores.
    for metric in [P50, P99] {
        let title = format!("Single-client put latency, {}", metric.title());
        text +=
            &Cell::new(results, Part::Plain, Workload::SinglePut.title(), metric).as_row(&title);
    }

    for metric in [ServerCores, AnonymousMemory, PeakRss] {
        let title = format!("Kubernetes-like workload, {}", metric.title());
        text +=
            &Cell::new(results, Part::Kubernetes, kubernetes::WHOLE_LOAD, metric).as_row(&title);
    }

    for row in results.rows(Part::Backup, Time) {
        let title = format!("{row}: backup time, ms");
        text += &Cell::new(results, Part::Backup, row, Time).as_row(&title);
    }

    for row in results.rows(Part::Failover, Time) {
        let title = format!("{row}: failover time, ms");
        text += &Cell::new(results, Part::Failover, row, Time).as_row(&title);
    }
    text
}
