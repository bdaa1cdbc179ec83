//! Every accepted request must be applicable immediately and after recovery from the WAL, a
//! checkpoint or a backup. The clients send fuzzed requests, and some logs contain entries that
//! only an earlier release accepted.

mod driver;

use crate::fixture::Machine;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};
use detcd_proto::v3lockpb::UnlockRequest;
use detcd_server::{Caller, Server};
use detcd_state::apply::request::Op;
use driver::{CALLS, check_every_recovery, end_to_end, start};
use kv_model::calls::Request;
use kv_model::generator::Generator;
use proptest::prelude::*;
use prost::Message;
use prost::encoding::WireType;
use std::path::Path;
use tonic::{Code, Status};

/// Runs a future on a stack as small as a pool thread's.
fn on_a_small_stack(future: impl Future<Output = ()> + Send + 'static) {
    let thread = std::thread::Builder::new().stack_size(2 << 20).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.unwrap().block_on(future);
    });
    thread.unwrap().join().unwrap();
}

/// Encodes a protobuf field that contains a message.
fn field(tag: u32, message: Vec<u8>) -> Vec<u8> {
    let mut head = Vec::new();
    prost::encoding::encode_key(tag, WireType::LengthDelimited, &mut head);
    prost::encoding::encode_varint(message.len() as u64, &mut head);
    [head, message].concat()
}

/// Encodes a put nested in `depth` transactions, which may be too deep to build as a Rust value.
fn nested_txn(depth: usize) -> Vec<u8> {
    let put = pb::PutRequest { key: "deep".into(), value: "x".into(), ..Default::default() };
    // The fields `request_put` and `request_txn` of an operation, and `success` of a transaction.
    let put = field(2, field(2, put.encode_to_vec()));
    (1..depth).fold(put, |txn, _| field(2, field(4, txn)))
}

async fn status_of(machine: &Machine, server: &Server, path: &str, message: &[u8]) -> Status {
    let response = driver::call(machine, server, path, message).await;
    response.unwrap().err().unwrap_or_else(|| Status::ok(""))
}

#[test]
fn transaction_nested_deeper_than_32_is_rejected() {
    on_a_small_stack(async {
        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;

        let txn = "/etcdserverpb.KV/Txn";
        for depth in [1, 32, 33, 49, 50, 51, 5_000] {
            let status = status_of(&machine, &server, txn, &nested_txn(depth)).await;
            let expected = match depth {
                ..=32 => (Code::Ok, ""),
                _ => (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
            };
            assert_eq!((status.code(), status.message()), expected, "{depth}");
        }

        check_every_recovery(&machine, server).await;
    });
}

#[test]
fn lock_and_election_requests_without_a_key_are_rejected() {
    on_a_small_stack(async {
        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;

        let proclaim = ProclaimRequest { leader: Some(LeaderKey::default()), value: "x".into() };
        let resign = ResignRequest { leader: Some(LeaderKey::default()) };
        for (path, without_key) in [
            ("/v3electionpb.Election/Proclaim", proclaim.encode_to_vec()),
            ("/v3electionpb.Election/Resign", resign.encode_to_vec()),
            ("/v3lockpb.Lock/Unlock", UnlockRequest::default().encode_to_vec()),
        ] {
            let status = status_of(&machine, &server, path, &without_key).await;
            assert_eq!(status.message(), "etcdserver: key is not provided", "{path}");
        }

        check_every_recovery(&machine, server).await;
    });
}

#[test]
fn removal_of_member_zero_is_rejected() {
    on_a_small_stack(async {
        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;

        let remove = pb::MemberRemoveRequest::default();
        let status = status_of(
            &machine,
            &server,
            "/etcdserverpb.Cluster/MemberRemove",
            &remove.encode_to_vec(),
        )
        .await;
        assert_eq!(status.message(), "etcdserver: member not found");

        check_every_recovery(&machine, server).await;
    });
}

/// Puts an entry into the log that clients can no longer send.
async fn propose_unchecked(machine: &Machine, server: &Server, op: Op) {
    let handle = server.handle();
    machine.run(handle.internals.propose_unchecked(op)).await.expect("entry should be applied");
}

fn put_empty_key(value: &'static str, lease: i64) -> Op {
    Op::Put(pb::PutRequest { value: value.into(), lease, ..Default::default() })
}

/// An earlier release accepted empty keys and transactions nested 50 deep. With such entries in its
/// log, a member recovers the same state from the log, a checkpoint and a backup.
#[test]
fn invalid_entries_of_an_earlier_release_survive_every_recovery() {
    on_a_small_stack(async {
        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;

        let delete = Op::DeleteRange(pb::DeleteRangeRequest::default());
        let txn = pb::TxnRequest::decode(&nested_txn(50)[..]).expect("maximum depth should decode");
        propose_unchecked(
            &machine,
            &server,
            Op::LeaseGrant(pb::LeaseGrantRequest { ttl: 9_000, id: 7 }),
        )
        .await;
        for op in [
            put_empty_key("a", 0),
            delete.clone(),
            put_empty_key("b", 7),
            Op::Txn(txn),
            put_empty_key("c", 0),
        ] {
            propose_unchecked(&machine, &server, op).await;
        }
        check_every_recovery(&machine, server).await;

        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;
        propose_unchecked(&machine, &server, put_empty_key("a", 0)).await;
        propose_unchecked(&machine, &server, delete).await;
        assert_eq!(server.handle().state.read().store.revision(), 3);
        check_every_recovery(&machine, server).await;
    });
}

/// Returns the member IDs that have an active NOSPACE alarm.
fn members_with_alarm(server: &Server) -> Vec<u64> {
    let alarms = server.handle().state.read().alarms.list(pb::AlarmType::Nospace);
    alarms.iter().map(|alarm| alarm.member_id).collect()
}

/// A removed member cannot clear its NOSPACE alarm, so the cluster does. An alarm for an
/// ID that was never a member stays active.
#[test]
fn the_alarm_of_a_removed_member_is_cleared() {
    on_a_small_stack(async {
        let machine = Machine::with_manual_clock();
        let server = start(&machine).await;
        let handle = server.handle();
        let caller = Caller::anonymous();

        let url = vec!["http://127.0.0.1:1".to_string()];
        let added = machine.run(handle.cluster.add(&caller, url, /* is_learner */ true)).await;
        let (member, _) = added.unwrap();
        let removed = machine.run(handle.cluster.remove(&caller, member.id)).await;
        removed.unwrap();

        let never_a_member = 7;
        for member_id in [never_a_member, member.id] {
            let request = pb::AlarmRequest {
                action: AlarmAction::Activate.into(),
                member_id,
                alarm: pb::AlarmType::Nospace.into(),
            };
            let raised = machine.run(handle.maintenance.alarm(&Caller::server(), request)).await;
            raised.unwrap();
        }

        let ended = async {
            while members_with_alarm(&server).contains(&member.id) {
                tokio::task::yield_now().await;
            }
        };
        machine.run(ended).await;
        assert_eq!(
            members_with_alarm(&server).len(),
            1,
            "the alarm for an ID that was never a member should remain"
        );
        machine.stop(server).await;
    });
}

/// Replays the fuzzer's corpus. No input causes a panic, or leaves a state that differs after a
/// restart or a restore.
#[test]
fn the_inputs_of_the_fuzz_corpus_survive_every_recovery() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/fuzz_end_to_end");
    let inputs = Vec::from_iter(std::fs::read_dir(corpus).unwrap());
    assert!(!inputs.is_empty());

    for input in inputs {
        let path = input.unwrap().path();
        println!("replaying {}", path.display());
        let bytes = std::fs::read(path).unwrap();
        on_a_small_stack(async move { end_to_end(&bytes).await });
    }
}

fn fuzzed_number() -> impl Strategy<Value = i64> {
    prop_oneof![4 => 0..4_i64, 1 => Just(-1), 1 => Just(i64::MAX), 1 => Just(i64::MIN)]
}

/// Encodes a call as `driver::parse_calls` reads it.
fn call(path: &str, message: Vec<u8>) -> Vec<u8> {
    let number = CALLS.iter().position(|call| *call == path).unwrap();
    let length = u16::try_from(message.len()).unwrap().to_le_bytes();
    [&[number as u8], &length[..], &message].concat()
}

/// Encodes a KV request with boundary values, and optionally with an invalid enum value.
fn kv_call((seed, has_unknown_enum): (u64, bool)) -> Vec<u8> {
    let mut generator = Generator::with_edge_cases(seed);
    generator.revision = 3;
    let mut request = generator.kv_request();
    if has_unknown_enum && let Some(invalid) = generator.with_unknown_enum(&request) {
        request = invalid;
    }

    let message = match &request {
        Request::Put(put) => put.encode_to_vec(),
        Request::Range(range) => range.encode_to_vec(),
        Request::Txn(txn) => txn.encode_to_vec(),
        Request::DeleteRange(delete) => delete.encode_to_vec(),
        other => unreachable!("not a KV request: {other}"),
    };
    call(&format!("/etcdserverpb.KV/{}", request.name()), message)
}

fn fuzzed_call() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => (any::<u64>(), prop::bool::weighted(0.2)).prop_map(kv_call),
        // An empty key, written out as field 1 with the length 0.
        1 => (0..CALLS.len()).prop_map(|path| call(CALLS[path], vec![10, 0])),
        // Most messages begin with one or two numbers: ids, revisions, seconds.
        6 => (0..CALLS.len(), fuzzed_number(), fuzzed_number()).prop_map(|(path, ttl, id)| {
            let grant = pb::LeaseGrantRequest { ttl, id };
            call(CALLS[path], grant.encode_to_vec())
        }),
        1 => (0..CALLS.len(), prop::collection::vec(any::<u8>(), 0..20))
            .prop_map(|(path, message)| call(CALLS[path], message)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12, failure_persistence: None, ..ProptestConfig::default()
    })]

    /// After random calls, valid or not, the member has the same state when it restarts from its
    /// log, restarts from a checkpoint, or is restored from a backup.
    #[test]
    fn state_after_arbitrary_requests_survives_every_recovery(
        calls in prop::collection::vec(fuzzed_call(), 1..40),
    ) {
        on_a_small_stack(async move { end_to_end(&calls.concat()).await });
    }
}
