//! Tests the checker against valid and falsified histories.

use super::*;
use crate::operations::Rejection;
use crate::streams::{Delivery, Span, WatchEvent};
use detcd_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use detcd_proto::etcdserverpb::{PutResponse, RangeRequest, ResponseHeader};
use kv_model::requests::{self, delete, get, get_all};

/// Builds a history by running each operation against a model, so every response is correct until a
/// test falsifies it.
struct HistoryBuilder {
    model: Model,
    history: History,
    at: Nanos,
}

impl HistoryBuilder {
    fn new() -> HistoryBuilder {
        HistoryBuilder { model: Model::default(), history: History::default(), at: 0 }
    }

    fn acknowledged(&mut self, request: Request) -> usize {
        let reply = self.model.apply(&request);
        self.push(request, Outcome::Done(reply))
    }

    fn unknown(&mut self, request: Request, applied: bool) -> usize {
        if applied {
            self.model.apply(&request);
        }
        self.push(request, Outcome::Unknown("timeout".into()))
    }

    fn push(&mut self, request: Request, outcome: Outcome) -> usize {
        self.at += 10;
        let called_at = self.at;
        let returned_at = self.at + 5;
        self.history.push(Operation {
            client: 0,
            member: 0,
            request,
            called_at,
            returned_at,
            outcome,
        });
        self.history.operations.len() - 1
    }

    fn reply(&mut self, i: usize) -> &mut Response {
        match &mut self.history.operations[i].outcome {
            Outcome::Done(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn assert_rejected(&self, reason: &str) {
        let violation = check(&self.history).expect_err("history should be rejected");
        assert!(violation.text.contains(reason), "{}", violation.text);
    }

    fn assert_accepted(&self) {
        assert_eq!(check(&self.history), Ok(Verdict::Consistent));
    }
}

fn put(key: &str, value: &'static str) -> Request {
    requests::put(key.to_string(), value.into())
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

#[test]
fn valid_history_passes() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.acknowledged(get("a"));
    builder.unknown(put("a", "2"), /* applied */ false);
    builder.unknown(put("a", "3"), /* applied */ true);
    builder.unknown(delete("b"), /* applied */ false);
    builder.unknown(delete("a"), /* applied */ true);
    builder.unknown(delete("a"), /* applied */ false);
    builder.acknowledged(get("a"));
    builder.acknowledged(delete("a"));
    builder.acknowledged(put("a", "4"));
    builder.acknowledged(get("a"));

    builder.assert_accepted();
}

#[test]
fn final_write_seen_only_by_a_watcher_is_accepted() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.unknown(put("a", "2"), /* applied */ false);
    builder.unknown(put("b", "3"), /* applied */ true);

    let kv = builder.model.get(&"b".into(), 3).unwrap();
    let event = WatchEvent { key: "b".into(), revision: 3, kv: Some(kv), prev: None };
    let delivery = Delivery { at: 99, events: vec![event], progress: None };
    let stream = Stream {
        client: 9,
        member: 0,
        span: Span::all(),
        prev_kv: false,
        start: 3,
        opened: 0,
        closed: 99,
        deliveries: vec![delivery],
        final_revision: None,
        canceled_at: None,
    };
    builder.history.streams.push(stream.clone());

    let (verdict, model) = replay(&builder.history).unwrap();
    assert_eq!(verdict, Verdict::Consistent);
    crate::watch::check(&model, &stream).expect("the write explains the event");
}

#[test]
fn a_stale_read_is_rejected() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    let stale = builder.acknowledged(get("a"));
    let old = builder.reply(stale).clone();
    builder.acknowledged(put("a", "2"));
    let read = builder.acknowledged(get("a"));
    *builder.reply(read) = old;

    builder.assert_rejected("saw or made revision 3");

    // The same response to a serializable read is allowed.
    let Request::Range(range) = &mut builder.history.operations[read].request else { panic!() };
    range.serializable = true;

    builder.assert_accepted();
}

#[test]
fn a_lost_write_is_rejected() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.model.undo_to(1);
    builder.acknowledged(put("a", "2"));

    builder.assert_rejected("two acknowledged writes have revision 2");
}

#[test]
fn read_that_misses_an_acknowledged_write_is_rejected() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.model.undo_to(1);
    builder.acknowledged(get("a"));

    builder.assert_rejected("saw or made revision 2");
}

#[test]
fn a_write_applied_twice_is_rejected() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.model.apply(&put("a", "1"));
    builder.acknowledged(get("a"));

    builder.assert_rejected("revision 3");
}

#[test]
fn write_with_unknown_outcome_must_not_apply_twice() {
    let mut builder = HistoryBuilder::new();
    builder.unknown(put("a", "1"), /* applied */ true);
    builder.model.apply(&put("a", "1"));
    builder.acknowledged(get("a"));

    builder.assert_rejected("revision 3");
}

#[test]
fn applying_a_rejected_write_is_a_violation() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.model.apply(&put("a", "2"));
    builder.push(put("a", "2"), Outcome::Failed("no leader".into()));
    builder.acknowledged(get("a"));

    builder.assert_rejected("revision 3");
}

#[test]
fn falsified_responses_are_rejected() {
    let falsify = |change: &dyn Fn(&mut Response)| {
        let mut builder = HistoryBuilder::new();
        builder.acknowledged(put("a", "1"));
        builder.acknowledged(put("b", "2"));
        let read = builder.acknowledged(get_all());
        builder.acknowledged(put("c", "3"));
        change(builder.reply(read));
        assert!(check(&builder.history).is_err());
    };
    let in_kvs = |change: &'static dyn Fn(&mut Vec<KeyValue>)| {
        move |reply: &mut Response| match reply {
            Response::Range(range) => change(&mut range.kvs),
            other => panic!("{other:?}"),
        }
    };
    falsify(&in_kvs(&|kvs| kvs.swap(0, 1)));
    falsify(&in_kvs(&|kvs| kvs.truncate(1)));
    falsify(&in_kvs(&|kvs| kvs.push(kvs[0].clone())));
    falsify(&in_kvs(&|kvs| kvs[0].value = "9".into()));
    falsify(&in_kvs(&|kvs| kvs[0].version += 1));
    falsify(&in_kvs(&|kvs| kvs[1].mod_revision -= 1));
    falsify(&|reply| *reply.header() = header(reply.revision() - 1));
    falsify(&|reply| *reply.header() = header(reply.revision() + 1));
    falsify(&|reply| *reply.header() = None);
}

fn get_at(revision: i64) -> Request {
    Request::Range(RangeRequest { key: "a".into(), revision, ..Default::default() })
}

#[test]
fn compacted_error_requires_a_compaction() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.acknowledged(put("a", "2"));
    builder.push(get_at(2), Outcome::Rejected(Rejection::Compacted));

    builder.assert_rejected("no client asked");
}

#[test]
fn future_revision_error_requires_an_unseen_revision() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.acknowledged(put("a", "2"));

    builder.push(get_at(9), Outcome::Rejected(Rejection::FutureRevision));
    builder.assert_accepted();

    builder.push(get_at(3), Outcome::Rejected(Rejection::FutureRevision));
    builder.assert_rejected("was seen before");
}

#[test]
fn reading_an_unwritten_value_is_a_violation() {
    let mut builder = HistoryBuilder::new();
    builder.acknowledged(put("a", "1"));
    builder.unknown(put("a", "2"), /* applied */ false);
    builder.model.apply(&put("a", "ghost"));
    builder.acknowledged(get("a"));

    builder.assert_rejected("no write explains");
}

#[test]
fn write_with_unknown_outcome_may_apply_late() {
    let mut builder = HistoryBuilder::new();
    builder.unknown(put("a", "1"), /* applied */ false);
    builder.acknowledged(put("b", "1"));
    builder.model.apply(&put("a", "1"));
    builder.acknowledged(get("a"));

    builder.assert_accepted();
}

#[test]
fn write_with_unknown_outcome_must_not_apply_before_its_call() {
    let mut builder = HistoryBuilder::new();
    builder.model.apply(&put("a", "1"));
    builder.acknowledged(put("b", "1"));
    builder.acknowledged(get("a"));
    builder.unknown(put("a", "1"), /* applied */ false);

    builder.assert_rejected("revision 2");
}

#[test]
fn settling_a_history_keeps_the_writes_that_took_effect() {
    let mut builder = HistoryBuilder::new();
    let taken = builder.unknown(put("a", "1"), /* applied */ true);
    builder.unknown(put("a", "2"), /* applied */ false);
    builder.unknown(put("b", "3"), /* applied */ true);
    builder.acknowledged(get_all());

    let settled = settle(&builder.history).unwrap().unwrap();
    let outcomes: Vec<&Outcome> = settled.operations.iter().map(|o| &o.outcome).collect();
    let acknowledged = |revision| {
        Outcome::Done(Response::Put(PutResponse { header: header(revision), prev_kv: None }))
    };
    assert_eq!(outcomes[..2], [&acknowledged(2), &acknowledged(3)]);
    assert_eq!((outcomes.len(), check(&settled)), (3, Ok(Verdict::Consistent)));

    let returned_at = |i: usize| settled.operations[i].returned_at;
    assert_eq!(returned_at(taken), returned_at(2), "it may have taken effect until the end");
}

#[test]
fn search_finds_an_early_reordering_among_many_unknown_writes() {
    let mut builder = HistoryBuilder::new();
    let first = builder.unknown(put("a", "1"), /* applied */ false);
    builder.unknown(put("a", "2"), /* applied */ true);
    builder.model.apply(&builder.history.operations[first].request.clone());
    // The order of these writes is unobservable.
    for key in 'b'..'n' {
        builder.unknown(put(&key.to_string(), "1"), /* applied */ true);
    }
    let is_first = requests::compare("a", CompareResult::Equal, TargetUnion::Value("1".into()));
    builder.acknowledged(requests::txn(vec![is_first], &[], &[]));

    builder.assert_accepted();
}
