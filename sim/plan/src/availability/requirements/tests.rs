//! Tests the requirements for the situations in the manual. Member 0 is the initial leader.

use super::*;
use crate::availability::{Delay, Flap, Stalls};
use Disk::{Frozen, Healthy, SlowMs, Stalled};

const BEGIN_MS: u64 = 5_000;

fn with_disks(disks: &[Disk]) -> Degradation {
    Degradation { begin_ms: BEGIN_MS, disks: disks.to_vec(), ..Degradation::default() }
}

fn with_cuts(members: usize, cuts: &[(usize, usize)]) -> Degradation {
    Degradation { cuts: cuts.to_vec(), ..with_disks(&vec![Healthy; members]) }
}

fn last_period(condition: &Degradation) -> Option<Period> {
    requirements(condition, &Options::production(condition.disks.len()))?.pop()
}

/// The maximum number of leader changes in the last period, and the acceptable final leaders.
fn leadership(condition: &Degradation) -> (u64, Vec<usize>) {
    let period = last_period(condition).expect("the condition should have requirements");
    (period.changes_max, period.leaders)
}

#[test]
fn leader_stays_and_serves_immediately_unless_a_majority_is_faster() {
    let stalls = Some(Stalls { for_ms: 1_500, pause_ms: 3_000 });
    for condition in [
        with_disks(&[SlowMs(900); 3]),
        with_disks(&[SlowMs(1_500), SlowMs(1_500), Healthy]),
        with_disks(&[Healthy, Frozen, Healthy]),
        Degradation { stalls, ..with_disks(&[Healthy; 3]) },
        with_cuts(3, &[(1, 2)]),
    ] {
        let period = last_period(&condition).unwrap();

        assert_eq!(leadership(&condition), (0, vec![0]), "{condition:?}");
        assert_eq!((period.is_viable, period.settled_ms), (true, BEGIN_MS), "{condition:?}");
    }
}

#[test]
fn slow_leader_may_transfer_and_much_slower_leader_must() {
    assert_eq!(leadership(&with_disks(&[SlowMs(600), Healthy, Healthy])), (1, vec![0, 1, 2]));
    assert_eq!(leadership(&with_disks(&[SlowMs(2_500), Healthy, Healthy])), (1, vec![1, 2]));
    assert_eq!(leadership(&with_disks(&[Stalled, Healthy, Healthy])), (1, vec![1, 2]));
}

#[test]
fn all_disks_hung_requires_a_stable_leader_but_no_writes() {
    let period = last_period(&with_disks(&[Stalled; 3])).unwrap();

    assert_eq!((period.changes_max, period.is_viable), (0, false));
}

#[test]
fn fully_connected_member_leads_if_its_disk_is_fast() {
    let cut = with_cuts(3, &[(0, 1)]);
    let slow_third = Degradation { disks: vec![Healthy, Healthy, SlowMs(900)], ..cut.clone() };

    assert_eq!(leadership(&cut), (1, vec![2]));
    assert_eq!(leadership(&slow_third), (1, vec![0, 1, 2]));
}

#[test]
fn a_flapping_link_allows_one_transfer() {
    let flap = Some(Flap { between: (0, 1), down_ms: 4_000, up_ms: 4_000 });

    assert_eq!(leadership(&Degradation { flap, ..with_cuts(3, &[]) }), (1, vec![0, 1, 2]));
}

#[test]
fn a_lost_leader_allows_a_transfer_after_the_election_only_if_members_differ() {
    let killed = |disks| Degradation { kill_ms: Some(9_000), ..with_disks(disks) };

    assert_eq!(leadership(&killed(&[SlowMs(900); 3])), (1, vec![1, 2]));
    assert_eq!(leadership(&with_cuts(3, &[(0, 1), (2, 0)])), (1, vec![1, 2]));
    assert_eq!(leadership(&killed(&[Healthy, SlowMs(900), Healthy, Healthy, Healthy])).0, 2);
}

#[test]
fn no_requirements_without_a_leader_or_viable_majority() {
    let killed = Degradation { kill_ms: Some(9_000), ..with_disks(&[Healthy, Frozen, Healthy]) };
    let ring_of_five = with_cuts(5, &[(0, 1), (0, 2), (0, 3), (1, 3), (1, 4), (2, 4)]);

    assert_eq!(last_period(&killed), None);
    assert_eq!(last_period(&ring_of_five), None);
}

#[test]
fn the_bounds_count_the_slowest_working_disk_and_the_slowest_link() {
    let delay = Some(Delay { links: vec![(1, 2)], ms: 100 });
    let condition = Degradation { delay, ..with_disks(&[Healthy, SlowMs(500), Frozen]) };

    let bounds = Bounds::of(&condition, &Options { election_ms: 900, ..Options::production(3) });

    // T is 1,000 ms (900 ms on a slow clock), S is 500 ms and D is 100 ms.
    assert_eq!(bounds.election_ms, 6_000 + 5_000 + 1_000);
    assert_eq!(bounds.transfer_ms, 8_000 + 9_000 + 1_800);
    assert_eq!(bounds.call_ms, 1_000 + 1_500 + 1_000);
}

/// Regression test for seed 30359 in `availability` mode.
#[test]
fn a_stalled_leader_may_choose_a_successor_that_has_just_lost_a_link() {
    let disks = vec![Frozen, Healthy, Healthy, Healthy, Healthy];

    assert_eq!(leadership(&with_disks(&disks)).0, 1);
    assert_eq!(leadership(&Degradation { disks, ..with_cuts(5, &[(1, 2)]) }).0, 2);
}

#[test]
fn earlier_stall_makes_optional_transfers_not_required() {
    let after_stall = |it| leadership(&Degradation { earlier_stalls_ms: vec![1_500], ..it }).1;

    assert_eq!(after_stall(with_cuts(3, &[(0, 1)])), [0, 1, 2]);
    assert_eq!(after_stall(with_disks(&[SlowMs(1_800), Healthy, Healthy])), [0, 1, 2]);
    assert_eq!(after_stall(with_disks(&[SlowMs(2_800), Healthy, Healthy])), [1, 2]);
}

#[test]
fn hung_leader_yields_to_a_remaining_member_with_a_short_timeout() {
    let hung = with_disks(&[Frozen, Healthy, Healthy, Healthy]);
    let change = Some(MembershipChange::Remove(3));

    assert_eq!(leadership(&Degradation { change, ..hung.clone() }).1, [1, 2]);
    assert_eq!(leadership(&Degradation { long_timeout: Some(1), ..hung }), (1, vec![2, 3]));
}
