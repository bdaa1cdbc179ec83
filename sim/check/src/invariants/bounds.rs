//! Checks that member queues stay within their limits and drain when clients go idle.
//!
//! This catches leaks such as undrained queues, entries for departed clients and tasks that never
//! exit. They produce no wrong responses, but eventually cause outages.

use crate::guarantee::{Guarantee, Violation};
use detcd_server::Load;
use sim_machine::time::Nanos;

/// The queues and tasks of one member at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub at: Nanos,
    pub member: usize,
    pub load: Load,
    /// The memory that admission control counts for clients.
    pub charged_bytes: usize,
    /// The number of tasks of its process.
    pub tasks: usize,
}

/// The limits for every member of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limits while clients are active. A field with its type's maximum has no limit.
    pub busy: Load,
    pub busy_tasks: usize,
    /// The limits after the last request has returned.
    pub idle: Load,
    pub idle_tasks: usize,
}

impl Limits {
    /// Checks a sample that was taken during the run.
    ///
    /// # Errors
    /// Returns a `BoundedQueues` violation if a gauge exceeds its busy limit.
    pub fn check_busy(&self, sample: &Sample) -> Result<(), Violation> {
        let Some(excess) = exceeded(&self.busy, self.busy_tasks, sample) else { return Ok(()) };
        let text = format!("member {} holds {excess}", sample.member);
        Err(Violation::new(Guarantee::BoundedQueues, Some(sample.at), text))
    }

    /// Names a gauge that is above the idle level, if there is one.
    pub fn above_idle(&self, sample: &Sample) -> Option<String> {
        if sample.charged_bytes > 0 {
            return Some(format!("{} bytes for clients", sample.charged_bytes));
        }
        exceeded(&self.idle, self.idle_tasks, sample)
    }

    /// Checks the last sample of each member, which was taken after enough time to drain: it must
    /// be at the idle level.
    ///
    /// # Errors
    /// Returns a `BoundedQueues` violation if a gauge exceeds its idle limit.
    pub fn check_idle(&self, last: &[Sample]) -> Result<(), Violation> {
        for sample in last {
            if let Some(what) = self.above_idle(sample) {
                let text = format!("member {} still holds {what} while idle", sample.member);
                return Err(Violation::new(Guarantee::BoundedQueues, Some(sample.at), text));
            }
        }
        Ok(())
    }
}

/// Describes the first gauge of a sample that is above its limit, if there is one.
fn exceeded(limits: &Load, tasks_max: usize, sample: &Sample) -> Option<String> {
    for ((name, value), (_, limit)) in gauges(&sample.load).into_iter().zip(gauges(limits)) {
        if value > limit {
            return Some(format!("{value} {name} (limit {limit})"));
        }
    }

    if sample.tasks > tasks_max {
        return Some(format!("{} tasks (limit {tasks_max})", sample.tasks));
    }
    None
}

/// All gauges with their names. The pattern names every field, so a new field can't be forgotten.
fn gauges(load: &Load) -> [(&'static str, u64); 13] {
    let Load {
        pending_requests,
        pending_bytes,
        inbox,
        pending_reads,
        keep_alives,
        abandoned,
        apply_lag,
        watch_streams,
        watchers,
        watch_items,
        log_entries,
        sent,
        backups,
    } = *load;
    [
        ("pending requests", pending_requests as u64),
        ("bytes of pending requests", pending_bytes as u64),
        ("events in the inbox", inbox as u64),
        ("waiting reads", pending_reads as u64),
        ("waiting keep-alives", keep_alives as u64),
        ("abandoned queue slots", abandoned as u64),
        ("committed but unapplied entries", apply_lag),
        ("watch streams", watch_streams as u64),
        ("watchers", watchers as u64),
        ("revisions waiting in watch streams", watch_items as u64),
        ("in-memory log entries", log_entries),
        ("checkpoints being sent", sent as u64),
        ("backups", backups as u64),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        let busy = Load {
            pending_requests: 16,
            pending_bytes: 1_000,
            inbox: 100,
            pending_reads: 50,
            keep_alives: 5,
            abandoned: 5,
            apply_lag: 30,
            watch_streams: 4,
            watchers: 8,
            watch_items: 64,
            log_entries: u64::MAX,
            sent: 2,
            backups: 1,
        };
        let idle = Load { inbox: 3, log_entries: 100, ..Load::default() };
        Limits { busy, busy_tasks: 200, idle, idle_tasks: 40 }
    }

    /// Returns loads that each exceed `limit` by one in a single gauge.
    fn one_too_many(limit: &Load) -> Vec<Load> {
        let l = *limit;
        vec![
            Load { pending_requests: l.pending_requests + 1, ..l },
            Load { pending_bytes: l.pending_bytes + 1, ..l },
            Load { inbox: l.inbox + 1, ..l },
            Load { pending_reads: l.pending_reads + 1, ..l },
            Load { keep_alives: l.keep_alives + 1, ..l },
            Load { abandoned: l.abandoned + 1, ..l },
            Load { apply_lag: l.apply_lag + 1, ..l },
            Load { watch_streams: l.watch_streams + 1, ..l },
            Load { watchers: l.watchers + 1, ..l },
            Load { watch_items: l.watch_items + 1, ..l },
            Load { sent: l.sent + 1, ..l },
            Load { backups: l.backups + 1, ..l },
        ]
    }

    #[test]
    fn load_passes_at_its_limits_and_fails_above_them() {
        let limits = limits();
        let sample = Sample { at: 7, member: 2, load: limits.busy, charged_bytes: 1, tasks: 200 };
        limits.check_busy(&sample).expect("at the limit");
        for load in one_too_many(&limits.busy) {
            let broken = limits.check_busy(&Sample { load, ..sample }).expect_err("too much");
            assert_eq!((broken.guarantee, broken.at), (Guarantee::BoundedQueues, Some(7)));
        }
        limits.check_busy(&Sample { tasks: 201, ..sample }).expect_err("a task too many");
    }

    #[test]
    fn undrained_queues_are_detected() {
        let limits = limits();
        let sample = Sample { at: 9, member: 0, load: limits.idle, charged_bytes: 0, tasks: 40 };
        assert!(limits.above_idle(&Sample { charged_bytes: 1, ..sample }).is_some());
        let good = Sample { member: 1, load: Load::default(), ..sample };
        limits.check_idle(&[sample, good]).expect("drained");
        let mut falsified = one_too_many(&limits.idle);
        falsified.push(Load { log_entries: 101, ..limits.idle });
        for load in falsified {
            let broken = limits.check_idle(&[good, Sample { load, ..sample }]).expect_err("left");
            assert!(broken.text.contains("member 0 still holds"), "{broken}");
        }
        limits.check_idle(&[Sample { tasks: 41, ..sample }]).expect_err("a task is left");
    }
}
