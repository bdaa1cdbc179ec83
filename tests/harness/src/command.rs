//! Runs programs to their end, and collects their output as text.

use crate::binary;
use std::io::{self, Write};
use std::path::Path;
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, thread};

const EXIT_POLL_PAUSE: Duration = Duration::from_millis(5);

/// A command for `detcdctl` that talks to `endpoints`, a list of URLs with commas between them.
pub fn detcdctl(endpoints: &str) -> Command {
    let mut command = Command::new(binary("detcdctl"));
    command.args(["--endpoints", endpoints]);
    command
}

/// A command for `detcdutl`.
pub fn detcdutl() -> Command {
    Command::new(binary("detcdutl"))
}

/// Panics unless this server is a real etcd. A test calls it before it records expected responses,
/// because ours would always agree with themselves.
pub fn assert_is_etcd(server: &Path) {
    let version = Command::new(server).arg("--version").run_ok();
    assert!(!version.contains("detcd"), "only etcd may be recorded: name it in DETCD_PROGRAM");
}

/// How a program ended, and what it printed. Bytes that are not UTF-8 become U+FFFD.
#[derive(Debug)]
pub struct Output {
    /// Its exit code, or the signal that killed it.
    pub status: ExitStatus,
    /// Its standard output.
    pub stdout: String,
    /// Its error output.
    pub stderr: String,
}

impl Output {
    /// Returns the standard output if the program succeeded, or else an error with all output.
    pub fn into_result(self) -> io::Result<String> {
        if !self.status.success() {
            return Err(io::Error::other(self.to_string()));
        }
        Ok(self.stdout)
    }

    /// The standard output, followed by the error output.
    pub fn combined(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

impl From<process::Output> for Output {
    fn from(output: process::Output) -> Output {
        Output {
            status: output.status,
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl fmt::Display for Output {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}\n{}", self.status, self.combined())
    }
}

/// Ways to run a [`Command`]. Each blocks the thread until the program ends.
pub trait Run {
    /// Runs a program that may fail. Panics if it can't be started.
    fn run(&mut self) -> Output;

    /// Like `run`, with a standard input. The input must fit into a pipe (64 KiB), unless the
    /// program reads it before it prints much.
    fn run_with_input(&mut self, input: &str) -> Output;

    /// Runs a program and returns its standard output. Panics unless it succeeds.
    fn run_ok(&mut self) -> String;

    /// Like `run`, but returns an error instead of panicking.
    fn try_run(&mut self) -> io::Result<Output>;

    /// Like `run_ok`, but returns an error instead of panicking.
    fn try_run_ok(&mut self) -> io::Result<String>;

    /// Whether the program can be started and succeeds.
    fn succeeds(&mut self) -> bool;
}

impl Run for Command {
    #[track_caller]
    fn run(&mut self) -> Output {
        self.try_run().expect("the program starts")
    }

    #[track_caller]
    fn run_with_input(&mut self, input: &str) -> Output {
        self.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.spawn().expect("the program starts");

        // The write may fail, because a program that reads no input may already have ended.
        let mut stdin = child.stdin.take().expect("it is piped");
        drop(stdin.write_all(input.as_bytes()));
        drop(stdin);

        child.wait_with_output().expect("its output can be read").into()
    }

    #[track_caller]
    fn run_ok(&mut self) -> String {
        let output = self.run();
        assert!(output.status.success(), "{self:?}: {output}");
        output.stdout
    }

    fn try_run(&mut self) -> io::Result<Output> {
        let output = self.output().map_err(|error| with_command_line(self, &error))?;
        Ok(output.into())
    }

    fn try_run_ok(&mut self) -> io::Result<String> {
        self.try_run()?.into_result().map_err(|error| with_command_line(self, &error))
    }

    fn succeeds(&mut self) -> bool {
        self.try_run_ok().is_ok()
    }
}

/// Sends a signal such as `-STOP` to a process. Panics if the process does not exist.
#[track_caller]
pub fn signal(pid: u32, name: &str) {
    Command::new("kill").args([name, &pid.to_string()]).run_ok();
}

/// Waits until the child ends, and kills it if that takes longer than `timeout`.
pub fn wait_or_kill(child: &mut Child, timeout: Duration) -> io::Result<ExitStatus> {
    if let Some(status) = wait_for_exit(child, timeout)? {
        return Ok(status);
    }
    child.kill()?;
    child.wait()
}

/// Waits until the child ends. Returns `None` if it still runs after `timeout`.
pub(crate) fn wait_for_exit(
    child: &mut Child,
    timeout: Duration,
) -> io::Result<Option<ExitStatus>> {
    let deadline = Instant::now() + timeout;
    while Instant::now() < deadline {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        thread::sleep(EXIT_POLL_PAUSE);
    }
    Ok(None)
}

fn with_command_line(command: &Command, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{command:?}: {error}"))
}
