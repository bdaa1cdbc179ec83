//! Runs the runbooks' commands after a disaster and counts the surviving keys.
//!
//! Unlike tutorials, runbooks start from a broken cluster. Each scenario in `testdata/runbooks/`
//! breaks a cluster and then lists the sections to follow. `machines.sh` emulates three machines
//! with the Debian package installed, secured with mTLS and RBAC as in the tutorial.

use super::markdown::{self, Example};
use super::pages;
use anyhow::Result;
use harness::scratch_dir;
use std::path::Path;
use std::{fs, io};

pub(crate) const SCENARIOS: [&str; 9] = [
    "majority_down",
    "lost_and_recovering",
    "hole_in_the_best_log",
    "single_member",
    "restore",
    "revision_bump",
    "corrupt_alarm",
    "archive",
    "wal_dir",
];
/// The pages that scenarios can follow, each with its directory in `docs/`.
const PAGES: [(&str, &str); 5] = [
    ("runbooks", "no-leader"),
    ("runbooks", "corruption"),
    ("runbooks", "disaster"),
    ("runbooks", "data-loss"),
    ("tutorials", "secure"),
];
const SOURCE: &str = env!("CARGO_MANIFEST_DIR");

pub(crate) fn check(scenario: &str) -> Result<()> {
    let dir = scratch_dir("runbook")?;
    for (part, name) in PAGES {
        write_sections(part, name, &dir)?;
    }

    let scripts = format!("{SOURCE}/tests/external/testdata/runbooks");
    let commands =
        format!("SOURCE='{SOURCE}'\n. '{scripts}/machines.sh'\n. '{scripts}/{scenario}.sh'\n");
    let outcome = pages::run(&[Example { commands, expected: Vec::new() }], &dir, &[]);

    fs::remove_dir_all(dir)?;
    outcome
}

/// Writes the commands in each section to a file with a name like `disaster: Restore a backup`.
fn write_sections(part: &str, name: &str, dir: &Path) -> io::Result<()> {
    let page = fs::read_to_string(format!("{SOURCE}/docs/{part}/{name}.md"))?;
    for section in page.split("\n##") {
        let heading = section.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
        let examples = markdown::examples(section);
        let commands: String = examples.into_iter().map(|example| example.commands).collect();

        if !commands.is_empty() {
            fs::write(dir.join(format!("{name}: {heading}")), commands)?;
        }
    }
    Ok(())
}
