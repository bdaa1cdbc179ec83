//! Runs the commands in the documentation and checks them against the documented output.
//!
//! Each page runs in one shell with its own directory and its own network and PID namespaces.

use super::markdown::{self, Example};
use crate::support::settings;
use anyhow::{Result, bail, ensure};
use harness::simulator::simulator;
use harness::{Run, ShellSession, scratch_dir};
use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

/// The pages whose commands are run: the README, and some of `docs/tutorials` and
/// `docs/operations`.
pub(crate) const PAGES: [&str; 13] = [
    "README",
    "first-cluster",
    "secure",
    "outages",
    "backups",
    "undo",
    "members",
    "copies",
    "upgrades",
    "diagnose",
    "migration",
    "monitoring",
    "patroni",
];
const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");
const PAGE_TIMEOUT: Duration = Duration::from_secs(240);
/// The simulator tutorial compiles the simulator twice.
const SIMULATOR_TUTORIAL_TIMEOUT: Duration = Duration::from_secs(45 * 60);
/// The simulator's binary name in releases and in the manual.
const SIMULATOR: &str = "detcd-sim";

pub(crate) fn check(page: &str) -> Result<()> {
    let mut binaries = vec![settings::tool("DETCD_ETCD")?, settings::tool("DETCD_ETCDCTL")?];
    let examples = markdown::examples(&fs::read_to_string(find_page(page))?);
    ensure!(!examples.is_empty(), "page has no commands");

    let dir = scratch_dir("page")?;
    if examples.iter().any(|example| example.commands.contains(SIMULATOR)) {
        binaries.push(link_simulator(&dir)?);
    }

    let outcome = run(&examples, &dir, &binaries);
    fs::remove_dir_all(dir)?;
    outcome
}

/// Runs the tutorial that injects a Raft bug, in a copy of the repository.
pub(crate) fn simulator_tutorial() -> Result<()> {
    let examples = markdown::examples(&fs::read_to_string(find_page("simulator"))?);
    ensure!(!examples.is_empty(), "page has no commands");
    build_simulator()?;

    // Preserve modification times so that cargo rebuilds only what the tutorial changes.
    let dir = scratch_dir("tutorial")?;
    let copy = "cp -a --parents $(ls -A | grep -vx -e target -e fuzz) target/sim \"$0\"";
    Command::new("sh").args(["-c", copy]).arg(&dir).current_dir(REPOSITORY).try_run_ok()?;

    let outcome = run_within(SIMULATOR_TUTORIAL_TIMEOUT, &examples, &dir, &[]);
    fs::remove_dir_all(dir)?;
    outcome
}

/// Runs all examples in one shell with this build and `binaries` on the `PATH`. Errors include the
/// shell's output.
pub(super) fn run(examples: &[Example], dir: &Path, binaries: &[PathBuf]) -> Result<()> {
    run_within(PAGE_TIMEOUT, examples, dir, binaries)
}

fn run_within(
    limit: Duration,
    examples: &[Example],
    dir: &Path,
    binaries: &[PathBuf],
) -> Result<()> {
    let script = ShellSession::script(examples.iter().map(|example| &example.commands));

    // New namespaces guarantee free ports and that no process outlives the page.
    let mut shell = Command::new("unshare");
    shell
        .args(["--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"])
        .args(["--mount-proc", "timeout", &limit.as_secs().to_string(), "bash", "-c"])
        .arg(format!("ip link set lo up\nset -e\n{script}"))
        .env("PATH", search_path(binaries)?)
        .env("ETCDCTL_API", "3")
        .current_dir(dir);
    let session = ShellSession::record(&mut shell)?;

    for (index, example) in examples.iter().enumerate() {
        let output = session.steps.get(index).map_or("", String::as_str);
        if let Some(line) = example.missing_line(output) {
            // The step's own output comes first, because CI summaries truncate long errors.
            bail!("{line:?} is not printed in:\n{output}\nwhole page: {}", session.shell);
        }
    }
    ensure!(session.shell.status.success(), "{}", session.shell);
    Ok(())
}

fn build_simulator() -> Result<()> {
    let status = simulator(Path::new(REPOSITORY), &["--version"]).status()?;
    ensure!(status.success(), "the simulator does not build");
    Ok(())
}

/// Builds the simulator, and returns the path of a link to it in `dir`.
fn link_simulator(dir: &Path) -> Result<PathBuf> {
    build_simulator()?;

    let link = dir.join(SIMULATOR);
    symlink(Path::new(REPOSITORY).join("target/sim/simulated/sim"), &link)?;
    Ok(link)
}

fn find_page(page: &str) -> PathBuf {
    let dirs = ["docs/tutorials", "docs/operations", "."];
    let paths = dirs.map(|dir| Path::new(REPOSITORY).join(format!("{dir}/{page}.md")));
    paths.into_iter().find(|path| path.exists()).expect("page should exist")
}

/// `PATH`, with the directories of these binaries and of this build in front.
fn search_path(binaries: &[PathBuf]) -> Result<OsString> {
    let binaries = binaries.iter().map(PathBuf::as_path).chain([settings::this_build()]);
    let mut dirs: Vec<PathBuf> = binaries.filter_map(Path::parent).map(Path::to_path_buf).collect();

    dirs.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    Ok(env::join_paths(dirs)?)
}
