//! The load generator: measures a running cluster, or ours beside etcd's; `--help` says how.

mod compare;
mod distance;
mod failover;
mod flood;
mod greedy;
mod kubernetes;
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
        Comparison::Publish(it) => runtime(it.compare.threads)?.block_on(publish::run(&it)),
        Comparison::Distance(it) => runtime(it.threads)?.block_on(distance::run(&it)),
        Comparison::Flood(it) => runtime(it.threads)?.block_on(flood::run(&it)),
        Comparison::Operate(it) => runtime(it.threads)?.block_on(operate::run(&it)),
        Comparison::Kubernetes(it) => runtime(it.threads)?.block_on(kubernetes::run(&it)),
    }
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
