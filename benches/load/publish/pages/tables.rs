//! The results as tables in Markdown, with a list of the cells in which detcd is worse.

use super::cell::Cell;
use crate::publish::options::{Part, Workload};
use crate::publish::parts::slow_disk;
use crate::publish::results::Metric::{
    self, AnonymousMemory, BareRoundTrip, BareSync, BareTcp, CpuPerCall, GeneratorCores, IdleCpu,
    LowerBound, OverLowerBound, P50, P50InFsyncs, P99, PeakRss, Rate, ServerCores, Size, Time,
};
use crate::publish::results::{Results, Server};

const CALLS: &[Metric] = &[Rate, P50, P99, CpuPerCall, GeneratorCores];

/// A table's title, part and columns. Its rows are those that have the first column.
type Table = (&'static str, Part, &'static [Metric]);

/// The tables of the manual.
const HEADLINES: [Table; 8] = [
    ("Without TLS", Part::Plain, CALLS),
    ("With mutual TLS", Part::Tls, CALLS),
    ("With 2 ms fsyncs", Part::SlowFsync, CALLS),
    ("With 10 ms fsyncs, under concurrent load", Part::SlowDisk, &[P50InFsyncs, P50, P99]),
    ("Memory for the same number of requests", Part::Memory, &[AnonymousMemory, PeakRss]),
    ("Kubernetes workload latency", Part::Kubernetes, &[P50, P99]),
    (
        "Kubernetes workload resource usage",
        Part::Kubernetes,
        &[ServerCores, AnonymousMemory, PeakRss, GeneratorCores],
    ),
    ("Failover time", Part::Failover, &[Time]),
];
/// The tables that are only printed. The manual still lists their losses.
const DETAILS: [Table; 5] = [
    ("After 500,000 deleted keys", Part::Aged, CALLS),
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
    ("Backup", Part::Backup, &[Time, Size, BareTcp, GeneratorCores]),
    ("Idle CPU usage", Part::Kubernetes, &[IdleCpu]),
];

/// Renders the list of results in which detcd is worse than etcd, and a table for each benchmark
/// part that was run.
pub(crate) fn all(results: &Results) -> String {
    headlines(results) + &render(results, &DETAILS).0
}

/// Like [`all`], with only the tables of the manual.
pub(super) fn headlines(results: &Results) -> String {
    let (tables, mut losses) = render(results, &HEADLINES);
    losses += &render(results, &DETAILS).1;

    if !results.names.contains_key(&Server::Etcd) {
        return tables;
    }
    if losses.is_empty() {
        losses += "Nowhere in this run.\n";
    }
    format!("### Where detcd is worse\n\n{losses}{tables}")
}

/// Returns the tables that have results, and the list of their cells in which detcd is worse.
fn render(results: &Results, wanted: &[Table]) -> (String, String) {
    let mut tables = String::new();
    let mut losses = String::new();
    for &(title, part, columns) in wanted {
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
    (tables, losses)
}

/// The few figures that the README shows.
pub(super) fn short(results: &Results) -> String {
    let mut text = "| | etcd | detcd | detcd / etcd | Per-round range |\n".to_string();
    text += "|---|--:|--:|--:|--:|\n";

    // Latency is not quoted at peak load, where it mostly reflects CPU contention.
    let (memory_part, memory_row) = worst_memory_row(results);
    let rows = [
        ("Puts per second, 1,000 clients", Part::Plain, Workload::Put.title(), Rate),
        ("Put latency, 1 client, p50 ms", Part::Plain, Workload::SinglePut.title(), P50),
        ("Slow disk under load: puts, in fsyncs", Part::SlowDisk, slow_disk::PUTS, P50InFsyncs),
        ("Slow disk under load: reads, in fsyncs", Part::SlowDisk, slow_disk::READS, P50InFsyncs),
        ("Anonymous MiB, in our worst workload", memory_part, memory_row, AnonymousMemory),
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

/// The published row in which detcd's anonymous memory is highest, relative to etcd's.
fn worst_memory_row(results: &Results) -> (Part, &str) {
    let ratio = |&(part, row): &(Part, &str)| {
        let median = |server| results.median(part, row, AnonymousMemory, server);
        median(Server::Detcd) / median(Server::Etcd)
    };

    let mut rows = Vec::new();
    for part in [Part::Memory, Part::Kubernetes] {
        rows.extend(results.rows(part, AnonymousMemory).into_iter().map(|row| (part, row)));
    }
    let worst = rows.into_iter().max_by(|left, right| ratio(left).total_cmp(&ratio(right)));
    worst.expect("the pages are written only with results of every part")
}
