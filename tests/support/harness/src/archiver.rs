//! Runs `detcdctl archive run` in the background.

use crate::{free_ports, metrics, retry, scratch_dir, signal, wait_or_kill};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous, because the machine may be busy, and some steps are due only after a minute.
const TIMEOUT: Duration = Duration::from_secs(240);

/// An archiver process, killed on drop.
pub struct Archiver {
    /// The `HOST:PORT` that serves `/health` and `/metrics`.
    pub address: String,
    child: Child,
    log_dir: PathBuf,
}

impl Archiver {
    /// Spawns an archiver without waiting for it. `detcdctl` must have only global options set.
    ///
    /// # Errors
    /// Fails if no port is free, or if the log file or the process cannot be created.
    pub fn spawn(mut detcdctl: Command, target: &str, flags: &[&str]) -> io::Result<Archiver> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let log_dir = scratch_dir("archiver")?;

        let child = detcdctl
            .args(["archive", "run", target, "--listen-metrics", &address])
            .args(flags)
            .stdin(Stdio::null())
            .stderr(File::create(log_dir.join("log"))?)
            .spawn()?;
        Ok(Archiver { address, child, log_dir })
    }

    /// Returns the process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the log output so far.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_dir.join("log")).unwrap()
    }

    /// Returns the value of the `detcd_archive_SUFFIX` metric.
    ///
    /// # Errors
    /// Fails if the HTTP request fails or the metric is missing.
    pub fn metric(&self, suffix: &str) -> io::Result<f64> {
        metrics::value(&self.address, &format!("detcd_archive_{suffix}"))
    }

    /// Waits until a metric is at least `minimum`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for_metric(&self, suffix: &str, minimum: f64) -> io::Result<()> {
        self.wait_until(&format!("{suffix} >= {minimum}"), || {
            self.metric(suffix).is_ok_and(|value| value >= minimum)
        })
    }

    /// Waits until the archive contains `revision` and a base snapshot.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for_revision(&self, revision: i64) -> io::Result<()> {
        self.wait_for_metric("revision", revision as f64)?;
        self.wait_for_metric("base_timestamp_seconds", 1.0)
    }

    /// Waits until the log contains `text`.
    ///
    /// # Errors
    /// Fails on timeout.
    pub fn wait_for_log(&self, text: &str) -> io::Result<()> {
        self.wait_until(text, || self.log().contains(text))
    }

    /// Waits for the archiver to exit.
    ///
    /// # Errors
    /// Fails unless it exits in time with `code` and has logged `text`.
    pub fn expect_exit(mut self, code: i32, text: &str) -> io::Result<()> {
        let status = wait_or_kill(&mut self.child, TIMEOUT)?;
        if status.code() != Some(code) || !self.log().contains(text) {
            return Err(self.error(&format!("exit code {code} and {text:?}, but got {status}")));
        }
        Ok(())
    }

    /// Sends SIGTERM, as systemd would, so that the archiver flushes its last writes.
    ///
    /// # Errors
    /// Fails if the archiver does not shut down cleanly.
    pub fn stop(self) -> io::Result<()> {
        signal(self.pid(), "-TERM");
        self.expect_exit(0, "stopped at revision")
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) -> io::Result<()> {
        retry(TIMEOUT, || if condition() { Ok(()) } else { Err(self.error(what)) })
    }

    fn error(&self, expected: &str) -> io::Error {
        io::Error::other(format!("expected {expected}; the archiver has logged:\n{}", self.log()))
    }
}

impl Drop for Archiver {
    fn drop(&mut self) {
        // Both calls are no-ops if the process has already exited.
        drop(self.child.kill());
        drop(self.child.wait());
        drop(fs::remove_dir_all(&self.log_dir));
    }
}
