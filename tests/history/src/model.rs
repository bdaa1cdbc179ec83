//! A sequential model of the KV service that behaves like a single fault-free member.
//!
//! The model is based on the API documentation rather than the server code, and is optimized for
//! readability. It keeps every version of every key so that checkers can query any revision.

use serde::Serialize;
use std::collections::BTreeMap;

/// A read at this revision sees all writes, including those of the running transaction.
pub(crate) const NEWEST: i64 = i64::MAX;

/// A key with its value and its revisions, as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeyValue {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) create_revision: i64,
    pub(crate) mod_revision: i64,
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

/// A change as delivered to a watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchEvent {
    pub(crate) key: String,
    pub(crate) revision: i64,
    /// `None` is a deletion.
    pub(crate) kv: Option<KeyValue>,
    /// The previous version, if there was one and it was sent.
    pub(crate) prev: Option<KeyValue>,
}

/// A key or key range. As with the API's `range_end`, an empty end selects a single key, a zero
/// byte selects all keys from `key` onward, and any other end is an exclusive upper bound.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    /// The first key.
    pub key: String,
    /// The `range_end` of the API.
    pub end: String,
}

impl Span {
    /// A single key.
    pub(crate) fn one(key: impl Into<String>) -> Span {
        Span { key: key.into(), end: String::new() }
    }

    /// The entire keyspace.
    pub fn all() -> Span {
        Span { key: "\0".into(), end: "\0".into() }
    }

    /// Whether the span contains `key`.
    pub(crate) fn contains(&self, key: &str) -> bool {
        match self.end.as_str() {
            "" => key == self.key,
            "\0" => key >= self.key.as_str(),
            end => key >= self.key.as_str() && key < end,
        }
    }
}

/// A read, with the options of `RangeRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Range {
    pub(crate) span: Span,
    /// The revision to read, or 0 for the latest.
    pub revision: i64,
    /// 0 means unlimited.
    pub(crate) limit: i64,
    pub(crate) serializable: bool,
    pub(crate) count_only: bool,
    pub(crate) keys_only: bool,
    pub(crate) descending: bool,
}

impl Range {
    /// A linearizable read of `span` without other options.
    pub fn of(span: Span) -> Range {
        Range {
            span,
            revision: 0,
            limit: 0,
            serializable: false,
            count_only: false,
            keys_only: false,
            descending: false,
        }
    }
}

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Put {
    pub(crate) key: String,
    pub(crate) value: String,
    pub(crate) prev_kv: bool,
    /// 0 means no lease.
    pub(crate) lease: i64,
}

impl Put {
    /// A put without other options.
    pub(crate) fn of(key: impl Into<String>, value: impl Into<String>) -> Put {
        Put { key: key.into(), value: value.into(), prev_kv: false, lease: 0 }
    }
}

/// A deletion of the keys in a span.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Delete {
    pub(crate) span: Span,
    pub(crate) prev_kv: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Relation {
    Equal,
    Less,
    NotEqual,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Operand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Compare {
    pub(crate) key: String,
    pub(crate) relation: Relation,
    pub(crate) operand: Operand,
}

/// A transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Txn {
    pub(crate) compares: Vec<Compare>,
    pub(crate) success: Vec<Request>,
    pub(crate) failure: Vec<Request>,
}

impl Txn {
    /// Whether the transaction both puts and deletes a key, which is always rejected.
    pub(crate) fn writes_twice(&self) -> bool {
        self.success.iter().any(|request| match request {
            Request::Delete(delete) => self.puts_into(&delete.span),
            Request::Range(_) | Request::Put(_) | Request::Txn(_) => false,
        })
    }

    fn puts_into(&self, span: &Span) -> bool {
        self.success
            .iter()
            .any(|request| matches!(request, Request::Put(put) if span.contains(&put.key)))
    }
}

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Request {
    /// `KV.Range`.
    Range(Range),
    /// `KV.Put`.
    Put(Put),
    /// `KV.DeleteRange`.
    Delete(Delete),
    /// `KV.Txn`.
    Txn(Txn),
}

/// A lease id that is never granted.
pub(crate) const NO_LEASE: i64 = 1 << 40;

impl Request {
    /// Whether the request could create a revision. A put with a nonexistent lease is rejected,
    /// along with any enclosing transaction.
    pub fn may_write(&self) -> bool {
        match self {
            Request::Range(_) => false,
            Request::Put(put) => put.lease != NO_LEASE,
            Request::Delete(_) => true,
            Request::Txn(txn) if txn.writes_twice() => false,
            Request::Txn(txn) if txn.success.iter().any(Request::is_refused) => false,
            Request::Txn(txn) => txn.success.iter().chain(&txn.failure).any(Request::may_write),
        }
    }

    /// Whether the request is rejected regardless of the state.
    fn is_refused(&self) -> bool {
        matches!(self, Request::Put(put) if put.lease == NO_LEASE)
    }
}

/// The response to a request, without the header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum ReplyBody {
    Range {
        kvs: Vec<KeyValue>,
        count: i64,
        more: bool,
    },
    Put {
        prev: Option<KeyValue>,
    },
    Delete {
        deleted: i64,
        prevs: Vec<KeyValue>,
    },
    Txn {
        succeeded: bool,
        #[serde(rename = "answers")]
        responses: Vec<ReplyBody>,
    },
}

impl ReplyBody {
    /// Whether the request created a revision.
    pub fn wrote(&self) -> bool {
        match self {
            ReplyBody::Range { .. } => false,
            ReplyBody::Put { .. } => true,
            ReplyBody::Delete { deleted, .. } => *deleted > 0,
            ReplyBody::Txn { responses, .. } => responses.iter().any(ReplyBody::wrote),
        }
    }

    /// Calls `see` for every key version in the response.
    pub(crate) fn each_kv<'a>(&'a self, see: &mut dyn FnMut(&'a KeyValue)) {
        match self {
            ReplyBody::Range { kvs, .. } => kvs.iter().for_each(see),
            ReplyBody::Put { prev } => prev.iter().for_each(see),
            ReplyBody::Delete { prevs, .. } => prevs.iter().for_each(see),
            ReplyBody::Txn { responses, .. } => responses.iter().for_each(|a| a.each_kv(see)),
        }
    }
}

/// A response and its header revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Reply {
    pub(crate) revision: i64,
    /// What the request returned.
    #[serde(rename = "answer")]
    pub body: ReplyBody,
}

/// The store, at every revision from 1 (empty) to the newest.
///
/// Invariants: the versions of a key are in order of revision; none is beyond `revision`, outside
/// of `apply`.
#[derive(Clone, Debug)]
pub struct Model {
    revision: i64,
    /// The keys that each revision changed, in the order of the writes.
    order: BTreeMap<i64, Vec<String>>,
    versions: BTreeMap<String, Vec<Version>>,
}

/// One version of a key.
#[derive(Clone, Debug)]
struct Version {
    revision: i64,
    /// `None` is a tombstone.
    kv: Option<KeyValue>,
}

impl Default for Model {
    fn default() -> Model {
        Model { revision: 1, order: BTreeMap::new(), versions: BTreeMap::new() }
    }
}

impl Model {
    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// The key at revision `at`.
    pub(crate) fn get(&self, key: &str, at: i64) -> Option<&KeyValue> {
        self.versions.get(key).and_then(|versions| version_at(versions, at))
    }

    /// Executes `request` and returns the response.
    pub(crate) fn apply(&mut self, request: &Request) -> Reply {
        let next = self.revision + 1;
        let body = self.execute(request, next);
        if body.wrote() {
            self.revision = next;
        }
        Reply { revision: self.revision, body }
    }

    /// The response to a read at revision `at`.
    pub(crate) fn range_at(&self, range: &Range, at: i64) -> ReplyBody {
        let mut kvs: Vec<KeyValue> = Vec::new();

        for (key, versions) in self.candidates(&range.span) {
            if !range.span.contains(key) {
                continue;
            }
            if let Some(kv) = version_at(versions, at) {
                kvs.push(kv.clone());
            }
        }

        let count = kvs.len() as i64;
        if range.count_only {
            return ReplyBody::Range { kvs: Vec::new(), count, more: false };
        }

        if range.descending {
            kvs.reverse();
        }
        let more = range.limit > 0 && count > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        ReplyBody::Range { kvs, count, more }
    }

    /// The changes to `span` at `revision`, in write order, as watchers receive them.
    pub(crate) fn changes(&self, revision: i64, span: &Span) -> Vec<WatchEvent> {
        let Some(keys) = self.order.get(&revision) else { return Vec::new() };
        keys.iter().filter(|key| span.contains(key)).map(|key| self.change(key, revision)).collect()
    }

    /// Whether revision `revision` deleted `key`.
    pub(crate) fn deletes(&self, key: &str, revision: i64) -> bool {
        let changed = self.order.get(&revision).is_some_and(|keys| keys.iter().any(|k| k == key));
        changed && self.get(key, revision).is_none()
    }

    fn change(&self, key: &str, revision: i64) -> WatchEvent {
        let kv = self.get(key, revision);
        let prev = self.get(key, revision - 1);
        WatchEvent { key: key.into(), revision, kv: kv.cloned(), prev: prev.cloned() }
    }

    fn push(&mut self, key: &str, revision: i64, kv: Option<KeyValue>) {
        self.versions.entry(key.into()).or_default().push(Version { revision, kv });
        self.order.entry(revision).or_default().push(key.into());
    }

    /// Rolls the model back to `revision`.
    pub(crate) fn undo_to(&mut self, revision: i64) {
        assert!(revision <= self.revision, "{revision} is beyond {}", self.revision);
        for versions in self.versions.values_mut() {
            while versions.last().is_some_and(|version| version.revision > revision) {
                versions.pop();
            }
        }
        self.order.split_off(&(revision + 1));
        self.revision = revision;
    }

    /// Iterates from the start of `span`, possibly past its end.
    fn candidates(&self, span: &Span) -> impl Iterator<Item = (&String, &Vec<Version>)> {
        let count_max = if span.end.is_empty() { 1 } else { usize::MAX };
        self.versions.range(span.key.clone()..).take(count_max)
    }

    /// Executes `request`, writing at revision `next`.
    fn execute(&mut self, request: &Request, next: i64) -> ReplyBody {
        match request {
            Request::Range(range) => {
                let at = if range.revision > 0 { range.revision } else { NEWEST };
                self.range_at(range, at)
            }
            Request::Put(put) => self.put(put, next),
            Request::Delete(delete) => self.delete(delete, next),
            Request::Txn(txn) => {
                let succeeded = txn.compares.iter().all(|c| self.holds(c));
                let branch = if succeeded { &txn.success } else { &txn.failure };
                let responses = branch.iter().map(|r| self.execute(r, next)).collect();
                ReplyBody::Txn { succeeded, responses }
            }
        }
    }

    fn put(&mut self, put: &Put, next: i64) -> ReplyBody {
        let prev = self.get(&put.key, NEWEST).cloned();
        let kv = KeyValue {
            key: put.key.clone(),
            value: put.value.clone(),
            create_revision: prev.as_ref().map_or(next, |p| p.create_revision),
            mod_revision: next,
            version: prev.as_ref().map_or(1, |p| p.version + 1),
            lease: put.lease,
        };

        self.push(&put.key, next, Some(kv));
        ReplyBody::Put { prev: if put.prev_kv { prev } else { None } }
    }

    fn delete(&mut self, delete: &Delete, next: i64) -> ReplyBody {
        let ReplyBody::Range { kvs, .. } = self.range_at(&Range::of(delete.span.clone()), NEWEST)
        else {
            unreachable!("a range answers with a range");
        };
        for kv in &kvs {
            self.push(&kv.key, next, None);
        }

        let deleted = kvs.len() as i64;
        ReplyBody::Delete { deleted, prevs: if delete.prev_kv { kvs } else { Vec::new() } }
    }

    /// Whether a comparison holds. An absent key has version and revisions 0; comparing the value
    /// of an absent key never holds.
    fn holds(&self, compare: &Compare) -> bool {
        let kv = self.get(&compare.key, NEWEST);
        let number = |f: fn(&KeyValue) -> i64| kv.map_or(0, f);
        let order = match &compare.operand {
            Operand::Version(n) => number(|kv| kv.version).cmp(n),
            Operand::Create(n) => number(|kv| kv.create_revision).cmp(n),
            Operand::Mod(n) => number(|kv| kv.mod_revision).cmp(n),
            Operand::Value(v) => match kv {
                Some(kv) => kv.value.cmp(v),
                None => return false,
            },
        };

        match compare.relation {
            Relation::Equal => order.is_eq(),
            Relation::Less => order.is_lt(),
            Relation::NotEqual => order.is_ne(),
        }
    }
}

fn version_at(versions: &[Version], at: i64) -> Option<&KeyValue> {
    versions.iter().rfind(|version| version.revision <= at)?.kv.as_ref()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str, value: &str) -> Request {
        Request::Put(Put { prev_kv: true, ..Put::of(key, value) })
    }

    fn keys(body: &ReplyBody) -> Vec<String> {
        let mut keys = Vec::new();
        body.each_kv(&mut |kv| keys.push(format!("{}={}", kv.key, kv.value)));
        keys
    }

    #[test]
    fn versions_and_revisions_follow_the_generations_of_a_key() {
        let mut model = Model::default();
        assert_eq!(model.apply(&put("a", "1")).revision, 2);
        let second = model.apply(&put("a", "2"));
        assert_eq!(keys(&second.body), ["a=1"]);

        let gone = model.apply(&Request::Delete(Delete { span: Span::one("a"), prev_kv: true }));
        assert_eq!((gone.revision, keys(&gone.body)), (4, vec!["a=2".to_string()]));

        let none = model.apply(&Request::Delete(Delete { span: Span::one("a"), prev_kv: true }));
        assert_eq!((none.revision, none.body.wrote()), (4, false));

        model.apply(&put("a", "3"));
        let kv = model.get("a", 5).expect("written at 5");
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (5, 5, 1));
        let kv = model.get("a", 3).expect("written at 3");
        assert_eq!((kv.create_revision, kv.mod_revision, kv.version), (2, 3, 2));
        assert_eq!(model.get("a", 4), None);
    }

    #[test]
    fn ranges_follow_the_rules_of_range_end() {
        let mut model = Model::default();
        for k in ["a", "b", "c", "d"] {
            model.apply(&put(k, k));
        }

        let read = |span: Span| keys(&model.range_at(&Range::of(span), NEWEST)).join(" ");
        assert_eq!(read(Span::one("b")), "b=b");
        assert_eq!(read(Span::one("bb")), "");
        assert_eq!(read(Span { key: "b".into(), end: "d".into() }), "b=b c=c");
        assert_eq!(read(Span { key: "c".into(), end: "\0".into() }), "c=c d=d");
        assert_eq!(read(Span::all()), "a=a b=b c=c d=d");

        let limited = Range { limit: 1, descending: true, ..Range::of(Span::all()) };
        let ReplyBody::Range { kvs, count, more } = model.range_at(&limited, 4) else { panic!() };
        assert_eq!((kvs[0].key.as_str(), kvs.len(), count, more), ("c", 1, 3, true));
    }

    #[test]
    fn transaction_uses_one_revision_and_is_undone_atomically() {
        let mut model = Model::default();
        model.apply(&put("a", "1"));
        let txn = Request::Txn(Txn {
            compares: vec![Compare {
                key: "a".into(),
                relation: Relation::Equal,
                operand: Operand::Mod(2),
            }],
            success: vec![put("b", "x"), put("c", "y"), Request::Range(Range::of(Span::all()))],
            failure: vec![Request::Range(Range::of(Span::one("a")))],
        });

        let reply = model.apply(&txn);
        assert_eq!(reply.revision, 3);
        let ReplyBody::Txn { succeeded: true, responses } = &reply.body else {
            panic!("{reply:?}")
        };
        assert_eq!(keys(&responses[2]), ["a=1", "b=x", "c=y"]);

        model.apply(&put("a", "2"));
        let ReplyBody::Txn { succeeded: false, .. } = model.apply(&txn).body else { panic!() };

        model.undo_to(2);
        assert_eq!(keys(&model.range_at(&Range::of(Span::all()), NEWEST)), ["a=1"]);

        let absent = Compare {
            key: "zz".into(),
            relation: Relation::NotEqual,
            operand: Operand::Value("v".into()),
        };
        assert!(!model.holds(&absent), "comparing the value of an absent key never holds");
    }
}
