//! A cluster for the tests of the checkers, which consists only of observations.

use crate::causes::Cause;
use crate::causes::ledger::ALL;
use crate::guarantee::{Guarantee, Violation};
use crate::history::calls::{Request, Response};
use crate::history::{Call, Context};
use crate::observation::Observation;
use crate::oracle::Oracle;
use detcd_env::recorder::{Event, RoleName};
use sim_machine::time::{Nanos, SECOND};
use sim_plan::Plan;
use tonic::Status;

pub(super) struct Fixture {
    pub(super) oracle: Oracle,
}

impl Fixture {
    /// The members of `plan` before their start. Slot n has the ID n + 1, and four slots are spare.
    pub(super) fn stopped(plan: Plan) -> Fixture {
        let ids = (0..plan.options.members).map(|slot| (slot as u64 + 1, slot)).collect();
        Fixture { oracle: Oracle::new(&Plan { spare_members: 4, ..plan }, ids) }
    }

    /// Three members without faults, which m0 has led for a minute.
    pub(super) fn healthy() -> Fixture {
        let mut cluster = Fixture::stopped(Plan::default());
        for member in 0..3 {
            cluster.start(member, 9);
            cluster.report(member, Event::HardState { term: 2, vote: 1, commit: 0 });
        }
        for (member, role) in
            [RoleName::Leader, RoleName::Follower, RoleName::Follower].into_iter().enumerate()
        {
            cluster.report(member, Event::RoleChanged { role, term: 2, leader: 1 });
        }
        // The spare slots would otherwise count as a fault that never ends.
        for cause in [Cause::Down, Cause::OldBuild] {
            cluster.accepts(Observation::CauseEnded { cause, members: ALL });
        }
        cluster.wait(60 * SECOND);
        cluster
    }

    pub(super) fn start(&mut self, member: usize, feature_version: u32) {
        let options = self.oracle.view().plan.options.clone();
        self.accepts(Observation::Started { member, feature_version, options: &options });
        self.accepts(Observation::CauseEnded { cause: Cause::Down, members: 1 << member });
    }

    pub(super) fn now(&self) -> Nanos {
        self.oracle.view().now
    }

    pub(super) fn wait(&mut self, time: Nanos) {
        self.oracle.advance(self.now() + time);
    }

    pub(super) fn begin(&mut self, cause: Cause, member: usize) {
        self.accepts(Observation::CauseBegan { cause, members: 1 << member });
    }

    /// Begins a call to `member`, and returns its number.
    pub(super) fn call(&mut self, member: usize, request: Request) -> usize {
        let context = Context { member, called_at: self.now(), ..Context::default() };
        self.accepts(Observation::Called(Call { context, request, outcome: None }));
        self.oracle.view().history.calls.len() - 1
    }

    /// The observation that a call returns now.
    pub(super) fn returned<'a>(
        &self,
        number: usize,
        outcome: &'a Result<Response, Status>,
    ) -> Observation<'a> {
        let begun = self.oracle.view().history.calls[number].context.clone();
        let context = Context { returned_at: Some(self.now()), ..begun };
        Observation::Returned { number, context, outcome }
    }

    #[track_caller]
    pub(super) fn accepts(&mut self, observation: Observation<'_>) {
        assert_eq!(self.oracle.observe(observation), []);
    }

    #[track_caller]
    pub(super) fn report(&mut self, member: usize, event: Event) {
        self.accepts(Observation::Reported { member, event: &event });
    }

    /// Asserts that the observation violates `guarantee` and no other.
    #[track_caller]
    pub(super) fn rejects(
        &mut self,
        guarantee: Guarantee,
        observation: Observation<'_>,
    ) -> Violation {
        let mut violations = self.oracle.observe(observation);
        let violated = Vec::from_iter(violations.iter().map(|violation| violation.guarantee));
        assert_eq!(violated, [guarantee], "{violations:?}");
        violations.remove(0)
    }

    #[track_caller]
    pub(super) fn rejects_report(&mut self, guarantee: Guarantee, member: usize, event: Event) {
        self.rejects(guarantee, Observation::Reported { member, event: &event });
    }
}
