//! Tests partitions of a real network: members are processes in network namespaces with packet
//! filters between them, and the history of their clients is checked.
//!
//! `cargo test --features compat --test partitions -- [--program PATH] [--histories DIR] [--seed S]
//! [--rounds N] [--only NAME]`
//! A connected quorum must accept writes within a time limit. After the partition has healed, all
//! members must accept writes and have the same state, each member must report all changes to a
//! watcher, and the history must be linearizable. `--histories` writes the history into a file for
//! the judge in `tests/compat/judge`. The test needs Linux, root and iproute2. If `DETCD_TEST_DIR`
//! and `DETCD_TEST_KEEP` are set, the data and the logs of the members are kept there.

mod clients;
mod members;
mod network;
mod partition;
mod round;
mod watchers;

use partition::Partition;
use std::path::PathBuf;
use std::process::ExitCode;

/// This argument tells the program that it already runs in its own namespaces.
const INSIDE: &str = "--inside";

/// The command line.
pub struct Options {
    /// The server under test: detcd, or another one to check the test itself.
    pub binary: PathBuf,
    /// The directory for the histories.
    pub histories: Option<PathBuf>,
    pub seed: u64,
    /// How often each partition is repeated.
    pub rounds: usize,
    /// The name of the only partition to run.
    pub only: Option<String>,
}

fn options(words: &[String]) -> Result<Options, String> {
    let mut options = Options {
        binary: PathBuf::from(env!("CARGO_BIN_EXE_detcd")),
        histories: None,
        seed: 1,
        rounds: 2,
        only: None,
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        let number = |text: &String| text.parse().map_err(|error| format!("{text}: {error}"));
        match word.as_str() {
            INSIDE => {}
            "--program" => options.binary = PathBuf::from(value()?),
            "--histories" => options.histories = Some(PathBuf::from(value()?)),
            "--seed" => options.seed = number(value()?)?,
            "--rounds" => options.rounds = number(value()?)? as usize,
            "--only" => options.only = Some(value()?.clone()),
            unknown => return Err(format!("no option {unknown}")),
        }
    }
    Ok(options)
}

/// Runs the partitions. Returns the number of faults.
fn run() -> Result<usize, String> {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let options = options(&words)?;
    if !words.iter().any(|word| word == INSIDE) {
        words.push(INSIDE.to_string());
        return Err(network::enter(&words));
    }
    network::build()?;
    let chosen = |partition: &Partition| {
        options.only.as_ref().is_none_or(|only| only.as_str() == partition.name())
    };
    let mut faults = 0;
    for partition in Partition::ALL.into_iter().filter(chosen) {
        for fault in round::run(partition, &options)? {
            println!("FAULT: {}: {fault}", partition.name());
            faults += 1;
        }
    }
    Ok(faults)
}

fn main() -> ExitCode {
    match run() {
        Ok(0) => {
            println!("all partitions: no faults");
            ExitCode::SUCCESS
        }
        Ok(faults) => {
            println!("{faults} faults");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// A runtime that only uses the calling thread.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().expect("a runtime")
}
