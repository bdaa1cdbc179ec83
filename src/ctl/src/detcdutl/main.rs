//! detcdutl: a tool for the files of members. It inspects backups in etcd's format, restores data
//! directories from them, and shows logs and flight recordings. Commands that etcdutl has too work
//! like there.

#[path = "../backups/mod.rs"]
mod backups;
mod check;
mod shown;
mod timeline;
mod wal_dump;

use clap::{Arg, ArgMatches, Command, value_parser};
use detcd_env::real_disk::RealDisk;
use detcd_storage::verify::{Looked, verify};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let matches = command().get_matches();
    match run(&matches) {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("Error: {text}");
            ExitCode::FAILURE
        }
    }
}

fn command() -> Command {
    let snapshot = Command::new("snapshot")
        .about("Backups in etcd's format")
        .subcommand_required(true)
        .subcommands([backups::status_command(), backups::restore_command()]);
    Command::new("detcdutl")
        .about("Works on backups and on the files of members")
        .version(env!("CARGO_PKG_VERSION"))
        .subcommand_required(true)
        .infer_subcommands(true)
        .arg(backups::format_arg())
        .subcommand(Command::new("version").about("Prints the version"))
        .subcommand(backup_command())
        .subcommand(
            Command::new("example-config").about("Prints a configuration file with all settings"),
        )
        .subcommand(snapshot)
        .subcommand(backups::hashkv_command())
        .subcommand(verify_command())
        .subcommand(check::command())
        .subcommand(timeline::command())
        .subcommand(wal_dump::command())
}

/// The client makes the backups, because it knows the way to the members.
fn backup_command() -> Command {
    Command::new("backup").about("Makes a checked backup: the same as `detcdctl backup`").arg(
        Arg::new("words").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true).hide(true),
    )
}

fn backup(args: &ArgMatches) -> Result<(), String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let client = own.with_file_name("detcdctl");
    let words = args.get_many::<String>("words").unwrap_or_default();
    let error = std::process::Command::new(&client).arg("backup").args(words).exec();
    Err(format!("{}: {error}", client.display()))
}

fn verify_command() -> Command {
    Command::new("verify").about("Checks all files of a stopped member for damage").arg(
        Arg::new("data-dir")
            .long("data-dir")
            .required(true)
            .value_parser(value_parser!(PathBuf))
            .help("The member's data directory"),
    )
}

fn run(matches: &ArgMatches) -> Result<(), String> {
    let format = matches.get_one::<String>("write-out").expect("it has a default").as_str();
    match matches.subcommand() {
        Some(("version", _)) => {
            println!("detcdutl version: {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
        Some(("snapshot", snapshot)) => match snapshot.subcommand() {
            Some(("status", args)) => backups::print_status(args, format),
            Some(("restore", args)) => backups::restore_member(args),
            other => unreachable!("clap requires a subcommand: {other:?}"),
        },
        Some(("hashkv", args)) => backups::print_hash(args, format),
        Some(("backup", args)) => backup(args),
        Some(("example-config", _)) => {
            print!("{}", detcd_config::flags::example());
            Ok(())
        }
        Some(("verify", args)) => verify_member(args),
        Some(("check", args)) => check::check(args),
        Some(("timeline", args)) => timeline::tell(args),
        Some(("wal", wal)) => match wal.subcommand() {
            Some(("dump", args)) => wal_dump::dump(args, format),
            other => unreachable!("clap requires a subcommand: {other:?}"),
        },
        other => unreachable!("clap requires a subcommand: {other:?}"),
    }
}

fn verify_member(args: &ArgMatches) -> Result<(), String> {
    let data_dir = args.get_one::<PathBuf>("data-dir").expect("it is required");
    let looked = backups::block_on(verify(&RealDisk::default(), data_dir))?
        .map_err(|error| error.to_string())?;
    let mut damaged = 0;
    for Looked { what, damage } in looked {
        match damage {
            None => println!("ok       {what}"),
            Some(error) => {
                damaged += 1;
                println!("DAMAGED  {what}: {error}");
            }
        }
    }
    if damaged > 0 {
        return Err(format!("{damaged} of them are damaged in {}", data_dir.display()));
    }
    Ok(())
}
