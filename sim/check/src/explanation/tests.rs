//! Explains a handwritten log in which a lease expires.

use super::*;
use crate::history::calls::Request;
use crate::history::{Call, Context};
use detcd_proto::etcdserverpb::*;
use detcd_proto::raftpb;

/// Longer than the excerpt that the description of a request shows.
const LONG_KEY: &str = "/registry/pods/a-namespace-with-a-long-name/my-pod";

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: "v".into(), lease, ..PutRequest::default() }
}

fn history() -> History {
    let puts = [put("a\x1b\n", 0), put(LONG_KEY, 0x7b)].map(request_op::Request::RequestPut);
    let success = puts.map(|op| RequestOp { request: Some(op) }).into();
    let log = [
        Op::LeaseGrant(LeaseGrantRequest { id: 0x7b, ttl: 10 }),
        Op::Txn(TxnRequest { success, ..TxnRequest::default() }),
        Op::Put(put("b", 5)),
        Op::LeaseExpire(raftpb::LeaseExpire { term: 2, ids: vec![0x7b], granted_at: vec![1] }),
        Op::ClusterVersion(Default::default()),
    ];
    let entries = log.map(|op| {
        let request = Some(raftpb::Request { op: Some(op), ..Default::default() });
        Entry { term: 2, request, ..Entry::default() }
    });

    let range = |key: &'static str, end: &'static str| {
        Request::Range(RangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        })
    };
    let renew = |id| Request::LeaseKeepAlive(LeaseKeepAliveRequest { id });
    let calls = [range("/", "0"), range("/", ""), range("a", "\0"), renew(0x7b), renew(5)]
        .map(|request| Call { context: Context::default(), request, outcome: None });
    History { entries: (1..).zip(entries).collect(), calls: calls.into(), ..History::default() }
}

fn applied(index: u64, term: u64) -> String {
    format!("   1.000000 m0 applied {index} of term {term}: revision 2, state 00\n")
}

#[test]
fn entries_are_described_with_the_keys_that_they_change() {
    let history = history();
    let explanation = Explanation::new(&history);
    let describe = |index, term| explanation.describe(&Line::parse(&applied(index, term)));

    assert_eq!(describe(2, 2).unwrap(), format!(r"Txn a\x1b\n, writes a\x1b\n {LONG_KEY}"));
    assert_eq!(describe(3, 2).unwrap(), "Put b = v, lease 5, rejected");
    assert_eq!(describe(4, 2).unwrap(), format!("LeaseExpire 7b, deletes {LONG_KEY}"));
    assert_eq!(describe(5, 2).unwrap(), "ClusterVersion");
    assert_eq!(describe(4, 3), None);
    assert_eq!(describe(6, 2), None);
}

#[test]
fn key_filter_follows_transactions_ranges_and_leases() {
    let history = history();
    let explanation = Explanation::new(&history);
    let filter = KeyFilter::new(&explanation, LONG_KEY.as_bytes());
    let matches = |text: String| filter.matches(&Line::parse(&text));

    let entries = (1..=5).filter(|index| matches(applied(*index, 2)));
    let calls = (0..6).filter(|number| matches(format!("   1.000000 c0/my app -> m1 #{number} X")));

    assert_eq!(Vec::from_iter(entries), [1, 2, 4]);
    assert_eq!(Vec::from_iter(calls), [0, 3]);
}
