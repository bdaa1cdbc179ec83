//! Runs programs to completion and captures their output as text.

use crate::binary;
use std::io::{self, Write};
use std::path::Path;
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, thread};

const EXIT_POLL_PAUSE: Duration = Duration::from_millis(5);

/// Returns a `detcdctl` command for `endpoints`, a comma-separated list of URLs.
pub fn detcdctl(endpoints: &str) -> Command {
    let mut command = Command::new(binary("detcdctl"));
    command.args(["--endpoints", endpoints]);
    command
}

/// Returns a `detcdutl` command.
pub fn detcdutl() -> Command {
    Command::new(binary("detcdutl"))
}

/// Whether the `server` binary is etcd rather than detcd.
pub fn is_etcd(server: &Path) -> bool {
    !Command::new(server).arg("--version").run_ok().contains("detcd")
}

/// Panics unless `server` is etcd. Call this before recording expected responses, since comparing
/// detcd with its own recording would prove nothing.
pub fn assert_is_etcd(server: &Path) {
    assert!(is_etcd(server), "recording requires DETCD_PROGRAM to point to etcd");
}

/// A program's exit status and output. Invalid UTF-8 is replaced with U+FFFD.
#[derive(Debug)]
pub struct Output {
    /// The exit code or terminating signal.
    pub status: ExitStatus,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Output {
    /// Returns stdout if the program succeeded.
    ///
    /// # Errors
    /// Returns an error containing all output if the program failed.
    pub fn into_result(self) -> io::Result<String> {
        if !self.status.success() {
            return Err(io::Error::other(self.to_string()));
        }
        Ok(self.stdout)
    }

    /// Returns stdout followed by stderr.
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

/// Extension methods that run a [`Command`] and block until it exits.
pub trait Run {
    /// Runs a program that may fail. Panics if it can't be started.
    fn run(&mut self) -> Output;

    /// Like `run`, but writes `input` to stdin. The input must fit in the pipe buffer (64 KiB),
    /// unless the program reads it before producing much output.
    fn run_with_input(&mut self, input: &str) -> Output;

    /// Runs a program and returns its standard output. Panics unless it succeeds.
    fn run_ok(&mut self) -> String;

    /// Like `run`, but returns an error instead of panicking.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    fn try_run(&mut self) -> io::Result<Output>;

    /// Like `run_ok`, but returns an error instead of panicking.
    ///
    /// # Errors
    /// Fails if the program cannot be started or exits unsuccessfully.
    fn try_run_ok(&mut self) -> io::Result<String>;

    /// Whether the program can be started and succeeds.
    fn succeeds(&mut self) -> bool;
}

impl Run for Command {
    #[track_caller]
    fn run(&mut self) -> Output {
        self.try_run().expect("program should start")
    }

    #[track_caller]
    fn run_with_input(&mut self, input: &str) -> Output {
        self.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.spawn().expect("program should start");

        // The write may fail if the program has exited without reading its input.
        let mut stdin = child.stdin.take().unwrap();
        drop(stdin.write_all(input.as_bytes()));
        drop(stdin);

        child.wait_with_output().unwrap().into()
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

/// Waits for the child to exit, killing it after `timeout`.
///
/// # Errors
/// Fails if the child cannot be waited for or killed. A timeout is not an error.
pub fn wait_or_kill(child: &mut Child, timeout: Duration) -> io::Result<ExitStatus> {
    if let Some(status) = wait_for_exit(child, timeout)? {
        return Ok(status);
    }
    child.kill()?;
    child.wait()
}

/// Waits for the child to exit. Returns `None` if it is still running after `timeout`.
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
