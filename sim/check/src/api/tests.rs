//! Tests the checker with a valid handwritten history and one mutation per kind of error.

use crate::causes::conditions::Conditions;
use crate::coverage::Coverage;
use crate::guarantee::Guarantee;
use crate::guarantee::Violation;
use crate::history::calls::{Request, Response};
use crate::history::*;
use detcd_proto::authpb::{Permission, permission};
use detcd_proto::etcdserverpb::*;
use detcd_proto::mvccpb::{Event, KeyValue};
use detcd_proto::raftpb::request::Op;
use detcd_proto::{Error, raftpb, to_status};
use sim_machine::time::SECOND;

/// A message with these fields, and the defaults of all others.
macro_rules! with {
    ($($kind:ident)::+ { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let message = $($kind)::+ { $($field: $value.into(),)* ..Default::default() };
        message
    }};
}

const LEASE: i64 = 7;
/// Alice's token, which ends with the index of the entry that issued it.
const TOKEN: &str = "letters.12";

// The positions of some calls in `history`.
const FIRST_PUT: usize = 0;
const PERMITTED_READ: usize = 5;
const FORBIDDEN_READ: usize = 6;
const WITH_INVALIDATED_TOKEN: usize = 8;

fn check(history: &History) -> Result<(), Violation> {
    super::check::check(history, &Conditions::default(), &mut Coverage::default())
}

fn header(revision: i64) -> ResponseHeader {
    with!(ResponseHeader { revision: revision, raft_term: 1_u64 })
}

fn put(value: &'static str) -> PutRequest {
    with!(PutRequest { key: "a", value: value })
}

/// The three versions of the key `a`.
fn version(version: i64) -> KeyValue {
    let (revision, value) = [(2, "unique-1"), (5, "unique-3"), (6, "later")][version as usize - 1];
    let kv = with!(KeyValue { key: "a", value: value, version: version });
    KeyValue { create_revision: 2, mod_revision: revision, ..kv }
}

/// A transaction in a transaction, which puts a key with the lease.
fn nested() -> (TxnRequest, TxnResponse) {
    let txn = |op| with!(TxnRequest { success: [RequestOp { request: Some(op) }] });
    let done =
        |op| with!(TxnResponse { succeeded: true, responses: [ResponseOp { response: op }] });
    let put = with!(PutRequest { key: "b", value: "unique-2", lease: LEASE });
    let inner = done(Some(response_op::Response::ResponsePut(PutResponse::default())));
    let response = done(Some(response_op::Response::ResponseTxn(inner)));
    let request = txn(request_op::Request::RequestTxn(txn(request_op::Request::RequestPut(put))));
    (request, TxnResponse { header: Some(header(3)), ..response })
}

/// An entry of term 1, after which the store is at `revision`.
fn entry(user: &str, auth_revision: u64, op: Op, revision: i64) -> Entry {
    let request = with!(raftpb::Request { username: user, auth_revision: auth_revision, op: op });
    Entry { term: 1, request: Some(request), revision: Some(revision), ..Entry::default() }
}

/// The entries 1 to 16.
fn log() -> Vec<Entry> {
    let add = |name: &str| {
        Op::AuthUserAdd(with!(AuthUserAddRequest { name: name, hashed_password: "x" }))
    };
    let grant = |u: &str, r: &str| {
        Op::AuthUserGrantRole(with!(AuthUserGrantRoleRequest { user: u, role: r }))
    };
    let perm = with!(Permission { perm_type: permission::Type::Readwrite, key: "a" });
    let permit = with!(AuthRoleGrantPermissionRequest { name: "role", perm: perm });
    let revoke = with!(AuthRoleRevokePermissionRequest { role: "role", key: "a" });
    let token = with!(raftpb::AuthToken { username: "alice", token: "letters" });
    let password = with!(AuthUserChangePasswordRequest { name: "alice", hashed_password: "y" });
    let anonymous = |op, revision| entry("", 0, op, revision);
    vec![
        anonymous(Op::Put(put("unique-1")), 2),
        anonymous(Op::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 10 }), 2),
        anonymous(Op::Txn(nested().0), 3),
        anonymous(Op::LeaseRevoke(LeaseRevokeRequest { id: LEASE }), 4),
        anonymous(add("root"), 4),
        anonymous(grant("root", "root"), 4),
        anonymous(add("alice"), 4),
        anonymous(Op::AuthRoleAdd(with!(AuthRoleAddRequest { name: "role" })), 4),
        anonymous(Op::AuthRoleGrantPermission(permit), 4),
        anonymous(grant("alice", "role"), 4),
        anonymous(Op::AuthEnable(AuthEnableRequest {}), 4),
        anonymous(Op::AuthToken(token), 4),
        entry("alice", 7, Op::Put(put("unique-3")), 5),
        entry("root", 7, Op::AuthRoleRevokePermission(revoke), 5),
        entry("root", 8, Op::Put(put("later")), 6),
        entry("root", 8, Op::AuthUserChangePassword(password), 6),
    ]
}

/// The context of a call made between log entries `first` and `last`. From entry 12 on, the caller
/// is Alice.
fn context(first: u64, last: u64) -> Context {
    let (token, window) =
        ((first >= 12).then(|| TOKEN.into()), Window { local: first, first, last });
    Context { token, knows_token: true, window, ..Context::default() }
}

type Outcome = Option<Result<Response, (tonic::Code, String)>>;

fn rejected(error: Error) -> Outcome {
    let status = to_status(error);
    Some(Err((status.code(), status.message().into())))
}

fn written(revision: i64) -> Outcome {
    Some(Ok(Response::Put(with!(PutResponse { header: header(revision) }))))
}

fn found(kv: KeyValue, revision: i64) -> Outcome {
    Some(Ok(Response::Range(with!(RangeResponse {
        header: header(revision),
        kvs: [kv],
        count: 1
    }))))
}

fn no_leases() -> Outcome {
    Some(Ok(Response::LeaseLeases(with!(LeaseLeasesResponse { header: header(6) }))))
}

/// The valid calls for `log`. Alice loses her permission in entry 14, and her token in entry 16.
fn calls() -> Vec<Call> {
    let call =
        |first, last, request, outcome| Call { context: context(first, last), request, outcome };
    let read = || Request::Range(with!(RangeRequest { key: "a" }));
    let list = || Request::LeaseLeases(LeaseLeasesRequest {});
    let grant = Request::LeaseGrant(LeaseGrantRequest { id: 0, ttl: 10 });
    let granted = with!(LeaseGrantResponse { header: header(2), id: LEASE, ttl: 10 });
    let revoke = Request::LeaseRevoke(LeaseRevokeRequest { id: LEASE });
    let revoked = with!(LeaseRevokeResponse { header: header(4) });
    vec![
        call(0, 1, Request::Put(put("unique-1")), written(2)),
        call(1, 2, grant, Some(Ok(Response::LeaseGrant(granted)))),
        call(2, 3, Request::Txn(nested().0), Some(Ok(Response::Txn(nested().1)))),
        call(3, 4, revoke, Some(Ok(Response::LeaseRevoke(revoked)))),
        call(12, 13, Request::Put(put("unique-3")), written(5)),
        call(13, 13, read(), found(version(2), 5)),
        call(15, 15, read(), rejected(Error::PermissionDenied)),
        call(15, 15, list(), no_leases()),
        call(16, 16, list(), rejected(Error::InvalidAuthToken)),
    ]
}

fn event(kv: KeyValue) -> WatchResponse {
    with!(WatchResponse { header: header(kv.mod_revision), events: [with!(Event { kv: kv })] })
}

fn progress(revision: i64) -> WatchResponse {
    with!(WatchResponse { header: header(revision) })
}

/// Alice watches `a` from its first version, until she loses the permission.
fn stream() -> Stream {
    let create = with!(WatchCreateRequest { key: "a", start_revision: 2 });
    let denied = to_status(Error::PermissionDenied);
    let cancel_reason = format!("rpc error: code = PermissionDenied desc = {}", denied.message());
    let responses = vec![
        WatchResponse { created: true, ..progress(4) },
        event(version(1)),
        progress(4),
        event(version(2)),
        WatchResponse { canceled: true, cancel_reason, ..progress(6) },
    ];
    let requests = vec![(0, watch_request::RequestUnion::CreateRequest(create))];
    let responses = responses.into_iter().map(|response| (0, response)).collect();
    Stream { context: context(12, 16), requests, responses, ..Stream::default() }
}

fn history() -> History {
    let limits = Limits { txn_ops: 128, request_bytes: 1 << 20, ..Limits::default() };
    History {
        entries: (1..).zip(log()).collect(),
        calls: calls(),
        streams: vec![stream()],
        limits,
        ..History::default()
    }
}

#[track_caller]
fn assert_violates(guarantee: Guarantee, falsify: impl FnOnce(&mut History)) {
    let mut history = history();
    falsify(&mut history);
    let violation = check(&history).expect_err("the history is false");
    assert_eq!(violation.guarantee, guarantee, "{violation}");
}

#[test]
fn valid_history_is_accepted() {
    assert_eq!(check(&history()).map_err(|violation| violation.to_string()), Ok(()));
}

#[test]
fn responses_are_checked_in_a_history_that_lacks_requests() {
    let check_responses = |history: &History| {
        super::check::check_responses(history, &Conditions::default(), &mut Coverage::default())
    };
    let mut partial = history();
    partial.calls.remove(FIRST_PUT);
    partial.streams[0].context.window.last = u64::MAX;
    assert!(check(&partial).is_err());
    assert_eq!(check_responses(&partial), Ok(()));

    let mut stale = partial.clone();
    stale.calls[PERMITTED_READ - 1].outcome = found(version(1), 4);
    assert_eq!(check_responses(&stale).unwrap_err().guarantee, Guarantee::ApiModel);

    partial.streams[0].responses.drain(1..3);
    assert_eq!(check_responses(&partial).unwrap_err().guarantee, Guarantee::Reliable);
}

#[test]
fn a_stale_read_is_rejected_unless_it_is_serializable() {
    let mut history = history();
    let call = &mut history.calls[PERMITTED_READ];
    call.context.window.local = 12;
    call.outcome = found(version(1), 4);
    assert_eq!(check(&history).unwrap_err().guarantee, Guarantee::ApiModel);

    let serializable = with!(RangeRequest { key: "a", serializable: true });
    history.calls[PERMITTED_READ].request = Request::Range(serializable);
    assert!(check(&history).is_ok());
}

#[test]
fn a_wrong_revision_is_rejected() {
    assert_violates(Guarantee::ApiModel, |history| history.calls[FIRST_PUT].outcome = written(1));
    assert_violates(Guarantee::ApiModel, |history| {
        history.entries.get_mut(&4).unwrap().revision = Some(3)
    });
}

#[test]
fn a_write_that_is_applied_twice_is_rejected() {
    let again = entry("root", 9, Op::Put(put("unique-1")), 7);
    assert_violates(Guarantee::RejectedIsNotApplied, |history| {
        _ = history.entries.insert(17, again)
    });
}

#[test]
fn applying_a_rejected_write_is_a_violation() {
    let outcome = rejected(Error::TooManyRequests);
    assert_violates(Guarantee::RejectedIsNotApplied, |history| {
        history.calls[FIRST_PUT].outcome = outcome
    });
}

#[test]
fn a_forbidden_call_that_succeeds_is_rejected() {
    let outcome = found(version(3), 6);
    assert_violates(Guarantee::Authorized, |history| {
        history.calls[FORBIDDEN_READ].outcome = outcome
    });
}

#[test]
fn a_permitted_call_that_is_denied_is_rejected() {
    for error in [Error::PermissionDenied, Error::InvalidAuthToken] {
        let deny = |history: &mut History| history.calls[PERMITTED_READ].outcome = rejected(error);
        assert_violates(Guarantee::NoSpuriousDenial, deny);
    }
}

#[test]
fn accepting_an_invalidated_token_is_a_violation() {
    assert_violates(Guarantee::Authorized, |history| {
        history.calls[WITH_INVALIDATED_TOKEN].outcome = no_leases()
    });
}

#[test]
fn missing_or_duplicate_event_is_a_violation() {
    // First the event for version 1 is missing, and then it is sent twice.
    assert_violates(Guarantee::Reliable, |history| _ = history.streams[0].responses.drain(1..3));
    assert_violates(Guarantee::Reliable, |history| {
        history.streams[0].responses[2].1 = event(version(1))
    });
}

#[test]
fn an_early_progress_notification_is_rejected() {
    // The notification claims revision 5 before the event of that revision was sent.
    assert_violates(Guarantee::Bookmarkable, |history| {
        history.streams[0].responses[2].1 = progress(5)
    });
}

#[test]
fn an_event_after_a_revoked_permission_is_rejected() {
    assert_violates(Guarantee::Authorized, |history| {
        history.streams[0].responses[4].1 = event(version(3))
    });
}

#[test]
fn revisions_must_respect_real_time_order() {
    // The put of revision 2 now begins after a read has returned revision 5.
    assert_violates(Guarantee::Linearizability, |history| {
        history.calls[PERMITTED_READ].context.returned_at = Some(1);
        history.calls[FIRST_PUT].context.called_at = 2;
    });
}

#[test]
fn checkpoint_records_and_leases_must_match_the_model() {
    let image = Image {
        index: 2,
        revision: 2,
        compacted: -1,
        records: vec![version(1)],
        leases: [(LEASE, 10)].into(),
        ..Image::default()
    };
    assert_eq!(check(&History { images: vec![image.clone()], ..history() }), Ok(()));

    let without_key = Image { records: Vec::new(), ..image.clone() };
    assert_violates(Guarantee::CheckpointIsExact, |history| history.images.push(without_key));
    let wrong_lease = Image { attached: [(LEASE, version(1).key)].into(), ..image.clone() };
    assert_violates(Guarantee::CheckpointIsExact, |history| history.images.push(wrong_lease));
    let without_lease = Image { leases: Default::default(), is_backup: true, ..image };
    assert_violates(Guarantee::BackupIsExact, |history| history.images.push(without_lease));
}

/// Expires the lease after `secs` seconds instead of revoking it.
fn expire(history: &mut History, secs: u64) {
    let expiry = with!(raftpb::LeaseExpire { term: 1_u64, ids: [LEASE], granted_at: [2_u64] });
    let entry = Entry { clocks: vec![secs * SECOND], ..entry("", 0, Op::LeaseExpire(expiry), 4) };
    history.entries.insert(4, entry);
    history.leaders.insert(1, 0);
    history.calls.retain(|call| !matches!(call.request, Request::LeaseRevoke(_)));
    history.calls.iter_mut().for_each(|call| call.context.clocks = vec![0]);
}

#[test]
fn lease_list_may_show_a_partially_applied_expiry() {
    let grant = |id| entry("", 0, Op::LeaseGrant(LeaseGrantRequest { id, ttl: 10 }), 1);
    let expiry = with!(raftpb::LeaseExpire { term: 1_u64, ids: [1, 2], granted_at: [1_u64, 2] });
    let expiry = Entry { clocks: vec![10 * SECOND], ..entry("", 0, Op::LeaseExpire(expiry), 1) };

    let check_listing = |ids: &[i64]| {
        let leases: Vec<_> = ids.iter().map(|id| LeaseStatus { id: *id }).collect();
        let list = with!(LeaseLeasesResponse { header: header(1), leases: leases });
        let request = Request::LeaseLeases(Default::default());
        let outcome = Some(Ok(Response::LeaseLeases(list)));
        let calls = vec![Call { context: context(3, 4), request, outcome }];

        let entries = (1..).zip([grant(1), grant(2), grant(3), expiry.clone()]).collect();
        let history = History { entries, calls, leaders: [(1, 0)].into(), ..History::default() };
        check(&history).map_err(|violation| violation.guarantee)
    };

    // Entry 4 expires leases 1 and 2. A listing may lack just one of them, but must have the
    // surviving lease 3, and not lease 4, which never existed.
    assert_eq!(check_listing(&[2, 3]), Ok(()));
    assert_eq!(check_listing(&[2]), Err(Guarantee::ApiModel));
    assert_eq!(check_listing(&[2, 3, 4]), Err(Guarantee::ApiModel));
}

#[test]
fn a_lease_may_expire_only_after_its_ttl() {
    let mut in_time = history();
    expire(&mut in_time, 10);
    assert_eq!(check(&in_time), Ok(()));
    assert_violates(Guarantee::NoEarlyExpiry, |history| expire(history, 9));
}

#[test]
fn a_lock_without_a_key_in_its_queue_is_rejected() {
    use detcd_proto::v3lockpb::{LockRequest, LockResponse};
    let request = Request::Lock(with!(LockRequest { name: "lock", lease: LEASE }));
    let outcome = Some(Ok(Response::Lock(with!(LockResponse { header: header(3) }))));
    assert_violates(Guarantee::LockFencing, |history| {
        history.calls.push(Call { context: context(2, 3), request, outcome })
    });
}

#[test]
fn a_header_with_a_wrong_id_or_an_old_term_is_rejected() {
    for header in [
        ResponseHeader { member_id: 9, ..header(5) },
        ResponseHeader { cluster_id: 9, ..header(5) },
        ResponseHeader { raft_term: 0, ..header(5) },
    ] {
        assert_violates(Guarantee::ApiModel, |history| {
            let call = &mut history.calls[PERMITTED_READ];
            call.context.member_id = Some(0);
            *call.outcome.as_mut().unwrap().as_mut().unwrap().header() = Some(header);
        });
    }
}

/// Reports `ttl` as remaining one second after the ten-second grant.
fn report_ttl(history: &mut History, ttl: i64) {
    history.calls[1].context.returned_at = Some(0);

    let response =
        with!(LeaseTimeToLiveResponse { header: header(2), id: LEASE, ttl: ttl, granted_ttl: 10 });
    history.calls.push(Call {
        context: Context { called_at: SECOND, returned_at: Some(SECOND), ..context(2, 2) },
        request: crate::history::requests::time_to_live(LEASE),
        outcome: Some(Ok(Response::LeaseTimeToLive(response))),
    });
}

#[test]
fn remaining_ttl_must_be_consistent_with_the_last_renewal() {
    let mut truthful = history();
    report_ttl(&mut truthful, 9);
    assert_eq!(check(&truthful), Ok(()));
    assert_violates(Guarantee::NoEarlyExpiry, |history| report_ttl(history, -1));
    assert_violates(Guarantee::TimelyExpiry, |history| report_ttl(history, 11));
}

/// Checkpoints a remaining TTL of four seconds, `secs` seconds after the ten-second grant.
fn save_ttl(history: &mut History, secs: u64) {
    let lease = raftpb::LeaseRemaining { id: LEASE, remaining_ttl: 4, granted_at: 2 };
    let saved = Op::LeaseCheckpoint(raftpb::LeaseCheckpoint { term: 1, leases: vec![lease] });
    history.entries.retain(|index, _| *index <= 2);
    history.entries.insert(3, Entry { at: secs * SECOND, ..entry("", 0, saved, 2) });

    history.streams.clear();
    history.calls.truncate(2);
    history.calls[1].context.returned_at = Some(0);
}

#[test]
fn checkpointed_ttl_must_be_consistent_with_the_last_renewal() {
    let mut truthful = history();
    save_ttl(&mut truthful, 6);
    assert_eq!(check(&truthful), Ok(()));

    // No clock can have used up six seconds after only one.
    assert_violates(Guarantee::NoEarlyExpiry, |history| save_ttl(history, 1));
}

#[test]
fn a_restore_must_attach_each_key_to_its_lease() {
    let leased = with!(KeyValue { key: "b", value: "unique-2", lease: LEASE, version: 1 });
    let image = Image {
        revision: 3,
        records: vec![version(1), KeyValue { create_revision: 3, mod_revision: 3, ..leased }],
        leases: [(LEASE, 10)].into(),
        attached: [(LEASE, "b".into())].into(),
        ..Image::default()
    };
    let mut restore =
        with!(crate::history::Restore { revision: 3, base_revision: 1, image: image });
    assert_eq!(check(&History { restores: vec![restore.clone()], ..history() }), Ok(()));

    restore.image.attached = [(LEASE, "a".into())].into();
    assert_violates(Guarantee::ArchiveIsExact, |history| history.restores.push(restore));
}

/// Alice's token ends with entry 16, which the member has not applied.
#[test]
fn revoked_token_may_list_members_only_in_a_serializable_read() {
    for linearizable in [false, true] {
        let mut context = context(16, 16);
        context.window.local = 15;
        let request = Request::MemberList(MemberListRequest { linearizable });
        let response = Response::MemberList(with!(MemberListResponse { header: header(0) }));

        let mut history = history();
        history.calls.push(Call { context, request, outcome: Some(Ok(response)) });
        let broken = check(&history).err().map(|violation| violation.guarantee);
        assert_eq!(broken, linearizable.then_some(Guarantee::Authorized));
    }
}

#[test]
fn lagging_member_must_not_reject_a_new_token() {
    // The member is at entry 11, and must wait for entry 12, which issues the token.
    assert_violates(Guarantee::NoSpuriousDenial, |history| {
        let mut context = context(13, 13);
        context.window.local = 11;
        let request = Request::Status(StatusRequest {});
        history.calls.push(Call { context, request, outcome: rejected(Error::InvalidAuthToken) });
    });
}

/// The brief text of the violation that `falsify` causes.
fn violation_text(falsify: impl FnOnce(&mut History)) -> String {
    let mut history = history();
    falsify(&mut history);
    check(&history).expect_err("the history is false").brief().text
}

#[test]
fn stale_read_names_both_requests() {
    let text = violation_text(|history| {
        let call = |client, at, request, outcome| {
            let number = Some(client as usize + 10);
            let context =
                Context { client, number, called_at: at, returned_at: Some(at), ..context(0, 1) };
            Call { context, request, outcome }
        };
        let read = Request::Range(with!(RangeRequest { key: "a" }));
        history.calls = vec![
            call(1, 1, Request::Put(put("v")), written(3)),
            call(2, 2, read, found(version(1), 2)),
        ];
    });

    let expected = "m0 Range a -> revision 2 (c2 #12): \
                    it began after m0 Put a = v -> revision 3 (c1 #11)";
    assert_eq!(text, expected);
}

#[test]
fn missed_event_and_wrong_revision_name_their_keys() {
    let text = violation_text(|history| _ = history.streams[0].responses.remove(1));
    assert!(text.ends_with("an event is missing: put a at revision 2"), "{text}");

    let text = violation_text(|history| history.entries.get_mut(&4).unwrap().revision = Some(3));
    assert_eq!(text, "revision 3 instead of 4 after entry 4 (LeaseRevoke 7, deletes b)");
}

#[test]
fn second_lock_holder_names_the_key_of_the_first() {
    use detcd_proto::v3lockpb::{LockRequest, LockResponse};

    let holder = Op::Put(with!(PutRequest { key: "jobs/1" }));
    let request = Request::Lock(with!(LockRequest { name: "jobs", lease: LEASE }));
    let outcome = Some(Ok(Response::Lock(with!(LockResponse { header: header(2) }))));
    let history = History {
        entries: [(1, entry("", 0, holder, 2))].into(),
        calls: vec![Call { context: context(1, 1), request, outcome }],
        ..History::default()
    };
    let model = crate::model::Model::of(&history);

    let verdict =
        super::locks::check(&history, &model, &Conditions::default(), &mut Coverage::default());

    let text = verdict.unwrap_err().brief().text;
    assert!(text.ends_with("jobs/1, created at revision 2, is first in the queue"), "{text}");
}

#[test]
fn event_for_an_unknown_watcher_is_rejected() {
    assert_violates(Guarantee::Unique, |history| history.streams[0].responses[1].1.watch_id = 5);
}

#[test]
fn previous_value_that_was_not_requested_is_rejected() {
    assert_violates(Guarantee::PrevKv, |history| {
        history.streams[0].responses[3].1.events[0].prev_kv = Some(version(1));
    });
}

#[test]
fn resumed_watch_must_not_skip_an_event() {
    let mut watch = stream();
    watch.responses.pop();
    assert_eq!(check(&History { resuming_watches: vec![watch.clone()], ..history() }), Ok(()));

    watch.responses.drain(1..3);
    assert_violates(Guarantee::Resumable, |history| history.resuming_watches.push(watch));
}

#[test]
fn watch_without_faults_must_get_a_response() {
    assert_violates(Guarantee::TimelyEvents, |history| {
        history.streams[0].responses.clear();
        history.streams[0].context.returned_at = Some(SECOND);
    });
}

#[test]
fn production_client_must_be_first_in_the_queue_of_its_lock() {
    let hold = |kv| LockHold {
        client: 0,
        name: "jobs".into(),
        kv,
        revision: 2,
        time: 0..1,
        end: HoldEnd::Finished,
    };

    assert_violates(Guarantee::MutualExclusion, |history| {
        history.lock_holds.push(hold(version(1)))
    });
}

#[test]
fn members_must_return_the_same_hash() {
    let add_hashes = |history: &mut History, hashes: [u32; 2]| {
        for hash in hashes {
            let response = with!(HashKvResponse {
                header: header(2),
                hash: hash,
                hash_revision: 2,
                compact_revision: -1
            });
            let request = Request::HashKV(HashKvRequest { revision: 2 });
            let outcome = Some(Ok(Response::HashKV(response)));
            history.calls.push(Call { context: context(1, 1), request, outcome });
        }
    };

    let mut agreeing = history();
    add_hashes(&mut agreeing, [7, 7]);
    assert_eq!(check(&agreeing), Ok(()));
    assert_violates(Guarantee::ReplicasAgree, |history| add_hashes(history, [7, 8]));
}
