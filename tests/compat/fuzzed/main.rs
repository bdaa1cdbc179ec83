//! Tests odd clients with real processes. They send extreme values in every field of every call, by
//! gRPC and in JSON, cancel calls and repeat them. Ordinary clients run beside them.
//!
//! `cargo test --features compat --test fuzzed_clients -- [--requests N] [--members N] [--seed S]`
//! No member may end, the leader must not change, and the ordinary clients must see no error and
//! lose nothing. With `--etcd PATH`, the same requests are sent one after the other to one etcd and
//! one detcd, and the codes and texts of their refusals must be equal. `--from N --requests 1`
//! repeats request N.

mod differential;
mod draw;
mod json;
mod monitor;
mod ordinary;
#[path = "../raw.rs"]
mod raw;
mod storm;
mod wire;

use std::path::PathBuf;
use std::process::ExitCode;

/// The command line.
pub struct Options {
    /// The server under test: detcd, or another one to check the test itself.
    pub binary: PathBuf,
    pub etcd: Option<PathBuf>,
    pub requests: u64,
    /// The number of the first request.
    pub from: u64,
    pub members: usize,
    pub seed: u64,
    /// The number of odd requests that run at the same time.
    pub at_once: usize,
    /// How long the ordinary clients run alone first, in seconds.
    pub alone_s: u64,
    /// The highest allowed time for an answer to `/version`.
    pub version_ms_max: u64,
    /// The highest allowed memory of one member.
    pub memory_mib_max: u64,
    /// The names of calls that are not made, separated by commas.
    pub without: String,
    /// Whether each request is printed.
    pub print: bool,
}

fn options() -> Result<Options, String> {
    let mut options = Options {
        binary: PathBuf::from(env!("CARGO_BIN_EXE_detcd")),
        etcd: None,
        requests: 20_000,
        from: 0,
        members: 3,
        seed: 1,
        at_once: 32,
        alone_s: 5,
        version_ms_max: 100,
        memory_mib_max: 1024,
        without: String::new(),
        print: false,
    };
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        let number = |text: String| text.parse::<u64>().map_err(|error| format!("{text}: {error}"));
        match word.as_str() {
            "--program" => options.binary = PathBuf::from(value()?),
            "--etcd" => options.etcd = Some(PathBuf::from(value()?)),
            "--requests" => options.requests = number(value()?)?,
            "--from" => options.from = number(value()?)?,
            "--members" => options.members = number(value()?)? as usize,
            "--seed" => options.seed = number(value()?)?,
            "--at-once" => options.at_once = number(value()?)? as usize,
            "--alone" => options.alone_s = number(value()?)?,
            "--version-ms-max" => options.version_ms_max = number(value()?)?,
            "--memory-mib-max" => options.memory_mib_max = number(value()?)?,
            "--without" => options.without = value()?,
            "--print" => options.print = true,
            unknown => return Err(format!("no option {unknown}")),
        }
    }
    Ok(options)
}

fn main() -> ExitCode {
    let run = || {
        let options = options()?;
        match &options.etcd {
            Some(etcd) => runtime().block_on(differential::run(&options, etcd)),
            None => storm::run(&options),
        }
    };
    match run() {
        Ok(0) => ExitCode::SUCCESS,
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

impl Options {
    /// Whether requests of this call are sent.
    fn has(&self, call: &str) -> bool {
        !self.without.split(',').any(|name| name == call)
    }
}

/// A runtime that only uses the calling thread.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().expect("a runtime")
}
