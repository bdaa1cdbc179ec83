//! `detcdctl`, the command-line client. It implements every etcdctl command with the same options,
//! output and exit codes, apart from the differences in `docs/reference/detcdctl.md`, and adds some
//! of its own.
//!
//! - `commands` holds the etcdctl commands. The larger detcd-specific ones each have a module:
//!   `backup`, `archive`, `doctor`, `top` and `timeline`.
//! - `options` and `args` parse the command line, and `output` prints responses in each format.
//! - `probe` queries the state of a cluster's members.
//! - A failed command returns a `failure`, and `hint` prints advice below it.

mod archive;
mod args;
mod backup;
mod commands;
mod doctor;
mod failure;
mod hint;
mod input;
mod list_flag;
mod options;
mod output;
mod partial_file;
mod password;
mod probe;
mod process_tree;
mod timeline;
mod top;
mod watchdog;

use crate::version;
use crate::{backups, command_line};
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser};
use clap_complete::Shell;
use commands::lease::Lease;
use commands::snapshot::{self, Snapshot};
use commands::{
    auth, check, cluster, endpoint, files, keys, lease, lock, mirror, txn, usage, watch,
};
use detcd_client::Config;
use failure::{Failure, Result};
use options::{NEVER, Options, or_never};
use std::cell::OnceCell;
use std::process::ExitCode;

/// The program name, unless it is invoked through a link.
const NAME: &str = "detcdctl";

/// Runs the command given on the command line, and returns an etcdctl-compatible exit code.
pub fn main() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.expect("tokio runtime should start");
    let code = runtime.block_on(async {
        let config = OnceCell::new();
        let Err(failure) = run(&config).await else { return ExitCode::SUCCESS };
        let root = if is_offline_tool() { files::command() } else { command() };
        hint::report(&failure, config.get(), &root.name(own_name())).await;
        ExitCode::from(failure.code)
    });

    // A blocking read of stdin can't be canceled, so do not wait for it.
    runtime.shutdown_background();
    code
}

/// The commands in help order, grouped by task.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Keys", &["get", "put", "del", "txn", "watch", "history", "du", "compaction"]),
    ("Leases and locks", &["lease", "lock", "elect"]),
    (
        "Cluster",
        &[
            "doctor",
            "top",
            "timeline",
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
    ("Backup and recovery", &["backup", "archive", "undo", "snapshot", "make-mirror"]),
    ("Other", &["completion", "options", "version"]),
];

/// The commands without operands that accept extra words in etcdctl. Its others reject them.
const IGNORE_STRAY_WORDS: [&str; 10] = [
    "check datascale",
    "check perf",
    "defrag",
    "downgrade cancel",
    "endpoint hashkv",
    "endpoint health",
    "endpoint status",
    "lease list",
    "member list",
    "version",
];

/// Builds the top-level help template.
fn overview(command: &Command) -> String {
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_string();
    for (title, names) in GROUPS {
        text.push_str(&format!("\n{title}:\n"));
        for name in names {
            let found = command.find_subcommand(name);
            let about = found.and_then(Command::get_about).expect("each command has a summary");
            text.push_str(&format!("  {name:11}  {about}\n"));
        }
    }
    text + "{after-help}"
}

const OPTIONS_HINT: &str = "\
Run `detcdctl COMMAND --help` for details on a command, and `detcdctl options` for global options
such as --endpoints, --user and --write-out.";

/// The name by which this program was called.
fn own_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = std::path::Path::new(&path).file_name().unwrap_or_default();
    let known = ["etcdctl", "etcdutl", "detcdutl"].into_iter().find(|known| name == *known);
    known.unwrap_or(NAME).to_string()
}

/// Command-line client for detcd and etcd clusters.
#[derive(Parser)]
#[command(name = NAME, infer_subcommands = true, after_help = OPTIONS_HINT)]
enum Cli {
    Get(keys::Get),
    Put(keys::Put),
    Del(keys::Del),
    Txn(txn::Txn),
    Watch(watch::Watch),
    #[command(subcommand)]
    Lease(Lease),
    Compaction(keys::Compaction),
    Lock(lock::Lock),
    Elect(lock::Elect),
    #[command(subcommand)]
    Member(cluster::Members),
    Endpoint(endpoint::Endpoint),
    #[command(subcommand)]
    Alarm(endpoint::Alarm),
    Defrag(endpoint::Defrag),
    #[command(subcommand)]
    Snapshot(Snapshot),
    MoveLeader(cluster::MoveLeader),
    #[command(subcommand)]
    Downgrade(cluster::Downgrade),
    #[command(subcommand)]
    Auth(auth::Auth),
    #[command(subcommand)]
    User(auth::User),
    #[command(subcommand)]
    Role(auth::Role),
    #[command(subcommand)]
    Check(check::Check),
    MakeMirror(mirror::MakeMirror),
    Backup(backup::Backup),
    #[command(subcommand)]
    Archive(archive::Command),
    Undo(archive::undo::Flags),
    Doctor(doctor::Doctor),
    Top(top::Top),
    Timeline(timeline::Timeline),
    Du(usage::Du),
    History(archive::history::Flags),
    /// Generate a shell completion script.
    #[command(after_help = "For bash: source <(detcdctl completion bash)")]
    Completion {
        /// Shell to generate the script for.
        shell: Shell,
    },
    /// List the global options.
    Options,
    /// Print the version.
    Version,
}

fn command() -> Command {
    let options = options::args().into_iter().map(|arg| arg.hide(true));
    let command = command_line::go_style(Cli::command()).args(options);
    let command = IGNORE_STRAY_WORDS.into_iter().fold(command, command_line::ignore_stray_words);
    // Under the name etcdctl there is no `--version`: scripts would mistake our version for etcd's.
    let command = if own_name() == NAME { command.version(env!("DETCD_VERSION")) } else { command };
    let overview = overview(&command);
    command.help_template(overview)
}

/// Whether this program was called through a link named `etcdutl` or `detcdutl`.
fn is_offline_tool() -> bool {
    matches!(&own_name()[..], "etcdutl" | "detcdutl")
}

/// Parses the command line and runs its command. Stores the client's settings in `config`, because
/// the hints after an error need them.
async fn run(config: &OnceCell<Config>) -> Result<()> {
    if watchdog::is_this_process() {
        return Ok(watchdog::run().await?);
    }
    if is_offline_tool() {
        return files::run(own_name()).await;
    }
    let parsed = command_line::parse(command().name(own_name()));
    let Some(matches) = parsed? else { return Ok(()) };
    let cli = Cli::from_arg_matches(&matches).map_err(Failure::of)?;
    dispatch(cli, &matches, config).await
}

/// Parses the global options on demand, so that an invalid one does not stop `version`.
struct LazyOptions<'a> {
    matches: &'a ArgMatches,
    config: &'a OnceCell<Config>,
}

impl LazyOptions<'_> {
    fn read(&self) -> Result<Options> {
        let options = Options::read(self.matches)?;
        self.config.get_or_init(|| options.client.clone());
        Ok(options)
    }

    /// Like `read`, for a command to which etcdctl applies no timeout. Its requests are limited
    /// only by an explicit `--command-timeout`, and 0 means "no limit".
    fn read_untimed(&self) -> Result<Options> {
        let mut options = Options::read(self.matches)?;
        options.connect_timeout = or_never(options.connect_timeout);
        options.client.command_timeout =
            if options.limits_long_commands { options.connect_timeout } else { NEVER };

        self.config.get_or_init(|| options.client.clone());
        Ok(options)
    }

    /// Like `read_untimed`, for a command that runs until it is interrupted. By default, it also
    /// waits for a cluster that is down when it starts.
    fn read_for_long_running_command(&self) -> Result<Options> {
        let mut options = self.read_untimed()?;
        options.connect_timeout = options.client.command_timeout;
        Ok(options)
    }
}

async fn dispatch(cli: Cli, matches: &ArgMatches, config: &OnceCell<Config>) -> Result<()> {
    let options = LazyOptions { matches, config };
    match cli {
        Cli::Get(args) => keys::get(args, &options.read()?).await,
        Cli::Put(args) => keys::put(args, &options.read()?).await,
        Cli::Del(args) => keys::del(args, &options.read()?).await,
        Cli::Txn(args) => txn::txn(args, &options.read_untimed()?).await,
        Cli::Watch(args) => watch::watch(args, &options.read_for_long_running_command()?).await,
        Cli::Lease(args @ (Lease::Grant { .. } | Lease::Revoke { .. })) => {
            lease::run(args, &options.read()?).await
        }
        Cli::Lease(args) => lease::run(args, &options.read_untimed()?).await,
        Cli::Compaction(args) => keys::compaction(args, &options.read()?).await,
        Cli::Lock(args) => lock::lock(args, &options.read_for_long_running_command()?).await,
        Cli::Elect(args) => lock::elect(args, &options.read_for_long_running_command()?).await,
        Cli::Member(args) => cluster::member(args, &options.read()?).await,
        Cli::Endpoint(args) => endpoint::endpoint(args, &options.read()?).await,
        Cli::Alarm(args) => endpoint::alarm(args, &options.read()?).await,
        Cli::Defrag(args) => endpoint::defrag(args, &options.read()?).await,
        Cli::MoveLeader(args) => cluster::move_leader(args, &options.read()?).await,
        Cli::Downgrade(args) => cluster::downgrade(args, &options.read()?).await,
        Cli::Auth(args) => auth::authentication(args, &options.read()?).await,
        Cli::User(args) => auth::user(args, &options.read_untimed()?).await,
        Cli::Role(args) => auth::role(args, &options.read_untimed()?).await,
        Cli::Check(args) => check::check(args, &options.read_untimed()?).await,
        Cli::MakeMirror(args) => {
            mirror::mirror(args, &options.read_for_long_running_command()?).await
        }
        Cli::Backup(args) => {
            backup::backup(args, &options.read()?, &command().name(own_name())).await
        }
        Cli::Archive(args) => archive::run(args, &options.read()?).await,
        Cli::Undo(args) => archive::undo::run(args, &options.read()?).await,
        Cli::Doctor(args) => doctor::doctor(args, &options.read()?).await,
        Cli::Top(args) => top::top(args, &options.read()?).await,
        Cli::Timeline(args) => timeline::timeline(args, &options.read()?).await,
        Cli::Du(args) => usage::usage(args, &options.read()?).await,
        Cli::History(args) => archive::history::run(args, &options.read()?).await,
        Cli::Snapshot(Snapshot::Save { words }) => snapshot::save(words, &options.read()?).await,
        Cli::Snapshot(Snapshot::File(args)) => {
            let format = options::last_raw_value(matches, "write_out");
            Ok(backups::snapshot(args, &format).await?)
        }
        Cli::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), own_name(), &mut script);
            output::print(&script);
            Ok(())
        }
        Cli::Options => {
            let all = Command::new("options").args(options::args()).disable_help_flag(true);
            let text = all.help_template("{all-args}").render_help();
            println!("These options apply to all commands:\n\n{text}");
            Ok(())
        }
        Cli::Version => {
            version::print_compatible("etcdctl");
            if own_name() == NAME {
                version::print_release();
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_help_lists_each_command_once() {
        let command = command();
        command.clone().debug_assert();
        let all: BTreeSet<&str> = command.get_subcommands().map(Command::get_name).collect();
        let listed: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        assert_eq!(listed.len(), all.len());
        assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), all);
    }
}
