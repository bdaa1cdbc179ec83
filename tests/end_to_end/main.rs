//! Tests that every accepted request can be applied: now, at every later start from the log or a
//! checkpoint, and from a backup. The clients here send fuzzed requests. Some of the logs contain
//! entries that only an earlier release accepted.

mod machine;

use bytes::Bytes;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::compare;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};
use detcd_proto::v3lockpb::UnlockRequest;
use detcd_server::{Caller, Server};
use detcd_state::apply::request;
use detcd_state::apply::request::Op;
use detcd_state::auth::Identity;
use machine::{CALLS, Machine, end_to_end};
use proptest::prelude::*;
use prost::Message;
use prost::encoding::WireType;
use std::path::Path;
use tonic::{Code, Status};

/// Runs a future with a stack as small as that of a thread in a pool.
fn on_a_short_stack(future: impl Future<Output = ()> + Send + 'static) {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(future);
    };
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(run);
    thread.expect("a thread").join().expect("nothing panics");
}

/// A put inside of this many transactions, encoded. Some are too deep to exist as a Rust value.
fn nested(depth: usize) -> Vec<u8> {
    let field = |tag, message: Vec<u8>| {
        let mut field = Vec::new();
        prost::encoding::encode_key(tag, WireType::LengthDelimited, &mut field);
        prost::encoding::encode_varint(message.len() as u64, &mut field);
        [field, message].concat()
    };
    let put = pb::PutRequest { key: "deep".into(), value: "x".into(), ..Default::default() };
    // The fields `request_put` and `request_txn` of an operation, and `success` of a transaction.
    let put = field(2, field(2, put.encode_to_vec()));
    (1..depth).fold(put, |txn, _| field(2, field(4, txn)))
}

async fn ask(machine: &Machine, server: &Server, path: &str, message: &[u8]) -> Status {
    let response = machine.call(server, path, message).await;
    response.expect("a response").err().unwrap_or_else(|| Status::ok(""))
}

#[test]
fn what_could_not_be_applied_is_refused() {
    on_a_short_stack(async {
        let machine = Machine::default();
        let server = machine.start("/data").await;
        let txn = "/etcdserverpb.KV/Txn";
        for depth in [1, 32, 33, 49, 50, 51, 5_000] {
            let status = ask(&machine, &server, txn, &nested(depth)).await;
            let known = match depth {
                ..=32 => (Code::Ok, ""),
                _ => (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
            };
            assert_eq!((status.code(), status.message()), known, "{depth}");
        }
        let empty = "etcdserver: key is not provided";
        let leader = || Some(LeaderKey::default());
        let proclaim = ProclaimRequest { leader: leader(), value: "x".into() };
        let status =
            ask(&machine, &server, "/v3electionpb.Election/Proclaim", &proclaim.encode_to_vec())
                .await;
        assert_eq!(status.message(), empty);
        let resign = ResignRequest { leader: leader() };
        let status =
            ask(&machine, &server, "/v3electionpb.Election/Resign", &resign.encode_to_vec()).await;
        assert_eq!(status.message(), empty);
        let unlock = UnlockRequest::default();
        let status = ask(&machine, &server, "/v3lockpb.Lock/Unlock", &unlock.encode_to_vec()).await;
        assert_eq!(status.message(), empty);
        let remove = pb::MemberRemoveRequest::default();
        let status =
            ask(&machine, &server, "/etcdserverpb.Cluster/MemberRemove", &remove.encode_to_vec())
                .await;
        assert_eq!(status.message(), "etcdserver: member not found");
        machine.check_every_recovery(server, "/data").await;
    });
}

/// Puts an entry into the log that clients can no longer send.
async fn log(server: &Server, op: Op) {
    let (id, data) = (1, request::encode(1, &Identity::Anonymous, op));
    assert!(server.handle().internals.propose_unchecked(id, data).await, "the member runs");
}

#[test]
fn what_an_earlier_release_let_into_the_log_does_no_harm() {
    on_a_short_stack(async {
        let machine = Machine::default();
        let server = machine.start("/data").await;
        let put = |value: &'static str, lease| {
            Op::Put(pb::PutRequest { value: value.into(), lease, ..Default::default() })
        };
        let delete = Op::DeleteRange(pb::DeleteRangeRequest::default());
        let txn = pb::TxnRequest::decode(&nested(50)[..]).expect("the deepest that is read");
        log(&server, Op::LeaseGrant(pb::LeaseGrantRequest { ttl: 9_000, id: 7 })).await;
        for op in [put("a", 0), delete.clone(), put("b", 7), Op::Txn(txn), put("c", 0)] {
            log(&server, op).await;
        }
        machine.check_every_recovery(server, "/data").await;

        let machine = Machine::default();
        let server = machine.start("/data").await;
        log(&server, put("a", 0)).await;
        log(&server, delete).await;
        machine.check_every_recovery(server, "/data").await;
    });
}

#[test]
fn the_alarm_of_a_removed_member_is_taken_back() {
    on_a_short_stack(async {
        let machine = Machine::default();
        let server = machine.start("/data").await;
        let handle = server.handle();
        let caller = Caller::anonymous();
        let url = vec!["http://127.0.0.1:1".to_string()];
        let added = machine.soon("a learner", handle.cluster.add(&caller, url, true)).await;
        let (member, _) = added.expect("one learner may be added");
        let removed = machine.soon("a removal", handle.cluster.remove(&caller, member.id)).await;
        removed.expect("a learner may go");
        let raise = |member_id| {
            let (action, alarm) = (AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
            handle.maintenance.alarm(&caller, pb::AlarmRequest { action, member_id, alarm })
        };
        let (stranger, gone) = (7, member.id);
        for member in [stranger, gone] {
            machine.soon("an alarm", raise(member)).await.expect("anybody may raise one");
        }
        let raised = || handle.state.read().alarms.list(pb::AlarmType::Nospace);
        let ended = async {
            while raised().iter().any(|alarm| alarm.member_id == gone) {
                tokio::task::yield_now().await;
            }
        };
        machine.soon("the end of the alarm", ended).await;
        assert_eq!(
            raised().len(),
            1,
            "the alarm for an id that never was a member is the client's"
        );
        machine.stop(server).await;
    });
}

#[test]
fn what_the_fuzzer_found_is_applied_and_recovered() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/fuzz_end_to_end");
    let inputs = std::fs::read_dir(corpus).expect("inputs are kept");
    for input in inputs {
        let bytes = std::fs::read(input.expect("an entry").path()).expect("a file");
        on_a_short_stack(async move { end_to_end(&bytes).await });
    }
}

fn fuzzed_number() -> impl Strategy<Value = i64> {
    prop_oneof![4 => 0..4_i64, 1 => Just(-1), 1 => Just(i64::MAX), 1 => Just(i64::MIN)]
}

fn fuzzed_key() -> impl Strategy<Value = Bytes> {
    prop::sample::select(vec!["", "\0", "a", "a/", "a/1", "b"]).prop_map(Bytes::from)
}

fn fuzzed_op() -> impl Strategy<Value = pb::RequestOp> {
    let request = prop_oneof![
        (fuzzed_key(), fuzzed_number(), any::<(bool, bool, bool)>()).prop_map(
            |(key, lease, flags)| {
                let (prev_kv, ignore_value, ignore_lease) = flags;
                let value = if ignore_value { Bytes::new() } else { key.clone() };
                let put = pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease };
                Request::RequestPut(put)
            }
        ),
        (fuzzed_key(), fuzzed_key(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
        }),
        (fuzzed_key(), fuzzed_key(), fuzzed_number(), fuzzed_number()).prop_map(
            |(key, range_end, revision, limit)| {
                let range =
                    pb::RangeRequest { key, range_end, revision, limit, ..Default::default() };
                Request::RequestRange(range)
            }
        ),
    ];
    prop::option::weighted(0.95, request).prop_map(|request| pb::RequestOp { request })
}

fn fuzzed_txn() -> impl Strategy<Value = pb::TxnRequest> {
    let compare = (fuzzed_key(), -1..5_i32, -1..6_i32, fuzzed_number()).prop_map(
        |(key, result, target, number)| pb::Compare {
            result,
            target,
            key,
            range_end: Bytes::new(),
            target_union: Some(compare::TargetUnion::ModRevision(number)),
        },
    );
    let ops = || prop::collection::vec(fuzzed_op(), 0..4);
    (prop::collection::vec(compare, 0..2), ops(), ops())
        .prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
}

/// A call of the API, encoded as `way::calls` reads it.
fn fuzzed_call() -> impl Strategy<Value = Vec<u8>> {
    let number = |path: &str| CALLS.iter().position(|call| *call == path).expect("it is a call");
    let call = move |path: &str, message: Vec<u8>| {
        let length = u16::try_from(message.len()).expect("it is short").to_le_bytes();
        [&[number(path) as u8], &length[..], &message].concat()
    };
    prop_oneof![
        4 => fuzzed_op().prop_map(move |op| match op.request {
            Some(Request::RequestPut(put)) => call("/etcdserverpb.KV/Put", put.encode_to_vec()),
            Some(Request::RequestDeleteRange(delete)) => {
                call("/etcdserverpb.KV/DeleteRange", delete.encode_to_vec())
            }
            other => call("/etcdserverpb.KV/Range", other.map_or(Vec::new(), |_| vec![10, 0])),
        }),
        4 => fuzzed_txn().prop_map(move |txn| call("/etcdserverpb.KV/Txn", txn.encode_to_vec())),
        // Most messages begin with one or two numbers: ids, revisions, seconds.
        6 => (0..CALLS.len(), fuzzed_number(), fuzzed_number()).prop_map(move |(path, ttl, id)| {
            let grant = pb::LeaseGrantRequest { ttl, id };
            call(CALLS[path], grant.encode_to_vec())
        }),
        1 => (0..CALLS.len(), prop::collection::vec(any::<u8>(), 0..20))
            .prop_map(move |(path, message)| call(CALLS[path], message)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn whatever_clients_send_survives_every_recovery(
        calls in prop::collection::vec(fuzzed_call(), 1..40),
    ) {
        on_a_short_stack(async move { end_to_end(&calls.concat()).await });
    }
}
