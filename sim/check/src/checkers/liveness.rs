//! Checks that the healed members and the production client make progress.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::{Guarantee, Violation};
use crate::observation::{Goal, Observation};
use sim_machine::time::MILLISECOND;

#[derive(Default)]
pub(super) struct Liveness;

impl Checker for Liveness {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let (goal, since) = match *observation {
            Observation::TimedOut { goal, since } => (goal, since),
            Observation::NotRetried { client, error } => {
                let text = format!("the production client c{client} did not retry: {error}");
                return run.fail(Guarantee::Liveness, text);
            }
            Observation::Healed => {
                run.coverage.mark_exercised(Guarantee::Liveness);
                return Ok(());
            }
            _ => return Ok(()),
        };

        let text = match goal {
            Goal::Shutdown => return Ok(()),
            Goal::Recovery(step) => {
                let waited_ms = (run.now - since) / MILLISECOND;
                format!("the healed members did not {step} within {waited_ms} ms")
            }
            Goal::Serving { member, error } => {
                format!("m{member} is not serving after healing: {error}")
            }
            Goal::Replacement { member, slot } => {
                format!("m{member} has halted, and could not be replaced by m{slot}")
            }
            Goal::Client { client, work } => {
                format!("the production client c{client} did not {work} after the faults ended")
            }
        };
        Err(Violation::new(Guarantee::Liveness, Some(since), text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use sim_machine::time::SECOND;

    #[test]
    fn timeout_is_reported_at_the_start_of_the_wait() {
        let mut cluster = Fixture::healthy();
        let since = cluster.now();
        cluster.wait(2 * SECOND);

        let goal = Goal::Recovery("catch up");
        let violation = cluster.rejects(Guarantee::Liveness, Observation::TimedOut { goal, since });

        assert_eq!(violation.at, Some(since));
        assert_eq!(violation.text, "the healed members did not catch up within 2000 ms");
    }
}
