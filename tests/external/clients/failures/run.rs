//! Runs one command with one tool under one fault.

use super::fault::{Fault, Leaderless, Network, is_long_running};
use super::store::Store;
use anyhow::Result;
use harness::{pipes, scratch_dir, signal};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// When a signal or a later fault arrives.
const FAULT_AT: Duration = Duration::from_secs(2);
/// When `k` is written again, which shows whether a long-running command has recovered.
const WRITE_AT: Duration = Duration::from_secs(4);
/// How long a command may run. The first value exceeds a member's request timeout, and the second a
/// TTL after the last renewal.
const SHORT_LIMIT: Duration = Duration::from_secs(12);
const LONG_LIMIT: Duration = Duration::from_secs(16);
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// What a script can observe, with the parts that vary between runs masked.
#[derive(Debug)]
pub(super) struct Outcome {
    /// The status as a shell reports it, or `None` if the command was still running.
    pub(super) status: Option<i32>,
    pub(super) elapsed: Duration,
    pub(super) stdout: Vec<String>,
    /// The `Error:` line on stderr. Log lines, warnings and hints are not compared.
    pub(super) error: Option<String>,
    /// The facts about the store that were added (`+`) and removed (`-`).
    pub(super) store: Vec<String>,
}

pub(super) fn observe(
    tool: &Path,
    line: &str,
    fault: Fault,
    leaderless: &Leaderless,
) -> Result<Outcome> {
    let mut store = Store::start(fault == Fault::ExpiredToken)?;
    let before = store.facts()?;
    if line.contains(" a2") {
        store.grant_short_lease()?;
    }

    let network = Network::new(&store.url, line, fault, leaderless)?;
    let dir = scopeguard::guard(scratch_dir("failures")?, |dir| drop(fs::remove_dir_all(dir)));
    let mut command = command(tool, line, fault, &store);
    command.env("ETCDCTL_ENDPOINTS", &network.endpoints).current_dir(&*dir);
    command.stdout(File::create(dir.join("stdout"))?).stderr(File::create(dir.join("stderr"))?);

    let (blocked, _reader) = pipes::full()?;
    match fault {
        Fault::BrokenStdout => command.stdout(pipes::closed()?),
        Fault::BrokenStderr => command.stderr(pipes::closed()?),
        Fault::BlockedStdout => command.stdout(blocked),
        Fault::FullStdout => command.stdout(File::create("/dev/full")?),
        _ => &mut command,
    };

    let mut child = scopeguard::guard(command.spawn()?, |mut child| {
        // The process may already have exited.
        drop(child.kill());
        drop(child.wait());
    });
    let (status, elapsed) = supervise(&mut child, line, fault, &network, &mut store)?;

    let after = store.facts()?;
    let added = after.difference(&before).map(|fact| format!("+{}", mask_ids(fact)));
    let removed = before.difference(&after).map(|fact| format!("-{}", mask_ids(fact)));
    Ok(Outcome {
        status,
        elapsed,
        stdout: stdout_lines(&fs::read(dir.join("stdout"))?),
        error: error_line(&fs::read(dir.join("stderr"))?),
        store: added.chain(removed).collect(),
    })
}

/// A shell that replaces itself with the tool, so that signals reach the tool.
fn command(tool: &Path, line: &str, fault: Fault, store: &Store) -> Command {
    let flags = match fault {
        Fault::ExpiredToken => "--user=root:pw",
        Fault::ZeroTimeout => "--command-timeout=0",
        _ => "",
    };
    let line = line.trim_end_matches("# long");
    let redirection = if fault == Fault::ClosedStdin { "<&-" } else { "" };
    let suffix: &[u8] = if fault == Fault::NotUtf8 { b"\xff" } else { b"" };

    let mut command = Command::new("bash");
    command.arg("-c").arg(format!("exec \"$0\" {flags} {line} {redirection}")).arg(tool);
    command.env("X", OsStr::from_bytes(suffix)).env("URL", &store.url).stdin(Stdio::null());
    command.env("MEMBER", format!("{:x}", store.member_id));
    command.env("LEARNER", format!("{:x}", store.learner_id));
    command
}

/// Injects the timed events, and returns the status and the running time of the tool.
fn supervise(
    child: &mut Child,
    line: &str,
    fault: Fault,
    network: &Network,
    store: &mut Store,
) -> Result<(Option<i32>, Duration)> {
    let started_at = Instant::now();
    let limit = if is_long_running(line) { LONG_LIMIT } else { SHORT_LIMIT };
    let mut exit = None;
    for event_at in [FAULT_AT, WRITE_AT, limit] {
        while started_at.elapsed() < event_at {
            if exit.is_none()
                && let Some(status) = child.try_wait()?
            {
                let code = status.code().or(status.signal().map(|number| 128 + number));
                exit = Some((code, started_at.elapsed()));
            }

            // The effect of a long-running command is final only once its lease has expired.
            if let Some(exit) = exit
                && !is_long_running(line)
            {
                return Ok(exit);
            }
            sleep(POLL_PAUSE);
        }

        match (event_at, fault.signal()) {
            (FAULT_AT, Some(name)) if exit.is_none() => signal(child.id(), name),
            (FAULT_AT, _) if fault == Fault::CutLater => network.proxy.cut(),
            (FAULT_AT, _) if fault == Fault::ResetLater => network.proxy.reset(),
            (WRITE_AT, _) if is_long_running(line) => store.put("k", 0)?,
            _ => {}
        }
    }
    Ok(exit.unwrap_or((None, limit)))
}

/// Masks and sorts the lines. Repeated lines, such as renewals, count once unless they are events.
fn stdout_lines(bytes: &[u8]) -> Vec<String> {
    let mut lines: Vec<_> = String::from_utf8_lossy(bytes).lines().map(mask_numbers).collect();
    lines.sort();
    lines.dedup_by(|left, right| left == right && left.contains("keepalived"));
    lines
}

/// Go and Rust describe a broken connection differently, so that part of the message is removed.
fn error_line(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes);
    let line = text.lines().find(|line| line.starts_with("Error: "))?;
    Some(mask_numbers(line.split("rpc error: ").next()?))
}

/// Masks IDs, ports, sizes and durations, which are the words that contain a digit.
fn mask_numbers(line: &str) -> String {
    let mask = |word| if str::contains(word, |it: char| it.is_ascii_digit()) { "_" } else { word };
    Vec::from_iter(line.split_whitespace().map(mask)).join(" ")
}

/// Masks the lease IDs in the keys of locks and elections.
fn mask_ids(fact: &str) -> String {
    let is_id = |word: &str| word.len() > 10 && word.chars().all(|it| it.is_ascii_hexdigit());
    let words = fact.split(['/', '"']).map(|word| if is_id(word) { "ID" } else { word });
    Vec::from_iter(words).join(" ")
}
