//! The steps shared by all RPCs: reading metadata, identifying the caller, running the checks
//! listed in the RPC table, and updating the metrics and audit log.

use crate::api::metadata::Metadata;
use crate::api::open_stream::{OpenStream, leader_lost};
use crate::api::rpc::{Check, Method, Rpc};
use detcd_env::{Clock, RateLimiter};
use detcd_proto::{Error, to_status};
use detcd_server::admission::Permit;
use detcd_server::audit::{Audit, Origin, Record, Subject};
use detcd_server::metrics::{Metrics, OpenCall};
use detcd_server::{AuthService, Caller, Handle, Lifecycle, RaftStatus, Settings};
use detcd_state::auth::{Credentials, Identity};
use futures::FutureExt;
use std::future::Future;
use std::sync::Arc;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};

/// Runs before and after every RPC handler.
pub(crate) struct Interceptor {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) status: Arc<RaftStatus>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) auth: Arc<AuthService>,
    audit: Option<Arc<Audit>>,
    /// Rate-limits slow request warnings, since thousands may finish together after an outage.
    slow_warnings: RateLimiter,
}

/// A unary RPC between `Interceptor::begin` and `Interceptor::end`.
pub(crate) struct StartedCall<'a> {
    method: &'a Method,
    call_metrics: OpenCall,
    request_bytes: usize,
    record: Option<Box<Record>>,
    credentials: Credentials,
    permit: Permit,
    /// Whether the caller requires a leader, or the error to reject the request with.
    require_leader: Result<bool, Status>,
}

impl StartedCall<'_> {
    /// The request's audit record, if audit logging is enabled.
    pub(crate) fn record(&self) -> Option<&Record> {
        self.record.as_deref()
    }
}

impl Interceptor {
    /// Creates the interceptor, recording requests in `audit` if given.
    pub(super) fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Arc<Interceptor> {
        Arc::new(Interceptor {
            clock: handle.clock.clone(),
            settings: handle.settings.clone(),
            metrics: handle.metrics.clone(),
            status: handle.status.clone(),
            lifecycle: handle.lifecycle.clone(),
            auth: handle.auth.clone(),
            audit,
            slow_warnings: RateLimiter::default(),
        })
    }

    /// Resolves an RPC's metrics up front, to avoid a lookup per request.
    pub(crate) fn method(&self, rpc: &Rpc) -> Method {
        let counters = self.metrics.call_counters(rpc.labels(), self.clock.clone());
        Method { counters, checks: rpc.checks }
    }

    /// The first step of a unary RPC: counts the request and reads its metadata.
    pub(crate) fn begin<'a>(
        &self,
        method: &'a Method,
        metadata: &Metadata<'_>,
        extensions: &Extensions,
        request_bytes: usize,
        subject: &dyn Fn() -> Subject,
        permit: Permit,
    ) -> StartedCall<'a> {
        let call_metrics = method.counters.begin(self.clock.now());
        method.counters.received(request_bytes);

        StartedCall {
            method,
            call_metrics,
            request_bytes,
            record: self.record(method, subject, || Origin::new(extensions)),
            credentials: metadata.credentials(extensions),
            permit,
            require_leader: self.check_metadata("unary", metadata),
        }
    }

    /// The second step of a unary RPC: identifies the caller and runs the RPC's checks.
    pub(crate) async fn admit_unary(&self, call: &mut StartedCall<'_>) -> Result<Caller, Status> {
        let require_leader = call.require_leader.clone()?;

        self.auth.await_token(&call.credentials, &call.permit).await.map_err(to_status)?;
        let identity = self.auth.identify(&call.credentials);
        if let Some(record) = &mut call.record {
            Box::pin(record.complete(&identity)).await.map_err(to_status)?;
        }

        let permit = std::mem::take(&mut call.permit);
        self.identify(&permit, &identity)?;

        let caller = Caller { identity, require_leader, permit };
        self.run_checks(call.method, &caller).await.map_err(to_status)?;
        Ok(caller)
    }

    /// The last step of a unary RPC: audits and counts the response, given its encoded length.
    pub(crate) fn end(&self, mut call: StartedCall<'_>, response: Result<usize, &Status>) {
        if let Some(record) = call.record {
            record.end(response.err());
        }

        let response_bytes = response.unwrap_or(0);
        let now = self.clock.now();
        let took = now - call.call_metrics.started_at;
        if took > self.settings.flags.warning_unary_request_duration
            && let Some(suppressed) = self.slow_warnings.allows(now)
        {
            // The message matches etcd's.
            tracing::warn!(
                method = call.method.counters.path(),
                took = format!("{took:?}"),
                request_bytes = call.request_bytes,
                response_bytes,
                suppressed,
                "request stats"
            );
        }

        // As in etcd, an error counts as a sent message too.
        call.method.counters.sent(response_bytes);

        // The request is counted under this code when `call_metrics` is dropped.
        call.call_metrics.code = response.map_or_else(Status::code, |_| Code::Ok);
    }

    /// Identifies and checks a stream's caller, then calls `open`. The attempt is audited whether
    /// or not it succeeds.
    pub(super) async fn open_stream<T, S, F: Future<Output = Result<S, Status>>>(
        &self,
        method: &Method,
        request: Request<T>,
        subject: fn(&T) -> Subject,
        open: impl FnOnce(Caller, T) -> F,
    ) -> Result<(S, OpenStream), Status> {
        let mut call_metrics = method.counters.begin(self.clock.now());
        let mut record =
            self.record(method, || subject(request.get_ref()), || Origin::of(&request));
        let credentials = credentials(&request);
        let (metadata, extensions, message) = request.into_parts();

        let opening = async {
            let caller = self.stream_caller(&metadata, &credentials, permit(&extensions)).await?;
            if let Some(record) = &mut record {
                record.complete(&caller.identity).await.map_err(to_status)?;
            }
            self.run_checks(method, &caller).await.map_err(to_status)?;
            open(caller, message).await
        };
        let opened = opening.await;
        if let Some(record) = record {
            record.end(opened.as_ref().err());
        }

        match opened {
            Ok(opened) => Ok((opened, self.accept_stream(call_metrics, &metadata))),
            Err(rejection) => {
                call_metrics.code = rejection.code();
                Err(rejection)
            }
        }
    }

    /// Accepts a stream without the checks of `open_stream`. If its client requires a leader, the
    /// stream will end when the leader is lost.
    pub(super) fn accept_stream(&self, call: OpenCall, metadata: &MetadataMap) -> OpenStream {
        if !Metadata::of(metadata).requires_leader() {
            return OpenStream { call, leader_lost: None };
        }

        let lost =
            leader_lost(self.clock.clone(), self.status.clone(), self.settings.election_timeout);
        OpenStream { call, leader_lost: Some(lost.boxed()) }
    }

    /// Starts a request's audit record. Neither closure is called if audit logging is disabled.
    pub(super) fn record(
        &self,
        method: &Method,
        subject: impl FnOnce() -> Subject,
        origin: impl FnOnce() -> Origin,
    ) -> Option<Box<Record>> {
        let audit = self.audit.as_ref()?;
        Some(audit.begin(method.counters.path(), subject(), origin()))
    }

    /// Tells admission control who the caller is. Fails if that client is over a limit.
    pub(super) fn identify(&self, permit: &Permit, identity: &Identity) -> Result<(), Status> {
        // Certificates without a common name may belong to many clients.
        let user = match identity {
            Identity::User(user) if !user.name.is_empty() => Some(&user.name),
            _ => None,
        };
        permit.identify(user, || !self.auth.is_enabled())
    }

    /// Validates a stream's metadata and identifies its caller.
    async fn stream_caller(
        &self,
        metadata: &MetadataMap,
        credentials: &Credentials,
        permit: Permit,
    ) -> Result<Caller, Status> {
        let require_leader = self.check_metadata("stream", &Metadata::of(metadata))?;

        self.auth.await_token(credentials, &permit).await.map_err(to_status)?;
        let identity = self.auth.identify(credentials);
        self.identify(&permit, &identity)?;
        Ok(Caller { identity, require_leader, permit })
    }

    /// Counts a request by client API version and returns whether it requires a leader. Rejects it
    /// if this member is not serving clients, or if it requires a leader and there is none.
    fn check_metadata(&self, kind: &str, metadata: &Metadata<'_>) -> Result<bool, Status> {
        let Some(version) = metadata.version() else {
            return Err(Status::invalid_argument("etcdserver: invalid client api version"));
        };
        self.metrics.client_requests_total.with_label_values(&[kind, version]).inc();

        self.lifecycle.check_serving().map_err(to_status)?;
        let require_leader = metadata.requires_leader();
        if require_leader {
            self.status.check_leader().map_err(to_status)?;
        }
        Ok(require_leader)
    }

    /// Runs the checks that the table lists for an RPC.
    async fn run_checks(&self, method: &Method, caller: &Caller) -> Result<(), Error> {
        for check in method.checks {
            match check {
                Check::Voter => self.status.check_voter()?,
                Check::Root => self.auth.permissions.check_admin(caller).await?,
            }
        }
        Ok(())
    }
}

/// Returns a request's admission permit, which is unlimited if the request bypassed `http/`.
pub(crate) fn permit(extensions: &Extensions) -> Permit {
    extensions.get().cloned().unwrap_or_default()
}

/// Returns a request's token and client certificate.
pub(crate) fn credentials<T>(request: &Request<T>) -> Credentials {
    Metadata::of(request.metadata()).credentials(request.extensions())
}

/// Splits a streaming request into its headers, for `Interceptor::open_stream`, and its messages.
pub(crate) fn split<T>(request: Request<T>) -> (Request<()>, T) {
    let (metadata, extensions, requests) = request.into_parts();
    (Request::from_parts(metadata, extensions, ()), requests)
}
