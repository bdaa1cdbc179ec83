//! Opens the real log outputs, and routes `tracing` events and panics to them.

use crate::Logs;

use detcd_config::log::{LogOutput, LogRotation};
use detcd_env::log::{FileOutput, Journal, Lines, Rotation, StreamOutput, print_last};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

/// How long to wait at exit for the logs to flush, and again for the final message.
pub(super) const FLUSH: Duration = Duration::from_secs(1);

/// Passes the events and panics of this process to `logs`.
///
/// A panic aborts the process, because a server must not continue without one of its tasks. The
/// default hook is not used, because it would block forever on a stalled standard error.
pub(super) fn take_events(logs: Logs) {
    tracing_subscriber::registry().with(logs.clone()).with(logs.level()).init();
    std::panic::set_hook(Box::new(move |panic| {
        let trace = Backtrace::capture();
        let reason = match trace.status() {
            BacktraceStatus::Captured => format!("{panic}\n{trace}"),
            _ => panic.to_string(),
        };
        logs.push_last("fatal", &reason);
        Lines::flush(&logs.queues(), FLUSH);
        print_last(&format!("detcd: {reason}"), FLUSH);
        std::process::abort();
    }));
}

impl<S: Subscriber> Layer<S> for Logs {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.push(event);
    }
}

/// Opens `output`, and starts the thread that writes `lines` to it.
pub(super) fn open(
    lines: &Arc<Lines>,
    output: &LogOutput,
    rotation: Option<LogRotation>,
) -> io::Result<()> {
    match (output, rotation) {
        (LogOutput::Stderr, _) => lines.start(StreamOutput::stderr()),
        (LogOutput::Stdout, _) => lines.start(StreamOutput::stdout()),
        (LogOutput::Journal, _) => {
            let program = std::env::args_os().next().unwrap_or_default();
            let program = Path::new(&program).file_name().unwrap_or_default().display().to_string();
            lines.start(Journal::new(move |line| {
                format!("PRIORITY={}\nSYSLOG_IDENTIFIER={program}\n", priority(line))
            })?)
        }
        (LogOutput::File(path), None) => lines.start(FileOutput::new(Path::new(path), 0o666)),
        (LogOutput::File(path), Some(rotation)) => {
            let LogRotation { size_bytes_max, age_max, backups_max, is_local_time, compresses } =
                rotation;
            let rules =
                Rotation { size_bytes_max, age_max, backups_max, is_local_time, compresses };
            lines.start(FileOutput::rotated(Path::new(path), rules)?)
        }
    }
}

/// The syslog priority of a log line in either format.
fn priority(line: &str) -> u8 {
    // The level is the first value of a JSON line, and the second column of a console line.
    let level =
        if line.starts_with('{') { line.split('"').nth(3) } else { line.split('\t').nth(1) };
    match level {
        Some("fatal") => 2,
        Some("error") => 3,
        Some("warn") => 4,
        Some("info") => 6,
        _ => 7,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn syslog_priority_is_parsed_from_both_formats() {
        let lines = [r#"{"level":"warn","ts":"t"}"#, "t\twarn\tcaller\ttext"];
        assert_eq!(lines.map(super::priority), [4, 4]);
    }
}
