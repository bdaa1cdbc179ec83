//! Reports tests that can't run on this machine.

use std::io::{self, Write};
use std::thread;

/// Reports that all or part of the calling test cannot run here. The caller must then skip it.
///
/// libtest cannot skip a running test and will report "ok". This prints `SKIPPED test: reason` so
/// that `cargo xtask` counts the test as skipped instead. `cargo test` lists it at its end.
pub fn skip(reason: &str) {
    // The test runner names each thread after its test.
    let thread = thread::current();
    let test = thread.name().unwrap_or("unnamed");
    let line = format!("\nSKIPPED {test}: {reason}\n");

    // The test runner would hide the output of `eprintln!`, because the test does not fail.
    io::stderr().write_all(line.as_bytes()).unwrap();
    crate::test_run::record_skip(test, reason);
}
