//! A table cell that compares one metric across both servers.

use crate::publish::options::Part;
use crate::publish::parts::curve;
use crate::publish::results::{Metric, Results, Server};
use crate::report::figure;

/// These depend on the machine or the load generator, so their ratio would not compare the servers.
const WITHOUT_RATIO: [Metric; 6] = [
    Metric::GeneratorCores,
    Metric::BareTcp,
    Metric::BareSync,
    Metric::BareRoundTrip,
    Metric::LowerBound,
    Metric::OverLowerBound,
];

pub(super) struct Cell {
    metric: Metric,
    etcd: Value,
    detcd: Value,
    /// Per-round detcd-to-etcd ratios, in ascending order.
    round_ratios: Vec<f64>,
}

impl Cell {
    pub(super) fn new(results: &Results, part: Part, row: &str, metric: Metric) -> Cell {
        Cell {
            metric,
            etcd: Value::new(results, part, row, metric, Server::Etcd),
            detcd: Value::new(results, part, row, metric, Server::Detcd),
            round_ratios: results.ratios(part, row, metric),
        }
    }

    /// Whether detcd's median is worse, however little.
    pub(super) fn is_loss(&self) -> bool {
        match self.ratio() {
            Some(ratio) if self.metric == Metric::Rate => ratio < 1.0,
            Some(ratio) => ratio > 1.0,
            None => matches!((self.etcd, self.detcd), (Value::Measured(_), Value::Saturated)),
        }
    }

    /// Formats the cell, for example as `200 / 100 (0.50, 0.45-0.60)`.
    pub(super) fn text(&self) -> String {
        let etcd = self.etcd.text();
        let detcd = self.detcd.text();
        match self.ratio_text() {
            Some(ratio) => match self.spread_text() {
                Some(spread) => format!("{etcd} / {detcd} ({ratio}, {spread})"),
                None => format!("{etcd} / {detcd} ({ratio})"),
            },
            None => format!("{etcd} / {}", self.bold_if_loss(detcd)),
        }
    }

    /// A whole line of a table, such as `| title | 200 | 100 | 0.50 | 0.45-0.60 |`.
    pub(super) fn as_row(&self, title: &str) -> String {
        let ratio = self.ratio_text().unwrap_or_default();
        let spread = self.spread_text().unwrap_or_default();
        format!("| {title} | {} | {} | {ratio} | {spread} |\n", self.etcd.text(), self.detcd.text())
    }

    /// The detcd-to-etcd ratio, if the figures are comparable.
    fn ratio(&self) -> Option<f64> {
        if WITHOUT_RATIO.contains(&self.metric) {
            return None;
        }

        let Value::Measured(etcd) = self.etcd else { return None };
        let Value::Measured(detcd) = self.detcd else { return None };
        Some(detcd / etcd)
    }

    fn ratio_text(&self) -> Option<String> {
        Some(self.bold_if_loss(figure(self.ratio()?)))
    }

    /// The lowest and the highest ratio of one round, if there were several rounds.
    fn spread_text(&self) -> Option<String> {
        let [lowest, .., highest] = self.round_ratios[..] else { return None };
        Some(format!("{}-{}", figure(lowest), figure(highest)))
    }

    fn bold_if_loss(&self, text: String) -> String {
        if self.is_loss() { format!("**{text}**") } else { text }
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
            && metric != Metric::GeneratorCores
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
