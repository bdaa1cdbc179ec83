//! The process log and audit log: their outputs, and the final lines before exit.

use super::log_format::Format;
use detcd_config::log::{LogLevel, LogOutput};
use detcd_config::settings::Config;
use detcd_env::Clock;
use detcd_env::log::Lines;
use detcd_server::metrics::Metrics;
use std::io;
use std::panic::Location;
use std::sync::Arc;
use tracing::Event;
use tracing::level_filters::LevelFilter;

/// Why an output can't be opened.
#[derive(Debug, thiserror::Error)]
pub(super) enum OpenError {
    #[error("can't find journal ({0})")]
    Journal(io::Error),
    #[error("--log-outputs: cannot write {name}: {error}")]
    Output { name: String, error: io::Error },
    #[error("--audit-log: cannot write {path}: {error}")]
    AuditLog { path: String, error: io::Error },
}

/// The queues that buffer log lines for each output.
#[derive(Clone)]
pub struct Logs {
    format: Format,
    level: LevelFilter,
    outputs: Vec<(LogOutput, Arc<Lines>)>,
    pub(super) audit: Option<Arc<Lines>>,
}

impl Logs {
    /// Creates the queues, which buffer lines until an output drains them.
    pub(super) fn new(config: &Config, clock: Arc<dyn Clock>) -> Logs {
        let format = Format { is_json: config.log.is_json, clock };
        let mut outputs = Vec::new();
        for output in &config.log.outputs {
            let format = format.clone();
            let lines = Lines::new(name(output), move |lost| format.lost(lost));
            outputs.push((output.clone(), lines));
        }

        let audit_path = &config.flags.audit_log;
        let audit = if audit_path.is_empty() {
            None
        } else {
            Some(Lines::new(audit_path, |lost| format!("{{\"lost_lines\":{lost}}}")))
        };

        let level = match config.log.level {
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Error => LevelFilter::ERROR,
            LogLevel::Fatal => LevelFilter::OFF,
        };
        Logs { format, level, outputs, audit }
    }

    /// The minimum level that is logged.
    pub fn level(&self) -> LevelFilter {
        self.level
    }

    /// Queues a line for an event, regardless of its level.
    pub fn push(&self, event: &Event<'_>) {
        let line = self.format.event(event);
        for lines in self.log_queues() {
            lines.push(line.clone());
        }
    }

    /// Opens all log outputs using the given callbacks.
    pub(super) fn open(
        &self,
        config: &Config,
        open_output: impl Fn(&Arc<Lines>, &LogOutput) -> io::Result<()>,
        open_audit_log: impl Fn(&Arc<Lines>) -> io::Result<()>,
    ) -> Result<(), OpenError> {
        for (output, lines) in &self.outputs {
            open_output(lines, output).map_err(|error| match output {
                LogOutput::Journal => OpenError::Journal(error),
                other => OpenError::Output { name: name(other).to_string(), error },
            })?;
        }

        let Some(audit) = &self.audit else { return Ok(()) };
        let path = &config.flags.audit_log;
        open_audit_log(audit).map_err(|error| OpenError::AuditLog { path: path.clone(), error })
    }

    /// Exposes the number of dropped lines in the metrics.
    pub(super) fn show_losses(&self, metrics: &Metrics) {
        metrics.count_losses(&metrics.log_lost_lines_total, self.log_queues().cloned().collect());
        metrics.count_losses(&metrics.audit_lost_lines_total, Vec::from_iter(self.audit.clone()));
    }

    /// Makes all outputs reopen their files, as is needed after an external log rotation.
    pub(super) fn reopen(&self) {
        for lines in self.log_queues().chain(&self.audit) {
            lines.reopen();
        }
    }

    /// The queues of all outputs.
    pub fn queues(&self) -> Vec<Arc<Lines>> {
        self.log_queues().chain(&self.audit).cloned().collect()
    }

    /// Queues the line that says why the process is exiting. Scripts wait for it.
    #[track_caller]
    pub(crate) fn push_last(&self, level: &str, reason: &str) {
        let line = self.format.last_line(level, reason, Location::caller());
        for lines in self.log_queues() {
            lines.push(line.clone());
        }
    }

    fn log_queues(&self) -> impl Iterator<Item = &Arc<Lines>> {
        self.outputs.iter().map(|(_, lines)| lines)
    }
}

fn name(output: &LogOutput) -> &str {
    match output {
        LogOutput::Stderr => "stderr",
        LogOutput::Stdout => "stdout",
        LogOutput::Journal => "systemd/journal",
        LogOutput::File(path) => path,
    }
}
