//! The figures of every round of one run, as they are saved in JSON.

use super::options::{Part, PublishOptions};
use crate::report::{figure, median};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Server {
    Etcd,
    Detcd,
}

pub(super) const SERVERS: [Server; 2] = [Server::Etcd, Server::Detcd];

/// What a figure measures. [`Metric::title`] gives its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Metric {
    Rate,
    /// The rate that an open loop achieved, in percent of the offered rate.
    Achieved,
    P50,
    P99,
    /// The median latency as a multiple of the delay of one fsync.
    P50InFsyncs,
    Time,
    Size,
    /// The time to send the same number of bytes over the same path, without a server or HTTP/2.
    BareTcp,
    /// A durable append to a file, without a server.
    BareSync,
    /// A round trip on loopback, without a server.
    BareRoundTrip,
    /// One [`Metric::BareSync`] and two of [`Metric::BareRoundTrip`], which every put needs.
    LowerBound,
    /// The median latency as a multiple of [`Metric::LowerBound`].
    OverLowerBound,
    /// The CPU time of all members while they have no clients.
    IdleCpu,
    CpuPerCall,
    ServerCores,
    AnonymousMemory,
    PeakRss,
    GeneratorCores,
    /// CPU used by other processes, which indicates interference.
    OtherCores,
}

pub(super) type Figures = BTreeMap<Metric, f64>;

/// The input for the generated pages.
#[derive(Serialize, Deserialize)]
pub(crate) struct Results {
    /// The servers that were measured, with their versions.
    pub(super) names: BTreeMap<Server, String>,
    pub(super) cores: usize,
    /// The number of complete rounds.
    pub(super) rounds: usize,
    pub(super) time_scale: f64,
    measurements: Vec<Measurement>,
}

#[derive(Serialize, Deserialize)]
struct Measurement {
    round: usize,
    part: Part,
    row: String,
    server: Server,
    figures: Figures,
}

/// Adds the measurements of one server in one part to the results.
pub(crate) struct Recorder<'a> {
    pub(super) results: &'a mut Results,
    pub(super) round: usize,
    pub(super) part: Part,
    pub(super) server: Server,
}

impl Metric {
    pub(super) fn title(self) -> &'static str {
        match self {
            Metric::Rate => "requests/s",
            Metric::Achieved => "% achieved",
            Metric::P50 => "p50 ms",
            Metric::P99 => "p99 ms",
            Metric::P50InFsyncs => "p50 in fsyncs",
            Metric::Time => "ms",
            Metric::Size => "MB",
            Metric::BareTcp => "bare TCP ms",
            Metric::BareSync => "bare fsync ms",
            Metric::BareRoundTrip => "bare round trip ms",
            Metric::LowerBound => "lower bound ms",
            Metric::OverLowerBound => "p50 / lower bound",
            Metric::IdleCpu => "CPU ms/s",
            Metric::CpuPerCall => "CPU us/req",
            Metric::ServerCores => "server cores",
            Metric::AnonymousMemory => "anonymous MiB",
            Metric::PeakRss => "peak RSS MiB",
            Metric::GeneratorCores => "generator cores",
            Metric::OtherCores => "other cores",
        }
    }
}

impl Results {
    pub(super) fn new(options: &PublishOptions) -> Result<Results> {
        Ok(Results {
            names: BTreeMap::new(),
            cores: std::thread::available_parallelism()?.get(),
            rounds: 0,
            time_scale: options.time_scale,
            measurements: Vec::new(),
        })
    }

    /// Reads saved results. Of a run that ended early, only the complete rounds count.
    pub(super) fn load(file: &Path) -> Result<Results> {
        let json = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut results: Results = serde_json::from_slice(&json)?;
        results.measurements.retain(|measurement| measurement.round <= results.rounds);
        Ok(results)
    }

    pub(super) fn save(&self, file: &Path) -> Result<()> {
        let json = serde_json::to_vec_pretty(self)?;
        fs::write(file, json).with_context(|| format!("cannot write {}", file.display()))
    }

    /// The rows of a part that have this metric, in the order in which they were first measured.
    pub(super) fn rows(&self, part: Part, metric: Metric) -> Vec<&str> {
        let mut rows = Vec::new();
        for measurement in &self.measurements {
            let row = measurement.row.as_str();
            if measurement.part == part
                && measurement.figures.contains_key(&metric)
                && !rows.contains(&row)
            {
                rows.push(row);
            }
        }
        rows
    }

    /// One figure of each round in which it was measured, by the number of the round.
    pub(super) fn by_round(
        &self,
        part: Part,
        row: &str,
        metric: Metric,
        server: Server,
    ) -> BTreeMap<usize, f64> {
        self.measurements
            .iter()
            .filter(|measurement| measurement.part == part && measurement.row == row)
            .filter(|measurement| measurement.server == server)
            .filter_map(|measurement| Some((measurement.round, *measurement.figures.get(&metric)?)))
            .collect()
    }

    /// The detcd-to-etcd ratio of each round that measured both, in ascending order.
    pub(super) fn ratios(&self, part: Part, row: &str, metric: Metric) -> Vec<f64> {
        let etcd = self.by_round(part, row, metric, Server::Etcd);
        let detcd = self.by_round(part, row, metric, Server::Detcd);

        let mut ratios: Vec<f64> =
            etcd.iter().filter_map(|(round, etcd)| Some(detcd.get(round)? / etcd)).collect();
        ratios.sort_by(f64::total_cmp);
        ratios
    }

    /// The median over the rounds, or NaN if the figure was not measured.
    pub(super) fn median(&self, part: Part, row: &str, metric: Metric, server: Server) -> f64 {
        median(self.by_round(part, row, metric, server).into_values().collect())
    }
}

impl Recorder<'_> {
    /// Prints the figures and keeps them.
    pub(super) fn add(&mut self, row: &str, mut figures: Figures) {
        // JSON has no NaN.
        figures.retain(|_, value| value.is_finite());

        let texts: Vec<String> = figures
            .iter()
            .map(|(metric, value)| format!("{} {}", figure(*value), metric.title()))
            .collect();
        println!("  {row}: {}", texts.join(", "));

        self.results.measurements.push(Measurement {
            round: self.round,
            part: self.part,
            row: row.to_string(),
            server: self.server,
            figures,
        });
    }
}
