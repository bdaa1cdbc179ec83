//! The results as tables in Markdown, with a list of the cells in which detcd is worse.

use super::curve;
use super::options::Part;
use super::results::Metric::{
    self, AnonymousMemory, BareTcp, CpuPerCall, GeneratorCores, P50, P99, PeakRss, Rate,
    ServerCores, Size, Time,
};
use super::results::{Results, SERVERS, Server};
use crate::compare::figure;

const CALLS: &[Metric] = &[Rate, P50, P99, CpuPerCall, AnonymousMemory, PeakRss, GeneratorCores];
/// The title, part and columns of each table. Its rows are those that have the first column.
const TABLES: [(&str, Part, &[Metric]); 8] = [
    ("Without TLS", Part::Plain, CALLS),
    ("With mutual TLS", Part::Tls, CALLS),
    ("Latency by offered puts a second", Part::Curve, &[P50, P99, CpuPerCall, GeneratorCores]),
    ("Latency of the Kubernetes load", Part::Kubernetes, &[P50, P99]),
    (
        "Cost of the Kubernetes load",
        Part::Kubernetes,
        &[ServerCores, AnonymousMemory, PeakRss, GeneratorCores],
    ),
    ("Backup", Part::Backup, &[Time, Size, BareTcp, GeneratorCores]),
    ("Pause of writes", Part::Failover, &[Time]),
    ("With etcd's benchmark tool", Part::EtcdTool, &[Rate, CpuPerCall, GeneratorCores]),
];

/// The list of losses, and the table of each part that was measured.
pub(super) fn all(results: &Results) -> String {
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
                if cell.is_loss {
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
        losses += "In no cell of this run.\n";
    }
    format!("### Where detcd is worse\n\n{losses}{tables}")
}

/// One figure of both servers, as text.
pub(super) struct Cell {
    pub(super) etcd: String,
    pub(super) detcd: String,
    /// detcd over etcd, if the figures can be compared.
    pub(super) ratio: Option<String>,
    is_loss: bool,
}

impl Cell {
    pub(super) fn new(results: &Results, part: Part, row: &str, metric: Metric) -> Cell {
        let [theirs, ours] = SERVERS.map(|server| Value::new(results, part, row, metric, server));
        let mut cell =
            Cell { etcd: theirs.text(), detcd: ours.text(), ratio: None, is_loss: false };

        // These describe the measurement, not a server.
        if matches!(metric, GeneratorCores | BareTcp) {
            return cell;
        }

        if let Value::Measured(theirs) = theirs {
            match ours {
                Value::Measured(ours) => {
                    cell.is_loss = if metric == Rate { ours < theirs } else { ours > theirs };
                    let bold = if cell.is_loss { "**" } else { "" };
                    cell.ratio = Some(format!("{bold}{:.2}{bold}", ours / theirs));
                }
                Value::Saturated => {
                    cell.is_loss = true;
                    cell.detcd = format!("**{}**", cell.detcd);
                }
                Value::Missing => {}
            }
        }
        cell
    }

    fn text(&self) -> String {
        match &self.ratio {
            Some(ratio) => format!("{} / {} ({ratio})", self.etcd, self.detcd),
            None => format!("{} / {}", self.etcd, self.detcd),
        }
    }
}

#[derive(Clone, Copy)]
enum Value {
    Measured(f64),
    /// A saturated server has no latency to show: it grows for as long as the load lasts.
    Saturated,
    Missing,
}

impl Value {
    fn new(results: &Results, part: Part, row: &str, metric: Metric, server: Server) -> Value {
        if part == Part::Curve
            && metric != GeneratorCores
            && results.names.contains_key(&server)
            && !curve::is_sustained(results, row, server)
        {
            return Value::Saturated;
        }

        let median = results.median(part, row, metric, server);
        if median.is_nan() { Value::Missing } else { Value::Measured(median) }
    }

    fn text(self) -> String {
        match self {
            Value::Measured(value) => figure(value),
            Value::Saturated => "saturated".to_string(),
            Value::Missing => "-".to_string(),
        }
    }
}
