//! Formats numbers in at most six characters.

use crate::backups::table::size;

pub(crate) fn count(value: f64) -> String {
    match value.round() {
        ..1e5 => format!("{value:.0}"),
        ..1e7 => format!("{:.0}k", value / 1e3),
        _ => format!("{:.0}M", value / 1e6),
    }
}

pub(crate) fn bytes(value: f64) -> String {
    size(value as u64)
}

/// Formats 0.25 as `25%`.
pub(crate) fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

/// Formats a latency. A value beyond the histogram's last bucket is infinite and is shown as
/// `slow`.
pub(crate) fn time(seconds: f64) -> String {
    match seconds {
        ..0.001 => format!("{:.1} ms", seconds * 1e3),
        ..1.0 => format!("{:.0} ms", seconds * 1e3),
        ..f64::INFINITY => format!("{seconds:.1} s"),
        _ => "slow".to_string(),
    }
}
