//! `load cardinality` grows one count at a time, and measures what each relevant event then costs.
//!
//! Every combination of count, size, event and server gets a fresh three-member cluster, so a cell
//! gives the same result alone as in the full table.

mod case;
mod counts;
mod events;
mod meter;
mod store;

use crate::DETCD;
use crate::report::{figure, markdown_table};
use anyhow::{Context, Result, ensure};
use case::{Case, Count, Event};
use clap::{Args, ValueEnum, value_parser};
use meter::{Cost, Meter};
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::Store;

const COLUMNS: &str =
    "Count | Size | Event | Longest step ms | CPU s | Peak RSS MiB | Written MiB | Elections";

#[derive(Debug, Args)]
pub(crate) struct CardinalityOptions {
    /// The servers to measure: detcd or etcd binaries. Cells list their results in this order.
    #[arg(long, value_delimiter = ',', default_value = DETCD)]
    servers: Vec<PathBuf>,
    /// The counts to grow [default: all]
    #[arg(long, value_delimiter = ',')]
    counts: Vec<Count>,
    /// The events to apply, where they are relevant to the count [default: all]
    #[arg(long, value_delimiter = ',')]
    events: Vec<Event>,
    /// The sizes to grow each count to [default: two sizes that depend on the count]
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u64).range(2..))]
    sizes: Vec<u64>,
    /// Key size in bytes, for `keys` and `leased-keys`.
    #[arg(long, default_value_t = 64)]
    key_bytes: usize,
    /// Number of permissions in the role that `users` share.
    #[arg(long, default_value_t = 10)]
    permissions: u64,
    /// Number of unrelated puts that trigger checkpoints or force a snapshot.
    #[arg(long, default_value_t = 40_000)]
    puts: u64,
    /// Time until the mass expiry, in seconds. It must be long enough to grow the count.
    #[arg(long, default_value_t = 60)]
    expiry_seconds: u64,
    /// Run each member in its own cgroup with this memory limit. Usually requires root.
    #[arg(long, value_name = "MIB")]
    memory_limit_mib: Option<u64>,
    /// Timeout for each cell, in seconds.
    #[arg(long, default_value_t = 900)]
    limit_seconds: u64,
    /// Additional flags for the servers.
    #[arg(last = true)]
    flags: Vec<String>,
}

impl CardinalityOptions {
    /// The selected rows. The sizes of an event are adjacent, so that its growth is easy to see.
    fn cases(&self) -> Vec<Case> {
        let counts = if self.counts.is_empty() { Count::value_variants() } else { &self.counts };

        let mut cases = Vec::new();
        for &count in counts {
            let (default_sizes, events) = count.plan();
            let sizes = if self.sizes.is_empty() { &default_sizes[..] } else { &self.sizes };
            for &event in events {
                if self.events.is_empty() || self.events.contains(&event) {
                    cases.extend(sizes.iter().map(|&size| Case { count, size, event }));
                }
            }
        }
        cases
    }
}

/// Prints a Markdown table to stdout and progress to stderr. If a cell fails, returns an error
/// after measuring the others.
pub(crate) async fn run(options: &CardinalityOptions) -> Result<()> {
    let cases = options.cases();
    ensure!(!cases.is_empty(), "none of the selected events is relevant to the selected counts");

    let limit = Duration::from_secs(options.limit_seconds);
    let mut table = markdown_table(COLUMNS);
    let mut failures = 0;
    for case in cases {
        let mut row = vec![name(&case.count), case.size.to_string(), name(&case.event)];

        let mut results = Vec::new();
        for server in &options.servers {
            let outcome = tokio::time::timeout(limit, measure(server, case, options)).await;
            let outcome = outcome.context("exceeded --limit-seconds").flatten();
            if let Err(error) = &outcome {
                eprintln!("{} failed on {}: {error:#}", server.display(), row.join(" "));
                failures += 1;
            }
            results.push(cells(outcome.ok()));
        }

        for column in 0..results[0].len() {
            let cell: Vec<&str> = results.iter().map(|cells| cells[column].as_str()).collect();
            row.push(cell.join(" / "));
        }
        eprintln!("{}", row.join(" | "));
        table.add_row(row);
    }

    println!("\n{table}");
    ensure!(failures == 0, "{failures} measurements failed");
    Ok(())
}

async fn measure(server: &Path, case: Case, options: &CardinalityOptions) -> Result<Cost> {
    let mut store = Store::start(server, case, options)?;
    let mut clients = counts::grow(&mut store, case, options).await.context("growing the count")?;
    events::prepare(&mut store, case, options).await.context("preparing the event")?;
    let term = store.settle().await?;

    let meter = Meter::start(&mut store).await?;
    events::apply(&mut store, &mut clients, case, options).await?;
    let elections = store.settle().await? - term;
    Ok(meter.finish(elections))
}

/// Formats one server's part of the measured columns.
fn cells(cost: Option<Cost>) -> [String; 5] {
    let Some(cost) = cost else { return std::array::from_fn(|_| "failed".to_string()) };
    [
        figure(cost.longest_step_ms),
        figure(cost.cpu_seconds),
        // Not rounded to two digits, because it is compared with the memory limit.
        format!("{:.0}", cost.peak_rss_mib),
        figure(cost.written_mib),
        cost.elections.to_string(),
    ]
}

/// The name of a count or an event on the command line.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_string()
}
