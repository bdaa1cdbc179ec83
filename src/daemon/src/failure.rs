//! Chooses the exit status and the log level with which the daemon reports a failure.

use detcd_server::{StartError, StopReason};
use std::fmt::Display;

/// The exit status after a failure that a restart may fix.
const EXIT_FAILED: u8 = 1;
/// The exit status after a safety refusal or a halt, when a supervisor must not restart the member.
/// The evidence often comes from peers, so a restart would succeed as soon as they fall silent.
const EXIT_UNSAFE: u8 = 6;

/// Why the daemon is exiting.
pub(super) struct DaemonError {
    /// The exit status.
    pub(super) code: u8,
    /// The level at which to log the reason.
    pub(super) level: &'static str,
    pub(super) reason: String,
    /// Whether `reason` is meant to have several lines. In any other reason, a line break comes
    /// from a name or a path, and could forge a log line.
    pub(super) has_lines: bool,
}

impl DaemonError {
    pub(super) fn fatal(reason: impl Display) -> DaemonError {
        DaemonError::new(EXIT_FAILED, "fatal", reason)
    }

    fn new(code: u8, level: &'static str, reason: impl Display) -> DaemonError {
        DaemonError { code, level, reason: reason.to_string(), has_lines: false }
    }
}

impl From<StartError> for DaemonError {
    /// Errors that leave the data intact are logged at `error` level, because Bitnami's image
    /// deletes the data directory after a `fatal` line.
    fn from(error: StartError) -> DaemonError {
        use StartError::{Config, Halted, OtherCluster, Removed, SeveralClusters};

        let is_refusal = matches!(
            error,
            Config(_) | Halted(_) | OtherCluster(_) | Removed(_) | SeveralClusters(_)
        );
        DaemonError {
            code: if is_refusal { EXIT_UNSAFE } else { EXIT_FAILED },
            level: if error.is_data_intact() { "error" } else { "fatal" },
            reason: error.to_string(),
            has_lines: matches!(error, StartError::EtcdDataDir(_)),
        }
    }
}

/// The daemon's outcome after its server has stopped for `reason`.
pub(super) fn after_stop(reason: StopReason) -> Result<(), DaemonError> {
    match reason {
        StopReason::Requested => Ok(()),
        StopReason::Removed => {
            tracing::warn!("the member has been permanently removed from the cluster");
            Ok(())
        }
        StopReason::Disk(reason) => Err(DaemonError::fatal(reason)),
        // The data directory may hold the only copy of some writes, so scripts must not delete it.
        StopReason::Failed(reason) => Err(DaemonError::new(EXIT_FAILED, "error", reason)),
        StopReason::Halted(reason) => Err(DaemonError::new(EXIT_UNSAFE, "error", reason)),
    }
}
