//! Checks that member queues stay within their limits and drain when clients go idle.
//!
//! This catches leaks such as undrained queues, entries for departed clients and tasks that never
//! exit. They produce no wrong responses, but eventually cause outages.

use crate::guarantee::{Guarantee, Violation};
use sim_machine::time::Nanos;

/// The lengths of queues, each with its name. A sample and its limits list them in the same order.
pub type Gauges = Vec<(&'static str, u64)>;

/// The queues and tasks of one member at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    pub at: Nanos,
    pub member: usize,
    pub queues: Gauges,
    /// The memory that admission control counts for clients.
    pub charged_bytes: usize,
    /// The number of tasks of its process.
    pub tasks: usize,
}

/// The limits for every member of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The limits while clients are active.
    pub busy: Gauges,
    pub busy_tasks: usize,
    /// The limits after the last request has returned.
    pub idle: Gauges,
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
fn exceeded(limits: &Gauges, tasks_max: usize, sample: &Sample) -> Option<String> {
    for ((name, value), (_, limit)) in sample.queues.iter().zip(limits) {
        if value > limit {
            return Some(format!("{value} {name} (limit {limit})"));
        }
    }

    if sample.tasks > tasks_max {
        return Some(format!("{} tasks (limit {tasks_max})", sample.tasks));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(reads: u64, watchers: u64) -> Gauges {
        vec![("waiting reads", reads), ("watchers", watchers)]
    }

    fn limits() -> Limits {
        Limits { busy: queues(50, 8), busy_tasks: 200, idle: queues(3, 0), idle_tasks: 40 }
    }

    #[test]
    fn load_passes_at_its_limits_and_fails_above_them() {
        let check = |queues, tasks| {
            limits().check_busy(&Sample { at: 7, member: 2, queues, charged_bytes: 1, tasks })
        };

        check(queues(50, 8), 200).expect("at the limit");
        check(queues(50, 8), 201).expect_err("a task too many");
        for queues in [queues(51, 8), queues(50, 9)] {
            let broken = check(queues, 200).expect_err("too much");
            assert_eq!((broken.guarantee, broken.at), (Guarantee::BoundedQueues, Some(7)));
        }
    }

    #[test]
    fn undrained_queues_are_detected() {
        let check = |queues, charged_bytes, tasks| {
            let drained = Sample { member: 1, ..Sample::default() };
            limits()
                .check_idle(&[drained, Sample { at: 9, member: 0, queues, charged_bytes, tasks }])
        };

        check(queues(3, 0), 0, 40).expect("drained");
        check(queues(3, 0), 1, 40).expect_err("memory is still charged");
        check(queues(3, 0), 0, 41).expect_err("a task is left");
        for queues in [queues(4, 0), queues(3, 1)] {
            let broken = check(queues, 0, 40).expect_err("left");
            assert!(broken.text.contains("member 0 still holds"), "{broken}");
        }
    }
}
