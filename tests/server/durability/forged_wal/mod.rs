//! A WAL with valid checksums but impossible contents must cause an error, never a panic.

mod input;

use bytes::Bytes;
use detcd_env::MemDisk;
use detcd_proto::etcdserverpb as pb;
use detcd_proto::etcdserverpb::request_op::Request;
use detcd_proto::raftpb::{ConfChange, ConfChangeKind, Member};
use detcd_raft::{Entry, EntryKind, HardState};
use detcd_state::apply::request::{self, Op};
use detcd_state::auth::Identity;
use detcd_state::counter::COUNTER_MAX;
use detcd_storage::{Wal, WalBatch, WalOptions};
use futures::executor::block_on;
use input::Outcome;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use std::cell::Cell;
use std::panic;
use std::path::Path;
use std::sync::{Arc, Once};

/// Like `input::check`, but also fails on a panic in a server task, which tokio would catch.
fn check(segment: &[u8], has_checkpoint: bool) -> Outcome {
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            previous(info);
        }));
    });

    HAS_PANICKED.set(false);
    let outcome = input::check(segment, has_checkpoint);
    assert!(!HAS_PANICKED.get(), "a server task panicked");
    outcome
}

fn change(kind: ConfChangeKind, id: u64) -> ConfChange {
    ConfChange {
        id: 0,
        nonce: 0,
        kind: kind.into(),
        member: Some(Member { id, ..Member::default() }),
    }
}

fn encode(op: Op) -> Bytes {
    request::encode(1, &Identity::Server, op)
}

/// A single voter's log: the bootstrap entry in term 1, then requests in term 2.
fn valid_entries() -> Vec<Entry> {
    use EntryKind::{ConfChange, Normal};
    let me = input::metadata().member_id;
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), lease: 1, ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let txn = pb::TxnRequest {
        compare: vec![pb::Compare { key: "k".into(), result: 1, target: 2, ..Default::default() }],
        success: vec![pb::RequestOp { request: Some(Request::RequestPut(put.clone())) }],
        failure: vec![pb::RequestOp { request: Some(Request::RequestDeleteRange(delete)) }],
    };

    let payloads = [
        (ConfChange, request::encode_conf_change(&change(ConfChangeKind::AddVoter, me))),
        (Normal, Bytes::new()),
        (Normal, encode(Op::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 60 }))),
        (Normal, encode(Op::Put(put))),
        (Normal, encode(Op::Txn(txn))),
        (ConfChange, request::encode_conf_change(&change(ConfChangeKind::AddLearner, 2))),
        (Normal, encode(Op::MemberUpdate(change(ConfChangeKind::Update, 2)))),
        (ConfChange, request::encode_conf_change(&change(ConfChangeKind::Remove, 2))),
        (Normal, encode(Op::Compaction(pb::CompactionRequest { revision: 2, physical: false }))),
        (Normal, encode(Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }))),
    ];
    let indexed = (1_u64..).zip(payloads);
    indexed.map(|(index, (kind, data))| Entry { term: index.min(2), index, kind, data }).collect()
}

/// Writes `entries` in two batches, of which only the first is committed.
fn segment(entries: &[Entry]) -> Vec<u8> {
    let disk = MemDisk::new();
    let dir = Path::new(input::WAL_DIR);
    let metadata = input::metadata();
    let created = Wal::create(Arc::new(disk.clone()), dir, metadata, WalOptions::equal(1536));
    let mut wal = block_on(created).unwrap();

    let mut writes = Vec::new();
    for entry in entries {
        writes.push(WalBatch { entries: vec![entry.clone()], ..WalBatch::default() });
    }
    writes[5].hard_state = Some(HardState { term: 2, vote: Some(metadata.member_id), commit: 6 });
    for batch in writes.chunks(6) {
        block_on(wal.append(batch)).unwrap();
    }
    disk.contents(Path::new(input::SEGMENT)).unwrap()
}

#[track_caller]
fn assert_fails(segment: &[u8], reason: &str) {
    for has_checkpoint in [false, true] {
        let outcome = check(segment, has_checkpoint);
        assert!(matches!(&outcome, Outcome::Failed(why) if why.contains(reason)), "{outcome:?}");
    }
}

#[test]
fn mutated_wal_passes_checksum_verification() {
    let mut segment = segment(&valid_entries());
    // Change the put's value from `v` to `w`. `check` then recomputes the checksums.
    let value = segment.windows(3).position(|field| field == b"\x12\x01v").unwrap() + 2;
    segment[value] = b'w';

    assert_eq!(check(&segment, false), Outcome::Ready);
    assert_eq!(check(&segment, true), Outcome::Ready);
}

#[test]
fn fuzz_corpus_has_the_valid_segment() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/fuzz_wal_open/valid");
    let segment = segment(&valid_entries());
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(&path, &segment).unwrap();
    }
    assert!(std::fs::read(path).unwrap() == segment, "rerun with REWRITE=1");
}

#[test]
fn decreasing_term_is_rejected() {
    for index in [3, 5, 10] {
        let mut entries = valid_entries();
        entries[index - 1].term = 1;

        assert_fails(&segment(&entries), &format!("entry {index} has term 1"));
    }
}

#[test]
fn member_id_zero_is_rejected() {
    let mut segment = segment(&valid_entries());
    // These bytes of the segment header hold the member ID.
    segment[40..48].fill(0);

    assert_fails(&segment, "header field is out of range");
}

#[test]
fn unknown_kind_of_membership_change_is_rejected() {
    let unknown = ConfChange { kind: 9, ..change(ConfChangeKind::Update, 2) };
    let payloads =
        [(5, request::encode_conf_change(&unknown)), (6, encode(Op::MemberUpdate(unknown)))];
    for (position, data) in payloads {
        let mut entries = valid_entries();
        entries[position].data = data;

        assert_fails(&segment(&entries), "not a valid membership change");
    }
}

/// A new value for one byte, or for the aligned 64-bit field that contains it.
fn replacement() -> impl Strategy<Value = Vec<u8>> {
    let max = COUNTER_MAX as u64;
    prop_oneof![
        3 => (0..12_u8).prop_map(|byte| vec![byte]),
        2 => any::<u8>().prop_map(|byte| vec![byte]),
        1 => select(vec![0, max - 1, max, u64::MAX]).prop_map(|field| field.to_le_bytes().to_vec()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mutated_wal_does_not_cause_a_panic(
        edits in prop::collection::vec((any::<Index>(), replacement()), 1..4),
        has_checkpoint: bool,
    ) {
        let mut segment = segment(&valid_entries());
        // Most zeros are padding.
        let offsets: Vec<usize> = (0..segment.len()).filter(|at| segment[*at] != 0).collect();
        for (index, bytes) in edits {
            // Align the offset to the width of the replacement.
            let offset = index.get(&offsets) / bytes.len() * bytes.len();
            segment[offset..][..bytes.len()].copy_from_slice(&bytes);
        }

        check(&segment, has_checkpoint);
    }
}
