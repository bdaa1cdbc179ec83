//! Reports tests that can't run on this machine.

use std::io::{self, Write};
use std::thread;

/// Reports that the calling test, or a part of it, can't run here. The caller then leaves it out.
///
/// Rust's test runner can't skip a test that has started, and will call it "ok". So this prints the
/// line `SKIPPED test: reason`, by which `cargo xtask` counts the test as skipped, not as passed.
pub fn skip(reason: &str) {
    // The test runner names each thread after its test.
    let thread = thread::current();
    let test = thread.name().unwrap_or("unnamed");
    let line = format!("\nSKIPPED {test}: {reason}\n");

    // The test runner would hide the output of `eprintln!`, because the test does not fail.
    io::stderr().write_all(line.as_bytes()).expect("the error output is open");
}
