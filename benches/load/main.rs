//! The load generator: measures a running cluster, or ours beside etcd's; `--help` says how.

mod chart;
mod churn;
mod compare;
mod distance;
mod failover;
mod flood;
mod greedy;
mod kubernetes;
mod large;
mod objects;
mod operate;
mod options;
mod publish;
mod run;
mod secure;
mod stats;
mod streams;
mod watches;
mod workload;

use clap::Parser;
use options::{Cli, Comparison};
use std::process::ExitCode;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// The clients share the cores with the servers, so they should take as little time as possible.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Cargo adds `--bench` to what it was given.
    let mut words: Vec<String> = std::env::args().filter(|word| word != "--bench").collect();
    if words.len() == 1 {
        words.push("--help".to_string());
    }
    match start(Cli::parse_from(&words), &words[1]) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn start(cli: Cli, name: &str) -> Result<(), String> {
    // The first value takes some 50 ms to make, which must not count as time of the server.
    workload::value(0);
    let Some(comparison) = cli.comparison else {
        let options = cli.workload.ok_or("name a workload")?.completed();
        println!("{}", runtime(options.threads)?.block_on(run::run(name, &options))?);
        return Ok(());
    };
    match comparison {
        Comparison::Compare(it) => runtime(it.threads)?.block_on(compare::run(&it)),
        Comparison::Publish(it) => {
            runtime(it.threads)?.block_on(publish::run(&it)).map_err(|error| format!("{error:#}"))
        }
        Comparison::Distance(it) => runtime(it.threads)?.block_on(distance::run(&it)),
        Comparison::Flood(it) => runtime(it.threads)?.block_on(flood::run(&it)),
        Comparison::Large(it) => run_until_signal(large::run(&it)),
        Comparison::Churn(it) => run_until_signal(churn::run(&it)),
        Comparison::Operate(it) => runtime(it.threads)?.block_on(operate::run(&it)),
        Comparison::Kubernetes(it) => runtime(it.threads)?.block_on(kubernetes::run(&it)),
    }
}

/// Drops a long run on SIGINT or SIGTERM, which ends its members and removes their data.
fn run_until_signal(run: impl Future<Output = anyhow::Result<()>>) -> Result<(), String> {
    let outcome = runtime(1)?.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            biased;
            _ = interrupt.recv() => anyhow::bail!("interrupted"),
            _ = terminate.recv() => anyhow::bail!("terminated"),
            outcome = run => outcome,
        }
    });
    outcome.map_err(|error| format!("{error:#}"))
}

/// One thread runs everything without locks between workers; more are workers of one pool.
fn runtime(threads: usize) -> Result<Runtime, String> {
    let mut builder =
        if threads == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    if threads > 1 {
        builder.worker_threads(threads);
    }
    builder.enable_all().build().map_err(|error| error.to_string())
}
