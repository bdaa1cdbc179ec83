//! Checks that each failover was in time, and that a fault explains each failed or slow call.

use crate::api;
use crate::checker::{Checked, Checker, Run, covers};
use crate::guarantee::Guarantee;
use crate::history::Call;
use crate::view::View;

#[derive(Default)]
pub(super) struct Failures;

impl Checker for Failures {
    fn finish(&mut self, run: &mut Run<'_>) -> Checked {
        let View { plan, history, ledger, .. } = run.view;
        for (number, Call { context, .. }) in history.calls.iter().enumerate() {
            if ledger.conditions.is_fault_free(context.member, context.time()) {
                run.required_calls.insert(number);
            }
        }

        if ledger.has_seen_failover {
            run.coverage.mark_exercised(Guarantee::TimelyFailover);
        }
        if let Some(violation) = &ledger.late_failover {
            return Err(violation.clone());
        }

        let applies = |guarantee, client| covers(run.rows, guarantee, client);
        api::failures::check(&plan.options, history, &ledger.conditions, &applies, run.coverage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::fixture::Fixture;
    use crate::history::{Context, requests};
    use crate::observation::{Goal, Observation};
    use crate::scope::ClientKind;
    use crate::scope::RunKind;
    use sim_machine::time::SECOND;
    use tonic::Status;

    /// The guarantee that a history with one failed read violates in a healthy cluster.
    fn verdict_on_failed_read(run: RunKind, kind: ClientKind) -> Option<Guarantee> {
        let mut cluster = Fixture::healthy();
        cluster.accepts(Observation::KindChanged(run));
        let number = cluster.call(1, requests::get("a"));
        let now = cluster.now();
        let context = Context {
            kind,
            member: 1,
            called_at: now,
            returned_at: Some(now),
            ..Context::default()
        };
        let outcome = &Err(Status::unavailable("connection reset"));
        cluster.accepts(Observation::Returned { number, context, outcome });

        cluster.oracle.check_history().map(|violation| violation.guarantee)
    }

    #[test]
    fn table_exempts_scripts_and_applications_from_fault_accounting() {
        let expected = Some(Guarantee::SteadyStateAvailability);
        assert_eq!(verdict_on_failed_read(RunKind::Scenario, ClientKind::Workload), expected);
        assert_eq!(verdict_on_failed_read(RunKind::Scenario, ClientKind::Script), None);
        assert_eq!(verdict_on_failed_read(RunKind::Application, ClientKind::Workload), None);
    }

    #[test]
    fn late_failover_replaces_a_liveness_verdict() {
        let mut cluster = Fixture::healthy();
        cluster.accepts(Observation::Gone { member: 0 });
        cluster.wait(30 * SECOND);
        let goal = Goal::Recovery("agree on a leader");
        cluster.rejects(Guarantee::Liveness, Observation::TimedOut { goal, since: 0 });

        cluster.oracle.check_history();

        assert_eq!(cluster.oracle.verdict().unwrap().guarantee, Guarantee::TimelyFailover);
    }
}
