//! Writes the generated parts of the README and of `docs/reference/performance.md`, and their
//! charts.

mod cell;
mod charts;
pub(super) mod tables;

use crate::publish::options::Part;
use crate::publish::parts::{calls, curve, kubernetes};
use crate::publish::results::{Metric, Results, SERVERS, Server};
use crate::report::page;
use anyhow::{Result, ensure};
use clap::ValueEnum;
use std::fs;
use std::time::Duration;

/// Regenerates the pages. Fails if the results lack a server or a part.
pub(super) fn write(results: &Results) -> Result<()> {
    ensure!(results.names.len() == SERVERS.len(), "the pages need results of both servers");
    for &part in Part::value_variants() {
        ensure!(!results.rows(part, Metric::Time).is_empty(), "the results lack {part:?}");
    }

    let setting = setting(results);
    let readme = format!("{}\n{setting}", tables::short(results));
    let performance = format!(
        "{setting}{}\n![Throughput of etcd and detcd by workload](../images/benchmark.svg)\n\n\
         ![Put latency by offered rate](../images/latency.svg)\n\n{}",
        durations(results),
        tables::headlines(results)
    );

    page::replace("README.md", "publish", &readme)?;
    page::replace(page::PERFORMANCE, "publish", &performance)?;
    fs::write(page::path("docs/images/benchmark.svg"), charts::rates(results)?)?;
    fs::write(page::path("docs/images/latency.svg"), charts::latencies(results)?)?;
    Ok(())
}

/// Describes the benchmark setup.
fn setting(results: &Results) -> String {
    let etcd = &results.names[&Server::Etcd];
    let detcd = &results.names[&Server::Detcd];
    let rounds = match results.rounds {
        1 => "from one round".to_string(),
        rounds => format!("medians of {rounds} rounds"),
    };

    format!(
        "Three-member clusters of {etcd} and {detcd}, run in turn on one machine with\n\
         {} cores shared with the load generator. Figures are {rounds}.\n",
        results.cores
    )
}

fn durations(results: &Results) -> String {
    // Round to milliseconds, or 24 s times 0.3 would be printed as 7.199999999999999.
    let scaled = |full: Duration| (full.as_secs_f64() * results.time_scale * 1e3).round() / 1e3;
    let calls = scaled(calls::DURATION);
    let curve = scaled(curve::DURATION);
    let kubernetes = scaled(kubernetes::DURATION);
    format!(
        "A round measures each workload for {calls} s, each offered rate for {curve} s, and \
         the Kubernetes workload for {kubernetes} s.\n"
    )
}
