//! The `from-recording` command.

use crate::recorded;
use crate::what_if::{self, Change};
use anyhow::{Result, ensure};
use clap::Args;
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct FromRecordingArgs {
    /// Files or data directories
    paths: Vec<PathBuf>,
    /// The timeout of the real clients, which recordings do not include
    #[arg(long = "set", value_name = "timeout_ms=NUMBER")]
    changes: Vec<Change>,
}

pub(super) fn execute(args: FromRecordingArgs) -> Result<()> {
    let FromRecordingArgs { paths, mut changes } = args;
    let timeout_ms = what_if::take_timeout_ms(&mut changes);
    ensure!(changes.is_empty(), "only timeout_ms can be set; use `replay --set` for others");
    print!("{}", recorded::plan_text(&paths, timeout_ms)?);
    Ok(())
}
