//! The published benchmark: measures etcd and detcd in turn, and writes the result into the README
//! and `docs/reference/performance.md`. That page explains the method.

mod options;
mod pages;
mod parts;
mod results;
mod slow_fsync;

pub(crate) use options::PublishOptions;

use crate::DETCD;
use crate::client::make_certificates;
use crate::members::{start_with_tls, version};
use anyhow::{Context, Result};
use clap::ValueEnum;
use harness::Cluster;
use harness::certificates::Certificates;
use options::Part;
use pages::tables;
use parts::{backup, calls, curve, failover, kubernetes, slow_disk};
use results::{Recorder, Results, Server};
use std::path::Path;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
/// What an fsync takes on a typical cloud disk.
const CLOUD_FSYNC: Duration = Duration::from_millis(2);

/// Runs the benchmark or loads saved results, then regenerates the pages.
///
/// # Errors
/// A failed request aborts the run without changing any page. Partial results are saved.
pub(crate) async fn run(options: &PublishOptions) -> Result<()> {
    let results = match &options.render {
        Some(file) => Results::load(file)?,
        None => measure(options).await?,
    };
    println!("\n{}", tables::all(&results));

    if options.parts.is_empty() {
        pages::write(&results)?;
        println!("written: README.md, docs/reference/performance.md and their charts");
    }
    Ok(())
}

async fn measure(options: &PublishOptions) -> Result<Results> {
    let mut results = Results::new(options)?;
    let mut servers = Vec::new();
    if let Some(etcd) = &options.etcd {
        results.names.insert(Server::Etcd, version(etcd, "etcd")?);
        servers.push((Server::Etcd, etcd.as_path()));
    }
    results.names.insert(Server::Detcd, version(Path::new(DETCD), "detcd")?);
    servers.push((Server::Detcd, Path::new(DETCD)));

    let default_file = std::env::temp_dir().join(format!("detcd-load-{}.json", std::process::id()));
    let file = options.results.as_ref().unwrap_or(&default_file);
    println!("saving results to {}", file.display());

    let certificates = make_certificates()?;
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    let begin = Instant::now();
    for round in 1..=options.rounds {
        for (index, &part) in parts.iter().enumerate() {
            // Alternate the order, because the second server may find the disk still busy.
            let mut order = servers.clone();
            if (round + index).is_multiple_of(2) {
                order.reverse();
            }

            for (server, binary) in order {
                let step = format!("round {round}, {part:?}, {server:?}");
                println!("{} s: {step}", begin.elapsed().as_secs());
                let mut recorder = Recorder { results: &mut results, round, part, server };
                let mut outcome = measure_part(binary, &certificates, options, &mut recorder).await;

                // On a small machine, etcd's requests sometimes time out under this load. The part
                // records nothing until it has succeeded.
                if let Err(error) = &outcome
                    && part == Part::Kubernetes
                    && server == Server::Etcd
                {
                    println!("  FAILED, retrying once: {error:#}");
                    outcome = measure_part(binary, &certificates, options, &mut recorder).await;
                }
                outcome.context(step)?;
            }
            results.save(file)?;
        }

        println!("{} s: round {round} is complete", begin.elapsed().as_secs());
        results.rounds = round;
        results.save(file)?;
    }
    Ok(results)
}

/// Measures one part on new clusters.
async fn measure_part(
    binary: &Path,
    certificates: &Certificates,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    let part = recorder.part;
    let start = || match part {
        Part::Tls => start_with_tls(certificates.prepare(binary, MEMBERS, true)?),
        Part::SlowFsync => Ok(slow_fsync::start(binary, MEMBERS, CLOUD_FSYNC)?),
        Part::SlowDisk => Ok(slow_fsync::start(binary, MEMBERS, slow_disk::FSYNC)?),
        Part::Backup => Ok(Cluster::start(binary, 1, &[])?),
        _ => Ok(Cluster::start(binary, MEMBERS, &[])?),
    };

    match part {
        Part::Plain | Part::Tls | Part::SlowFsync | Part::Aged => {
            calls::measure(&start()?, options, recorder).await
        }
        Part::Memory => {
            for &workload in calls::workloads(part) {
                calls::measure_memory(&start()?, workload, recorder).await?;
            }
            Ok(())
        }
        Part::SlowDisk => slow_disk::measure(&start()?, options, recorder).await,
        Part::Curve => curve::measure(&start()?, options, recorder).await,
        Part::Kubernetes => kubernetes::measure(&start()?, options, recorder).await,
        Part::Backup => backup::measure(&start()?, recorder).await,
        Part::Failover => failover::measure(&mut start()?, recorder).await,
    }
}
