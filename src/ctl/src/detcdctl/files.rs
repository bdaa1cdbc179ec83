//! Commands that work on the files of backups and need no server. Called as `etcdutl`, this program
//! has only these.

use crate::backups;
use crate::failure::{Failure, Result};
use clap::{Arg, ArgMatches, Command};
use detcd_proto::ETCD_VERSION;

/// Runs `snapshot status` or `snapshot restore`.
pub fn on_backup(verb: &str, args: &ArgMatches, format: String) -> Result<()> {
    let done = match verb {
        "status" => backups::print_status(args, &format),
        _ => backups::restore_member(args),
    };
    done.map_err(Failure::of)
}

fn command(name: String) -> Command {
    let snapshot = Command::new("snapshot")
        .about("Inspects backups, and restores them")
        .subcommand_required(true)
        .subcommands([backups::status_command(), backups::restore_command()]);
    let data_dir = Arg::new("data-dir").long("data-dir").value_name("DIR");
    Command::new("etcdutl")
        .name(name)
        .about("Works on the files of backups; detcdutl can do more")
        .subcommand_required(true)
        .infer_subcommands(true)
        .arg(backups::format_arg())
        .subcommand(snapshot)
        .subcommand(backups::hashkv_command())
        .subcommand(Command::new("defrag").about("Does nothing: there are no gaps").arg(data_dir))
        .subcommand(Command::new("version").about("Prints the version"))
}

/// Answers as `etcdutl`.
pub fn run(name: String) -> Result<()> {
    let matches = command(name).get_matches();
    let format = matches.get_one::<String>("write-out").expect("it has a default").clone();
    match matches.subcommand().expect("it is required") {
        ("snapshot", matches) => {
            let (verb, args) = matches.subcommand().expect("it is required");
            on_backup(verb, args, format)
        }
        ("hashkv", args) => backups::print_hash(args, &format).map_err(Failure::of),
        ("version", _) => {
            let api = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api);
            println!("etcdutl version: {ETCD_VERSION}\nAPI version: {api}");
            Ok(())
        }
        _ => Ok(()),
    }
}
