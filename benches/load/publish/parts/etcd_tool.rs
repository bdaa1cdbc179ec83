//! Runs etcd's own `benchmark` tool, as a check on our load generator.

use super::calls::{CLIENTS, CONNECTIONS, KEYS, VALUE_BYTES};
use super::meter;
use crate::client::{connect_leader_first, kv, requests, urls_leader_first, value};
use crate::publish::options::{PublishOptions, Workload};
use crate::publish::results::{Metric, Recorder};
use anyhow::{Context, Result, ensure};
use harness::Cluster;
use std::path::Path;
use tokio::process::Command;

/// The tool reads one key over and over.
const READ_KEY: &str = "foo";
const WARM_UP_CALLS: u64 = 100;

/// Records the workloads that the tool shares with our load generator.
pub(crate) async fn measure(
    cluster: &Cluster,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    let tool = options.etcd_benchmark.as_ref().context("this part needs --etcd-benchmark")?;
    let urls = urls_leader_first(cluster).await?;
    let one = format!("--endpoints={} --conns=1 --clients=1", urls[0]);
    let many = format!("--endpoints={} --conns={CONNECTIONS} --clients={CLIENTS}", urls.join(","));
    let put = format!(
        "put --key-size=8 --sequential-keys --key-space-size={KEYS} --val-size={VALUE_BYTES}"
    );

    let channels = connect_leader_first(cluster, 1).await?;
    kv(&channels[0]).put(requests::put(READ_KEY.into(), value(VALUE_BYTES))).await?;
    run(tool, &format!("{put} {one}"), WARM_UP_CALLS).await?;

    // The tool takes a number of calls, not a duration.
    let runs = [
        (Workload::SinglePut, format!("{put} {one}"), 1200.0),
        (Workload::Put, format!("{put} {many}"), 20_000.0),
        (Workload::Linearizable, format!("range {READ_KEY} --consistency=l {many}"), 20_000.0),
    ];
    for (workload, arguments, calls) in runs {
        let calls = (calls * options.time_scale).ceil();
        let work = run(tool, &arguments, calls as u64);
        let (rate, mut figures) = meter::during(cluster, work).await?;

        let cpu_us = figures[&Metric::ServerCores] * figures[&Metric::Time] * 1000.0;
        figures.insert(Metric::CpuPerCall, cpu_us / calls);
        figures.insert(Metric::Rate, rate);
        recorder.add(workload.title(), figures);
    }
    Ok(())
}

/// Returns the calls a second that the tool reports. It is an error if any call has failed.
async fn run(tool: &Path, arguments: &str, calls: u64) -> Result<f64> {
    let mut command = Command::new(tool);
    command.args(arguments.split(' ')).arg(format!("--total={calls}"));
    let output = command.output().await;
    let output = output.with_context(|| format!("cannot run {}", tool.display()))?;

    // The tool lists failed calls in its report, and still exits with 0.
    let report = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success() && !report.contains("Error distribution"),
        "`benchmark {arguments}` has failed:\n{report}{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let rate = report.lines().find_map(|line| line.trim().strip_prefix("Requests/sec:"));
    let rate = rate.with_context(|| format!("the report has no rate:\n{report}"))?;
    Ok(rate.trim().parse()?)
}
