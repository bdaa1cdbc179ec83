//! Checks that a leadership transfer reports success only if its target has become the leader.

use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::observation::Observation;

#[derive(Default)]
pub(super) struct Transfers;

impl Checker for Transfers {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let Observation::LeaderMoved { from, to, term } = *observation else { return Ok(()) };
        run.coverage.mark_exercised(Guarantee::StableLeadership);
        if run.view.history.leaders.range(term..).any(|(_, leader)| *leader == to) {
            return Ok(());
        }
        let text = format!("m{from} reported a leadership transfer to m{to}, which never led");
        run.fail(Guarantee::StableLeadership, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;

    #[test]
    fn target_must_have_led_since_the_request() {
        let mut cluster = Fixture::healthy();
        let moved = |to, term| Observation::LeaderMoved { from: 0, to, term };

        cluster.accepts(moved(0, 2));
        cluster.rejects(Guarantee::StableLeadership, moved(0, 3));
        cluster.rejects(Guarantee::StableLeadership, moved(1, 2));
    }
}
