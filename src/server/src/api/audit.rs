//! The audit log: who did what, from where, on which keys, and with which outcome.
//!
//! It is a file with one line of JSON for each call that a rule names (`docs/users.md`). A line
//! never holds a value or a password. Writing never delays a call: if the disk is too slow for
//! that, lines are lost, and the next line says how many.

/// The rules that say which calls are recorded.
pub(crate) mod rules;
/// The keys, users and members that each request touches.
pub(crate) mod subject;

use crate::handle::{Handle, wire};
use crate::member::State;
use crate::metrics::CODES;
use crate::service::Consensus;
use bytes::Bytes;
use detcd_env::log::Lines;
use detcd_env::{Clock, Mono};
use detcd_proto::{Error, denies_access, to_status};
use detcd_state::auth::{CertificateName, Identity};
use detcd_timeline::utc;
use rules::Rules;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use subject::{Keys, SHOWN_KEYS_MAX, Shown, Subject};
use tonic::{Code, Request, Status};

/// The address that a request came from. It is in the extensions of the requests of clients if
/// there is an audit log. Unix sockets have none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Address(pub IpAddr);

/// Where a request came from, beside what its sender shows to be let in. The JSON gateway puts it
/// into the extensions of its calls, where a certificate would count as a proof.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The common name of the client's certificate.
    certificate: Option<String>,
    address: Option<IpAddr>,
}

impl Origin {
    pub fn of<T>(request: &Request<T>) -> Origin {
        Origin::new(request.extensions())
    }

    pub fn new(sent: &tonic::Extensions) -> Origin {
        if let Some(passed_on) = sent.get::<Origin>() {
            return passed_on.clone();
        }
        let certificate = sent.get::<CertificateName>().map(|name| name.common_name.clone());
        Origin {
            certificate: certificate.filter(|name| !name.is_empty()),
            address: sent.get::<Address>().map(|address| address.0),
        }
    }
}

/// The log of one member.
pub struct Audit {
    rules: Rules,
    file: Arc<Lines>,
    clock: Arc<dyn Clock>,
    state: Arc<State>,
    consensus: Arc<Consensus>,
}

impl Audit {
    pub fn new(rules: Rules, file: Arc<Lines>, handle: &Handle) -> Arc<Audit> {
        Arc::new(wire!(Audit from handle: clock, state, consensus; rules, file))
    }

    /// Begins the record of a call, such as `etcdserverpb.KV/Put`.
    pub fn begin(self: &Arc<Self>, call: String, subject: Subject, origin: Origin) -> Box<Record> {
        Box::new(Record {
            audit: self.clone(),
            call,
            subject,
            user: None,
            is_unknown_user: false,
            is_denied: false,
            origin,
            begun: self.clock.now(),
            outcome: None,
        })
    }

    /// Records a call that is refused because of its caller before its request is read.
    pub(crate) fn deny(self: &Arc<Self>, call: String, origin: Origin, refusal: &Status) {
        let mut record = self.begin(call, subject::inspection(&()), origin);
        record.is_denied = true;
        record.end(Some(refusal));
    }
}

/// A call that is under way. Dropping it writes its line, if a rule names the call.
pub struct Record {
    audit: Arc<Audit>,
    call: String,
    subject: Subject,
    user: Option<Arc<str>>,
    /// A certificate names a user who does not exist.
    is_unknown_user: bool,
    /// The caller is refused, whatever the text of the outcome is.
    is_denied: bool,
    origin: Origin,
    begun: Mono,
    /// `None` while the call is under way. A client may give it up; a write may be done all the
    /// same.
    outcome: Option<Status>,
}

impl Record {
    /// Names the caller, once it is known.
    pub(crate) fn by(&mut self, who: &Identity) {
        if let Identity::User(user) = who {
            self.user = Some(user.name.clone());
        }
    }

    /// Names the caller, and adds what only the state tells: the keys that are attached to the
    /// lease in the request.
    pub(crate) async fn complete(&mut self, who: &Identity) {
        self.by(who);
        let state = &self.audit.state;
        let is_unknown = |name: &Arc<str>| state.read().auth.fingerprint_of(name).is_none();
        self.is_unknown_user = self.user.as_ref().is_some_and(is_unknown);
        let Some((id, written)) = self.subject.lease else { return };
        if !self.audit.rules.are_about_keys() || state.read().auth.is_user(who).is_err() {
            return;
        }
        // Keys may have been attached through another member. If this fails, so does the call.
        drop(self.audit.consensus.linearizable_barrier().await);
        let keys = |key: &Bytes| Keys { key: key.clone(), range_end: Bytes::new(), written };
        self.subject.keys.extend(state.read().lessor.keys(id).map(keys));
    }

    /// Writes an extra line that says that the caller has entered the queue of a lock or an
    /// election. The line of the call itself comes only when the wait is over.
    pub(crate) fn write_queue_entry(&self, who: &Identity) {
        let mut subject = self.subject.clone();
        subject.names.push(("queue", "entered".to_string()));

        let mut record = self.audit.begin(self.call.clone(), subject, self.origin.clone());
        record.by(who);
        record.end(None);
    }

    /// Ends the record of a call that got a response, or refused with this status.
    pub fn end(mut self, refusal: Option<&Status>) {
        self.outcome = Some(refusal.cloned().unwrap_or_else(|| Status::new(Code::Ok, "")));
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let outcome = self.outcome.take().unwrap_or_else(|| Status::new(Code::Cancelled, ""));
        let is_denied = self.is_denied
            || denies_access(&outcome)
            || self.is_unknown_user
                && outcome.message() == to_status(Error::UserNotFound).message();
        if !self.audit.rules.name(&self.subject, is_denied) {
            return;
        }
        // A line shows only the first keys, and others must not hide those that a rule is about.
        // If these are too many for one line, there are several.
        let (mut seen, all) = (BTreeSet::new(), std::mem::take(&mut self.subject.keys));
        let distinct = all.into_iter().filter(|keys| seen.insert(keys.clone()));
        let (named, others): (Vec<Keys>, _) =
            distinct.partition(|keys| self.audit.rules.name_keys(keys));
        let mut parts = named.chunks(SHOWN_KEYS_MAX);
        let last = [parts.next_back().unwrap_or_default(), &others[..]].concat();
        for keys in parts.map(<[Keys]>::to_vec).chain([last]) {
            self.subject.keys = keys;
            self.write(&outcome);
        }
    }
}

impl Record {
    fn write(&self, outcome: &Status) {
        let Audit { file, clock, .. } = &*self.audit;
        let took = clock.now() - self.begun;
        let line = Line {
            time: utc(u64::try_from(clock.wall().as_micros()).unwrap_or(u64::MAX)),
            call: &self.call,
            user: self.user.as_deref(),
            certificate: self.origin.certificate.as_deref(),
            from: self.origin.address.map(|address| address.to_string()),
            reads: self.subject.reads(),
            writes: self.subject.writes(),
            names: self.subject.names.iter().map(|(name, value)| (*name, &value[..])).collect(),
            outcome: CODES[outcome.code() as usize],
            error: outcome.message(),
            took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        };
        file.push(serde_json::to_string(&line).expect("a line consists of what JSON has"));
    }
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    call: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    /// The common name of the client's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reads: Vec<Shown>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    writes: Vec<Shown>,
    /// Other names in the request, such as `role`.
    #[serde(flatten)]
    names: BTreeMap<&'static str, &'a str>,
    outcome: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    took_ms: u64,
}
