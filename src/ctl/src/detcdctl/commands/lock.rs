//! `lock` and `elect`: hold a distributed lock or leadership for as long as the command runs.

use crate::detcdctl::args::{bytes, lossy};
use crate::detcdctl::commands::keys::{print_range, render_range};
use crate::detcdctl::failure::cause::Cause;
use crate::detcdctl::failure::{Failure, Result};
use crate::detcdctl::hint::report_within;
use crate::detcdctl::options::Options;
use crate::detcdctl::output::Output;
use crate::detcdctl::output::background::{
    BackgroundWriter, FLUSH_TIMEOUT, flush_timeout_after_loss,
};
use crate::detcdctl::process_tree::{self, GRACE_PERIOD};
use crate::detcdctl::watchdog::Watchdog;
use crate::help::{examples, positionals};
use bytes::Bytes;
use clap::Args;
use detcd_client::{Client, KeyQueue, Session, WireError};
use detcd_proto::etcdserverpb::RangeResponse;
use std::ffi::OsStr;
use std::future::pending;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

/// The lease TTL in seconds for an election candidate, or for a lock with `--ttl=0`. If this
/// process dies, its leadership or lock persists for up to this long.
const DEFAULT_TTL: i64 = 60;
/// The exit code of `lock` if its child is killed by a signal, as in etcdctl.
const PROGRAM_KILLED: u8 = 255;
/// The error message for a lock that was lost.
const LOCK_EXPIRED: &str = "session expired";
/// The environment variable that passes the lock's key to the command.
const KEY_VARIABLE: &str = "ETCD_LOCK_KEY";

/// Hold a lock until interrupted, or while a command runs.
#[derive(Args)]
#[command(help_template = positionals(&[
    ("<NAME>", "Lock name"),
    ("[COMMAND]...", "Command to run while holding the lock, and its arguments"),
]))]
#[command(after_help = examples(&[
    "detcdctl lock deploy",
    "detcdctl lock deploy -- ls -l   # use -- before arguments that start with a dash",
]))]
pub(crate) struct Lock {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Session TTL, which is how long the lock remains held if this process dies.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    ttl: i64,
    /// Let the command finish if the lock is lost or this process dies, as etcdctl does.
    #[arg(long)]
    keep_running: bool,
}

/// Campaign in or observe a leader election.
#[derive(Args)]
#[command(help_template = positionals(&[
    ("<NAME>", "Election name"),
    ("[PROPOSAL]", "Value to publish when elected. Required unless --listen is set"),
]))]
#[command(after_help = examples(&[
    "detcdctl elect scheduler host-1",
    "detcdctl elect scheduler --listen",
]))]
pub(crate) struct Elect {
    #[arg(hide = true, value_parser = bytes())]
    words: Vec<Bytes>,
    /// Observe the election without campaigning.
    #[arg(long, short)]
    listen: bool,
}

/// Listens for SIGINT and SIGTERM, which stop these commands. A signal that arrives between waits
/// is not lost.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    fn listen() -> StopSignals {
        let expect = "signal handler should install";
        StopSignals {
            interrupt: signal(SignalKind::interrupt()).expect(expect),
            terminate: signal(SignalKind::terminate()).expect(expect),
        }
    }

    /// Runs `work` to completion, or returns `None` if a signal arrives first.
    async fn unless_stopped<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => None,
            _ = self.terminate.recv() => None,
            output = work => Some(output),
        }
    }
}

/// A process that waits for or holds a lock, or the leadership of an election.
struct Contender {
    client: Client,
    queue: KeyQueue,
    session: Session,
    signals: StopSignals,
    stderr: BackgroundWriter,
}

impl Contender {
    /// Connects, and gets a lease of `ttl` seconds for the lock or election `name`.
    async fn start(options: &Options, name: &[u8], ttl: i64) -> Result<Contender> {
        let stderr = BackgroundWriter::stderr();
        let mut client = Client::connect(options.session_config(&stderr)).await?;
        let session = Session::grant(&mut client, ttl).await?;
        let queue = KeyQueue::new(name);
        Ok(Contender { client, queue, session, signals: StopSignals::listen(), stderr })
    }

    /// Waits until this process holds the lock or wins the election, and returns the range
    /// response for its key. Fails with the message `expired` if the lease expires first.
    async fn acquire(&mut self, value: Bytes, expired: &str) -> Result<RangeResponse> {
        let acquiring = self.queue.acquire(&mut self.client, &mut self.session, value);
        let held = self.signals.unless_stopped(acquiring).await.ok_or_else(canceled)??;
        held.ok_or_else(|| session_expired(expired))
    }

    /// Prints the key in `held`, and holds it until SIGINT or SIGTERM. If the lock is lost,
    /// fails with the message `expired`, without any cleanup that would delay the exit.
    async fn hold(mut self, held: &RangeResponse, output: Output, expired: &str) -> Result<()> {
        let stdout = BackgroundWriter::stdout();
        stdout.write(render_range(output, held, false));

        let lost = lost(&mut self.session, &self.client, held);
        if self.signals.unless_stopped(lost).await.is_some() {
            report_within(&session_expired(expired), flush_timeout_after_loss(&self.session));
            return Err(Failure::of("").explained());
        }
        stdout.flush(FLUSH_TIMEOUT).await;
        self.release(Ok(()), expired).await
    }

    /// Runs `program`, and releases the lock. If the lock is lost first or this process dies, the
    /// program is terminated, unless `keep_running` is set.
    async fn supervise(
        mut self,
        program: &[Bytes],
        held: &RangeResponse,
        ttl: i64,
        keep_running: bool,
    ) -> Result<()> {
        // The key contains the lease ID, so only this job's processes have this variable.
        let marker = [KEY_VARIABLE.as_bytes(), b"=", &held.kvs[0].key].concat();
        let mut watchdog = if keep_running { None } else { self.start_watchdog(&marker, ttl) };

        let outcome = match spawn(program, held) {
            Ok(child) => {
                if let Some(watchdog) = &mut watchdog
                    && let Some(id) = child.id()
                    && let Err(error) = watchdog.watch(id).await
                {
                    self.warn_of_missing_watchdog(&error);
                }
                self.wait_for(child, held, &marker, keep_running).await
            }
            Err(failure) => Some(Err(failure)),
        };
        if let Some(watchdog) = watchdog {
            watchdog.cancel().await;
        }

        let Some(outcome) = outcome else {
            self.stderr.flush(FLUSH_TIMEOUT).await;
            return Err(session_expired(LOCK_EXPIRED));
        };
        self.release(outcome, LOCK_EXPIRED).await
    }

    fn start_watchdog(&self, marker: &[u8], ttl: i64) -> Option<Watchdog> {
        // If renewals were succeeding, the lock outlives this process by two thirds of the TTL.
        let grace_period = GRACE_PERIOD.min(Duration::from_secs(ttl.unsigned_abs()) / 2);
        let started = Watchdog::start(marker, grace_period);
        started.inspect_err(|error| self.warn_of_missing_watchdog(error)).ok()
    }

    /// The job still runs, as it would with etcdctl, for example in a chroot without `/proc`.
    fn warn_of_missing_watchdog(&self, error: &io::Error) {
        self.stderr.write(format!(
            "Warning: cannot start the watchdog that stops the command if this process dies: \
             {error}\n"
        ));
    }

    /// Returns the outcome of `child`, or `None` if it was terminated because the lock was lost.
    async fn wait_for(
        &mut self,
        mut child: Child,
        held: &RangeResponse,
        marker: &[u8],
        keep_running: bool,
    ) -> Option<Result<()>> {
        let is_lost = tokio::select! {
            biased;
            _ = child.wait() => false,
            () = lost(&mut self.session, &self.client, held) => true,
        };

        if is_lost && keep_running {
            self.stderr.write("Warning: the lock may be lost, but the command keeps running\n");
        } else if is_lost {
            self.stderr.write("Warning: the lock may be lost, so the command is terminated\n");
            let id = child.id();
            // Without `/proc`, a process looks alive until it is reaped.
            tokio::spawn(async move { child.wait().await });
            process_tree::terminate(id, marker, GRACE_PERIOD).await;
            return None;
        }
        Some(child.wait().await.map_err(Failure::from).and_then(propagate_exit))
    }

    /// Revokes the lease, so that the next holder need not wait for it to expire. Returns `outcome`
    /// if that is a failure. Otherwise, succeeds only if the lock was held until now.
    async fn release(mut self, outcome: Result<()>, expired: &str) -> Result<()> {
        // Another signal stops the wait for an unavailable cluster, unless it is merely a duplicate
        // of the first, such as `timeout` sends. A new listener does not see earlier signals.
        let interrupted = async {
            sleep(Duration::from_secs(1)).await;
            StopSignals::listen().unless_stopped(pending::<()>()).await
        };
        let releasing = self.queue.release(&mut self.client, self.session);
        let released = tokio::select! {
            biased;
            released = releasing => released.map_err(Failure::from),
            _ = interrupted => Err(canceled()),
        };
        self.stderr.flush(FLUSH_TIMEOUT).await;

        outcome?;
        if released? { Ok(()) } else { Err(session_expired(expired)) }
    }
}

/// Completes when another client may hold the lock: the session is lost, or the key in `held` is
/// deleted.
async fn lost(session: &mut Session, client: &Client, held: &RangeResponse) {
    tokio::select! {
        biased;
        () = session.lost() => {}
        // A rejected watch says nothing about the lock.
        Ok(()) = KeyQueue::deleted(client.clone(), held) => {}
    }
}

fn session_expired(text: &str) -> Failure {
    Failure::of(text).because(Cause::Server(WireError::SessionExpired))
}

/// The failure for a command that was stopped while it was waiting.
fn canceled() -> Failure {
    Failure::of("context canceled").explained()
}

pub(crate) async fn lock(args: Lock, options: &Options) -> Result<()> {
    let Some((name, program)) = args.words.split_first() else {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::usage(text));
    };
    options.output.reject_table()?;
    let ttl = if args.ttl > 0 { args.ttl } else { DEFAULT_TTL };

    let mut contender = Contender::start(options, name, ttl).await?;
    match contender.acquire(Bytes::new(), "mutex: session is expired").await {
        Ok(held) if program.is_empty() => contender.hold(&held, options.output, LOCK_EXPIRED).await,
        Ok(held) => contender.supervise(program, &held, ttl, args.keep_running).await,
        Err(failure) => contender.release(Err(failure), LOCK_EXPIRED).await,
    }
}

/// Starts a program with the lock key from `held` in its environment. As in etcdctl, the program
/// gets no input, which may belong to a loop in the calling script.
fn spawn(program: &[Bytes], held: &RangeResponse) -> Result<Child> {
    let revision = held.header.unwrap_or_default().revision;
    let spawned = Command::new(OsStr::from_bytes(&program[0]))
        .args(program[1..].iter().map(|word| OsStr::from_bytes(word)))
        .env(KEY_VARIABLE, OsStr::from_bytes(&held.kvs[0].key))
        .env("ETCD_LOCK_REV", revision.to_string())
        .stdin(Stdio::null())
        .spawn();
    spawned.map_err(|error| {
        Failure::of(format!("{}: {error}", lossy(&program[0]))).because(Cause::Program)
    })
}

/// Fails with the program's exit code, unless that is 0.
fn propagate_exit(status: ExitStatus) -> Result<()> {
    if status.success() {
        return Ok(());
    }

    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Err(Failure::new(code.unwrap_or(PROGRAM_KILLED), describe_exit(status)).explained())
}

/// Describes how a program exited, using Go's wording for common signals.
pub(super) fn describe_exit(status: ExitStatus) -> String {
    match status.signal() {
        None => format!("exit status {}", status.code().unwrap_or_default()),
        Some(1) => "signal: hangup".to_string(),
        Some(2) => "signal: interrupt".to_string(),
        Some(9) => "signal: killed".to_string(),
        Some(13) => "signal: broken pipe".to_string(),
        Some(15) => "signal: terminated".to_string(),
        Some(number) => format!("signal: {number}"),
    }
}

pub(crate) async fn elect(args: Elect, options: &Options) -> Result<()> {
    const EXPIRED: &str = "elect: session expired";

    let proposal = match &args.words[..] {
        [_name] if args.listen => None,
        [_name] => return Err(Failure::usage("no proposal argument but -l not set")),
        [_name, _] if args.listen => return Err(Failure::usage("proposal given but -l is set")),
        [_name, proposal] => Some(proposal.clone()),
        _ => {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::usage(text));
        }
    };
    let name = &args.words[0];
    options.output.reject_table()?;
    let Some(value) = proposal else { return observe(name, options).await };

    let mut contender = Contender::start(options, name, DEFAULT_TTL).await?;
    match contender.acquire(value, EXPIRED).await {
        Ok(won) => contender.hold(&won, options.output, EXPIRED).await,
        Err(failure) => contender.release(Err(failure), EXPIRED).await,
    }
}

/// Runs `elect --listen`: prints the key and value of each leader until SIGINT or SIGTERM.
async fn observe(name: &[u8], options: &Options) -> Result<()> {
    let mut client = options.connect().await?;
    let queue = KeyQueue::new(name);
    let observing = queue.observe(&mut client, |leader| print_range(options.output, leader, false));

    match StopSignals::listen().unless_stopped(observing).await {
        Some(Err(error)) => Err(error.into()),
        None => Ok(()),
    }
}
