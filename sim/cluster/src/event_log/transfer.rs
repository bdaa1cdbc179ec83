//! Checks the steps of a snapshot transfer, and records coverage points for them.

use super::MemberView;
use detcd_env::recorder::Transfer;
use sim_check::coverage::Coverage;
use sim_check::guarantee::{Guarantee, Violation};
use sim_machine::time::Nanos;

/// Updates the view of the receiving member after one step of a transfer.
pub(crate) fn record(at: Nanos, step: Transfer, view: &mut MemberView, coverage: &mut Coverage) {
    view.has_offer |= step == Transfer::Offered;
    match step {
        Transfer::Offered if view.is_receiving_snapshot => {
            coverage.reach("snapshot offered during a transfer")
        }
        Transfer::Offered | Transfer::Accepted => {}
        Transfer::Begun => {
            view.is_receiving_snapshot = true;
            view.transfer_began_at = at;
            view.was_outrun = std::mem::take(&mut view.used_retention) > 1.0;
        }
        Transfer::Resumed => coverage.reach("snapshot transfer resumed"),
        Transfer::Ended => view.is_receiving_snapshot = false,
    }
}

/// Records that `member` has applied an entry. A leader must retain it for its snapshot transfers.
pub(crate) fn applied(member: usize, index: u64, data_bytes: usize, members: &mut [MemberView]) {
    members[member].window.applied(index, data_bytes);

    if members[member].is_leader {
        let share = members[member].window.transfer_share(data_bytes);
        for view in members {
            view.used_retention += share;
        }
    }
}

/// Checks that a member accepts a snapshot only if one was offered since its last install.
pub(crate) fn check(
    at: Nanos,
    step: Transfer,
    member: usize,
    view: &MemberView,
) -> Result<(), Violation> {
    if step != Transfer::Accepted || view.has_offer {
        return Ok(());
    }
    let text = format!("member {member} fetches a state that was offered before its last install");
    Err(Violation::new(Guarantee::NoSpuriousSnapshot, Some(at), text))
}

/// Checks that the leader's retained entries could not have served `follower` instead of the
/// snapshot that it was just offered.
pub(crate) fn check_offer(
    at: Nanos,
    follower: usize,
    members: &[MemberView],
) -> Result<(), Violation> {
    let view = &members[follower];
    let Some(leader) = view.leader else { return Ok(()) };

    // An offer is reported after its batch of messages, which may also have changed the leader.
    // Likewise, Raft learns of an installed snapshot only after the snapshot is reported.
    let is_view_current = view.role_since < at && view.applied > view.installed;
    if !is_view_current {
        return Ok(());
    }
    members[leader].window.check_offer(at, leader, follower, view.applied)
}
