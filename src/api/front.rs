//! The common first part of all calls: reads their metadata and counts them.

use crate::access::certificate::CertificateName;
use crate::access::identity::Proof;
use crate::api::audit::subject::Audited;
use crate::api::audit::{Audit, Origin, Record};
use crate::api::status::to_status;
use crate::env::rarely::Rarely;
use crate::error::Error;
use crate::metrics::Call;
use crate::server::calls::handle::{Caller, Handle};
use futures::TryFutureExt;
use prost::Message;
use std::future::Future;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

/// Answers longer than this are marked with [`LongAnswer`].
const LONG_ANSWER_BYTES: usize = 1 << 20;

/// Marks an answer that takes long to encode.
#[derive(Clone, Copy)]
pub struct LongAnswer;

/// The entry to one server, shared by its services.
#[derive(Clone)]
pub struct Front {
    pub handle: Handle,
    audit: Option<Arc<Audit>>,
    /// After an outage, thousands of slow requests may end together.
    slow: Arc<Rarely>,
}

impl Front {
    pub fn new(handle: Handle) -> Front {
        Front { handle, audit: None, slow: Arc::default() }
    }

    /// Records calls in this log.
    pub fn with_audit(self, audit: Option<Arc<Audit>>) -> Front {
        Front { audit, ..self }
    }

    /// The counters of a call. Each service looks them up once.
    pub fn call(&self, service: &str, name: &str) -> Call {
        self.handle.metrics().call(service, name)
    }

    /// Begins the record of a call, if there is an audit log.
    pub fn record(
        &self,
        call: &Call,
        request: &impl Audited,
        origin: impl FnOnce() -> Origin,
    ) -> Option<Box<Record>> {
        let audit = self.audit.as_ref()?;
        Some(audit.begin(call, request.subject(), origin()))
    }

    /// Reads the caller's metadata, and finds out who they are. If the caller requires a leader and
    /// there is none, any call is refused.
    pub async fn admit(
        &self,
        kind: &str,
        metadata: &MetadataMap,
        proof: &Proof,
    ) -> Result<Caller, Status> {
        let require_leader = self.count(kind, metadata)?;
        self.handle.await_token(proof).await;
        Ok(Caller { who: self.handle.identify(proof), require_leader })
    }

    /// Counts a request. Returns whether its caller requires a leader.
    fn count(&self, kind: &str, metadata: &MetadataMap) -> Result<bool, Status> {
        let version = match metadata.get("client-api-version").map(|value| value.to_str()) {
            None => "unknown",
            Some(Ok(version)) => known_version(version),
            Some(Err(_)) => {
                let text = "etcdserver: invalid client api version";
                return Err(Status::new(Code::InvalidArgument, text));
            }
        };
        let counter = &self.handle.metrics().client_requests_total;
        counter.with_label_values(&[kind, version]).inc();
        let require_leader = metadata.get("hasleader").is_some_and(|value| value == "true");
        if require_leader && !self.handle.has_leader() {
            return Err(to_status(Error::NoLeader));
        }
        Ok(require_leader)
    }

    /// Serves one unary call. `work` gets the caller and the request.
    pub fn unary<T, R, F>(
        &self,
        call: &Call,
        request: Request<T>,
        work: impl FnOnce(Caller, T) -> F,
    ) -> impl Future<Output = Result<Response<R>, Status>>
    where
        T: Message + Audited,
        R: Message,
        F: Future<Output = Result<R, Error>>,
    {
        self.unary_status(call, request, |caller, request| work(caller, request).map_err(to_status))
    }

    /// Like `unary`, for calls whose errors are not all in `Error`.
    pub async fn unary_status<T, R, F>(
        &self,
        call: &Call,
        request: Request<T>,
        work: impl FnOnce(Caller, T) -> F,
    ) -> Result<Response<R>, Status>
    where
        T: Message + Audited,
        R: Message,
        F: Future<Output = Result<R, Status>>,
    {
        call.begin();
        let (asked, clock) = (request.get_ref().encoded_len(), &self.handle.shared().env.clock);
        let begun = clock.now();
        call.received(asked);
        let mut record = self.record(call, request.get_ref(), || Origin::of(&request));
        let admitted = self.admit("unary", request.metadata(), &proof(&request)).await;
        let answer = match admitted {
            Ok(caller) => {
                record.iter_mut().for_each(|record| record.by(&caller.who));
                work(caller, request.into_inner()).await
            }
            Err(refusal) => Err(refusal),
        };
        if let Some(record) = record {
            record.end(answer.as_ref().err());
        }
        let took = clock.now() - begun;
        if took > self.handle.shared().limits.slow_request
            && let Some(others) = self.slow.allows(clock.now())
        {
            let answered = answer.as_ref().map_or(0, Message::encoded_len);
            let (call, took) = (call.path(), format!("{took:?}"));
            // The text is etcd's.
            tracing::warn!(
                call,
                took,
                asked_bytes = asked,
                answered_bytes = answered,
                others,
                "request stats"
            );
        }
        let answer = match answer {
            Ok(answer) => answer,
            Err(status) => {
                call.end(status.code() as i32);
                return Err(status);
            }
        };
        let bytes = answer.encoded_len();
        call.sent(bytes);
        call.end(0);
        let mut response = Response::new(answer);
        if bytes > LONG_ANSWER_BYTES {
            response.extensions_mut().insert(LongAnswer);
        }
        Ok(response)
    }
}

/// The version as a metric label. Labels stay in memory, so a text that does not look like a
/// version becomes `unknown`.
fn known_version(version: &str) -> &str {
    let (major, minor) = version.split_once('.').unwrap_or(("", ""));
    let digits = |part: &str| {
        (1..=2).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    if digits(major) && digits(minor) { version } else { "unknown" }
}

/// What a request shows to prove who its caller is.
pub fn proof<T>(request: &Request<T>) -> Proof {
    let certificate = request.extensions().get::<CertificateName>().cloned();
    Proof { token: token(request.metadata()), certificate }
}

/// The authentication token, from a gRPC client or from the header of a JSON call.
fn token(metadata: &MetadataMap) -> Option<String> {
    let value = metadata.get("token").or_else(|| metadata.get("authorization"))?;
    let value = value.to_str().ok()?;
    Some(value.strip_prefix("Bearer ").unwrap_or(value).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_versions_or_one_word() {
        assert_eq!(known_version("3.6"), "3.6");
        for strange in ["", "3", "3.", "3.6.5", "x.y", "333.1", "3.6\n"] {
            assert_eq!(known_version(strange), "unknown", "{strange:?}");
        }
    }

    #[test]
    fn tokens_come_from_either_header() {
        let mut metadata = MetadataMap::new();
        assert_eq!(token(&metadata), None);
        metadata.insert("authorization", "Bearer abc.7".parse().expect("ASCII"));
        assert_eq!(token(&metadata).as_deref(), Some("abc.7"));
        metadata.insert("token", "def.8".parse().expect("ASCII"));
        assert_eq!(token(&metadata).as_deref(), Some("def.8"));
    }
}
