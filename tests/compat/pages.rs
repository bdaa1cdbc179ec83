//! Types the commands of the documentation, and looks for the output that it shows.
//!
//! Blocks of code that are marked `sh` are commands. Each line of a block marked `text` must be in
//! the output of the commands before it; `...` stands for anything. Each page is one shell, in a
//! directory, a network and a list of processes of its own.

use crate::settings::tool;
use harness::{Transcript, scratch_dir};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const PAGES: [&str; 11] = [
    "first-cluster",
    "secure",
    "outages",
    "backups",
    "undo",
    "members",
    "upgrades",
    "diagnose",
    "migration",
    "monitoring",
    "patroni",
];
const PAGE_SECONDS_MAX: &str = "120";

/// Some commands, and the lines that they must print.
pub(crate) struct Step {
    pub(crate) commands: String,
    pub(crate) expected: Vec<String>,
}

pub(crate) fn check(page: &str) -> Result<(), String> {
    let binaries = [tool("DETCD_ETCD")?, tool("DETCD_ETCDCTL")?];
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let paths = ["tutorials", "operations"].map(|part| docs.join(format!("{part}/{page}.md")));
    let path = paths.iter().find(|path| path.exists()).expect("each of PAGES is in one of these");
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let steps = steps(&text);
    if steps.is_empty() {
        return Err("it has no commands".to_string());
    }
    let dir = scratch_dir("page").map_err(|error| error.to_string())?;
    let outcome = run(&steps, &dir, &binaries);
    std::fs::remove_dir_all(dir).map_err(|error| error.to_string())?;
    outcome
}

pub(crate) fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut block = None;
    for line in page.lines() {
        match (block, line) {
            (None, "```sh") => {
                steps.push(Step { commands: String::new(), expected: Vec::new() });
                block = Some("sh");
            }
            (None, "```text") => block = Some("text"),
            (None, line) if line.starts_with("```") => block = Some("other"),
            (Some(_), "```") => block = None,
            (Some("sh"), line) => {
                let step = steps.last_mut().expect("it was just begun");
                step.commands.push_str(line);
                step.commands.push('\n');
            }
            (Some("text"), line) => {
                let step = steps.last_mut().expect("commands come before their output");
                step.expected.push(line.to_string());
            }
            _ => {}
        }
    }
    steps
}

/// Runs all steps in one shell. An error contains what was printed.
pub(crate) fn run(steps: &[Step], dir: &Path, binaries: &[PathBuf]) -> Result<(), String> {
    let script = Transcript::script(steps.iter().map(|step| &step.commands));
    let own = Path::new(env!("CARGO_BIN_EXE_detcd"));
    let places = binaries.iter().map(PathBuf::as_path).chain([own]);
    let mut search: Vec<PathBuf> = places.filter_map(Path::parent).map(Path::to_path_buf).collect();
    search.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let search = std::env::join_paths(search).map_err(|error| error.to_string())?;
    // Everything that the page starts ends with it, and it finds all ports free.
    let mut shell = Command::new("unshare");
    shell
        .args(["--user", "--map-root-user", "--net", "--pid", "--fork", "--kill-child"])
        .args(["--mount-proc", "timeout", PAGE_SECONDS_MAX, "bash", "-c"])
        .arg(format!("ip link set lo up\nset -e\n{script}"))
        .env("PATH", search)
        .env("ETCDCTL_API", "3")
        .current_dir(dir);
    let transcript = Transcript::record(&mut shell).map_err(|error| error.to_string())?;

    for (index, step) in steps.iter().enumerate() {
        let part = transcript.steps.get(index).map_or("", String::as_str);
        let missing =
            step.expected.iter().find(|line| !part.lines().any(|found| is_like(found, line)));
        if let Some(line) = missing {
            return Err(format!("{line:?} is not printed\n{}", transcript.shell));
        }
    }
    if !transcript.shell.status.success() {
        return Err(transcript.shell.to_string());
    }
    Ok(())
}

/// Whether a line has all parts of the expected one, in this order.
fn is_like(found: &str, expected: &str) -> bool {
    let mut rest = found.trim_end();
    for (number, part) in expected.split("...").enumerate() {
        let Some(at) = rest.find(part) else { return false };
        if number == 0 && at > 0 {
            return false;
        }
        rest = &rest[at + part.len()..];
    }
    expected.ends_with("...") || rest.is_empty()
}
