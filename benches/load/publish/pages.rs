//! Writes the generated parts of the README and of `docs/reference/performance.md`, and their
//! charts.

use super::options::{Part, Workload};
use super::results::{Metric, Results, SERVERS, Server};
use super::tables::{self, Cell};
use super::{calls, curve, kubernetes};
use crate::chart::{self, COLOURS, Line, Panel};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::Path;

/// The generated part of a page lies between these lines.
const BEGIN: &str = "<!-- `load publish` writes from here -->\n";
const END: &str = "<!-- to here -->\n";

/// Changes the pages below `root`. It is an error if the results lack a server or a part.
pub(super) fn write(root: &Path, results: &Results) -> Result<()> {
    ensure!(results.names.len() == SERVERS.len(), "the pages need results of both servers");
    for part in
        [Part::Plain, Part::Tls, Part::Curve, Part::Kubernetes, Part::Backup, Part::Failover]
    {
        ensure!(!results.rows(part, Metric::Time).is_empty(), "the results lack {part:?}");
    }

    let setting = setting(results);
    let readme = format!(
        "![Calls a second of etcd and detcd, in six workloads](docs/images/benchmark.svg)\n\n\
         {}\n{setting}",
        short_table(results)?
    );
    let performance = format!(
        "{setting}{}\n![The latency of puts over the offered rate](../images/latency.svg)\n\n{}",
        durations(results),
        tables::all(results)
    );

    replace(&root.join("README.md"), &readme)?;
    replace(&root.join("docs/reference/performance.md"), &performance)?;
    fs::write(root.join("docs/images/benchmark.svg"), rate_chart(results))?;
    fs::write(root.join("docs/images/latency.svg"), latency_chart(results))?;
    Ok(())
}

fn setting(results: &Results) -> String {
    let [etcd, detcd] = SERVERS.map(|server| &results.names[&server]);
    let rounds = match results.rounds {
        1 => "from one round".to_string(),
        rounds => format!("medians of {rounds} rounds"),
    };

    let mut text = format!(
        "Three members each of {etcd} and {detcd}, in turn, on one machine with\n\
         {} cores that the load generator shares. Figures are {rounds}.\n",
        results.cores
    );
    if results.shrink > 1 {
        text += &format!("This was a trial with 1/{} of the keys.\n", results.shrink);
    }
    text
}

fn durations(results: &Results) -> String {
    let [calls, curve, kubernetes] = [calls::DURATION, curve::DURATION, kubernetes::DURATION]
        .map(|duration| duration.as_secs_f64() * results.time_scale);
    format!(
        "A round measures each workload for {calls:.1} s, each offered rate for {curve:.1} s, and \
         the Kubernetes load for {kubernetes:.0} s.\n"
    )
}

fn short_table(results: &Results) -> Result<String> {
    let mut text = "| | etcd | detcd | detcd over etcd |\n|---|--:|--:|--:|\n".to_string();
    let mut add = |title: &str, part, row: &str, metric| {
        let Cell { etcd, detcd, ratio, .. } = Cell::new(results, part, row, metric);
        text += &format!("| {title} | {etcd} | {detcd} | {} |\n", ratio.unwrap_or_default());
    };

    let puts = Workload::Put.title();
    add("Puts a second, 1,000 clients", Part::Plain, puts, Metric::Rate);
    if !results.rows(Part::EtcdTool, Metric::Rate).is_empty() {
        add("Puts a second, by etcd's `benchmark` tool", Part::EtcdTool, puts, Metric::Rate);
    }

    // Under more load, a latency mostly shows how long the members wait for the shared cores.
    for metric in [Metric::P50, Metric::P99] {
        let title = format!("Latency of one client's puts, {}", metric.title());
        add(&title, Part::Plain, Workload::SinglePut.title(), metric);
    }
    for metric in [Metric::ServerCores, Metric::AnonymousMemory, Metric::PeakRss] {
        let title = format!("A load like that of Kubernetes, {}", metric.title());
        add(&title, Part::Kubernetes, kubernetes::WHOLE_LOAD, metric);
    }
    for row in results.rows(Part::Backup, Metric::Time) {
        add(&format!("{row}: time of a backup, ms"), Part::Backup, row, Metric::Time);
    }
    for row in results.rows(Part::Failover, Metric::Time) {
        add(&format!("{row}: ms until another member writes"), Part::Failover, row, Metric::Time);
    }
    Ok(text)
}

/// Two bars for each workload, all on one scale from zero. Sizes are pixels.
fn rate_chart(results: &Results) -> String {
    const LEFT: f64 = 270.0;
    const TOP: usize = 76;
    const ROW_HEIGHT: usize = 50;
    const BAR_MAX: f64 = 500.0;

    let rows = results.rows(Part::Plain, Metric::Rate);
    let rates: Vec<[f64; 2]> = rows
        .iter()
        .map(|row| SERVERS.map(|server| results.median(Part::Plain, row, Metric::Rate, server)))
        .collect();
    let highest = rates.iter().flatten().copied().fold(0.0, f64::max);

    let mut svg = String::new();
    for (side, name) in results.names.values().enumerate() {
        svg += &bar(LEFT + 130.0 * side as f64, 42.0, 18.0, COLOURS[side], name);
    }
    for (index, row) in rows.iter().enumerate() {
        let top = (TOP + index * ROW_HEIGHT) as f64;
        svg += &chart::text(16.0, top + 24.0, "start", row);
        for (side, rate) in rates[index].iter().enumerate() {
            let y = top + 20.0 * side as f64;
            svg += &bar(LEFT, y, rate / highest * BAR_MAX, COLOURS[side], &format!("{rate:.0}"));
        }
    }

    let title = "Calls a second, with values of 256 bytes and without TLS (more is better)";
    chart::document(title, TOP + rows.len() * ROW_HEIGHT, &svg)
}

fn bar(x: f64, y: f64, width: f64, colour: &str, label: &str) -> String {
    let label = chart::text(x + width + 6.0, y + 14.0, "start", label);
    format!("<rect x='{x}' y='{y}' width='{width:.1}' height='18' fill='{colour}'/>\n{label}")
}

fn latency_chart(results: &Results) -> String {
    let panels = [Metric::P50, Metric::P99].map(|metric| Panel {
        title: format!("{} (logarithmic)", metric.title()),
        x_label: "Offered puts a second".to_string(),
        is_logarithmic: true,
        lines: SERVERS.map(|server| latency_line(results, metric, server)).into(),
    });
    chart::lines("Latency of puts, up to the last rate before each server is saturated", &panels)
}

fn latency_line(results: &Results, metric: Metric, server: Server) -> Line {
    let points = curve::sustained_rates(results, server)
        .into_iter()
        .map(|rate| (rate as f64, results.median(Part::Curve, &rate.to_string(), metric, server)))
        .collect();
    Line { label: results.names[&server].clone(), points }
}

/// Replaces the generated part of a page.
fn replace(page: &Path, text: &str) -> Result<()> {
    let name = page.display();
    let old = fs::read_to_string(page).with_context(|| format!("cannot read {name}"))?;
    let (head, rest) = old.split_once(BEGIN).with_context(|| format!("{name} lacks {BEGIN}"))?;
    let (_, tail) = rest.split_once(END).with_context(|| format!("{name} lacks {END}"))?;

    let new = format!("{head}{BEGIN}\n{text}\n{END}{tail}");
    fs::write(page, new).with_context(|| format!("cannot write {name}"))
}
