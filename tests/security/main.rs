//! Attacks on real members, each on a promise of `SECURITY.md`.
//!
//! `DETCD_PROGRAM` tests another server for comparison.

mod audit;
mod client;
mod passwords;
mod process_log;
mod routes;
mod tokens;
mod unauthorized;

use harness::Cluster;
use std::path::{Path, PathBuf};

/// The server under test.
fn binary() -> PathBuf {
    let other = std::env::var_os("DETCD_PROGRAM").map(PathBuf::from);
    other.unwrap_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_detcd")))
}

/// Starts members that hash passwords quickly.
fn start(count: usize, flags: &[&str]) -> Cluster {
    let flags = [flags, &["--bcrypt-cost=4"]].concat();
    Cluster::start(&binary(), count, &flags).expect("the members start")
}

/// The text of all Rust files below a path.
fn sources(path: &Path) -> String {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| sources(&entry.path())).collect(),
        Err(_) if path.extension().is_some_and(|kind| kind == "rs") => {
            std::fs::read_to_string(path).expect("a text")
        }
        Err(_) => String::new(),
    }
}

#[test]
fn each_promise_names_tests_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let code = sources(&root.join("src")) + &sources(&root.join("tests"));
    let page = std::fs::read_to_string(root.join("SECURITY.md")).expect("it is there");
    let promises: Vec<&str> = page.lines().filter(|line| line.starts_with("| ")).skip(1).collect();
    assert!(!promises.is_empty());
    for promise in promises {
        let tests = promise.split('|').nth(3).expect("three columns");
        for test in tests.split("<br>").map(|test| test.trim().trim_matches('`')) {
            assert!(code.contains(&format!("fn {test}(")), "no test {test:?} for {promise}");
        }
    }
}
