//! The published benchmark: measures etcd and detcd in turn, and writes the result into the README
//! and `docs/reference/performance.md`. That page explains the method.

mod backup;
mod calls;
mod curve;
mod etcd_tool;
mod kubernetes;
mod meter;
pub(crate) mod options;
mod pages;
mod requests;
mod results;
mod schedule;
mod tables;

use crate::compare::{Loss, lose_leader};
use crate::secure;
use anyhow::{Context, Error, Result};
use clap::ValueEnum;
use harness::Cluster;
use harness::certificates::Certificates;
use options::{Part, PublishOptions};
use results::{Metric, Recorder, Results, Server};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;

/// Measures, or reads saved results, and then changes the pages.
///
/// # Errors
/// If a call fails, the run ends and changes no page. What was measured until then is saved.
pub(crate) async fn run(options: &PublishOptions) -> Result<()> {
    let results = match &options.render {
        Some(file) => Results::load(file)?,
        None => measure(options).await?,
    };
    println!("\n{}", tables::all(&results));

    if options.parts.is_empty() {
        pages::write(&options.root, &results)?;
        println!("written: README.md, docs/reference/performance.md and their charts");
    }
    Ok(())
}

async fn measure(options: &PublishOptions) -> Result<Results> {
    let mut results = Results::new(options)?;
    let mut servers = Vec::new();
    if let Some(etcd) = &options.etcd {
        results.names.insert(Server::Etcd, version(etcd, "etcd")?);
        servers.push((Server::Etcd, etcd));
    }
    results.names.insert(Server::Detcd, version(&options.detcd, "detcd")?);
    servers.push((Server::Detcd, &options.detcd));

    let default_file = std::env::temp_dir().join(format!("detcd-load-{}.json", std::process::id()));
    let file = options.results.as_ref().unwrap_or(&default_file);
    println!("the results go to {}", file.display());

    let certificates = secure::prepare().map_err(Error::msg)?;
    let parts = if options.parts.is_empty() { Part::value_variants() } else { &options.parts };
    let begin = Instant::now();
    for round in 1..=options.rounds {
        for (index, &part) in parts.iter().enumerate() {
            // The second server may find the disk still busy, so they take turns to be first.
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
                    && (part, server) == (Part::Kubernetes, Server::Etcd)
                {
                    println!("  FAILED, and tried once more: {error:#}");
                    outcome = measure_part(binary, &certificates, options, &mut recorder).await;
                }
                outcome.context(step)?;
            }
            results.save(file)?;
        }
        results.rounds = round;
        results.save(file)?;
    }
    Ok(results)
}

/// Measures one part on a new cluster with default settings.
async fn measure_part(
    binary: &Path,
    certificates: &Certificates,
    options: &PublishOptions,
    recorder: &mut Recorder<'_>,
) -> Result<()> {
    let start = |members| Cluster::start(binary, members, &[]);
    match recorder.part {
        Part::Plain => calls::measure(&start(MEMBERS)?, options, recorder).await,
        Part::Tls => {
            let cluster = certificates.start(binary, MEMBERS, true)?;
            calls::measure(&cluster, options, recorder).await
        }
        Part::Curve => curve::measure(&start(MEMBERS)?, options, recorder).await,
        Part::Kubernetes => kubernetes::measure(&start(MEMBERS)?, options, recorder).await,
        Part::Backup => backup::measure(&start(1)?, options, recorder).await,
        Part::Failover => measure_failover(start(MEMBERS)?, recorder).await,
        Part::EtcdTool => match &options.etcd_benchmark {
            Some(tool) => etcd_tool::measure(tool, &start(MEMBERS)?, options, recorder).await,
            None => Ok(()),
        },
    }
}

async fn measure_failover(mut cluster: Cluster, recorder: &mut Recorder<'_>) -> Result<()> {
    for (loss, row) in [(Loss::Killed, "Leader killed"), (Loss::Frozen, "Leader frozen")] {
        // Elections differ just after a start, so let one election timeout pass.
        tokio::time::sleep(Duration::from_secs(1)).await;

        let pause_ms = lose_leader(&mut cluster, loss).await.map_err(Error::msg)?;
        recorder.add(row, [(Metric::Time, pause_ms)].into());
    }
    Ok(())
}

/// The name and the version, such as `etcd 3.7.5`. The version of detcd includes its commit.
fn version(binary: &Path, name: &str) -> Result<String> {
    let output = Command::new(binary).arg("--version").output();
    let output = output.with_context(|| format!("cannot run {}", binary.display()))?;

    let text = String::from_utf8_lossy(&output.stdout);
    let label = format!("{name} Version: ");
    let version = text.lines().find_map(|line| line.strip_prefix(&label));
    let version = version.with_context(|| format!("{} is no {name}", binary.display()))?;
    Ok(format!("{name} {version}"))
}
