//! Process metrics: CPU time, memory and open files.

use detcd_env::platform;
use detcd_server::metrics::Metrics;

/// Updates the process metrics.
pub(crate) fn observe(metrics: &Metrics) {
    let usage = platform::current().usage();

    if let Some(seconds) = usage.cpu_seconds {
        metrics.process_cpu_seconds_total.reset();
        metrics.process_cpu_seconds_total.inc_by(seconds);
    }
    if let Some(seconds) = usage.started_at_seconds {
        metrics.process_start_time_seconds.set(seconds);
    }

    for (gauge, value) in [
        (&metrics.process_resident_memory_bytes, usage.resident_bytes),
        (&metrics.process_virtual_memory_bytes, usage.virtual_bytes),
        (&metrics.process_open_fds, usage.descriptors),
        (&metrics.process_max_fds, usage.descriptors_max),
        (&metrics.os_fd_used, usage.descriptors),
        (&metrics.os_fd_limit, usage.descriptors_max),
    ] {
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn observe_sets_memory_and_descriptor_metrics() {
        let metrics = Metrics::new();
        observe(&metrics);
        assert!(metrics.process_resident_memory_bytes.get() > 0);
        assert!(metrics.process_open_fds.get() > 0);
    }
}
