//! Valid and invalid histories under one condition: the link between leader m0 and follower m1 is
//! down and m4's disk hangs, so m2 or m3 must take over.

use super::*;
use crate::history::{CLIENT_TIMED_OUT, Context, requests};
use detcd_proto::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, PutResponse, ResponseHeader,
};
use sim_machine::time::SECOND;
use sim_plan::availability::Disk::{Frozen, Healthy};
use sim_plan::availability::Stalls;
use sim_plan::options::Options;

/// A time, in seconds, by which the cluster must have settled.
const SETTLED_SECS: u64 = 40;

/// Whether the checker accepts a valid history after `change`. In that history, m0 is elected at
/// 1 s, the degradation begins at 5 s, and m2 takes over at 9 s.
fn passes(change: impl FnOnce(&mut History)) -> bool {
    let condition = Degradation {
        begin_ms: 5_000,
        disks: vec![Healthy, Healthy, Healthy, Healthy, Frozen],
        cuts: vec![(0, 1)],
        ..Degradation::default()
    };
    let plan =
        Plan { options: Options::production(5), condition: Some(condition), ..Plan::idle(1) };

    let mut history =
        History { elections: vec![(SECOND, 0), (9 * SECOND, 2)], ..History::default() };
    change(&mut history);
    check(&plan, &history, &mut Coverage::default()).is_ok()
}

fn context(member: usize, secs: Range<u64>) -> Context {
    let returned_at = Some(secs.end * SECOND);
    Context { member, called_at: secs.start * SECOND, returned_at, ..Context::default() }
}

fn put(member: usize, secs: Range<u64>) -> Call {
    let header = Some(ResponseHeader { revision: 7, ..Default::default() });
    let outcome = Some(Ok(Response::Put(PutResponse { header, prev_kv: None })));
    Call { context: context(member, secs), request: requests::put("a", "b".into()), outcome }
}

fn failed(member: usize, second: u64) -> Call {
    let outcome = Some(Err((tonic::Code::Unknown, CLIENT_TIMED_OUT.to_string())));
    Call { outcome, ..put(member, second..second) }
}

#[test]
fn eligible_leader_must_be_elected_in_time_and_remain_leader() {
    assert!(passes(|_| {}));

    // No successor, an ineligible one, a late one, and a second leader change.
    assert!(!passes(|history| history.elections.truncate(1)));
    assert!(!passes(|history| history.elections[1] = (9 * SECOND, 1)));
    assert!(!passes(|history| history.elections[1] = (SETTLED_SECS * SECOND, 2)));
    assert!(!passes(|history| history.elections.push((10 * SECOND, 3))));
}

#[test]
fn calls_to_healthy_members_must_succeed_in_time_after_settling() {
    // Requests may fail before the cluster has settled, and on the member with the hung disk.
    assert!(passes(|history| history.calls = vec![failed(1, 6), failed(4, SETTLED_SECS)]));

    // Afterwards, a request to a healthy member must succeed within the time limit.
    assert!(passes(|history| history.calls = vec![put(1, SETTLED_SECS..SETTLED_SECS + 1)]));
    assert!(!passes(|history| history.calls = vec![failed(1, SETTLED_SECS)]));
    assert!(!passes(|history| history.calls = vec![put(1, SETTLED_SECS..SETTLED_SECS + 2)]));
}

#[test]
fn renewed_lease_must_not_expire() {
    let expired = Response::LeaseKeepAlive(LeaseKeepAliveResponse::default());
    let renewal = Call { outcome: Some(Ok(expired)), ..put(1, SETTLED_SECS..SETTLED_SECS) };

    assert!(!passes(|history| history.calls = vec![renewal]));
}

#[test]
fn member_with_a_hung_disk_must_renew_leases() {
    let renewal =
        Call { request: Request::LeaseKeepAlive(Default::default()), ..failed(4, SETTLED_SECS) };

    assert!(!passes(|history| history.calls = vec![renewal]));
}

#[test]
fn abandoned_lease_must_expire() {
    let grant = |ttl| {
        let response = LeaseGrantResponse { id: ABANDONED_LEASE, ttl, ..Default::default() };
        Call { outcome: Some(Ok(Response::LeaseGrant(response))), ..put(1, 4..4) }
    };

    // The log has no expiry, which is correct only if the TTL outlasts the run.
    assert!(passes(|history| history.calls = vec![grant(3_600)]));
    assert!(!passes(|history| history.calls = vec![grant(4)]));
}

/// The stalls keep m2 at a limit, so it may take long to transfer leadership to m1. Until then, m4
/// has no leader.
#[test]
fn lease_may_expire_while_awaiting_a_late_leadership_transfer() {
    let condition = Degradation {
        begin_ms: 2_000,
        kill_ms: Some(4_000),
        disks: vec![Healthy; 5],
        cuts: vec![(3, 0), (3, 4), (4, 2)],
        stalls: Some(Stalls { for_ms: 594, pause_ms: 1_846 }),
        ..Degradation::default()
    };
    let options = Options { heartbeat_ms: 50, election_ms: 500, ..Options::production(5) };
    let plan = Plan { options, condition: Some(condition), ..Plan::idle(1) };

    let expire_lease_on = |member| {
        let expired = Response::LeaseKeepAlive(LeaseKeepAliveResponse::default());
        let calls =
            vec![Call { outcome: Some(Ok(expired)), ..put(member, SETTLED_SECS..SETTLED_SECS) }];
        let elections = vec![(SECOND, 0), (5 * SECOND, 2), (28 * SECOND, 1)];
        let history = History { elections, calls, ..History::default() };
        check(&plan, &history, &mut Coverage::default())
    };
    assert_eq!(expire_lease_on(4).err(), None);
    assert!(expire_lease_on(3).is_err_and(|violation| violation.text.contains("not have expired")));
}

#[test]
fn watch_must_stay_open_and_deliver_events() {
    let silent = Stream { context: context(1, 1..2 * SETTLED_SECS), ..Stream::default() };
    let ended = Stream { error: Some("no leader".into()), ..silent.clone() };

    // A stream without events is correct until it ends with an error or misses a put.
    assert!(passes(|history| history.streams = vec![silent.clone()]));
    assert!(!passes(|history| history.streams = vec![ended]));
    assert!(!passes(|history| {
        history.streams = vec![silent];
        history.calls = vec![put(2, SETTLED_SECS..SETTLED_SECS)];
    }));
}

#[test]
fn write_through_a_healthy_follower_must_survive_the_transfer() {
    let condition = Degradation {
        begin_ms: 5_000,
        disks: vec![Frozen, Healthy, Healthy],
        ..Degradation::default()
    };
    let plan =
        Plan { options: Options::production(3), condition: Some(condition), ..Plan::idle(1) };
    let passes = |call| {
        let elections = vec![(SECOND, 0), (6 * SECOND, 2)];
        let history = History { elections, calls: vec![call], ..History::default() };
        check(&plan, &history, &mut Coverage::default()).is_ok()
    };

    // A put may fail on the old leader, whose disk is frozen, but not on its follower.
    assert!(passes(failed(0, 6)));
    assert!(!passes(failed(1, 6)));
}
