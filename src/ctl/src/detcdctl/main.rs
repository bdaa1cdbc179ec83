//! `detcdctl` reads and writes keys, and looks after a cluster. It has all commands of etcdctl,
//! with the same options, output and exit codes, and some of its own.
//!
//! Each file has the commands of one subject. `output` prints responses in each format.

mod access;
mod args;
mod availability;
mod backup;
#[path = "../backups/mod.rs"]
mod backups;
mod check;
mod cluster;
mod diagnosis;
mod doctor;
mod endpoint;
mod failure;
mod files;
mod finding;
mod history;
mod keys;
mod lease;
mod lock;
mod metrics;
mod mirror;
mod obstacle;
mod options;
mod output;
mod peer_port;
mod probe;
mod progress;
mod quoting;
mod snapshot;
mod top;
mod txn;
mod usage;
mod watch;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command};
use clap_complete::Shell;
use detcd_proto::ETCD_VERSION;
use failure::{Failure, Result};
use options::Options;
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The name of this program, unless a link gives it another.
const NAME: &str = "detcdctl";

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure { code, text }) => {
            if !text.is_empty() {
                eprintln!("Error: {text}");
            }
            ExitCode::from(code)
        }
    }
}

/// The commands in the order of the help, by what people want to do.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Keys", &["get", "put", "del", "txn", "watch", "history", "du", "compaction"]),
    ("Leases and locks", &["lease", "lock", "elect"]),
    (
        "The cluster",
        &[
            "doctor",
            "top",
            "member",
            "endpoint",
            "alarm",
            "move-leader",
            "defrag",
            "downgrade",
            "check",
        ],
    ),
    ("Users", &["auth", "user", "role"]),
    ("Backups and copies", &["backup", "snapshot", "make-mirror"]),
    ("This program", &["completion", "options", "version"]),
];

/// The help of the whole program.
fn overview(command: &Command) -> String {
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_string();
    for (title, names) in GROUPS {
        text.push_str(&format!("\n{title}:\n"));
        for name in names {
            let found = command.find_subcommand(name);
            let about = found.and_then(Command::get_about).expect("each command has a sentence");
            text.push_str(&format!("  {name:11}  {about}\n"));
        }
    }
    text + "{after-help}"
}

const OPTIONS_HINT: &str = "\
Each command has a --help. `detcdctl options` lists what can be given with every command, such as
--endpoints, --user and --write-out.";

/// The name by which this program was called.
fn own_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = std::path::Path::new(&path).file_name().unwrap_or_default();
    let known = ["etcdctl", "etcdutl", "detcdutl"].into_iter().find(|known| name == *known);
    known.unwrap_or(NAME).to_string()
}

fn command() -> Command {
    let snapshots =
        vec![snapshot::save_command(), backups::status_command(), backups::restore_command()];
    let snapshot = args::group("snapshot", "Makes backups, and restores them", snapshots);
    let completion = Command::new("completion")
        .about("Prints a script that lets a shell complete the commands")
        .arg(Arg::new("shell").required(true).value_parser(clap::value_parser!(Shell)))
        .after_help("For bash: source <(detcdctl completion bash)");
    let command = Command::new(NAME)
        .about("Reads and writes keys, and looks after a cluster")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .infer_subcommands(true)
        .args_override_self(true)
        .disable_help_subcommand(false)
        .args(options::args(false))
        .after_help(OPTIONS_HINT)
        .subcommands([
            keys::get_command(),
            keys::put_command(),
            keys::del_command(),
            txn::txn_command(),
            watch::watch_command(),
            lease::lease_command(),
            keys::compaction_command(),
            lock::lock_command(),
            lock::elect_command(),
            cluster::member_command(),
            endpoint::endpoint_command(),
            endpoint::alarm_command(),
            endpoint::defrag_command(),
            snapshot,
            cluster::move_leader_command(),
            cluster::downgrade_command(),
            access::auth_command(),
            access::user_command(),
            access::role_command(),
            check::check_command(),
            mirror::mirror_command(),
            backup::backup_command(),
            doctor::doctor_command(),
            top::top_command(),
            usage::usage_command(),
            history::history_command(),
            completion,
            Command::new("options").about("Prints the options of all commands"),
            Command::new("version").about("Prints the version"),
        ]);
    let overview = overview(&command);
    command.help_template(overview)
}

fn run() -> Result<()> {
    if matches!(&own_name()[..], "etcdutl" | "detcdutl") {
        return files::run(own_name());
    }
    let matches =
        match command().name(own_name()).try_get_matches_from(args::command_first(command())) {
            Ok(matches) => matches,
            Err(error) => return refuse(&error),
        };
    let (name, matches) = matches.subcommand().expect("it is required");
    match name {
        "completion" => {
            let shell = *matches.get_one::<Shell>("shell").expect("it is required");
            clap_complete::generate(shell, &mut command(), own_name(), &mut std::io::stdout());
            return Ok(());
        }
        "options" => {
            let all = Command::new("options").args(options::args(true)).disable_help_flag(true);
            let text = all.help_template("{all-args}").render_help();
            println!("These options can be given with any command:\n\n{text}");
            return Ok(());
        }
        "version" => {
            if own_name() == NAME {
                println!("{NAME} version: {}", env!("CARGO_PKG_VERSION"));
            }
            let api = ETCD_VERSION.rsplit_once('.').map_or(ETCD_VERSION, |(api, _)| api);
            println!("etcdctl version: {ETCD_VERSION}\nAPI version: {api}");
            return Ok(());
        }
        _ => {}
    }
    let innermost = innermost(matches);
    if let ("snapshot", Some((verb @ ("status" | "restore"), args))) = (name, matches.subcommand())
    {
        return files::on_backup(verb, args, options::last_text(innermost, "write-out"));
    }
    let options = Options::read(innermost)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(dispatch(name, matches, &options));
    // A read of the input can't be stopped.
    runtime.shutdown_background();
    outcome
}

/// The matches of the last command in `member list`, which know all options.
fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

async fn dispatch(name: &str, matches: &ArgMatches, options: &Options) -> Result<()> {
    match name {
        "get" => keys::get(matches, options).await,
        "put" => keys::put(matches, options).await,
        "del" => keys::del(matches, options).await,
        "txn" => txn::txn(matches, options).await,
        "watch" => watch::watch(matches, options).await,
        "lease" => lease::run(matches, options).await,
        "compaction" => keys::compaction(matches, options).await,
        "lock" => lock::lock(matches, options).await,
        "elect" => lock::elect(matches, options).await,
        "member" => cluster::member(matches, options).await,
        "endpoint" => endpoint::endpoint(matches, options).await,
        "alarm" => endpoint::alarm(matches, options).await,
        "defrag" => endpoint::defrag(matches, options).await,
        "snapshot" => {
            let (_, matches) = matches.subcommand().expect("it is required");
            snapshot::save(matches, options).await
        }
        "move-leader" => cluster::move_leader(matches, options).await,
        "downgrade" => cluster::downgrade(matches, options).await,
        "auth" => access::authentication(matches, options).await,
        "user" => access::user(matches, options).await,
        "role" => access::role(matches, options).await,
        "check" => check::check(matches, options).await,
        "make-mirror" => mirror::mirror(matches, options).await,
        "backup" => backup::backup(matches, options).await,
        "doctor" => doctor::doctor(matches, options).await,
        "top" => top::top(matches, options).await,
        "du" => usage::usage(matches, options).await,
        "history" => history::history(matches, options).await,
        other => unreachable!("{other} has no code"),
    }
}

/// Explains a command line that can't be read, with the texts and the exit code of etcdctl.
fn refuse(error: &clap::Error) -> Result<()> {
    let word = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => word.clone(),
        Some(ContextValue::Strings(words)) => words.join(", "),
        _ => String::new(),
    };
    let text = match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            println!("{}", error.render());
            return Ok(());
        }
        ErrorKind::InvalidSubcommand => {
            let name = own_name();
            let word = word(ContextKind::InvalidSubcommand);
            let similar = match word_list(error) {
                // Many are no hint.
                similar if similar.is_empty() || similar.lines().count() > 3 => String::new(),
                similar => format!("\n\nDid you mean this?\n\t{similar}\n"),
            };
            format!(
                "unknown command {word:?} for {name:?}{similar}\nRun '{name} --help' for usage."
            )
        }
        ErrorKind::UnknownArgument => {
            let word = word(ContextKind::InvalidArg);
            match word.strip_prefix('-') {
                Some(flag) if !flag.starts_with('-') => {
                    let letter = flag.chars().next().unwrap_or('-');
                    format!("unknown shorthand flag: '{letter}' in {word}")
                }
                _ => format!("unknown flag: {word}"),
            }
        }
        _ => {
            let text = error.render().to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
            text.to_string()
        }
    };
    Err(Failure::of(text))
}

fn word_list(error: &clap::Error) -> String {
    match error.get(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(words)) => words.join("\n\t"),
        Some(ContextValue::String(word)) => word.clone(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_help_lists_each_command_once() {
        let command = command();
        let all: BTreeSet<&str> = command.get_subcommands().map(Command::get_name).collect();
        let listed: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        assert_eq!(listed.len(), all.len());
        assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), all);
    }
}
