//! Checks that member queues stay within their limits and drain when clients go idle.
//!
//! This catches leaks such as undrained queues, entries for departed clients, tasks that never
//! exit, temporary files, and states that outlast their fault. They produce no wrong responses, but
//! eventually cause outages.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Bounds;

impl Checker for Bounds {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match *observation {
            Observation::Load { sample, limits } => {
                if let Some(excess) = sample.above(&limits.busy, limits.busy_tasks) {
                    let text = format!("member {} holds {excess}", sample.member);
                    return run.fail(Guarantee::BoundedQueues, text);
                }
            }
            Observation::Settled { samples, limits } => {
                run.coverage.mark_exercised(Guarantee::BoundedQueues);
                for sample in samples {
                    if let Some(excess) = sample.above_idle(limits) {
                        let text =
                            format!("member {} still holds {excess} while idle", sample.member);
                        return run.fail(Guarantee::BoundedQueues, text);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::observation::samples::Gauges;
    use crate::observation::samples::{Load, LoadLimits};

    fn queues(reads: u64, watchers: u64) -> Gauges {
        vec![("waiting reads", reads), ("watchers", watchers)]
    }

    fn limits() -> LoadLimits {
        LoadLimits { busy: queues(50, 8), busy_tasks: 200, idle: queues(3, 0), idle_tasks: 40 }
    }

    fn load(queues: Gauges, charged_bytes: usize, tasks: usize) -> Load {
        Load { member: 2, queues, charged_bytes, tasks, leftovers: Vec::new() }
    }

    #[test]
    fn load_passes_at_its_limits_and_fails_above_them() {
        let mut cluster = Fixture::healthy();
        let limits = &limits();

        cluster.accepts(Observation::Load { sample: &load(queues(50, 8), 1, 200), limits });
        for sample in
            &[load(queues(50, 8), 1, 201), load(queues(51, 8), 1, 200), load(queues(50, 9), 1, 200)]
        {
            cluster.rejects(Guarantee::BoundedQueues, Observation::Load { sample, limits });
        }
    }

    #[test]
    fn undrained_queues_are_detected() {
        let mut cluster = Fixture::healthy();
        let limits = &limits();

        cluster.accepts(Observation::Settled { samples: &[load(queues(3, 0), 0, 40)], limits });
        for left in
            [load(queues(3, 0), 1, 40), load(queues(3, 0), 0, 41), load(queues(3, 1), 0, 40)]
        {
            let samples = &[Load::default(), left];
            cluster.rejects(Guarantee::BoundedQueues, Observation::Settled { samples, limits });
        }
    }

    #[test]
    fn idle_member_keeps_nothing_of_a_fault() {
        let leftovers = vec!["the file 1.run.tmp".to_string()];
        let samples = &[Load { leftovers, ..load(queues(0, 0), 0, 0) }];

        let settled = Observation::Settled { samples, limits: &limits() };
        Fixture::healthy().rejects(Guarantee::BoundedQueues, settled);
    }
}
