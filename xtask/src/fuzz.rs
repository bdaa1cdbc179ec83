//! The stage that runs the libFuzzer targets in `fuzz/`.

use crate::Result;
use crate::tools::{self, work};
use std::thread;
use xshell::{Shell, cmd};

/// AddressSanitizer finds nothing in safe code and would need a nightly toolchain. One codegen unit
/// per crate leaves a core idle.
const FUZZ_BUILD: [&str; 2] = ["--sanitizer=none", "--codegen-units=16"];

/// Runs each fuzzer for half a minute, two at a time.
pub(crate) fn run(sh: &Shell) -> Result {
    tools::cargo_install(sh, "cargo-fuzz");
    cmd!(sh, "cargo fuzz build {FUZZ_BUILD...}").run()?;

    // Derive the seed from src/ so that failures are reproducible.
    let tree = cmd!(sh, "git rev-parse HEAD:src").read().ok();
    let seed = tree.and_then(|tree| u32::from_str_radix(tree.get(..7)?, 16).ok()).unwrap_or(1);
    let targets = cmd!(sh, "cargo fuzz list").read()?;
    let targets: Vec<&str> = targets.lines().collect();
    assert!(!targets.is_empty(), "no fuzz targets found");

    // The scope panics if one of its threads does.
    thread::scope(|scope| {
        for half in targets.chunks(targets.len().div_ceil(2)) {
            scope.spawn(move || {
                let failed = |target: &&&str| fuzz_one(target, seed).is_err();
                let failed: Vec<_> = half.iter().filter(failed).collect();
                assert!(failed.is_empty(), "these fuzzers FAILED: {failed:?}");
            });
        }
    });
    Ok(())
}

fn fuzz_one(target: &str, seed: u32) -> Result {
    let sh = Shell::new()?;
    // New inputs go into the first directory, so that the corpus in the tree does not change.
    let new = sh.create_dir(work(target))?;
    let output = cmd!(sh, "cargo fuzz run {FUZZ_BUILD...} {target}")
        .arg(new)
        .args([format!("fuzz/corpus/{target}"), "--".to_string(), format!("-seed={seed}")])
        .args(["-max_total_time=30", "-timeout=120", "-rss_limit_mb=4096"])
        .ignore_status()
        .output()?;
    // Filter out progress lines and libFuzzer's recommended dictionary.
    let log = String::from_utf8_lossy(&output.stderr);
    let lines = log.lines().filter(|line| !line.starts_with(['#', '"']));
    let lines: Vec<&str> = lines.filter(|line| !line.contains("NEW_FUNC")).collect();
    println!("{}\n{target}: {}", lines.join("\n"), output.status);
    Ok(output.status.success().then_some(()).ok_or("failed")?)
}
