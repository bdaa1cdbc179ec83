//! Runs `detcdctl backup --continuous` in the background.

use crate::{free_ports, http, retry, scratch_dir, signal, wait_or_kill};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Generous, because the machine may be busy, and some steps are due only after a minute.
const TIMEOUT: Duration = Duration::from_secs(240);

/// The process of an archiver. Dropping this value kills it.
pub struct Archiver {
    /// Where it serves `/health` and `/metrics`, as `HOST:PORT`.
    pub address: String,
    child: Child,
    log_dir: PathBuf,
}

impl Archiver {
    /// Starts it without waiting. `detcdctl` is a command that has only global options so far.
    pub fn spawn(mut detcdctl: Command, target: &str, flags: &[&str]) -> io::Result<Archiver> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let log_dir = scratch_dir("archiver")?;

        let child = detcdctl
            .args(["backup", target, "--continuous", "--listen-metrics", &address])
            .args(flags)
            .stdin(Stdio::null())
            .stderr(File::create(log_dir.join("log"))?)
            .spawn()?;
        Ok(Archiver { address, child, log_dir })
    }

    /// The id of its process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// All that it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_dir.join("log")).expect("the log was created at the start")
    }

    /// The value of the metric `detcd_archive_SUFFIX`.
    pub fn metric(&self, suffix: &str) -> io::Result<f64> {
        let page = http::Request::get(&self.address, "/metrics").send()?.body;
        let name = format!("detcd_archive_{suffix} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        value.ok_or_else(|| io::Error::other(format!("{name}is not in\n{page}")))
    }

    /// Waits until a metric is at least `minimum`.
    pub fn wait_for_metric(&self, suffix: &str, minimum: f64) -> io::Result<()> {
        self.wait_until(&format!("{suffix} >= {minimum}"), || {
            self.metric(suffix).is_ok_and(|value| value >= minimum)
        })
    }

    /// Waits until the archive has this revision, and a base.
    pub fn wait_for_revision(&self, revision: i64) -> io::Result<()> {
        self.wait_for_metric("revision", revision as f64)?;
        self.wait_for_metric("base_timestamp_seconds", 1.0)
    }

    /// Waits until its log contains `text`.
    pub fn wait_for_log(&self, text: &str) -> io::Result<()> {
        self.wait_until(text, || self.log().contains(text))
    }

    /// Waits until it ends. Fails unless it has this exit code, and has logged `text`.
    pub fn expect_exit(mut self, code: i32, text: &str) -> io::Result<()> {
        let status = wait_or_kill(&mut self.child, TIMEOUT)?;
        if status.code() != Some(code) || !self.log().contains(text) {
            return Err(self.error(&format!("exit code {code} and {text:?}, but got {status}")));
        }
        Ok(())
    }

    /// Stops it as systemd would, which lets it store the last writes.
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
        // The process may have ended by itself; then both calls change nothing.
        drop(self.child.kill());
        drop(self.child.wait());
        drop(fs::remove_dir_all(&self.log_dir));
    }
}
