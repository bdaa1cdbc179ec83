//! Offline commands for backup files. These are the only commands available when the program is
//! invoked as `etcdutl`.

use crate::backups::{self, Defrag, FileOptions, Hashkv, Snapshot};
use crate::command_line::{self, go_style, ignore_stray_words};
use crate::detcdctl::failure::{Failure, Result};
use crate::version;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// Offline tool for snapshot files (a subset of detcdutl).
#[derive(Parser)]
#[command(infer_subcommands = true)]
struct Cli {
    #[command(flatten)]
    options: FileOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Inspect and restore etcd-format snapshots.
    #[command(subcommand)]
    Snapshot(Snapshot),
    Hashkv(Hashkv),
    Defrag(Defrag),
    /// Print the version.
    Version,
}

pub(crate) fn command() -> clap::Command {
    ["defrag", "version"].into_iter().fold(go_style(Cli::command()), ignore_stray_words)
}

/// Runs as `etcdutl`.
pub(crate) async fn run(name: String) -> Result<()> {
    let parsed = command_line::parse(command().name(name));
    let Some(matches) = parsed? else { return Ok(()) };
    let cli = Cli::from_arg_matches(&matches).map_err(Failure::of)?;
    let format = &cli.options.write_out;
    match cli.command {
        Command::Snapshot(args) => backups::snapshot(args, format).await?,
        Command::Hashkv(args) => backups::print_hash(&args, format).await?,
        Command::Defrag(args) => backups::defrag(&args)?,
        Command::Version => version::print_compatible("etcdutl"),
    }
    Ok(())
}
