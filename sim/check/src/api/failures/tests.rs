//! Tests which failures each cause explains, and for how long.

use crate::causes::conditions::Leadership;
use crate::causes::ledger::{ALL, Ledger};
use crate::causes::{Cause, Timing};
use crate::coverage::Coverage;
use crate::guarantee::Guarantee;
use crate::history::calls::{Request, Response};
use crate::history::requests;
use crate::history::{CLIENT_TIMED_OUT, Call, Context, History, Limits};
use detcd_proto::{Error, to_status};
use sim_machine::time::SECOND;
use sim_plan::Plan;
use sim_plan::options::Options;
use std::ops::Range;

/// Three members, led by the first, after ten fault-free seconds.
fn healthy_cluster() -> Ledger {
    let plan = Plan { options: Options::production(3), ..Plan::idle(1) };
    let mut ledger = Ledger::new(Timing::of(&plan), 3, 3);
    ledger.end(Cause::Down, ALL);
    ledger.end(Cause::OldBuild, ALL);
    ledger.elected(0);
    ledger.advance(10 * SECOND);
    ledger
}

/// A request to `member` that is in flight during these seconds.
fn context(member: usize, secs: Range<u64>) -> Context {
    Context {
        member,
        called_at: secs.start * SECOND,
        returned_at: Some(secs.end * SECOND),
        ..Context::default()
    }
}

/// Whether the checker accepts a read that failed with `error`, given the faults in `ledger`.
fn is_tolerated(ledger: &mut Ledger, context: Context, error: &str) -> bool {
    ledger.advance(60 * SECOND);
    let options = Options::production(3);
    let outcome = Some(Err((tonic::Code::Unknown, error.to_string())));
    let calls = vec![Call { context, request: requests::get("a"), outcome }];
    let history = History { calls, limits: Limits::of(&options), ..History::default() };
    super::check(&options, &history, &ledger.conditions, &|_, _| true, &mut Coverage::default())
        .is_ok()
}

#[test]
fn follower_fault_tolerance_is_local_and_temporary() {
    let mut ledger = healthy_cluster();
    // m2 is paused from 10 s to 12 s. That explains no failure on m1, before, or long after.
    ledger.add_cause(Cause::Paused, 1 << 2, 2 * SECOND);

    assert!(is_tolerated(&mut ledger, context(2, 11..11), "broken"));
    assert!(!is_tolerated(&mut ledger, context(1, 11..11), "broken"));
    assert!(!is_tolerated(&mut ledger, context(2, 9..9), "broken"));
    assert!(!is_tolerated(&mut ledger, context(2, 20..20), "broken"));
}

#[test]
fn only_the_leader_must_accept_a_leadership_transfer() {
    let mut ledger = healthy_cluster();
    ledger.add_cause(Cause::OperatorTransfer, ALL, 2 * SECOND);
    ledger.advance(60 * SECOND);
    let options = Options::production(3);

    // m0 is the last winner. Without `had_leader`, it has stepped down for another transfer.
    for (member, had_leader, is_correct) in [(0, true, false), (0, false, true), (1, true, true)] {
        let status = to_status(Error::NotLeader);
        let call = Call {
            context: Context { had_leader, ..context(member, 11..11) },
            request: Request::MoveLeader(Default::default()),
            outcome: Some(Err((status.code(), status.message().to_string()))),
        };
        let history = History {
            calls: vec![call],
            elections: vec![(0, 0)],
            limits: Limits::of(&options),
            ..History::default()
        };
        let checked = super::check(
            &options,
            &history,
            &ledger.conditions,
            &|_, _| true,
            &mut Coverage::default(),
        );
        assert_eq!(checked.is_ok(), is_correct, "m{member}, had_leader: {had_leader}");
    }
}

#[test]
fn quorum_loss_explains_failures_on_all_members() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::Down, 0b110);
    assert!(is_tolerated(&mut ledger, context(0, 30..40), CLIENT_TIMED_OUT));
}

#[test]
fn leader_loss_explains_delays_but_not_lost_requests() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::Paused, 1);
    ledger.advance(10 * SECOND + SECOND * 9 / 10);
    ledger.elected(1);

    // m1 took over at 10.9 s. A call may wait until about then, but not a second longer.
    assert!(is_tolerated(&mut ledger, context(2, 10..11), CLIENT_TIMED_OUT));
    assert!(!is_tolerated(&mut ledger, context(2, 10..12), CLIENT_TIMED_OUT));
    assert_eq!(ledger.late_failover, None);
}

#[test]
fn a_lost_leader_must_be_replaced() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::Down, 1);
    ledger.advance(13 * SECOND);
    assert!(ledger.late_failover.is_some());
}

#[test]
fn a_leader_must_be_replaced_if_its_links_are_cut_in_either_direction() {
    let mut inbound = healthy_cluster();
    inbound.begin(Cause::CutFrom(0), 0b010);
    inbound.begin(Cause::CutFrom(0), 0b100);
    inbound.advance(20 * SECOND);
    assert!(inbound.late_failover.is_some());

    let mut outbound = healthy_cluster();
    outbound.begin(Cause::CutFrom(1), 1);
    outbound.begin(Cause::CutFrom(2), 1);
    outbound.advance(20 * SECOND);
    assert!(outbound.late_failover.is_some());
}

#[test]
fn second_partition_does_not_shorten_the_failover_deadline() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::CutFrom(0), 0b010);
    ledger.begin(Cause::CutFrom(0), 0b100);

    // The followers have heard heartbeats until now.
    ledger.advance(12 * SECOND);
    ledger.begin(Cause::CutFrom(1), 1);
    ledger.begin(Cause::CutFrom(2), 1);
    ledger.advance(13 * SECOND);
    assert_eq!(ledger.late_failover, None);

    ledger.advance(20 * SECOND);
    assert!(ledger.late_failover.is_some());
}

#[test]
fn three_of_five_members_must_replace_their_leader() {
    let mut ledger = healthy_cluster();
    ledger.set_voters(0b11111);
    // Losing the follower m4 requires no failover. Losing the leader m0 as well does.
    ledger.begin(Cause::Down, 1 << 4);
    ledger.advance(20 * SECOND);
    assert_eq!(ledger.late_failover, None);

    ledger.begin(Cause::Down, 1);
    ledger.advance(23 * SECOND);
    assert!(ledger.late_failover.is_some());
}

#[test]
fn only_old_builds_explain_rejecting_new_operations_during_transfer() {
    let is_tolerated_with = |old_builds, error: Error| {
        let mut ledger = healthy_cluster();
        ledger.begin(Cause::OldBuild, old_builds);
        ledger.add_cause(Cause::RecentTransfer, ALL, 2 * SECOND);
        is_tolerated(&mut ledger, context(1, 11..11), to_status(error).message())
    };

    assert!(is_tolerated_with(1 << 2, Error::NotCapable));
    assert!(!is_tolerated_with(1 << 2, Error::NoLeader));
    assert!(!is_tolerated_with(0, Error::NotCapable));
}

#[test]
fn cluster_startup_has_a_limited_tolerance() {
    // The members started at 0 s, which no longer explains a failure at 2 s.
    assert!(!is_tolerated(&mut healthy_cluster(), context(1, 2..2), "broken"));
}

#[test]
fn failover_deadline_depends_on_pre_vote() {
    let mut plan = Plan::idle(1);
    for has_pre_vote in [true, false] {
        plan.options.flags.insert("pre-vote".into(), has_pre_vote.to_string());
        assert_eq!(Timing::of(&plan).takeover.is_some(), has_pre_vote);
    }
}

#[test]
fn graceful_shutdown_must_not_fail_load_balanced_requests() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::Stopping, 1 << 2);

    assert!(is_tolerated(&mut ledger, context(2, 11..11), "broken"));
    assert!(!is_tolerated(
        &mut ledger,
        Context { is_balanced: true, ..context(2, 11..11) },
        "broken"
    ));
}

/// Whether `request` may take a second, after a fault has lost this many writes to its member. The
/// member's queue holds eight.
fn may_wait_behind(lost_writes: usize, request: Request) -> bool {
    let mut ledger = healthy_cluster();
    ledger.add_cause(Cause::CutFromClients, 1 << 2, SECOND);
    ledger.advance(60 * SECOND);

    let outcome = Some(Err((tonic::Code::Unknown, CLIENT_TIMED_OUT.to_string())));
    let mut calls = Vec::new();
    for _ in 0..lost_writes {
        let request = requests::delete("a");
        calls.push(Call { context: context(2, 10..11), request, outcome: outcome.clone() });
    }
    calls.push(Call { context: context(2, 15..16), request, outcome });

    let options = Options { pending_max: 16, ..Options::production(3) };
    let history = History { calls, limits: Limits::of(&options), ..History::default() };
    super::check(&options, &history, &ledger.conditions, &|_, _| true, &mut Coverage::default())
        .is_ok()
}

#[test]
fn lost_writes_delay_only_writes_and_only_if_they_fill_the_queue() {
    assert!(may_wait_behind(8, requests::delete("a")));
    assert!(!may_wait_behind(7, requests::delete("a")));
    assert!(!may_wait_behind(8, requests::get("a")));
}

#[test]
fn hung_reads_justify_a_transfer_only_on_the_leader_and_after_two_timeouts() {
    let is_justified = |stalled: usize, after_secs: u64| {
        let mut ledger = healthy_cluster();
        ledger.add_cause(Cause::StalledReads, 1 << stalled, 5 * SECOND);
        ledger.advance((10 + after_secs) * SECOND);
        ledger.begin_transfer(0, 1, SECOND)
    };

    // The leader is m0, its election timeout is 1 s, and the stall ends after 5 s.
    assert!(is_justified(0, 2));
    assert!(!is_justified(0, 1));
    assert!(!is_justified(0, 6));
    assert!(!is_justified(2, 2));
}

#[test]
fn failed_link_explains_only_the_candidacy_of_the_chosen_successor() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::CutFrom(2), 1 << 0);

    // The link from m0 to m2 is cut, which justifies a transfer to m1, but not to m2 itself.
    assert!(!ledger.begin_transfer(0, 2, SECOND));
    assert!(!ledger.is_successor(1));

    assert!(ledger.begin_transfer(0, 1, SECOND));
    assert!(ledger.is_successor(1) && !ledger.is_successor(2));

    ledger.elected(1);
    assert!(!ledger.is_successor(1));
}

#[test]
fn restored_link_justifies_a_transfer_only_until_it_delivers_a_message() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::CutFrom(0), 1 << 2);
    ledger.end(Cause::CutFrom(0), 1 << 2);
    ledger.advance(60 * SECOND);
    assert!(ledger.begin_transfer(0, 1, SECOND));

    ledger.delivered(2, 0);
    assert!(!ledger.begin_transfer(0, 1, SECOND));
}

#[test]
fn transfer_outlasts_the_tolerance_of_the_previous_election() {
    let mut ledger = healthy_cluster();
    ledger.begin(Cause::CutFrom(2), 1 << 1);
    ledger.elected(1);

    // The election at 10 s is tolerated until 11 s. A transfer begins 20 ms before that.
    ledger.advance(11 * SECOND - SECOND / 50);
    assert!(ledger.begin_transfer(1, 0, SECOND));

    ledger.advance(11 * SECOND + SECOND / 50);
    assert_eq!(ledger.condition().leadership, Leadership::Transfer);
}

/// The guarantee that `calls` violate, given the faults in `ledger`.
fn violated(mut ledger: Ledger, calls: Vec<Call>) -> Option<Guarantee> {
    ledger.advance(60 * SECOND);
    let options = Options::production(3);
    let history = History { calls, limits: Limits::of(&options), ..History::default() };
    let checked = super::check(
        &options,
        &history,
        &ledger.conditions,
        &|_, _| true,
        &mut Coverage::default(),
    );
    checked.err().map(|violation| violation.guarantee)
}

#[test]
fn lost_request_must_time_out_after_its_fault() {
    let mut ledger = healthy_cluster();
    ledger.add_cause(Cause::Paused, 1 << 2, SECOND);
    let pending =
        |secs| vec![Call { context: context(2, secs), request: requests::get("a"), outcome: None }];

    assert_eq!(violated(ledger.clone(), pending(10..15)), None);
    assert_eq!(violated(ledger, pending(10..50)), Some(Guarantee::RequestsTerminate));
}

#[test]
fn median_put_waits_only_for_its_messages_and_fsyncs() {
    let write = healthy_cluster().conditions.timing.write;
    let puts = |latency| {
        let put = |second| Call {
            context: Context {
                returned_at: Some(second * SECOND + latency),
                ..context(0, second..second)
            },
            request: requests::put("a", "b".into()),
            outcome: Some(Ok(Response::Put(Default::default()))),
        };
        (20..30).map(put).collect()
    };

    assert_eq!(violated(healthy_cluster(), puts(write)), None);
    assert_eq!(violated(healthy_cluster(), puts(write + 1)), Some(Guarantee::TimelyWrites));
}
