//! Types the commands in `testdata/cases/` twice: with etcd and its tools, and with detcd and its
//! tools. Each file is one shell, and only the standard output is compared.
//!
//! The files have the format of `harness::transcript`, with these labels:
//!
//! | label | marks |
//! |---|---|
//! | `3.7$ ` | a command that an older etcd does not get |
//! | `etcd: `, `detcd: ` | the output of only one of them: an intended difference |

use super::shell::Shell;
use crate::common::no_faults;
use anyhow::Result;
use harness::transcript::{Step, Transcript};
use std::path::Path;

pub(crate) const FILES: [&str; 4] = ["settings", "tools", "files", "tls"];

pub(crate) fn check(file: &str) -> Result<()> {
    let path = format!("tests/compat/testdata/cases/{file}.txt");

    let mut faults = 0;
    for shell in [Shell::etcd()?, Shell::detcd()] {
        faults += count_differences(Path::new(&path), &shell)?;
    }
    no_faults(faults)
}

/// Runs a file, and prints each command whose output is not the expected one.
fn count_differences(path: &Path, shell: &Shell) -> Result<usize> {
    let name = shell.programs.name;
    let transcript = Transcript::read(path, |label| match label {
        "3.7" => !shell.is_old,
        "etcd" | "detcd" => label == name,
        _ => panic!("unknown label {label}"),
    })?;

    let commands: Vec<String> = transcript.steps.iter().map(|step| step.command.clone()).collect();
    let outputs = shell.run(&commands)?;

    let mut differences = 0;
    for (expected, stdout) in transcript.steps.iter().zip(outputs) {
        let found = Step { stdout, ..Step::new(&expected.command) };
        if found != *expected {
            println!("{name}: expected:\n{expected}found:\n{found}");
            differences += 1;
        }
    }
    Ok(differences)
}
