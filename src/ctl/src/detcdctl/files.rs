//! Commands that work on the files of backups and need no server. Called as `etcdutl`, this program
//! has only these.

use crate::backups::{self, Hashkv, Snapshot, WriteOut};
use crate::failure::{Failure, Result};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use detcd_proto::ETCD_VERSION;

/// Works on the files of backups; detcdutl can do more.
#[derive(Parser)]
#[command(infer_subcommands = true, arg_required_else_help = false)]
struct Cli {
    #[command(flatten)]
    format: WriteOut,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Inspects backups, and restores them.
    #[command(subcommand, arg_required_else_help = false)]
    Snapshot(Snapshot),
    Hashkv(Hashkv),
    /// Does nothing: there are no gaps.
    Defrag {
        #[arg(long, value_name = "DIR")]
        data_dir: Option<String>,
    },
    /// Prints the version.
    Version,
}

/// Runs as `etcdutl`.
pub(crate) async fn run(name: String) -> Result<()> {
    let cli =
        Cli::from_arg_matches(&Cli::command().name(name).get_matches()).map_err(Failure::of)?;
    let format = &cli.format.write_out;
    match cli.command {
        Command::Snapshot(args) => backups::snapshot(args, format).await.map_err(Failure::of)?,
        Command::Hashkv(args) => backups::print_hash(&args, format).map_err(Failure::of)?,
        Command::Defrag { .. } => {}
        Command::Version => print_version("etcdutl"),
    }
    Ok(())
}

/// Prints the version as this tool of etcd does.
pub(crate) fn print_version(tool: &str) {
    let api = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api);
    println!("{tool} version: {ETCD_VERSION}\nAPI version: {api}");
}
