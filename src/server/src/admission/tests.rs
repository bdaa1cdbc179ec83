//! Tests of the rules of admission, without sockets.

use super::*;
use detcd_env::ManualClock;
use detcd_proto::Error;
use futures::FutureExt;
use proptest::prelude::*;

const MIB: usize = 1 << 20;
/// The size of each pool.
const POOL: usize = 100 * MIB;

fn admission(users: &str) -> Arc<Admission> {
    let users = UserLimits::parse(users).expect("valid");
    let limits = Limits { memory_bytes: 5 * POOL, users, ..Limits::default() };
    Admission::new(&limits, Arc::new(ManualClock::new()))
}

fn stranger(admission: &Arc<Admission>, host: u8, most: usize) -> Option<Permit> {
    Permit::connect(admission, Port::Clients, Some([10, 0, 0, host].into()), most)
}

fn user(admission: &Arc<Admission>, name: &str) -> Permit {
    let connection = stranger(admission, 1, 1000).expect("there is room");
    connection.prove(ClientId::User(name.into()));
    connection
}

fn call(connection: &Permit) -> Permit {
    connection.call(Kind::default(), 1000, false).expect("there is room")
}

/// Calls with a mebibyte of data each, for as long as they get it at once.
fn take_all(connection: &Permit) -> Vec<Permit> {
    std::iter::repeat_with(|| call(connection)).take_while(|call| call.try_reserve(MIB)).collect()
}

fn is_evicted(permit: &Permit) -> bool {
    permit.evicted().now_or_never().is_some()
}

fn pass(admission: &Admission, secs: usize) {
    (0..secs).for_each(|_| drop(admission.with(|state| state.tick(Mono::ZERO))));
}

#[test]
fn a_client_uses_what_is_idle_and_the_largest_makes_room_for_the_shares_of_others() {
    let admission = admission("");
    let first = take_all(&user(&admission, "a"));
    let second = take_all(&user(&admission, "b"));
    assert_eq!((first.len(), second.len()), (75, 25));
    assert!(!first.iter().any(is_evicted));
    let third = take_all(&user(&admission, "c"));
    assert_eq!(third.len(), 16);
    assert!(first.iter().filter(|call| is_evicted(call)).count() >= 16);
    assert!(!second.iter().chain(&third).any(is_evicted));
}

#[test]
fn one_call_may_overdraw_until_a_smaller_client_has_waited_for_that() {
    let admission = admission("");
    let (greedy, quiet) = (user(&admission, "a"), user(&admission, "b"));
    let (long, next, other) = (call(&greedy), call(&greedy), call(&quiet));
    assert_eq!(long.reserve(3 * POOL).now_or_never(), Some(Ok(())));
    let mut own = Box::pin(next.reserve(POOL));
    assert_eq!((&mut own).now_or_never(), None);
    pass(&admission, 100);
    assert!(other.try_reserve(MIB) && !is_evicted(&long) && !is_evicted(&greedy));
    let mut waiting = Box::pin(other.reserve(POOL));
    assert_eq!((&mut waiting).now_or_never(), None);
    pass(&admission, 2);
    assert!(is_evicted(&long));
    drop(own);
    drop(next);
    assert_eq!(waiting.now_or_never(), Some(Ok(())));
}

#[test]
fn a_frozen_connection_does_not_hold_up_another_of_the_same_client_for_ever() {
    let admission = admission("");
    let (frozen, healthy) = (user(&admission, "a"), user(&admission, "a"));
    let (long, next) = (call(&frozen), call(&healthy));
    assert_eq!(long.reserve(POOL).now_or_never(), Some(Ok(())));
    let mut waiting = Box::pin(next.reserve(POOL));
    assert_eq!((&mut waiting).now_or_never(), None);
    for _ in 0..3 {
        long.moved();
        pass(&admission, 25);
        assert!(!is_evicted(&frozen));
    }
    pass(&admission, 10);
    assert!(is_evicted(&frozen));
}

#[test]
fn long_reads_leave_memory_for_the_events_and_writes_of_their_client() {
    let connection = user(&admission(""), "a");
    let reads: Vec<Permit> = (0..9).map(|_| call(&connection)).collect();
    reads.iter().for_each(|read| read.note_read(MIB));
    let mut waiting: Vec<_> = reads.iter().map(|read| read.reserve(30 * MIB).boxed()).collect();
    waiting.retain_mut(|read| read.now_or_never().is_none());
    assert_eq!((waiting.len(), take_all(&connection).len()), (6, 15));
}

#[test]
fn a_stream_gives_back_what_it_keeps_but_for_its_buffer() {
    let admission = admission("");
    let stream = call(&user(&admission, "a"));
    let before = admission.held_bytes();
    assert_eq!((stream.keep_request(MIB), stream.keep(9 * MIB)), (Ok(()), Ok(())));
    stream.keep_only(0);
    assert_eq!(admission.held_bytes() - before, MIB);
}

#[test]
fn a_call_without_a_token_does_not_count_for_the_last_user_of_its_connection() {
    let connection = user(&admission("a:requests=1"), "a");
    assert!((0..5).all(|_| call(&connection).identify(None, || false).is_ok()));
    let as_user = || call(&connection).identify(Some(&"a".into()), || false).is_ok();
    assert!(as_user() && !as_user());
}

#[test]
fn idle_clients_do_not_shrink_a_share_in_favour_of_the_largest_holder() {
    let admission = admission("");
    let _idle: Vec<Permit> = (0..500).map(|n| user(&admission, &n.to_string())).collect();
    let greedy = user(&admission, "greedy");
    let watch = Kind::of("etcdserverpb.Watch/Watch");
    let _all: Vec<Permit> = std::iter::from_fn(|| greedy.call(watch, MIB, false)).collect();
    assert!(greedy.call(Kind::default(), MIB, false).is_some(), "its own short calls fit too");
    assert_eq!(call(&user(&admission, "quiet")).keep(10 * MIB), Ok(()));
}

#[test]
fn streams_that_are_not_read_leave_the_overdraft_to_other_calls() {
    let admission = admission("");
    let (connection, other) = (user(&admission, "a"), user(&admission, "a"));
    let watch = |_| connection.call(Kind::of("etcdserverpb.Watch/Watch"), 1000, false);
    let streams: Vec<Permit> = (0..60).filter_map(watch).collect();
    let mut waiting: Vec<_> = streams.iter().map(|it| it.wait_for(2 * MIB).boxed()).collect();
    waiting.retain_mut(|stream| stream.now_or_never().is_none());
    assert_eq!(waiting.len(), 22);
    assert_eq!(call(&connection).reserve(MIB).now_or_never(), Some(Ok(())));
    pass(&admission, 40);
    assert!(!is_evicted(&connection), "it holds up only itself");
    let healthy = other.call(Kind::of("etcdserverpb.Watch/Watch"), 1000, false).expect("room");
    let mut held_up = healthy.wait_for(2 * MIB).boxed();
    assert_eq!((&mut held_up).now_or_never(), None);
    pass(&admission, 1);
    assert!(is_evicted(&connection) && !is_evicted(&other));
}

#[test]
fn urgent_calls_have_a_share_of_their_own() {
    let greedy = user(&admission(""), "root");
    let open = |kind| std::iter::from_fn(|| greedy.call(kind, MIB, false)).collect::<Vec<_>>();
    let (usual, urgent) = (open(Kind::default()), open(Kind::of("etcdserverpb.Maintenance/Alarm")));
    assert_eq!((usual.len(), urgent.len()), (74, 25));
    assert!(!usual.iter().any(is_evicted));
}

#[test]
fn a_full_port_evicts_the_oldest_stranger_of_the_address_with_most() {
    let admission = admission("");
    let (proven, early) = (user(&admission, "a"), stranger(&admission, 2, 8).expect("room"));
    let silent: Vec<Permit> = (0..9).filter_map(|_| stranger(&admission, 3, 8)).collect();
    assert_eq!(silent.iter().position(|connection| !is_evicted(connection)), Some(3));
    assert!(!is_evicted(&proven) && !is_evicted(&early));
    let (unfinished, complete) = (call(&early), call(&early));
    complete.identify(None, || false).expect("it stays a stranger");
    pass(&admission, 21);
    assert!(is_evicted(&unfinished) && !is_evicted(&complete));
}

#[test]
fn a_client_with_all_connections_gets_no_more_and_gives_one_to_a_newcomer() {
    let admission = admission("");
    let connect = |name: &str| {
        let connection = stranger(&admission, 1, 100).expect("a stranger always gets in");
        connection.prove(ClientId::User(name.into()));
        connection
    };
    let all: Vec<Permit> = (0..200).map(|_| connect("a")).filter(|it| !is_evicted(it)).collect();
    assert_eq!(all.len(), 84);
    assert!(!is_evicted(&connect("b")) && all.iter().any(is_evicted));
}

#[test]
fn a_user_is_refused_while_its_other_calls_have_all_its_bytes() {
    let connection = user(&admission("a:bytes=100000"), "a");
    let (first, second) = (call(&connection), call(&connection));
    assert!(first.try_reserve(MIB) && first.try_reserve(2 * MIB));
    assert_eq!(second.reserve(MIB).now_or_never(), Some(Err(Error::OverLimit)));
    assert!(second.identify(Some(&"a".into()), || false).is_err());
    drop(first);
    assert!(second.try_reserve(MIB));
}

#[test]
fn writes_take_turns_by_their_bytes_and_a_short_one_needs_none() {
    let admission = admission("");
    let (large, small) = (call(&user(&admission, "a")), call(&user(&admission, "b")));
    let mut turns: Vec<(char, Turn)> = Vec::new();
    turns.extend((0..3).map(|_| ('L', large.queue(Work::Write, MIB))));
    turns.extend((0..4).map(|_| ('s', small.queue(Work::Write, MIB / 2))));
    assert!(small.queue(Work::Write, WRITE_COST_MIN).has_begun());
    let mut order = String::new();
    while let Some(at) = turns.iter_mut().position(|(_, it)| it.begun().now_or_never().is_some()) {
        order.push(turns.remove(at).0);
    }
    assert_eq!(order, "LssLssL");
}

async fn grow(call: Permit, bytes: usize) -> Permit {
    call.wait_for(bytes / 2).await;
    call.wait_for(bytes).await;
    call
}

proptest! {
    #[test]
    fn waiting_calls_get_done_and_nothing_stays_counted(
        steps in prop::collection::vec((0..4_usize, 0..8_u8, 0..60 * MIB), 1..60),
    ) {
        let admission = admission("");
        let mut connections = vec![stranger(&admission, 9, 1000).expect("there is room")];
        connections.extend(["a", "b", "c"].map(|name| user(&admission, name)));
        let mut calls = Vec::new();
        for (client, step, bytes) in steps {
            match step {
                0 if !calls.is_empty() => drop(calls.remove(bytes % calls.len())),
                1 => pass(&admission, 1),
                _ => {
                    let call = connections[client].call(Kind::default(), 1000, false);
                    calls.extend(call.map(|call| grow(call, bytes).boxed().shared()));
                }
            }
            calls.iter().for_each(|call| drop(call.clone().now_or_never()));
        }
        while !calls.is_empty() {
            let before = calls.len();
            calls.retain(|call| call.clone().now_or_never().is_none());
            calls.retain(|call| call.clone().now_or_never().is_none());
            prop_assert!(calls.len() < before, "{} calls wait for each other", before);
        }
        drop(connections);
        prop_assert_eq!(admission.held_bytes(), 0);
        prop_assert!(admission.with(|it| it.ledger.accounts.is_empty()));
    }
}
