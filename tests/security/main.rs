//! Attacks on real members, each on a promise of `SECURITY.md`.
//!
//! `DETCD_PROGRAM` tests another server for comparison.

mod audit;
mod client;
mod passwords;
mod process_log;
mod routes;
mod strangers;
mod tokens;

use process::Cluster;
use std::path::PathBuf;

/// The server under test.
fn program() -> PathBuf {
    let other = std::env::var_os("DETCD_PROGRAM").map(PathBuf::from);
    other.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_detcd")))
}

/// Starts members that hash passwords quickly.
fn start(count: usize, flags: &[&str]) -> Cluster {
    let flags = [flags, &["--bcrypt-cost=4"]].concat();
    Cluster::start(&program(), count, &flags).expect("the members start")
}
