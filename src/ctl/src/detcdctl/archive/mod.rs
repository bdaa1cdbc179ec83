//! The commands for continuous backups: `archive`, `history` and `undo`.
//!
//! The logic lives in `detcd-archive`. This module provides the flags, the output, and the parts
//! that can't be simulated: S3 and the health and metrics endpoint.

mod continuous;
mod errors;
pub(crate) mod history;
mod inspect;
mod list;
mod matching;
mod monitoring;
mod reporter;
mod restore;
mod s3;
mod s3_http;
pub(crate) mod target;
pub(crate) mod time_args;
pub(crate) mod undo;
mod values;
mod verify;

use crate::detcdctl::failure::Result;
use crate::detcdctl::options::Options;
use clap::Subcommand;

/// Manage continuous backups for point-in-time recovery (beta).
#[derive(Subcommand)]
pub(crate) enum Command {
    Run(continuous::Run),
    List(list::List),
    Get(inspect::Get),
    Diff(inspect::Diff),
    Restore(restore::Restore),
    Verify(verify::Verify),
}

/// Runs an `archive` subcommand. Only `archive run` needs a server or modifies the archive.
pub(crate) async fn run(command: Command, options: &Options) -> Result<()> {
    match command {
        Command::Run(args) => continuous::run(args, options).await,
        Command::List(args) => list::run(args, options.output).await,
        Command::Get(args) => inspect::get(args, options.output).await,
        Command::Diff(args) => inspect::diff(args, options.output).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Verify(args) => verify::run(args, options.output).await,
    }
}
