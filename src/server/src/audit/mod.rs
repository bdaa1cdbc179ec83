//! The audit log: who did what, from where, on which keys, and with which outcome.
//!
//! The log file has one JSON line for each request that matches a rule (`docs/reference/users.md`).
//! Lines never contain values or passwords. Logging never delays a request: if the disk is too
//! slow, lines are dropped and the next line reports how many.

mod rules;
pub(crate) mod subject;

pub use rules::Rules;
pub use subject::{Area, Keys, LeaseKeys, LoggedKeys, Subject};

use crate::consensus::Consensus;
use crate::handle::Handle;
use crate::metrics::CODES;
use crate::state::State;
use bytes::Bytes;
use detcd_env::escape::printable;
use detcd_env::log::Lines;
use detcd_env::utc;
use detcd_env::{Clock, MonotonicTime};
use detcd_proto::{Error, denies_access, to_status};
use detcd_state::auth::{CertificateName, Identity};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use subject::SHOWN_KEYS_MAX;
use tonic::{Code, Request, Status};

/// A request extension that holds the client's IP address. It is set only if audit logging is
/// enabled, and never for a Unix socket.
#[derive(Clone, Copy, Debug)]
pub struct Address(pub IpAddr);

/// Where a request came from, for the audit log only. The JSON gateway adds this to its gRPC calls
/// instead of the client's certificate, because the certificate would authenticate the caller.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The common name of the client's certificate.
    certificate: Option<String>,
    address: Option<IpAddr>,
}

impl Origin {
    /// The origin of a gRPC request.
    pub fn of<T>(request: &Request<T>) -> Origin {
        Origin::new(request.extensions())
    }

    /// Extracts the origin from a request's extensions.
    pub fn new(extensions: &tonic::Extensions) -> Origin {
        if let Some(from_gateway) = extensions.get::<Origin>() {
            return from_gateway.clone();
        }
        let certificate = extensions.get::<CertificateName>().map(|name| name.common_name.clone());
        Origin {
            certificate: certificate.filter(|name| !name.is_empty()),
            address: extensions.get::<Address>().map(|address| address.0),
        }
    }
}

/// The audit log of one member.
pub struct Audit {
    rules: Rules,
    file: Arc<Lines>,
    clock: Arc<dyn Clock>,
    state: Arc<State>,
    consensus: Arc<Consensus>,
}

impl Audit {
    /// Creates an audit log that writes a line to `file` for each request that matches `rules`.
    pub fn new(rules: Rules, file: Arc<Lines>, handle: &Handle) -> Arc<Audit> {
        Arc::new(Audit {
            rules,
            file,
            clock: handle.clock.clone(),
            state: handle.state.clone(),
            consensus: handle.consensus.clone(),
        })
    }

    /// Starts the record for an RPC, such as `etcdserverpb.KV/Put`.
    pub fn begin(
        self: &Arc<Self>,
        method: String,
        subject: Subject,
        origin: Origin,
    ) -> Box<Record> {
        Box::new(Record {
            audit: self.clone(),
            method,
            subject,
            user: None,
            is_unknown_user: false,
            is_denied: false,
            origin,
            started_at: self.clock.now(),
            outcome: None,
        })
    }

    /// Records an RPC that was denied before its request was read.
    pub fn deny(self: &Arc<Self>, method: String, origin: Origin, rejection: &Status) {
        let mut record = self.begin(method, Subject::empty(), origin);
        record.is_denied = true;
        record.end(Some(rejection));
    }
}

/// The audit record of an in-flight RPC. It is written on drop if the RPC matches a rule.
pub struct Record {
    audit: Arc<Audit>,
    method: String,
    subject: Subject,
    user: Option<Arc<str>>,
    /// Whether the certificate names a nonexistent user.
    is_unknown_user: bool,
    /// Whether the RPC counts as denied regardless of its status.
    is_denied: bool,
    origin: Origin,
    started_at: MonotonicTime,
    /// `None` until the RPC completes. If the client disconnects first, the outcome is logged as
    /// `Canceled`, although a write may still be applied.
    outcome: Option<Status>,
}

impl Record {
    /// Records the user name of the caller, if it has one.
    pub fn set_user(&mut self, identity: &Identity) {
        if let Identity::User(user) = identity {
            self.user = Some(user.name.clone());
        }
    }

    /// Records the caller, and adds what must be looked up in the state: whether that user exists,
    /// and which keys are attached to the lease in the request.
    ///
    /// # Errors
    /// Fails if this member can't catch up to find those keys. The request must then be rejected,
    /// because it could otherwise succeed without being audited.
    pub async fn complete(&mut self, identity: &Identity) -> detcd_proto::Result<()> {
        self.set_user(identity);
        let state = &self.audit.state;
        self.is_unknown_user =
            self.user.as_ref().is_some_and(|name| state.read().auth.fingerprint_of(name).is_none());

        let Some(LeaseKeys { id, written }) = self.subject.lease else { return Ok(()) };
        if !self.audit.rules.are_about_keys()
            || state.read().auth.check_authenticated(identity).is_err()
        {
            return Ok(());
        }

        // Catch up with the leader first, because keys may have been attached to the lease through
        // another member. A failed attempt is audited with the keys that are known locally.
        let caught_up = self.audit.consensus.linearizable_barrier().await;
        for key in state.read().lessor.keys(id) {
            self.subject.keys.push(Keys { key: key.clone(), range_end: Bytes::new(), written });
        }
        caught_up
    }

    /// Logs an extra line when the caller joins a lock or election queue, because the RPC itself is
    /// logged only after the wait.
    pub fn write_queue_entry(&self, identity: &Identity) {
        let mut subject = self.subject.clone();
        subject.names.push(("queue", "entered".to_string()));

        let mut record = self.audit.begin(self.method.clone(), subject, self.origin.clone());
        record.set_user(identity);
        record.end(None);
    }

    /// Completes and writes the record. `rejection` is `None` if the RPC succeeded.
    pub fn end(mut self, rejection: Option<&Status>) {
        self.outcome = Some(rejection.cloned().unwrap_or_else(|| Status::new(Code::Ok, "")));
    }
}

impl Drop for Record {
    /// Writes one or more lines if the RPC matches a rule.
    fn drop(&mut self) {
        let outcome = self.outcome.take().unwrap_or_else(|| Status::new(Code::Cancelled, ""));
        if !self.audit.rules.matches(&self.subject, self.denies_access(&outcome)) {
            return;
        }

        let mut keys = std::mem::take(&mut self.subject.keys);
        let mut seen = BTreeSet::new();
        keys.retain(|keys| seen.insert(keys.clone()));

        // Each log line lists a limited number of keys, so a client could hide an audited key
        // behind many others. To prevent that, log the keys that match a rule first, using as many
        // lines as necessary.
        let (matching, others): (Vec<Keys>, _) =
            keys.into_iter().partition(|keys| self.audit.rules.matches_keys(keys));
        let mut lines = matching.chunks(SHOWN_KEYS_MAX);
        let last_line = [lines.next_back().unwrap_or_default(), &others[..]].concat();
        for keys in lines.map(<[Keys]>::to_vec).chain([last_line]) {
            self.subject.keys = keys;
            self.write(&outcome);
        }
    }
}

impl Record {
    /// Whether an RPC with this outcome matches the `denied` rule.
    fn denies_access(&self, outcome: &Status) -> bool {
        if self.is_denied || denies_access(outcome) {
            return true;
        }
        // "User not found" is a denial only if it is about the caller, not about the request.
        self.is_unknown_user && outcome.message() == to_status(Error::UserNotFound).message()
    }

    /// Queues one JSON line for this RPC, with the keys currently in `subject`.
    fn write(&self, outcome: &Status) {
        let Audit { file, clock, .. } = &*self.audit;
        let took = clock.now() - self.started_at;
        let line = Line {
            time: utc(u64::try_from(clock.wall().as_micros()).unwrap_or(u64::MAX)),
            method: &self.method,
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
        let json = serde_json::to_string(&line).expect("audit line should serialize to JSON");
        file.push(printable(&json));
    }
}

/// One line of the audit log.
#[derive(Serialize)]
struct Line<'a> {
    time: String,
    method: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    /// The common name of the client's certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    reads: Vec<LoggedKeys>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    writes: Vec<LoggedKeys>,
    /// Other names in the request, such as `role`.
    #[serde(flatten)]
    names: BTreeMap<&'static str, &'a str>,
    outcome: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
    took_ms: u64,
}
