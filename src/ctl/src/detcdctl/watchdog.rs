//! A second process that stops the job of `lock` if `detcdctl` dies, even from SIGKILL.
//!
//! The watchdog is this program under another name. Its stdin is a pipe from `detcdctl`, which
//! carries the job's process ID, and which the kernel closes however `detcdctl` ends.

use crate::detcdctl::{input, process_tree};
use detcd_env::platform;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::time::Duration;
use std::{env, io};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// The watchdog's `argv[0]`. It lacks "detcdctl", so that `pkill -f detcdctl` spares it.
const NAME: &str = "lock-watchdog";
/// Enough for any process ID.
const INPUT_BYTES_MAX: u64 = 16;

/// A running watchdog. Dropping it stops the job.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// Starts a watchdog that passes these arguments to [`process_tree::terminate`].
    pub(crate) fn start(marker: &[u8], grace_period: Duration) -> io::Result<Watchdog> {
        let mut command = Command::new(platform::current().own_program()?);
        command.arg0(NAME).arg(grace_period.as_millis().to_string()).arg(OsStr::from_bytes(marker));

        // A hangup or a kill may be sent to the whole process group of `detcdctl`.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().map(Watchdog)
    }

    /// Passes on the ID of the job's first process.
    pub(crate) async fn watch(&mut self, id: u32) -> io::Result<()> {
        let pipe = self.0.stdin.as_mut().expect("stdin is a pipe");
        pipe.write_all(id.to_string().as_bytes()).await
    }

    /// Ends the watchdog, without affecting any processes that the job has left running.
    pub(crate) async fn cancel(mut self) {
        // This fails only if the watchdog has already exited.
        drop(self.0.kill().await);
    }
}

/// Whether this process was started by [`Watchdog::start`].
pub(crate) fn is_this_process() -> bool {
    env::args_os().next().is_some_and(|name| name == NAME)
}

/// Waits until the pipe is closed, and then stops the job.
pub(crate) async fn run() -> io::Result<()> {
    // A service manager signals every process of a service, and `detcdctl` outlives SIGTERM.
    let _ignored = [
        signal(SignalKind::hangup()),
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    ];

    let grace_ms = env::args_os().nth(1).and_then(|text| text.to_str()?.parse().ok());
    let grace_period = Duration::from_millis(grace_ms.ok_or(io::ErrorKind::InvalidInput)?);
    let marker = env::args_os().nth(2).ok_or(io::ErrorKind::InvalidInput)?;

    let id = String::from_utf8_lossy(&input::read_value(INPUT_BYTES_MAX)?).parse().ok();
    process_tree::terminate(id, marker.as_bytes(), grace_period).await;
    Ok(())
}
