//! The common first part of all calls: reads their metadata and counts them.

use crate::admission::Permit;
use crate::api::audit::subject::Audited;
use crate::api::audit::{Audit, Origin, Record};
use crate::api::metadata::Metadata;
use crate::api::open_stream::{OpenStream, leader_lost};
use crate::handle::{Handle, wire};
use crate::member::{Lifecycle, RaftStatus, Settings};
use crate::metrics::{Call, Metrics, OpenCall};
use crate::service::{AuthService, Caller};
use detcd_env::Threshold;
use detcd_env::{Clock, RateLimiter};
use detcd_proto::{Error, to_status};
use detcd_state::auth::{Credentials, Identity};
use futures::{FutureExt, TryFutureExt};
use prost::Message;
use std::future::Future;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

/// Responses longer than this are marked with [`LargeResponse`].
pub(crate) const LARGE_RESPONSE_BYTES: Threshold =
    Threshold::new("interceptor/large-response-bytes", 1 << 20, 64);

/// Marks a response that takes long to encode.
#[derive(Clone, Copy)]
pub(crate) struct LargeResponse;

/// The entry to one server, shared by its services.
pub struct Interceptor {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) auth: Arc<AuthService>,
    audit: Option<Arc<Audit>>,
    /// After an outage, thousands of slow requests may end together.
    slow: RateLimiter,
}

/// A unary call whose metadata was read.
pub struct Begun {
    open: OpenCall,
    asked_bytes: usize,
    record: Option<Box<Record>>,
    credentials: Credentials,
    permit: Permit,
    /// Whether the caller requires a leader, or why the call is refused.
    require_leader: Result<bool, Status>,
}

impl Interceptor {
    /// Calls are recorded in `audit`, if there is one.
    pub fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Arc<Interceptor> {
        Arc::new(wire!(Interceptor from handle: clock, settings, metrics, status, lifecycle, auth;
            audit, slow: RateLimiter::default()))
    }

    /// The counters of a call. Each service looks them up once.
    pub fn call(&self, service: &str, name: &str) -> Call {
        self.metrics.call(service, name, self.clock.clone())
    }

    /// Begins the record of a call, if there is an audit log.
    pub fn record(
        &self,
        call: &Call,
        request: &impl Audited,
        origin: impl FnOnce() -> Origin,
    ) -> Option<Box<Record>> {
        let audit = self.audit.as_ref()?;
        Some(audit.begin(call.path(), request.subject(), origin()))
    }

    /// Returns a function that records that a caller has entered a queue. The line of the call
    /// itself comes only when the wait is over.
    pub(crate) fn wait_recorder<T: Audited>(
        &self,
        call: &Call,
        request: &Request<T>,
    ) -> impl FnOnce(&Identity) + Send + use<T> {
        let parts = self
            .audit
            .clone()
            .map(|audit| (audit, call.path(), request.get_ref().subject(), Origin::of(request)));
        move |who| {
            let Some((audit, call, mut subject, origin)) = parts else { return };
            subject.names.push(("queue", "entered".to_string()));
            let mut record = audit.begin(call, subject, origin);
            record.by(who);
            record.end(None);
        }
    }

    /// Reads the caller's metadata, and finds out who they are. If the caller requires a leader and
    /// there is none, any call is refused.
    async fn admit(
        &self,
        kind: &str,
        metadata: &MetadataMap,
        credentials: &Credentials,
        permit: Permit,
    ) -> Result<Caller, Status> {
        let require_leader = self.count(kind, &Metadata::of(metadata))?;
        self.auth.await_token(credentials).await;
        let who = self.auth.identify(credentials);
        self.identify(&permit, &who)?;
        Ok(Caller { who, require_leader, permit })
    }

    /// Tells the admission control who calls.
    pub(crate) fn identify(&self, permit: &Permit, who: &Identity) -> Result<(), Status> {
        let user = if let Identity::User(user) = who { Some(&user.name) } else { None };
        permit.identify(user, || !self.auth.state.read().auth.is_enabled())
    }

    /// Opens a stream with `open`, and records who has asked for it and whether it is refused.
    pub async fn open_stream<T: Audited, S, F: Future<Output = Result<S, Status>>>(
        &self,
        call: &Call,
        request: Request<T>,
        open: impl FnOnce(Caller, T) -> F,
    ) -> Result<(S, OpenStream), Status> {
        let mut counted = call.begin(self.clock.now());
        let mut record = self.record(call, request.get_ref(), || Origin::of(&request));
        let (credentials, (metadata, extensions, message)) =
            (credentials(&request), request.into_parts());
        let admitted = self.admit("stream", &metadata, &credentials, permit(&extensions)).await;
        if let (Some(record), Ok(caller)) = (&mut record, &admitted) {
            record.complete(&caller.who).await;
        }
        let opened = match admitted {
            Ok(caller) => open(caller, message).await,
            Err(refusal) => Err(refusal),
        };
        if let Some(record) = record {
            record.end(opened.as_ref().err());
        }

        let opened = opened.inspect_err(|refusal| counted.code = refusal.code())?;
        Ok((opened, self.accept_stream(counted, &metadata)))
    }

    /// Accepts a stream without the checks of `open_stream`.
    pub(crate) fn accept_stream(&self, call: OpenCall, metadata: &MetadataMap) -> OpenStream {
        if !Metadata::of(metadata).requires_leader() {
            return OpenStream { call, leader_lost: None };
        }

        let lost =
            leader_lost(self.clock.clone(), self.status.clone(), self.settings.election_timeout);
        OpenStream { call, leader_lost: Some(lost.boxed()) }
    }

    /// Counts a request, and refuses it if this member serves no clients. Returns whether its
    /// caller requires a leader.
    fn count(&self, kind: &str, metadata: &Metadata<'_>) -> Result<bool, Status> {
        let invalid =
            || Status::new(Code::InvalidArgument, "etcdserver: invalid client api version");
        let version = metadata.version().ok_or_else(invalid)?;
        let counter = &self.metrics.client_requests_total;
        counter.with_label_values(&[kind, version]).inc();
        self.lifecycle.check_serving().map_err(to_status)?;
        let require_leader = metadata.requires_leader();
        if require_leader && !self.status.has_leader() {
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
    pub(crate) async fn unary_status<T, R, F>(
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
        let (metadata, extensions, message) = request.into_parts();
        let mut begun =
            self.begin(call, &Metadata::of(&metadata), &extensions, &message, permit(&extensions));
        drop((metadata, extensions));
        let reply = match self.caller(&mut begun).await {
            Ok(caller) => work(caller, message).await,
            Err(refusal) => Err(refusal),
        };
        let bytes = self.end(call, begun, reply.as_ref());
        let mut response = Response::new(reply?);
        if bytes > LARGE_RESPONSE_BYTES.get() {
            response.extensions_mut().insert(LargeResponse);
        }
        Ok(response)
    }

    /// The first step of a unary call: counts it, and reads its metadata.
    pub(crate) fn begin(
        &self,
        call: &Call,
        metadata: &Metadata<'_>,
        extensions: &Extensions,
        message: &(impl Message + Audited),
        permit: Permit,
    ) -> Begun {
        let (open, asked_bytes) = (call.begin(self.clock.now()), message.encoded_len());
        call.received(asked_bytes);
        Begun {
            open,
            asked_bytes,
            record: self.record(call, message, || Origin::new(extensions)),
            credentials: metadata.credentials(extensions),
            permit,
            require_leader: self.count("unary", metadata),
        }
    }

    /// The second step: finds out who the caller is.
    pub(crate) async fn caller(&self, begun: &mut Begun) -> Result<Caller, Status> {
        let require_leader = begun.require_leader.clone()?;
        self.auth.await_token(&begun.credentials).await;
        let who = self.auth.identify(&begun.credentials);
        if let Some(record) = &mut begun.record {
            Box::pin(record.complete(&who)).await;
        }
        let permit = std::mem::take(&mut begun.permit);
        self.identify(&permit, &who)?;
        Ok(Caller { who, require_leader, permit })
    }

    /// The last step: records and counts the response. Returns its encoded length.
    pub fn end(
        &self,
        call: &Call,
        mut begun: Begun,
        response: Result<&impl Message, &Status>,
    ) -> usize {
        if let Some(record) = begun.record {
            record.end(response.err());
        }
        let bytes = response.map_or(0, Message::encoded_len);
        let now = self.clock.now();
        if now - begun.open.begun > self.settings.flags.warning_unary_request_duration
            && let Some(others) = self.slow.allows(now)
        {
            // The text is etcd's.
            tracing::warn!(
                call = call.path(),
                took = format!("{:?}", now - begun.open.begun),
                asked_bytes = begun.asked_bytes,
                response_bytes = bytes,
                others,
                "request stats"
            );
        }
        // In etcd an error counts as a message too.
        call.sent(bytes);
        begun.open.code = response.map_or_else(Status::code, |_| Code::Ok);
        bytes
    }
}

/// The permit of a call. One that did not come through a port has no limits.
pub(crate) fn permit(extensions: &Extensions) -> Permit {
    extensions.get().cloned().unwrap_or_default()
}

/// What a request shows to prove who its caller is.
pub(crate) fn credentials<T>(request: &Request<T>) -> Credentials {
    Metadata::of(request.metadata()).credentials(request.extensions())
}

/// Separates the requests of a stream from its headers, which `Interceptor::open_stream` takes.
pub(crate) fn split<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, requests) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), requests)
}
