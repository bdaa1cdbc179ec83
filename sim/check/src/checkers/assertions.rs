//! Turns the assertions of scripts into violations.

use crate::checker::{Checked, Checker, Run};
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Assertions;

impl Checker for Assertions {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        match observation {
            Observation::Asserted { guarantee, failure: Some(text) } => run.fail(*guarantee, text),
            Observation::Asserted { guarantee, failure: None } => {
                run.coverage.mark_exercised(*guarantee);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::guarantee::Guarantee;

    #[test]
    fn passed_assertion_exercises_its_guarantee_and_failed_one_is_the_verdict() {
        let guarantee = Guarantee::SpaceReclaimed;
        let mut cluster = Fixture::healthy();

        cluster.accepts(Observation::Asserted { guarantee, failure: None });
        assert_eq!(cluster.oracle.coverage().exercised(guarantee), 1);

        let failure = Some("the files stay".to_string());
        let violation = cluster.rejects(guarantee, Observation::Asserted { guarantee, failure });
        assert_eq!(cluster.oracle.verdict(), Some(&violation));
    }
}
