//! No forwarded request can crash other members, a removed member receives no data, and messages
//! are rejected if they lack a checksum or come from an unsupported version.

use crate::security::client::{Client, TIMEOUT, WAIT};
use crate::security::members::start;
use bytes::Bytes;
use detcd_proto::etcdserverpb::PutRequest;
use detcd_proto::raftpb::peer_client::PeerClient;
use detcd_proto::raftpb::{self, PeerBatch, PeerHeader, RaftMessage, raft_message};
use detcd_raft::{Entry, EntryKind};
use detcd_server::batch_checksum;
use detcd_state::alarm::Alarms;
use detcd_state::apply::request::{self, Op};
use detcd_state::apply::{StateMachine, validation};
use detcd_state::auth::Identity;
use detcd_state::lease::Lessor;
use detcd_state::membership::Members;
use detcd_state::mvcc::Store;
use harness::{eventually_async, http};
use proptest::prelude::*;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, Value as Field};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::time::Duration;
use tonic::Code;

/// The faulty member's ID, which prefixes its request IDs.
const SENDER: u64 = 7;
const TOO_OLD: &str = "older than 1.0.0-rc.2";

/// Generates Raft log requests from their descriptors, so new request types are covered
/// automatically. Fields are often missing or set to extreme values.
struct Requests {
    rng: StdRng,
    /// One field of `Request` for each kind of operation.
    operations: Vec<FieldDescriptor>,
    /// The id of a member that exists.
    member: u64,
}

impl Requests {
    fn new(seed: u64, member: u64) -> Requests {
        let pool = DescriptorPool::decode(detcd_proto::DESCRIPTORS).unwrap();
        let request = pool.get_message_by_name("detcd.raft.Request").unwrap();
        let operations = request.oneofs().flat_map(|op| Vec::from_iter(op.fields())).collect();
        Requests { rng: StdRng::seed_from_u64(seed), operations, member }
    }

    /// Generates an encoded log entry. Most are marked server-issued, bypassing permission checks.
    fn next(&mut self) -> Bytes {
        let operation = self.operations.choose(&mut self.rng).unwrap().clone();
        let mut request = DynamicMessage::new(operation.parent_message().clone());
        request.set_field_by_name("id", Field::U64(SENDER << 48));
        request.set_field_by_name("by_server", Field::Bool(self.rng.random_bool(0.9)));
        request.set_field(&operation, self.value(&operation.kind(), 0));
        request.encode_to_vec().into()
    }

    fn value(&mut self, kind: &Kind, depth: usize) -> Field {
        let long = "x".repeat(40_000);
        let texts = ["", "\0", "a", "b", "root", "3.4.0", "http://127.0.0.1:1", &long];
        let rng = &mut self.rng;
        match kind {
            Kind::Message(kind) => {
                let mut message = DynamicMessage::new(kind.clone());
                for field in kind.fields() {
                    if depth < 5 && self.rng.random_bool(0.7) {
                        message.set_field(&field, self.field(&field, depth + 1));
                    }
                }
                Field::Message(message)
            }
            Kind::String => Field::String(texts.choose(rng).unwrap().to_string()),
            Kind::Bytes => Field::Bytes(texts.choose(rng).unwrap().to_string().into()),
            Kind::Int64 => Field::I64(*[i64::MIN, -1, 1, 2, 3, i64::MAX].choose(rng).unwrap()),
            Kind::Uint64 | Kind::Fixed64 => {
                Field::U64(*[1, 2, self.member, u64::MAX].choose(rng).unwrap())
            }
            Kind::Uint32 => Field::U32(*[1, 6, u32::MAX].choose(rng).unwrap()),
            Kind::Bool => Field::Bool(rng.random()),
            Kind::Enum(_) => Field::EnumNumber(rng.random_range(-1..6)),
            other => panic!("no generator for type {other:?}"),
        }
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Field {
        if !field.is_list() {
            return self.value(&field.kind(), depth);
        }
        let length = self.rng.random_range(1..3);
        Field::List((0..length).map(|_| self.value(&field.kind(), depth)).collect())
    }
}

/// Generates 300 requests from `seed`, and applies those that pass validation.
fn apply_validated_requests(seed: u64) {
    let members = Members::bootstrap(&[("m".into(), vec!["http://a:1".into()])], "token");
    let voters = members.voters();
    let mut requests = Requests::new(seed, voters[0]);
    let mut state = StateMachine::new(Store::new(), Lessor::new(1), members, Alarms::default());

    for _ in 0..300 {
        let data = requests.next();
        if validation::check_forwarded(&data).is_some() {
            let index = state.applied().index + 1;
            let entry = Entry { index, term: 1, kind: EntryKind::Normal, data };
            state.apply(&entry, Duration::from_secs(index));
        }
    }

    assert!(state.applied().index > 150, "validation rejected too many requests");
    assert_eq!(state.members.voters(), voters, "voters changed outside Raft");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn every_validated_forwarded_request_can_be_applied(seed: u64) {
        apply_validated_requests(seed);
    }
}

/// A regression test for a seed that the property test once failed on.
#[test]
fn validated_requests_from_seed_zero_can_be_applied() {
    apply_validated_requests(0);
}

/// Parses a number encoded as a JSON string.
fn number(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap()
}

/// Builds the header for a request from member `from` to the member that returned `status`.
fn header(status: &Value, from: u64) -> Option<PeerHeader> {
    Some(PeerHeader {
        cluster_id: number(&status["header"]["clusterId"]),
        to: number(&status["header"]["memberId"]),
        from,
        peer_urls: vec!["http://127.0.0.1:2".into()],
        ..Default::default()
    })
}

/// A valid batch that forwards these requests to the leader of `term`.
fn proposal(term: u64, entries: Vec<Bytes>) -> PeerBatch {
    batch(term, raft_message::Payload::Propose(raftpb::Propose { entries }))
}

fn batch(term: u64, payload: raft_message::Payload) -> PeerBatch {
    // A sender that has committed nothing fits any history.
    let anchor = Some(raftpb::Anchor::default());
    let message = RaftMessage { term, payload: Some(payload), anchor, ..Default::default() };
    let messages = vec![message.encode_to_vec().into()];
    let batch = PeerBatch { messages, lane: raftpb::Lane::Bulk.into(), ..Default::default() };
    PeerBatch { checksum: Some(batch_checksum(&batch)), ..batch }
}

/// Acts as a peer that sends invalid batches, none of which may be applied, and then a valid one.
#[tokio::test]
async fn batches_from_old_versions_or_without_a_checksum_are_rejected() {
    let cluster = start(1, &[]);
    let (client_url, peer_url) = cluster.addresses().remove(0);
    let client = Client::new(&client_url);
    let status = client.ok("Status", json!({})).await;
    let mut peer = PeerClient::connect(peer_url).await.unwrap();

    let put = PutRequest { key: "key".into(), ..Default::default() };
    let put = request::encode(SENDER << 48, &Identity::Server, Op::Put(put));
    let valid = proposal(number(&status["raftTerm"]), vec![put]);
    let first = PeerBatch { header: header(&status, SENDER), ..Default::default() };

    // These imitate releases 0.4, 0.5 and, after the loss of its vote, 1.0.0-rc.1.
    let without_checksum = PeerBatch { checksum: None, ..valid.clone() };
    let of_0_4 = PeerBatch { lane: 0, ..without_checksum.clone() };
    let of_0_5 = PeerBatch { is_too_old: true, ..valid.clone() };
    let recover = raftpb::Recover { nonce: 1, loss: Some(raftpb::Loss { last: None }) };
    let of_rc_1 = batch(0, raft_message::Payload::Recover(recover));
    for (batch, reason) in
        [(without_checksum, "corrupted"), (of_0_4, TOO_OLD), (of_0_5, TOO_OLD), (of_rc_1, TOO_OLD)]
    {
        let error = peer.messages(futures::stream::iter([first.clone(), batch])).await.unwrap_err();
        assert!(error.message().contains(reason), "{error}");
    }
    cluster.wait_for_log(0, TOO_OLD, WAIT).await;

    // The store starts at revision 1, so only this put and the client's have been applied.
    peer.messages(futures::stream::iter([first, valid])).await.unwrap();
    let response = client.ok("Put", json!({"key": "a2V5"})).await;
    assert_eq!(number(&response["header"]["revision"]), 3);
}

/// Acts as a leader that offers a snapshot, and sends it without a term as 1.0.0-rc.1 does.
#[tokio::test]
async fn snapshot_without_a_term_is_rejected() {
    let mut cluster = start(2, &[]);
    let addresses = cluster.addresses();
    let status = Client::new(&addresses[0].0).ok("Status", json!({})).await;
    let leader = Client::new(&addresses[1].0).ok("Status", json!({})).await;
    cluster.kill(1).unwrap();

    let voters = [&status, &leader].map(|status| number(&status["header"]["memberId"]));
    let header = header(&status, voters[1]);
    let term = number(&status["raftTerm"]) + 100;
    let offer =
        raftpb::SnapshotOffer { index: 1000, term, voters: voters.into(), learners: vec![] };
    let batches = [
        PeerBatch { header: header.clone(), ..Default::default() },
        batch(term, raft_message::Payload::Snapshot(offer)),
    ];
    let chunks = [
        raftpb::PushedChunk { header, ..Default::default() },
        raftpb::PushedChunk { chunk: Some(raftpb::SnapshotChunk::default()), ..Default::default() },
    ];

    let mut peer = PeerClient::connect(addresses[0].1.clone()).await.unwrap();
    let is_rejected = async || {
        peer.messages(futures::stream::iter(batches.clone())).await.unwrap();
        let pushed = peer.push_snapshot(futures::stream::iter(chunks.clone())).await;
        let mut requests = pushed.unwrap().into_inner();
        while let Ok(Some(_)) = requests.message().await {}
        cluster.log(0).unwrap().contains(TOO_OLD)
    };
    eventually_async(WAIT, "the snapshot is rejected", is_rejected).await;
}

/// Peers would reject the snapshots of a member that reports no term.
#[tokio::test]
async fn restarted_member_reports_its_term_before_any_election() {
    let mut cluster = start(2, &[]);
    let client_url = cluster.endpoints().remove(0);
    let term = number(&Client::new(&client_url).ok("Status", json!({})).await["raftTerm"]);
    cluster.kill(1).unwrap();
    cluster.kill(0).unwrap();

    let no_campaign = ["--election-timeout=50000", "--initial-election-tick-advance=false"];
    cluster.spawn_with(0, &no_campaign).unwrap();
    cluster.wait_for_log(0, "peer is not running yet", WAIT).await;

    let has_term = async || {
        let page = http::get_async(&client_url, "/status").await.body;
        serde_json::from_str::<Value>(&page).unwrap()["term"].as_u64() >= Some(term)
    };
    eventually_async(Duration::from_secs(20), "the member reports its term", has_term).await;
}

/// Also exercises the tasks around the state machine, checkpointing and restart with such requests.
#[tokio::test]
async fn leader_survives_arbitrary_forwarded_requests() {
    let mut cluster = start(1, &["--snapshot-count=200"]);
    let (client_url, peer_url) = cluster.addresses().remove(0);
    let status = Client::new(&client_url).ok("Status", json!({})).await;
    let term = number(&status["raftTerm"]);

    let mut requests = Requests::new(93, number(&status["header"]["memberId"]));
    let mut batches = vec![PeerBatch { header: header(&status, SENDER), ..Default::default() }];
    let mut applicable = 0;
    for _ in 0..1500 {
        let entries = vec![requests.next()];
        applicable += u64::from(validation::check_forwarded(&entries[0]).is_some());
        batches.push(proposal(term, entries));
    }
    let mut peer = PeerClient::connect(peer_url).await.unwrap();
    peer.messages(futures::stream::iter(batches)).await.unwrap();

    // The requests may enable authentication or raise an alarm, but `/status` works regardless.
    let has_applied_all = async || {
        let page = http::get_async(&client_url, "/status").await.body;
        let page: Value = serde_json::from_str(&page).unwrap();
        page["applied"].as_u64() >= Some(number(&status["raftIndex"]) + applicable)
    };
    eventually_async(WAIT, "all requests are applied", has_applied_all).await;

    cluster.kill(0).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(0, TIMEOUT).unwrap();
    eventually_async(WAIT, "all requests are replayed", has_applied_all).await;
}

#[tokio::test]
async fn a_removed_member_gets_no_data_and_changes_nothing() {
    let cluster = start(1, &[]);
    let (client_url, peer_url) = cluster.addresses().remove(0);
    let client = Client::new(&client_url);
    let status = client.ok("Status", json!({})).await;

    let learner = json!({"peerURLs": ["http://127.0.0.1:2"], "isLearner": true});
    let id = number(&client.ok("MemberAdd", learner).await["member"]["ID"]);
    let header = || header(&status, id);
    let mut peer = PeerClient::connect(peer_url).await.unwrap();
    // While it is a member, the learner may fetch data.
    let values = raftpb::FetchValuesRequest { header: header(), ..Default::default() };
    peer.fetch_values(values.clone()).await.unwrap();

    // After its removal, each of these peer RPCs is denied.
    client.ok("MemberRemove", json!({"ID": id.to_string()})).await;
    let snapshot = raftpb::FetchSnapshotRequest { header: header(), ..Default::default() };
    let hash = raftpb::StateHashRequest { header: header(), index: 1, anchor: None };
    let renewal = raftpb::LeaseRenewRequest { header: header(), ids: vec![1] };
    let ttl = raftpb::PeerLeaseTimeToLiveRequest { header: header(), id: 1 };
    let change = raftpb::ChangeMembersRequest { header: header(), ..Default::default() };
    let rejections = [
        peer.fetch_values(values).await.err(),
        peer.fetch_snapshot(snapshot).await.err(),
        peer.state_hash(hash).await.err(),
        peer.lease_renew(renewal).await.err(),
        peer.lease_time_to_live(ttl).await.err(),
        peer.change_members(change).await.err(),
    ];
    let codes = rejections.map(|rejection| rejection.map(|rejection| rejection.code()));
    assert_eq!(codes, [Some(Code::PermissionDenied); 6]);
}
