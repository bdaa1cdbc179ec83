//! `cargo xtask` runs the project's checks, fetches the tools they need, and builds releases.

mod advisories;
mod application;
mod cross;
mod debian_docs;
mod fuzz;
mod kubernetes;
mod last_release;
mod licenses;
mod manual;
mod nightly;
mod published;
mod release;
mod runner;
mod selection;
mod stages;
mod tools;
mod vm;

use release::Release;
use runner::{Skips, Stage};
use std::env;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use xshell::{Shell, cmd};

const USAGE: &str = "\
cargo xtask ci [--list | STAGE...]       what must hold on every change
cargo xtask nightly [--list | STAGE...]  the slow checks, and those with many foreign tools
  with --no-skips before the stages, a skipped stage or test is a failure
cargo xtask release [--image NAME]       makes the files of a release in target/publish
cargo xtask licenses                     collect the third-party license texts in target/licenses
cargo xtask debian-docs DIR              generate the changelog, and man pages for DIR's binaries
cargo xtask fixtures VERSION [DIR]       record format fixtures with this build, or DIR's binaries
cargo xtask sweep [ARGUMENT...]          cargo sim run
cargo xtask mutants [ARGUMENT...]        cargo sim mutants";

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match run(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> Result<ExitCode> {
    env::set_current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))?;
    let sh = Shell::new()?;

    match arguments {
        ["ci", names @ ..] => return run_set(stages::CI, names),
        ["nightly", names @ ..] => return run_set(nightly::NIGHTLY, names),
        // Re-execute without cargo's environment variables, as for a stage.
        ["release", rest @ ..] => {
            let xtask = env::current_exe()?;
            runner::forward(cmd!(sh, "{xtask} run-release {rest...}").into())?;
        }
        ["run-release", rest @ ..] => Release::parse(&sh, rest)?.make(&sh)?,
        ["licenses"] => release::write_licenses(&sh)?,
        ["debian-docs", binaries] => release::write_debian_docs(&sh, Path::new(binaries))?,
        ["fixtures", version] => record_fixtures(&sh, version, None)?,
        ["fixtures", version, binaries] => record_fixtures(&sh, version, Some(binaries))?,
        ["sweep", rest @ ..] => runner::forward(cmd!(sh, "cargo sim run {rest...}").into())?,
        ["mutants", rest @ ..] => runner::forward(cmd!(sh, "cargo sim mutants {rest...}").into())?,
        [runner::CHILD, name] => {
            let mut all = stages::CI.iter().chain(nightly::NIGHTLY);
            let stage = all.find(|stage| stage.name == *name).ok_or("no such stage")?;
            (stage.run)(&sh)?;
        }
        [published::CHILD] => published::in_namespaces(&sh)?,
        _ => return Err(format!("the commands are\n{USAGE}").into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Records `tests/fixtures/VERSION` with the binaries in a directory, or with this build.
fn record_fixtures(sh: &Shell, version: &str, binaries: Option<&str>) -> Result {
    let record = selection::ignored(sh, "record_fixtures")
        .arg("--nocapture")
        .env("DETCD_FIXTURE_VERSION", version)
        .envs(binaries.map(|dir| ("DETCD_FIXTURE_BINARIES", dir)));
    runner::forward(record.into())
}

/// Runs the named stages of a set, or all of them.
fn run_set(set: &[Stage], arguments: &[&str]) -> Result<ExitCode> {
    if arguments == ["--list"] {
        for stage in set {
            println!("{}", stage.name);
        }
        return Ok(ExitCode::SUCCESS);
    }

    let names = arguments.strip_prefix(&["--no-skips"]).unwrap_or(arguments);
    let skipping = if names == arguments { Skips::Pass } else { Skips::Fail };
    if let Some(name) = names.iter().find(|name| set.iter().all(|stage| stage.name != **name)) {
        return Err(format!("this set has no stage {name}; --list prints its stages").into());
    }

    let chosen = set.iter().filter(|stage| names.is_empty() || names.contains(&stage.name));
    runner::run(chosen, skipping)
}
