//! A sequential model of the KV service that behaves like a single fault-free member.
//!
//! The semantics come from `kv_model`. This module adds the revision of each response.

use crate::streams::{Span, WatchEvent};
use bytes::Bytes;
use detcd_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use detcd_proto::mvccpb::KeyValue;
use kv_model::Keys;
use kv_model::calls::{Request, Response, as_op};

/// The store, at every revision from 1 (empty) to the newest.
#[derive(Clone, Debug, Default)]
pub struct Model {
    keys: Keys,
}

impl Model {
    pub(crate) fn revision(&self) -> i64 {
        self.keys.revision()
    }

    /// The key at revision `at`.
    pub(crate) fn get(&self, key: &Bytes, at: i64) -> Option<KeyValue> {
        self.keys.live(key, &[], at).pop()
    }

    /// Executes `request` and returns the response.
    pub(crate) fn apply(&mut self, request: &Request) -> Response {
        let op = as_op(request).expect("a history contains only KV requests");
        let mut response = Response::from(self.keys.execute(&op, self.revision()));
        *response.header() =
            Some(ResponseHeader { revision: self.revision(), ..Default::default() });
        response
    }

    /// The response of a member that has applied only the revisions up to `revision`.
    pub(crate) fn range_at(&self, range: &RangeRequest, revision: i64) -> Response {
        let mut response = self.keys.range(range, revision);
        response.header = Some(ResponseHeader { revision, ..Default::default() });
        Response::Range(response)
    }

    /// The changes to `span` at `revision`, in write order, as watchers receive them.
    pub(crate) fn changes(&self, revision: i64, span: &Span) -> Vec<WatchEvent> {
        let events = self.keys.events_at(revision).iter().cloned().map(WatchEvent::from);
        events.filter(|event| kv_model::contains(&span.key, &span.end, &event.key)).collect()
    }

    /// Whether revision `revision` deleted `key`.
    pub(crate) fn deletes(&self, key: &Bytes, revision: i64) -> bool {
        let span = Span { key: key.clone(), end: Bytes::new() };
        self.changes(revision, &span).last().is_some_and(|event| event.kv.is_none())
    }

    /// Rolls the model back to `revision`.
    pub(crate) fn undo_to(&mut self, revision: i64) {
        assert!(revision <= self.revision(), "{revision} is beyond {}", self.revision());
        self.keys.undo_to(revision);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
    use detcd_proto::etcdserverpb::range_request::SortOrder;
    use detcd_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    use kv_model::generator::{BasicGenerator, Weights};
    use kv_model::requests::{compare, get, get_all, txn};
    use std::collections::BTreeSet;

    fn put(key: &'static str, value: &'static str) -> Request {
        let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        Request::Put(PutRequest { prev_kv: true, ..put })
    }

    fn range(key: &'static str, end: &'static str) -> RangeRequest {
        RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
    }

    fn keys(response: &Response) -> String {
        let pairs = response.key_values().into_iter();
        let pairs =
            pairs.map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()));
        Vec::from_iter(pairs).join(" ")
    }

    fn has_succeeded(response: &Response) -> bool {
        matches!(response, Response::Txn(txn) if txn.succeeded)
    }

    #[test]
    fn versions_and_revisions_follow_the_generations_of_a_key() {
        let mut model = Model::default();
        assert_eq!(model.apply(&put("a", "1")).revision(), 2);
        assert_eq!(keys(&model.apply(&put("a", "2"))), "a=1");

        let delete = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
        let delete = Request::DeleteRange(delete);
        let gone = model.apply(&delete);
        assert_eq!((gone.revision(), keys(&gone).as_str()), (4, "a=2"));

        let none = model.apply(&delete);
        assert_eq!((none.revision(), none.wrote()), (4, false));

        model.apply(&put("a", "3"));
        let key = Bytes::from("a");
        let kv = model.get(&key, 5).expect("written at 5");
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
        let kv = model.get(&key, 3).expect("written at 3");
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
        assert_eq!(model.get(&key, 4), None);
    }

    #[test]
    fn ranges_follow_the_rules_of_range_end() {
        let mut model = Model::default();
        for k in ["a", "b", "c", "d"] {
            model.apply(&put(k, k));
        }

        let read = |key, end| keys(&model.range_at(&range(key, end), model.revision()));
        assert_eq!(read("b", ""), "b=b");
        assert_eq!(read("bb", ""), "");
        assert_eq!(read("b", "d"), "b=b c=c");
        assert_eq!(read("c", "\0"), "c=c d=d");
        assert_eq!(read("\0", "\0"), "a=a b=b c=c d=d");

        let sort_order = SortOrder::Descend.into();
        let limited =
            model.range_at(&RangeRequest { limit: 1, sort_order, ..range("\0", "\0") }, 4);
        assert_eq!(keys(&limited), "c=c");
        assert!(matches!(limited, Response::Range(range) if range.count == 3 && range.more));
    }

    #[test]
    fn transaction_uses_one_revision_and_is_undone_atomically() {
        let mut model = Model::default();
        model.apply(&put("a", "1"));
        let unchanged = compare("a", CompareResult::Equal, TargetUnion::ModRevision(2));
        let swap = txn(vec![unchanged], &[put("b", "x"), put("c", "y"), get_all()], &[get("a")]);

        let response = model.apply(&swap);
        assert!(has_succeeded(&response));
        assert_eq!((response.revision(), keys(&response).as_str()), (3, "a=1 b=x c=y"));

        model.apply(&put("a", "2"));
        assert!(!has_succeeded(&model.apply(&swap)));

        model.undo_to(2);
        assert_eq!(keys(&model.apply(&get_all())), "a=1");

        let absent = compare("zz", CompareResult::NotEqual, TargetUnion::Value("v".into()));
        let response = model.apply(&txn(vec![absent], &[], &[]));
        assert!(!has_succeeded(&response), "comparing the value of an absent key never holds");
    }

    #[test]
    fn generated_values_are_unique_and_compare_and_swap_has_both_outcomes() {
        let weights =
            Weights { put: 4, get: 4, range: 1, delete: 1, transaction: 4, ..Weights::default() };
        let mut model = Model::default();
        let mut clients =
            [0, 1, 2].map(|client| BasicGenerator::new(3, client, 6, weights.clone()));

        let mut values = BTreeSet::new();
        let mut succeeded = 0;
        let mut failed = 0;
        for round in 0..3000 {
            let client = &mut clients[round % 3];
            let request = client.request();
            let response = model.apply(&request);
            client.learn(&request, &response);

            match &request {
                Request::Put(put) => assert!(values.insert(put.value.clone()), "{put:?}"),
                Request::Txn(txn) if txn.compare.is_empty() => {}
                Request::Txn(_) if has_succeeded(&response) => succeeded += 1,
                Request::Txn(_) => failed += 1,
                _ => {}
            }
        }
        assert!(succeeded > 50 && failed > 20, "{succeeded} succeeded, {failed} failed");
    }
}
