//! Checks that an injected fault explains each election, repair or alarm that a member reports.

use crate::causes::conditions::Leadership;
use crate::checker::{Checked, Checker, Run};
use crate::guarantee::Guarantee;
use crate::member_set::has;
use crate::observation::Observation;
use crate::view::View;
use detcd_env::recorder::{Event, Integrity, RoleName};

#[derive(Default)]
pub(super) struct Unexplained;

impl Checker for Unexplained {
    fn observe(&mut self, observation: &Observation<'_>, run: &mut Run<'_>) -> Checked {
        let Observation::Reported { member, event } = *observation else { return Ok(()) };
        let Some((guarantee, is_explained)) = judge(run.view, member, event) else { return Ok(()) };

        run.coverage.mark_exercised(guarantee);
        if is_explained {
            return Ok(());
        }
        run.fail(guarantee, format!("unexplained {event:?} on m{member}"))
    }
}

/// The guarantee that an event puts at stake, and whether a fault explains the event.
fn judge(view: &View, member: usize, event: &Event) -> Option<(Guarantee, bool)> {
    let condition = view.condition();
    let is_steady = condition.leadership == Leadership::Steady;

    Some(match event {
        Event::LeaderTransfer { to, .. } => {
            let timeout = view.members[member].election_timeout;
            let is_justified = |to: &usize| view.ledger.justifies_transfer(member, *to, timeout);
            (Guarantee::StableLeadership, view.ids.get(to).is_some_and(is_justified))
        }
        Event::RoleChanged { role: RoleName::Candidate, .. } => {
            // A removed member receives no heartbeats, and may not know that its removal was
            // committed. If it deposes the leader, the next candidacy is reported as unexplained.
            let is_removed = !view.current().contains(&member);
            let is_requested = view.campaigns_on_request(member);
            (Guarantee::StableLeadership, !is_steady || is_removed || is_requested)
        }
        Event::RoleChanged { role: RoleName::PreCandidate, .. } => {
            (Guarantee::StableLeadership, !condition.is_fault_free(member))
        }
        // A leader may always yield to its successor, whose candidacy was checked above.
        Event::RoleChanged { role: RoleName::Follower, .. } if view.members[member].is_leader => {
            let is_deposed = view.last_elected() != Some(member);
            (Guarantee::StableLeadership, is_deposed || !is_steady)
        }
        Event::CheckpointFallback
        | Event::LogRepaired
        | Event::Recovering { .. }
        | Event::Recovered { is_lost: true, .. }
        | Event::Recovered { is_recovering: true, .. }
        | Event::Integrity { integrity: Integrity::Quarantined, .. }
        | Event::Corrupt { .. }
        | Event::ScrubFoundCorruption
        | Event::ValuesRepaired { .. }
        | Event::FileRepaired { .. } => {
            (Guarantee::NoSpuriousRepair, has(condition.damaged, member))
        }
        Event::DiskFull { full: true } => (Guarantee::NoSpuriousAlarm, has(condition.full, member)),
        Event::SyncStalled { .. } => (Guarantee::NoSpuriousAlarm, has(condition.disturbed, member)),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causes::Cause;
    use crate::checkers::fixture::Fixture;
    use crate::scope::RunKind;

    const CANDIDACY: Event = Event::RoleChanged { role: RoleName::Candidate, term: 3, leader: 0 };

    #[test]
    fn each_event_needs_its_cause() {
        for (event, guarantee, cause) in [
            (CANDIDACY, Guarantee::StableLeadership, Cause::Paused),
            (
                Event::LeaderTransfer { to: 2, reason: "slow".into() },
                Guarantee::StableLeadership,
                Cause::BadDisk,
            ),
            (Event::LogRepaired, Guarantee::NoSpuriousRepair, Cause::Damage),
            (Event::DiskFull { full: true }, Guarantee::NoSpuriousAlarm, Cause::FullDisk),
        ] {
            Fixture::healthy().rejects_report(guarantee, 0, event.clone());

            let mut cluster = Fixture::healthy();
            cluster.begin(cause, 0);
            cluster.report(0, event);
        }
    }

    #[test]
    fn table_exempts_elections_with_an_application_and_everything_after_the_history() {
        let mut cluster = Fixture::healthy();

        cluster.accepts(Observation::KindChanged(RunKind::Application));
        cluster.report(1, CANDIDACY);
        cluster.rejects_report(Guarantee::NoSpuriousRepair, 1, Event::LogRepaired);

        cluster.oracle.check_history();
        cluster.report(1, Event::LogRepaired);
    }
}
