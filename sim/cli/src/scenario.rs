//! `cargo sim scenario`. Scenarios are `#[test]` functions in a package of their own, and this runs
//! that package's tests with the simulator's build settings.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use sim_report::scenario::{ARGS_VARIABLE, Args, is_dev_build, source_root};
use sim_report::threads;
use std::env;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Builds the scenarios, and runs those that `args` selects.
pub(crate) fn run_command(args: &Args) -> Result<()> {
    let package = source_root().join("tests/scenarios");
    ensure!(package.is_dir(), "scenarios need the source tree");
    let seeds = args.seeds()?;

    let filter = args.name.as_deref().unwrap_or_default();
    let program = build()?;
    let names = list(&program, filter)?;
    ensure!(!names.is_empty(), "no scenario matches {filter:?}; --list shows all names");
    if args.list {
        println!("{}", names.join("\n"));
        return Ok(());
    }

    let mut tests = Command::new(program);
    tests.current_dir(package);
    tests.arg(filter).env(ARGS_VARIABLE, Vec::from_iter(env::args().skip(1)).join("\n"));
    if names.iter().any(|name| name == filter) {
        tests.arg("--exact");
    }
    if args.all || args.name.is_some() {
        tests.arg("--include-ignored");
    }
    if args.prints_trace() {
        tests.args(["--nocapture", "--test-threads=1", "--quiet"]);
    } else {
        tests.arg(format!("--test-threads={}", threads::count(0)));
    }

    let status = tests.status()?;
    let Range { start, end } = seeds;
    if end - start > 1 {
        println!("The counts above are scenarios. Each ran with seeds {start} to {}.", end - 1);
    }
    ensure!(status.success(), "a scenario failed");
    Ok(())
}

/// The names of the scenarios in the test `program` that contain `filter`.
fn list(program: &Path, filter: &str) -> Result<Vec<String>> {
    let output = Command::new(program).args([filter, "--list"]).output()?;
    ensure!(output.status.success(), "failed to list the scenarios");

    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
}

/// Builds the scenarios with the same settings as this program, and returns the test executable.
fn build() -> Result<PathBuf> {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(source_root());
    command.args(["test", "--package=scenarios", "--lib", "--target-dir=target/sim"]);
    command.arg("--config=build.rustflags=['--cfg','madsim']");
    command.arg(if is_dev_build()? {
        "--config=build.incremental=true"
    } else {
        "--profile=simulated"
    });
    command.args(["--no-run", "--message-format=json-render-diagnostics"]);

    // Build scripts depend on the environment variables set by the outer cargo, so inheriting them
    // would trigger a rebuild.
    for (name, _) in env::vars_os() {
        let prefixes = ["CARGO_PKG", "CARGO_MANIFEST", "OUT_DIR", "LD_LIBRARY_PATH"];
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }

    let output = command.stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "failed to build the scenarios");

    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let executable = messages.flatten().find_map(|it| it["executable"].as_str().map(PathBuf::from));
    executable.context("cargo reported no test executable")
}
