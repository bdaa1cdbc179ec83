//! Records the simulator's disturbances in the ledger of causes, and checks that each election,
//! repair or alarm that a member reports is explained by one of them.

use super::{EventLog, SharedEventLog};
use detcd_env::locks::MutexGuard;
use detcd_env::recorder::{Event, Integrity, RoleName};
use sim_check::causes::conditions::{Condition, Leadership};
use sim_check::causes::ledger::{ALL, Ledger};
use sim_check::causes::{Cause, Timing};
use sim_check::guarantee::Guarantee;
use sim_check::invariants::raft::{MemberSet, has};
use sim_machine::time::{MILLISECOND, Nanos};
use sim_plan::Plan;
use std::time::Duration;

impl SharedEventLog {
    /// Gives the history the plan's limits, and creates the ledger that tracks injected faults.
    pub(crate) fn prepare(&self, plan: &Plan) {
        let mut event_log = self.lock();
        event_log.history.limits = sim_check::history::Limits::of(&plan.options);
        event_log.is_scripted = plan.is_scripted;
        let slots = plan.replacement_slots().end;
        event_log.ledger = Ledger::new(Timing::of(plan), plan.options.members, slots);

        // DNS faults are options rather than actions, so no fault task records them.
        if let Some(names) = plan.options.host_names {
            let until_ms = names.outage_ms.1.max(names.blackhole_at_ms);
            event_log.ledger.add_cause(Cause::BadNetwork, ALL, until_ms * MILLISECOND);
        }
    }

    /// Like `lock`, but first advances the ledger of injected faults to the current time.
    pub fn lock_ledger(&self) -> MutexGuard<'_, EventLog> {
        let mut event_log = self.lock();
        event_log.ledger.advance(self.now());
        event_log
    }

    /// Which members are disturbed now, and what that means for the cluster's leadership.
    pub fn condition(&self) -> Condition {
        self.lock_ledger().ledger.condition()
    }

    /// Records that `cause` affects `members` from now until `end` is called.
    pub fn begin(&self, cause: Cause, members: MemberSet) {
        self.lock_ledger().ledger.begin(cause, members);
    }

    /// Records that `cause` no longer affects `members`.
    pub fn end(&self, cause: Cause, members: MemberSet) {
        self.lock_ledger().ledger.end(cause, members);
    }

    /// Records an instantaneous disturbance of `members`, such as a crash or a connection reset.
    /// The checkers accept its effects during the grace period of `cause`.
    pub fn add_cause(&self, cause: Cause, members: MemberSet) {
        self.add_cause_for(cause, members, Duration::ZERO);
    }

    /// Like `add_cause`, for a disturbance that begins now and lasts for `time`.
    pub fn add_cause_for(&self, cause: Cause, members: MemberSet, time: Duration) {
        self.lock_ledger().ledger.add_cause(cause, members, time.as_nanos() as Nanos);
    }

    /// Fails the run if `event` is an election, repair or alarm that no injected fault explains.
    pub(super) fn fail_if_unexplained(&self, member: usize, event: &Event) {
        let mut event_log = self.lock_ledger();

        // A leader may transfer leadership on its own initiative only if the ledger has a reason.
        let mut is_justified_transfer = false;
        if let Event::LeaderTransfer { to, .. } = event
            && let Some(&successor) = event_log.ids.get(to)
        {
            let timeout = event_log.members[member].election_timeout;
            is_justified_transfer = event_log.ledger.begin_transfer(member, successor, timeout);
        }

        // The request to campaign may arrive long after the transfer began. Only such a request
        // makes a follower a candidate without a pre-vote.
        if matches!(event, Event::RoleChanged { role: RoleName::Candidate, .. })
            && event_log.members[member].leader.is_some()
            && event_log.ledger.is_successor(member)
        {
            event_log.ledger.add_cause(Cause::RecentTransfer, ALL, 0);
        }

        let condition = event_log.ledger.condition();
        let is_steady = condition.leadership == Leadership::Steady;
        let view = &event_log.members[member];

        // For each kind of event: the guarantee at stake, and whether a fault explains the event.
        let (guarantee, is_tolerated) = match event {
            Event::LeaderTransfer { .. } => (Guarantee::StableLeadership, is_justified_transfer),
            Event::RoleChanged { role: RoleName::Candidate, .. } => {
                // A removed member receives no heartbeats, and may not know that its removal was
                // committed. If it deposes the leader, the next candidacy is reported as
                // unexplained.
                let is_removed = !event_log.current().contains(&member);
                (Guarantee::StableLeadership, !is_steady || is_removed)
            }
            Event::RoleChanged { role: RoleName::PreCandidate, .. } => {
                (Guarantee::StableLeadership, !condition.is_fault_free(member))
            }
            // A leader may always yield to its successor, whose candidacy was checked above.
            Event::RoleChanged { role: RoleName::Follower, .. } if view.is_leader => {
                let is_deposed = event_log.last_elected() != Some(member);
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
            // Without a new fault, one snapshot must be enough, because the leader retains the log
            // entries that follow it.
            Event::Installed { .. } => {
                let has_new_fault = event_log.ledger.last_fault_at >= view.install_began_at;

                // Peers keep reconnecting for a while after a fault. A member that resumed log
                // replication after its snapshot can miss entries during that time, and the leader
                // may not retain them.
                let has_followed_log = view.applied > view.installed;
                let fell_behind_again = has_followed_log && !condition.is_fault_free(member);

                // The leader's retention is bounded, so heavy writes can outrun a transfer.
                let was_outrun = view.was_outrun && !has_followed_log;
                (Guarantee::NoSpuriousSnapshot, has_new_fault || fell_behind_again || was_outrun)
            }
            Event::DiskFull { full: true } => {
                (Guarantee::NoSpuriousAlarm, has(condition.full, member))
            }
            Event::SyncStalled { .. } => {
                (Guarantee::NoSpuriousAlarm, has(condition.disturbed, member))
            }
            _ => return,
        };

        // The scripts that run after the check of the history do their own checks.
        if event_log.is_checked {
            return;
        }
        event_log.coverage.mark_exercised(guarantee);
        drop(event_log);

        if !is_tolerated {
            self.fail(guarantee, format!("unexplained {event:?} on m{member}"));
        }
    }
}
