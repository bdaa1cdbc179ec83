//! `detcd local-cluster`: runs several members on this machine, for experiments.

use clap::{Parser, value_parser};
use detcd_env::escape::shell_word;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Prints a line, ignoring errors. A panic on a closed pipe would leave the members running.
macro_rules! say {
    ($stream:ident, $($text:tt)*) => {
        drop(writeln!(io::$stream(), $($text)*))
    };
}

/// The maximum value of `--members`.
const MEMBERS_MAX: i64 = 5;
/// How often the member processes are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Start a local multi-member cluster for evaluation. Ctrl-C stops the members and keeps their
/// data.
#[derive(Parser)]
#[command(name = "detcd local-cluster", no_binary_name = true, args_override_self = true)]
struct Flags {
    /// Number of members to start, from 1 to 5.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=MEMBERS_MAX))]
    members: u16,
    /// Directory for all members' data.
    #[arg(long, default_value = "local-cluster.etcd", allow_hyphen_values = true)]
    data_dir: String,
}

/// Why the local cluster exited.
#[derive(Debug, thiserror::Error)]
enum LocalClusterError {
    #[error("cannot start: {0}")]
    Runtime(io::Error),
    #[error(
        "{name} can't listen on 127.0.0.1:{port}: {error}. Stop the program that uses this port, \
         and start the cluster again."
    )]
    PortInUse { name: String, port: u16, error: io::Error },
    #[error(
        "{data_dir} holds a cluster of {existing}, not {requested}. Run with --members {existing}, \
         or choose another --data-dir."
    )]
    OtherSize { data_dir: String, existing: u16, requested: u16 },
    #[error("cannot wait for signals: {0}")]
    Signals(io::Error),
    #[error("cannot start {name}: {error}")]
    Spawn { name: String, error: io::Error },
    #[error("all members have exited")]
    NoMemberLeft,
}

/// The settings of one member.
struct Plan {
    name: String,
    port: u16,
    client_url: String,
    peer_url: String,
    data_dir: String,
}

pub(crate) fn main(args: &[String]) -> ExitCode {
    let args = args.iter().map(|arg| if arg == "help" || arg == "-help" { "--help" } else { arg });
    let Flags { members, data_dir } = Flags::parse_from(args);
    let plans: Vec<Plan> = (1..=members).map(|number| plan(number, &data_dir)).collect();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = check_size(&data_dir, members)
        .and_then(|()| runtime.map_err(LocalClusterError::Runtime))
        .and_then(|runtime| runtime.block_on(run(&plans)));
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            say!(stderr, "detcd: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The settings for a member, numbered from 1. The ports match etcd's example: 2379, 22379 and
/// 32379 for clients, and the next port for peers.
fn plan(number: u16, data_dir: &str) -> Plan {
    let port = if number == 1 { 2379 } else { number * 10_000 + 2379 };
    Plan {
        name: format!("m{number}"),
        port,
        client_url: format!("http://127.0.0.1:{port}"),
        peer_url: format!("http://127.0.0.1:{}", port + 1),
        data_dir: format!("{data_dir}/m{number}"),
    }
}

/// Checks that any existing data is from a cluster of the same size. Otherwise the additional
/// members would form a second cluster, or too few would start for a quorum.
fn check_size(data_dir: &str, requested: u16) -> Result<(), LocalClusterError> {
    let has_data = |number: &u16| Path::new(&plan(*number, data_dir).data_dir).exists();
    match (1..=MEMBERS_MAX as u16).rfind(has_data) {
        Some(existing) if existing != requested => {
            Err(LocalClusterError::OtherSize { data_dir: data_dir.into(), existing, requested })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that the ports are free. If another cluster used some of them, a client would talk to
/// both clusters.
fn check_ports(plans: &[Plan]) -> Result<(), LocalClusterError> {
    for plan in plans {
        for port in [plan.port, plan.port + 1] {
            if let Err(error) = TcpListener::bind(("127.0.0.1", port)) {
                let name = plan.name.clone();
                return Err(LocalClusterError::PortInUse { name, port, error });
            }
        }
    }
    Ok(())
}

/// The command that starts a member.
fn command(plan: &Plan, cluster: &str) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--log-level", "warn", "--log-format", "console"]);
    command.args(["--name", &plan.name, "--data-dir", &plan.data_dir]);
    command.args(["--listen-client-urls", &plan.client_url]);
    command.args(["--advertise-client-urls", &plan.client_url]);
    command.args(["--listen-peer-urls", &plan.peer_url]);
    command.args(["--initial-advertise-peer-urls", &plan.peer_url]);
    command.args(["--initial-cluster", cluster, "--initial-cluster-token", "local-cluster"]);
    Ok(command)
}

/// The command as text, to be typed in a shell.
fn shell_command(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words.map(|word| shell_word(&word.to_string_lossy())).collect::<Vec<_>>().join(" ")
}

/// The client command to suggest to the user: `detcdctl` from the PATH, through cargo, or next to
/// this binary; otherwise `etcdctl`.
pub(crate) fn client_command() -> String {
    const CLIENT: &str = "detcdctl";
    let client = std::env::current_exe().unwrap_or_default().with_file_name(CLIENT);
    let folder = client.parent().unwrap_or(Path::new(""));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_cargo_build = folder.ends_with("target/release") || folder.ends_with("target/debug");

    if std::env::split_paths(&path).any(|dir| dir.join(CLIENT).exists()) {
        CLIENT.to_string()
    } else if is_cargo_build && !client.exists() {
        // With the same profile, cargo reuses what it has built for the server.
        let profile = if folder.ends_with("release") { " --release" } else { "" };
        format!("cargo run{profile} --bin {CLIENT} --")
    } else if client.exists() {
        let here = std::env::current_dir().unwrap_or_default();
        client.strip_prefix(here).unwrap_or(&client).display().to_string()
    } else {
        "etcdctl".to_string()
    }
}

fn start(plan: &Plan, cluster: &str) -> io::Result<Child> {
    let mut command = command(plan, cluster)?;
    // Ctrl-C in the terminal reaches only this process, which then stops the members.
    command.process_group(0).spawn()
}

/// Starts the members, and stops them on a signal or failure.
async fn run(plans: &[Plan]) -> Result<(), LocalClusterError> {
    check_ports(plans)?;
    let cluster: Vec<String> =
        plans.iter().map(|plan| format!("{}={}", plan.name, plan.peer_url)).collect();
    let cluster = cluster.join(",");
    let endpoints: Vec<&str> = plans.iter().map(|plan| plan.client_url.as_str()).collect();
    let mut interrupt = signal(SignalKind::interrupt()).map_err(LocalClusterError::Signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(LocalClusterError::Signals)?;

    let mut children = Vec::new();
    let mut outcome = Ok(());
    for plan in plans {
        match start(plan, &cluster) {
            Ok(child) => children.push((plan, child)),
            Err(error) => {
                outcome = Err(LocalClusterError::Spawn { name: plan.name.clone(), error });
                break;
            }
        }
        say!(
            stdout,
            "{}: {} ({}), data in {}",
            plan.name,
            plan.client_url,
            plan.peer_url,
            plan.data_dir
        );
    }

    if outcome.is_ok() {
        let client = client_command();
        let endpoints = endpoints.join(",");
        say!(stdout, "try it: {client} --endpoints={endpoints} endpoint status -w table");
        say!(stdout, "watch it: {client} --endpoints={endpoints} timeline --live");
        say!(stdout, "ctrl-c stops all members; if you kill one of them, the others keep running");
        outcome = tokio::select! {
            biased;
            _ = interrupt.recv() => Ok(()),
            _ = terminate.recv() => Ok(()),
            outcome = supervise(&mut children, &cluster) => outcome,
        };
    }

    for (_, child) in &mut children {
        stop(child);
    }
    for (plan, mut child) in children {
        if let Err(error) = child.wait() {
            say!(stderr, "{}: {error}", plan.name);
        }
    }
    outcome
}

/// Prints a message and restart command for each member that exits. Completes when no members
/// remain.
async fn supervise(
    children: &mut Vec<(&Plan, Child)>,
    cluster: &str,
) -> Result<(), LocalClusterError> {
    while !children.is_empty() {
        let mut left = Vec::new();
        for (plan, mut child) in children.drain(..) {
            match child.try_wait() {
                Ok(None) => left.push((plan, child)),
                Ok(Some(status)) => {
                    say!(stdout, "{} ended: {status}", plan.name);
                    if let Ok(command) = command(plan, cluster) {
                        say!(stdout, "start it again: {}", shell_command(&command));
                    }
                }
                Err(error) => say!(stdout, "{}: cannot get process status: {error}", plan.name),
            }
        }
        *children = left;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(LocalClusterError::NoMemberLeft)
}

fn stop(child: &Child) {
    // The child has not been reaped, so its PID cannot belong to another process.
    if let Err(error) = kill_process(Pid::from_child(child), Signal::TERM) {
        eprintln!("cannot stop process {}: {error}", child.id());
    }
}
