//! `load breadth` compares detcd's CPU time and memory with etcd's, for every feature and
//! interface. `docs/reference/performance.md` explains the method.
//!
//! To measure something new, add a row to `table`, and an operation to `drivers` if none fits.

mod cold;
mod drivers;
mod meter;
mod results;
mod store;
mod summary;
mod table;

use crate::DETCD;
use crate::client::{make_certificates, text};
use crate::members::version;
use crate::report::{cpu_clock, figure, page};
use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::usage;
use results::{Column, Measured, Results};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use store::{Program, Store};
use table::{Cell, cell_name};

const CELL_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
pub(crate) struct BreadthOptions {
    /// Measure only the cells whose names contain one of these patterns, as in 'watch*aged-100k'.
    #[arg(value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Path to the etcd binary. etcdctl and etcdutl must be in the same directory.
    #[arg(long, required_unless_present_any = ["list", "render"])]
    etcd: Option<PathBuf>,
    /// Path to the detcd binary. detcdctl and detcdutl must be in the same directory.
    #[arg(long, default_value = DETCD)]
    detcd: PathBuf,
    /// Also measure this earlier detcd binary, and the tools in its directory.
    #[arg(long, value_name = "DETCD")]
    baseline: Option<PathBuf>,
    /// Multiply the number of keys in each store by this number.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Repeat each read for this much CPU time. A longer time gives steadier figures.
    #[arg(long, value_name = "MS", default_value_t = 200)]
    cell_ms: u64,
    /// Restart before each cell, with an empty page cache and a slow disk, and run each read once.
    /// Usually requires root.
    #[arg(long, conflicts_with_all = ["cell_ms", "render"])]
    cold: bool,
    /// Print the names of the cells, without measuring them.
    #[arg(long)]
    list: bool,
    /// Save the figures here, as JSON.
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Write the saved results of a full run into the manual, without running the benchmark.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["patterns", "etcd", "results", "list"])]
    render: Option<PathBuf>,
    /// Additional flags for detcd and the baseline.
    #[arg(last = true)]
    flags: Vec<String>,
}

/// Measures the chosen cells and prints the results.
///
/// # Errors
/// A failed cell is reported immediately, and fails the run after the others have been measured.
pub(crate) async fn run(options: &BreadthOptions) -> Result<()> {
    if let Some(file) = &options.render {
        return render(file);
    }

    ensure!(
        options.scale > 0.0 && options.scale <= 1000.0,
        "--scale must be above 0 and at most 1000"
    );
    for pattern in options.patterns.chunks(1) {
        let is_used = !table::cells(pattern, options.scale, options.cold).is_empty();
        ensure!(is_used, "no cell matches {:?}; --list prints their names", pattern[0]);
    }

    let cells = table::cells(&options.patterns, options.scale, options.cold);
    if options.list {
        for cell in &cells {
            println!("{}", cell_name(&cell.label, cell.shape));
        }
        return Ok(());
    }

    let results = measure(&cells, options).await?;
    println!("\n{}", if options.cold { summary::cold(&results) } else { summary::full(&results) });
    let failed = cells.len() - results.cells.len();
    ensure!(failed == 0, "{failed} cells failed; see the lines marked FAILED");
    Ok(())
}

fn render(file: &Path) -> Result<()> {
    let results = Results::load(file)?;
    let expected = table::cells(&[], 1.0, false);
    let expected = expected.iter().map(|cell| cell_name(&cell.label, cell.shape));
    let is_full = results.cells.iter().map(Measured::name).eq(expected);
    ensure!(is_full, "the manual needs a run of all cells at the default scale");

    println!("{}", summary::full(&results));
    page::replace(page::PERFORMANCE, "breadth", &summary::page(&results))?;
    println!("written: {}", page::PERFORMANCE);
    Ok(())
}

/// The servers, in the order of the results' columns.
fn programs(options: &BreadthOptions) -> Result<Vec<Program>> {
    let etcd = options.etcd.clone().context("--etcd is required")?;
    let mut programs = vec![Program { name: "etcd", binary: etcd, flags: Vec::new() }];
    for binary in [&options.detcd].into_iter().chain(&options.baseline) {
        programs.push(Program {
            name: "detcd",
            binary: binary.clone(),
            flags: options.flags.clone(),
        });
    }
    Ok(programs)
}

async fn measure(cells: &[Cell], options: &BreadthOptions) -> Result<Results> {
    let programs = programs(options)?;
    let versions = programs.iter().map(|program| version(&program.binary, program.name));
    let mut results = Results {
        servers: versions.collect::<Result<_>>()?,
        cores: std::thread::available_parallelism()?.get(),
        is_cold: options.cold,
        other_cores: 0.0,
        cells: Vec::new(),
    };
    let save = |results: &Results| options.results.iter().try_for_each(|file| results.save(file));
    save(&results)?;

    // The first call generates the text, which must not count toward a cell.
    text(0, 0);
    let certificates = make_certificates()?;
    let begin = Instant::now();
    let others_before = other_cpu_seconds();
    for cells in cells.chunk_by(|a, b| a.shape == b.shape) {
        let shape = cells[0].shape;
        eprintln!("{} s: loading {}", begin.elapsed().as_secs(), shape.name());

        // etcd is loaded last, which gives detcd time to finish its checkpoints.
        let mut stores = Vec::new();
        for program in programs.iter().rev() {
            let store = Store::load(shape, program, &certificates).await;
            stores.insert(0, store.with_context(|| program.binary.display().to_string())?);
        }

        for cell in cells {
            let outcome = measure_cell(cell, &mut stores, options).await;
            eprint!("{} s: {}: ", begin.elapsed().as_secs(), cell_name(&cell.label, shape));
            match outcome {
                Ok(measured) => {
                    let cold = options.cold.then(|| figure(measured.cold_ratio()));
                    eprintln!("{}", cold.unwrap_or_else(|| summary::ratios(&measured)));
                    results.cells.push(measured);
                }
                Err(error) => eprintln!("FAILED: {error:#}"),
            }
        }

        drop(stores);
        let others = (other_cpu_seconds() - others_before).max(0.0);
        results.other_cores = others / begin.elapsed().as_secs_f64();
        save(&results)?;
    }
    Ok(results)
}

/// Runs a cell on each server in turn, so that a change in the machine's speed affects all alike.
async fn measure_cell(
    cell: &Cell,
    stores: &mut [Store<'_>],
    options: &BreadthOptions,
) -> Result<Measured> {
    let budget = Duration::from_millis(if options.cold { 0 } else { options.cell_ms });
    let mut columns = Vec::new();
    for store in stores {
        let binary = store.program.binary.display().to_string();
        let startup = if options.cold { cold::reboot(store).await? } else { Duration::ZERO };
        let work = Box::pin(cell.operation.measure(cell.interface, store, budget));
        let outcome = tokio::time::timeout(CELL_TIMEOUT, work).await;
        let cost = outcome.context("timed out").flatten().context(binary)?;

        let cluster = &store.members.cluster;
        let disk_bytes: u64 =
            cluster.members.iter().map(|member| usage::disk_bytes(&member.dir)).sum();
        let disk_mib = disk_bytes as f64 / f64::from(1 << 20);
        columns.push(Column {
            cost,
            startup_us: startup.as_secs_f64() * 1e6,
            anonymous_mib: usage::anonymous_mib(&cluster.pids()),
            disk_mib,
        });
    }
    Ok(Measured { label: cell.label.clone(), shape: cell.shape, columns })
}

/// The machine's CPU time without this process and its children, none of which may be running.
fn other_cpu_seconds() -> f64 {
    usage::machine_busy_seconds() - usage::own_cpu_seconds() - cpu_clock::children_seconds()
}
