//! Runs the Go program in `fleets/`, which tests admission control under real memory limits.
//!
//! `DETCD_FLEETS` names its binary, and `DETCD_PROGRAM` an optimised server with `detcdctl` beside
//! it. `DETCD_CASES` is a regular expression that selects cases.

use crate::common::settings;
use anyhow::{Result, ensure};
use std::process::Command;

/// Fleets of honest clients are neither refused nor evicted, with etcd's peak memory plus half.
pub(crate) fn honest() -> Result<()> {
    let mut command = program()?;
    command.arg("-etcd").arg(settings::tool("DETCD_ETCD")?);
    run(command, "fleets")
}

/// The memory limit holds, and a response is complete or an error.
pub(crate) fn limits() -> Result<()> {
    let mut command = program()?;
    command.arg("-detcdctl").arg(settings::server().with_file_name("detcdctl"));
    run(command, "limits")
}

fn program() -> Result<Command> {
    let mut command = Command::new(settings::tool("DETCD_FLEETS")?);
    command.arg("-detcd").arg(settings::tool("DETCD_PROGRAM")?);
    command.arg("-run").arg(settings::value("DETCD_CASES", String::new()));
    Ok(command)
}

fn run(mut command: Command, part: &str) -> Result<()> {
    let status = command.arg(part).status()?;
    ensure!(status.success(), "{status}; see the output above");
    Ok(())
}
