//! Tests the admission rules without sockets.

use super::*;
use detcd_env::{ManualClock, SeededSecrets};
use detcd_proto::Error;
use futures::FutureExt;
use proptest::prelude::*;

const MIB: usize = 1 << 20;
const BUDGET: usize = 100 * MIB;

/// Admission control with a budget of `BUDGET`, and these `--user-limits`.
fn admission(users: &str) -> Arc<Admission> {
    let users = UserLimits::parse(users).unwrap();
    let limits = Limits { users, ..Limits::default() };
    let admission = Admission::new(&limits, Arc::new(ManualClock::new()), &SeededSecrets::new(1));
    admission.with_state(|state| state.budget.bytes = BUDGET);
    admission
}

/// Opens a connection from 10.0.0.`host` to a port that allows `port_limit` connections.
fn unauthenticated(admission: &Arc<Admission>, host: u8, port_limit: usize) -> Option<Permit> {
    Permit::connect(admission, Port::Clients, Some([10, 0, 0, host].into()), port_limit)
}

/// Opens a connection that belongs to the user `name`.
fn user(admission: &Arc<Admission>, name: &str) -> Permit {
    let connection = unauthenticated(admission, 1, 100_000).unwrap();
    connection.assign_client(ClientId::User(name.into()));
    connection
}

/// Starts a small RPC that is waiting for the server.
fn call(connection: &Permit) -> Permit {
    let call = connection.call(Kind::default(), 1000, false).unwrap();
    call.await_server();
    call
}

/// Opens RPCs that reserve 1 MiB each, until one would have to wait.
fn reserve_all_memory(connection: &Permit) -> Vec<Permit> {
    std::iter::repeat_with(|| call(connection)).take_while(|call| call.try_reserve(MIB)).collect()
}

fn is_evicted(permit: &Permit) -> bool {
    permit.evicted().now_or_never().is_some()
}

fn advance_secs(admission: &Admission, secs: usize) {
    (0..secs).for_each(|_| drop(admission.with_state(|state| state.tick(MonotonicTime::ZERO))));
}

/// Opens a long-lived stream that uses `bytes` of memory.
fn watch(connection: &Permit, bytes: usize) -> Option<Permit> {
    let stream = connection.call(Kind::LONG, bytes, false)?;
    stream.await_server();
    Some(stream)
}

#[test]
fn no_client_is_limited_while_memory_is_plentiful() {
    for clients in [1, 2000] {
        let admission = admission("");
        let connections = (0..2000).map(|n| user(&admission, &(n % clients).to_string()));
        let streams: Vec<Permit> = connections.filter_map(|it| watch(&it, 16 << 10)).collect();
        assert_eq!(streams.len(), 2000);

        // Although all clients stall, none is delayed, rejected or evicted.
        streams.iter().for_each(Permit::await_client);
        advance_secs(&admission, 100);
        assert_eq!(admission.with_state(|state| state.budget.actions), [0; 3]);
    }
}

#[test]
fn largest_client_leaves_memory_for_small_rpcs_and_small_clients() {
    let admission = admission("");
    let greedy = user(&admission, "a");
    let held = reserve_all_memory(&greedy);
    // Large reservations may fill 70 % of the budget, which includes the fixed charges.
    assert_eq!(held.len(), 69);

    // The same client may still make a small reservation, and another client large ones.
    assert!(call(&greedy).try_reserve(60 << 10));
    // Beyond 70 %, a client may hold up to a quarter of what the largest one holds.
    assert_eq!(reserve_all_memory(&user(&admission, "b")).len(), 17);
    assert!(!held.iter().any(is_evicted));
}

#[test]
fn stalled_clients_are_evicted_before_the_largest_client() {
    let admission = admission("");
    let [largest, frozen, waiting] = ["a", "b", "c"].map(|name| call(&user(&admission, name)));
    assert!(largest.try_reserve(55 * MIB) && frozen.try_reserve(10 * MIB));
    frozen.await_client();

    let mut reservation = waiting.reserve(20 * MIB).boxed();
    assert_eq!((&mut reservation).now_or_never(), None);

    // The largest client keeps making progress, unlike the frozen one.
    for _ in 0..5 {
        largest.await_client();
        advance_secs(&admission, 1);
    }
    assert!(is_evicted(&frozen) && !is_evicted(&largest));

    drop(frozen);
    assert_eq!(reservation.now_or_never(), Some(Ok(())));
}

#[test]
fn long_wait_evicts_only_a_much_larger_client() {
    // The holder's 65 MiB is evicted only if it is more than twice what the waiting client wants.
    for (wanted_mib, evicts) in [(20, true), (60, false)] {
        let admission = admission("");
        let [holder, waiting] = ["a", "b"].map(|name| call(&user(&admission, name)));
        assert!(holder.try_reserve(65 * MIB));

        let mut reservation = waiting.reserve(wanted_mib * MIB).boxed();
        assert_eq!((&mut reservation).now_or_never(), None);
        advance_secs(&admission, 30);
        assert_eq!(is_evicted(&holder), evicts);

        drop(holder);
        assert_eq!(reservation.now_or_never(), Some(Ok(())));
    }
}

#[test]
fn unsatisfiable_reservation_fails_instead_of_hanging() {
    let admission = admission("");
    let connection = user(&admission, "a");
    let read = call(&connection);
    assert!(matches!(read.reserve(81 * MIB).now_or_never(), Some(Err(Error::ResponseTooLarge(_)))));

    // This reservation fits in the budget, but not next to the client's own watchers.
    let _watchers = watch(&connection, 60 * MIB).unwrap();
    let mut reservation = read.reserve(30 * MIB).boxed();
    assert_eq!((&mut reservation).now_or_never(), None);
    advance_secs(&admission, 10);
    assert_eq!(reservation.now_or_never(), Some(Err(Error::OverLimit)));
}

#[test]
fn shrinking_the_budget_evicts_from_the_largest_client() {
    let admission = admission("");
    let small = call(&user(&admission, "a"));
    assert!(small.try_reserve(5 * MIB));
    let _large = reserve_all_memory(&user(&admission, "b"));

    admission.with_state(|state| state.budget.bytes = BUDGET / 2);
    advance_secs(&admission, 1);
    assert!(admission.held_bytes() <= BUDGET / 2 && !is_evicted(&small));
}

#[test]
fn urgent_rpc_is_admitted_despite_a_flood_from_the_same_client() {
    let greedy = user(&admission(""), "root");
    let _flood: Vec<Permit> =
        std::iter::from_fn(|| greedy.call(Kind::default(), MIB, false)).collect();
    assert!(greedy.call(Kind::URGENT, MIB, false).is_some());
}

#[test]
fn unauthenticated_connections_are_evicted_only_under_pressure() {
    let admission = admission("");
    let identified = user(&admission, "a");
    let early = unauthenticated(&admission, 2, 8).unwrap();
    let unfinished = early.call(Kind::default(), 1000, false).unwrap();
    advance_secs(&admission, 100);

    // Nine silent connections from one host exceed the port's limit of eight, together with the
    // two earlier connections. The oldest three of that host are evicted.
    let silent: Vec<Permit> = (0..9).filter_map(|_| unauthenticated(&admission, 3, 8)).collect();
    assert_eq!(silent.iter().position(|connection| !is_evicted(connection)), Some(3));
    assert!(![identified, early, unfinished].iter().any(is_evicted));

    // Unauthenticated clients get at most half of the budget.
    let _flood: Vec<_> = (0..20_000).map(|_| unauthenticated(&admission, 4, 100_000)).collect();
    assert!(admission.held_bytes() <= BUDGET / 2 + MIB);
}

#[test]
fn reads_do_not_consume_write_capacity() {
    let admission = admission("");
    let [writer, reader] = ["a", "b"].map(|name| call(&user(&admission, name)));
    let _read = reader.queue(WorkKind::Read, 1);
    let writes: Vec<QueueSlot> = (0..24).map(|_| writer.queue(WorkKind::Write, 200_000)).collect();
    assert!(writes.iter().all(QueueSlot::is_ready));
}

#[test]
fn releasing_retained_memory_keeps_only_the_request_buffer() {
    let admission = admission("");
    let stream = call(&user(&admission, "a"));
    let before = admission.held_bytes();
    assert_eq!((stream.retain_request_bytes(MIB), stream.retain_bytes(9 * MIB)), (Ok(()), Ok(())));
    stream.release_retained_above(0);
    assert_eq!(admission.held_bytes() - before, MIB);
}

#[test]
fn rpc_without_token_is_not_charged_to_the_previous_user() {
    let connection = user(&admission("a:requests=1"), "a");

    // The user may send one request per second. Requests without a token do not count.
    assert!((0..5).all(|_| call(&connection).identify(None, || false).is_ok()));
    let as_user = || call(&connection).identify(Some(&"a".into()), || false).is_ok();
    assert!(as_user() && !as_user());
}

#[test]
fn client_at_connection_limit_loses_a_connection_to_a_new_client() {
    let admission = admission("");
    let connect = |name: &str| {
        let connection = unauthenticated(&admission, 1, 100).expect("new client should connect");
        connection.assign_client(ClientId::User(name.into()));
        connection
    };

    // Of the port's 100 connections, 16 are reserved for clients that have just connected.
    let all: Vec<Permit> = (0..200).map(|_| connect("a")).filter(|it| !is_evicted(it)).collect();
    assert_eq!(all.len(), 84);
    assert!(!is_evicted(&connect("b")) && all.iter().any(is_evicted));
}

#[test]
fn user_is_rejected_while_its_byte_limit_is_exhausted() {
    let connection = user(&admission("a:bytes=100000"), "a");
    let first = call(&connection);
    let second = call(&connection);

    // A single RPC may exceed the user's limit, which then blocks the user's other RPCs.
    assert!(first.try_reserve(MIB) && first.try_reserve(2 * MIB));
    assert_eq!(second.reserve(MIB).now_or_never(), Some(Err(Error::OverLimit)));
    let rejection = second.identify(Some(&"a".into()), || false).unwrap_err();
    assert_eq!(rejection.message(), "etcdserver: too many requests");
    drop(first);
    assert!(second.try_reserve(MIB));
}

#[test]
fn writes_are_scheduled_by_size_and_idle_clients_skip_the_queue() {
    let admission = admission("");
    let large = call(&user(&admission, "a"));
    let small = call(&user(&admission, "b"));
    let mut writes: Vec<(char, QueueSlot)> = Vec::new();
    writes.extend((0..3).map(|_| ('L', large.queue(WorkKind::Write, 8 * MIB))));
    writes.extend((0..4).map(|_| ('s', small.queue(WorkKind::Write, 4 * MIB))));

    // A client without queued writes does not wait.
    assert!(call(&user(&admission, "c")).queue(WorkKind::Write, WRITE_COST_MIN).is_ready());

    // Two small writes run for each write of twice the size.
    let mut order = String::new();
    while let Some(at) = writes.iter_mut().position(|(_, it)| it.ready().now_or_never().is_some()) {
        order.push(writes.remove(at).0);
    }
    assert_eq!(order, "LssLssL");
}

/// Simulates 100 s in which a login arrives every `interval_ms`, takes 80 ms and times out after 2
/// s. Returns the number of successful logins.
fn successful_logins(interval_ms: usize) -> usize {
    struct Login {
        queue_slot: QueueSlot,
        arrived_ms: usize,
        started_ms: Option<usize>,
    }

    let admission = admission("");
    let caller = call(&user(&admission, "a"));
    let mut logins = Vec::new();
    let mut successes = 0;
    for now_ms in (0..100_000).step_by(4) {
        if now_ms % interval_ms == 0 {
            let queue_slot = caller.queue(WorkKind::Login, 1);
            logins.push(Login { queue_slot, arrived_ms: now_ms, started_ms: None });
        }

        logins.retain_mut(|login| {
            if login.started_ms.is_none() && login.queue_slot.ready().now_or_never().is_some() {
                login.started_ms = Some(now_ms);
            }

            // A running password hash can't be canceled.
            let has_timed_out = now_ms - login.arrived_ms >= 2000;
            let Some(started_ms) = login.started_ms else { return !has_timed_out };
            let is_done = now_ms - started_ms >= 80;
            successes += usize::from(is_done && !has_timed_out);
            !is_done
        });
    }
    successes
}

#[test]
fn login_goodput_is_maintained_under_overload() {
    let at_capacity = successful_logins(40);
    assert!(at_capacity > 2400, "{at_capacity}");

    // Shorter intervals exceed the capacity, but at least 90 % as many logins must still succeed.
    for interval_ms in [36, 28, 16, 8] {
        let overloaded = successful_logins(interval_ms);
        assert!(overloaded > at_capacity * 9 / 10, "every {interval_ms} ms: {overloaded}");
    }
}

#[test]
fn oldest_login_is_not_starved_while_others_are_canceled() {
    let admission = admission("");
    let caller = call(&user(&admission, "a"));
    let login = || caller.queue(WorkKind::Login, 1);
    let mut others = vec![login(), login()];
    let mut patient = login();

    for _ in 0..20 {
        // Two logins arrive and one of them is canceled. Then a running login finishes.
        others.push(login());
        drop(login());
        let done = others.iter_mut().position(|other| other.ready().now_or_never().is_some());
        others.remove(done.unwrap());
    }
    assert!(patient.ready().now_or_never().is_some());
}

#[test]
fn login_concurrency_scales_with_cores() {
    for (cores, expected) in [(1, 1), (2, 2), (4, 3), (16, 15)] {
        let limits = Limits { cores, ..Limits::default() };
        let admission =
            Admission::new(&limits, Arc::new(ManualClock::new()), &SeededSecrets::new(1));
        let caller = call(&user(&admission, "a"));

        let logins: Vec<QueueSlot> = (0..20).map(|_| caller.queue(WorkKind::Login, 1)).collect();
        assert_eq!(logins.iter().filter(|login| login.is_ready()).count(), expected);
    }
}

/// Reserves half of `bytes` and then all of it, unless the RPC is evicted first.
async fn grow(call: Permit, bytes: usize) -> Permit {
    let growth = async {
        if call.wait_for(bytes / 2).await.is_ok() {
            let _may_be_rejected = call.wait_for(bytes).await;
        }
    };
    futures::future::select(call.evicted().boxed(), growth.boxed()).await;
    call
}

proptest! {
    #[test]
    fn reservations_neither_deadlock_nor_leak(
        steps in prop::collection::vec((0..4_usize, 0..8_u8, 0..60 * MIB), 1..60),
    ) {
        let admission = admission("");
        let mut connections = vec![unauthenticated(&admission, 9, 1000).unwrap()];
        connections.extend(["a", "b", "c"].map(|name| user(&admission, name)));
        let mut calls = Vec::new();
        for (client, step, bytes) in steps {
            match step {
                0 if !calls.is_empty() => drop(calls.remove(bytes % calls.len())),
                1 => advance_secs(&admission, 1),
                _ => {
                    let call = connections[client].call(Kind::default(), 1000, false);
                    calls.extend(call.map(|call| grow(call, bytes).boxed().shared()));
                }
            }
            calls.iter().for_each(|call| drop(call.clone().now_or_never()));
        }

        // Every reservation eventually succeeds, fails or is evicted.
        while !calls.is_empty() {
            let before = calls.len();
            calls.retain(|call| call.clone().now_or_never().is_none());
            advance_secs(&admission, 10);
            calls.retain(|call| call.clone().now_or_never().is_none());
            advance_secs(&admission, 10);
            calls.retain(|call| call.clone().now_or_never().is_none());
            prop_assert!(calls.len() < before, "{} calls wait for each other", before);
        }
        drop(connections);
        prop_assert_eq!(admission.held_bytes(), 0);
        prop_assert!(admission.with_state(|it| it.budget.ledger.accounts.is_empty()));
    }
}

#[test]
fn range_burst_does_not_reject_watchers_on_an_open_stream() {
    let admission = admission("");
    let connection = user(&admission, "a");
    let stream = watch(&connection, 1000).unwrap();

    let lists = reserve_all_memory(&connection);
    // The ranges will free their memory soon, so the stream may grow beyond the normal level.
    assert!(stream.retain_bytes(2 * MIB).is_ok());

    drop(lists);

    // Watchers are still limited by their own size.
    assert_eq!(stream.retain_bytes(75 * MIB), Err(Error::OverLimit));
}
