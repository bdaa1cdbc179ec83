//! `detcdutl`, the offline tool for a member's files. It inspects etcd-format backups, restores
//! data directories from them, and displays WALs and flight recordings. Commands shared with
//! etcdutl behave the same way.

mod check_config;
mod display_value;
pub(crate) mod move_aside;
mod read_only_disk;
mod salvage;
mod set_aside;
mod stopped_member;
mod timeline;
mod triage;
mod wal_dir;
mod wal_dump;

use crate::backups::{self, Defrag, FileOptions, Hashkv, Snapshot};
use crate::command_line::{self, UsageError};
use crate::local_error::{LocalError, prefixed};
use crate::{local_hint, version};
use anyhow::{Result, bail};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use detcd_env::RealDisk;
use detcd_storage::{FORCE_FILE, FileReport, verify_with_wal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use wal_dir::WalDirFlag;

/// Offline tool for detcd snapshots and data directories.
#[derive(Parser)]
#[command(name = "detcdutl", version = env!("DETCD_VERSION"), infer_subcommands = true)]
struct Cli {
    #[command(flatten)]
    options: FileOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Print the version.
    Version,
    /// Print an example configuration file with all settings.
    ExampleConfig,
    /// Inspect and restore etcd-format snapshots.
    #[command(subcommand)]
    Snapshot(Snapshot),
    Hashkv(Hashkv),
    Defrag(Defrag),
    Triage(triage::Triage),
    /// Check a stopped member's files for corruption.
    Verify {
        /// Path to the member's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        wal: WalDirFlag,
    },
    /// Recover a Kubernetes StatefulSet from permanent quorum loss (beta; may lose data).
    ///
    /// Restarts this member as a single-member cluster, which the other pods then join. The member
    /// must be running with --statefulset, and no other pod may still have data.
    ///
    /// Warning: all other members are removed, and any writes that this member does not have are
    /// lost. Run `detcdutl triage` first to find the member with the most complete data.
    ForceNewCluster {
        /// Path to the member's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    Salvage(salvage::Salvage),
    CheckConfig(check_config::CheckConfig),
    Timeline(timeline::Timeline),
    /// Inspect a member's write-ahead log (WAL).
    #[command(subcommand)]
    Wal(wal_dump::Wal),
    /// Move a member's data out of the way, or list or delete old data kept by moves and repairs.
    #[command(subcommand)]
    SetAside(set_aside::SetAside),
}

/// Runs the command given on the command line. Returns exit code 1 on any error.
#[tokio::main(flavor = "current_thread")]
pub async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };

    eprintln!("Error: {error}");
    if let Some(hint) = local_hint::for_chain(&error) {
        eprintln!("Hint: {hint}");
    } else if !error.downcast_ref().is_some_and(UsageError::mentions_help) {
        eprintln!("Hint: {}", local_hint::for_usage(&command_line::go_style(Cli::command())));
    }
    ExitCode::FAILURE
}

async fn run() -> Result<()> {
    let parser = command_line::go_style(Cli::command());
    let parser = ["defrag", "version"].into_iter().fold(parser, command_line::ignore_stray_words);
    let Some(matches) = command_line::parse(parser)? else { return Ok(()) };
    let cli = Cli::from_arg_matches(&matches)?;
    let format = &cli.options.write_out;

    match cli.command {
        Command::Version => {
            version::print_compatible("etcdutl");
            version::print_release();
        }
        Command::ExampleConfig => print!("{}", detcd_config::flags::example()),
        Command::Snapshot(args) => backups::snapshot(args, format).await?,
        Command::Hashkv(args) => backups::print_hash(&args, format).await?,
        Command::Defrag(args) => backups::defrag(&args)?,
        Command::Triage(args) => triage::triage(&args).await?,
        Command::Verify { data_dir, wal } => verify_member(&data_dir, &wal).await?,
        Command::ForceNewCluster { data_dir } => force_new_cluster(&data_dir).await?,
        Command::Salvage(args) => salvage::salvage(&args).await?,
        Command::CheckConfig(args) => check_config::run(&args)?,
        Command::Timeline(args) => timeline::run(&args).await?,
        Command::Wal(wal_dump::Wal::Dump(args)) => wal_dump::dump(&args, format).await?,
        Command::SetAside(args) => set_aside::run(&args).await?,
    }
    Ok(())
}

/// Creates the marker file that a running member with `--statefulset` watches for.
async fn force_new_cluster(data_dir: &Path) -> Result<()> {
    if !backups::has_log(data_dir).await {
        bail!("{} has no WAL: choose a member with data", data_dir.display());
    }
    let path = data_dir.join(FORCE_FILE);
    std::fs::write(&path, "").map_err(|error| prefixed(path.display(), error))?;
    println!(
        "Request saved. It takes effect only if the member runs with --statefulset: the member \
         restarts and forms a single-member cluster if no other member has data. See its log for \
         the result."
    );
    println!("All other members are removed, and any writes that only they had are lost.");
    Ok(())
}

async fn verify_member(data_dir: &Path, wal: &WalDirFlag) -> Result<()> {
    let wal_dir = wal.locate(data_dir).await?;
    let reports = verify_with_wal(Arc::new(RealDisk::blocking()), data_dir, wal_dir).await?;
    let mut corrupt = 0;
    for FileReport { detail, corruption } in reports {
        match corruption {
            None => println!("ok       {detail}"),
            Some(error) => {
                corrupt += 1;
                println!("CORRUPT  {detail}: {error}");
            }
        }
    }
    if corrupt > 0 {
        return Err(
            LocalError::CorruptFiles { count: corrupt, data_dir: data_dir.to_path_buf() }.into()
        );
    }
    Ok(())
}
