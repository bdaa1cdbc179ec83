//! The calling convention for RPC handlers.
//!
//! A unary handler receives a [`UnaryCall`] and the request after the interceptor has identified
//! the caller. It returns the response, or fails with an `Error` or a `Status`. A streaming handler
//! receives a [`StreamCall`] and tonic's request, and runs the interceptor when it opens the
//! stream.

use crate::api::decoder::Messages;
use crate::api::encoder::{AnyMessage, encode};
use crate::api::interceptor::Interceptor;
use crate::api::metadata::Metadata;
use crate::api::open_stream::OpenStream;
use crate::api::rpc::Method;
use crate::api::subject;
use bytes::Bytes;
use detcd_env::{Threshold, spawn_blocking};
use detcd_proto::{Error, to_status};
use detcd_server::admission::{Permit, WorkKind};
use detcd_server::audit::{Audit, Record, Subject};
use detcd_server::{
    AuthService, Caller, ClusterService, ElectionService, Handle, KvService, LeaseService,
    LockService, MaintenanceService, RaftStatus, WatchService,
};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use prost::Message;
use std::sync::Arc;
use tonic::body::Body;
use tonic::{Extensions, Request, Status};

/// Responses larger than this are slow to encode, and are offloaded to another thread.
const LARGE_RESPONSE_BYTES: Threshold = Threshold::new("handler/large-response-bytes", 1 << 20, 64);

/// The responses of a streaming RPC. An error ends the stream.
pub(crate) type Responses<M> = BoxStream<'static, Result<M, Status>>;

/// The server components that handlers use.
pub(crate) struct Api {
    pub(crate) interceptor: Arc<Interceptor>,
    pub(super) status: Arc<RaftStatus>,
    pub(super) kv: Arc<KvService>,
    pub(super) watch: Arc<WatchService>,
    pub(super) lease: Arc<LeaseService>,
    pub(super) cluster: Arc<ClusterService>,
    pub(super) maintenance: Arc<MaintenanceService>,
    pub(super) auth: Arc<AuthService>,
    pub(super) lock: Arc<LockService>,
    pub(super) election: Arc<ElectionService>,
}

impl Api {
    /// Creates the API, recording requests in `audit` if given.
    pub(crate) fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Api {
        let interceptor = Interceptor::new(handle, audit);
        Api {
            status: handle.status.clone(),
            kv: handle.kv.clone(),
            watch: handle.watch.clone(),
            lease: handle.lease.clone(),
            cluster: handle.cluster.clone(),
            maintenance: handle.maintenance.clone(),
            auth: handle.auth.clone(),
            lock: handle.lock.clone(),
            election: handle.election.clone(),
            interceptor,
        }
    }

    /// Serves a unary RPC and returns the encoded response with its gRPC prefix. The future does
    /// not borrow the headers, so that a long-running request does not keep them in memory.
    pub(crate) fn serve_unary<'a>(
        &'a self,
        method: &'a Method,
        metadata: &Metadata<'_>,
        extensions: &Extensions,
        request: Box<dyn UnaryRequest>,
        permit: &'a Permit,
    ) -> impl Future<Output = Result<Vec<u8>, Status>> + use<'a> {
        let mut started = self.interceptor.begin(
            method,
            metadata,
            extensions,
            request.encoded_len(),
            &|| request.subject(),
            permit.clone(),
        );

        async move {
            let outcome = match self.interceptor.admit_unary(&mut started).await {
                Ok(caller) => {
                    let call = UnaryCall { api: self, caller: &caller, record: started.record() };
                    request.handle(call).await
                }
                Err(rejection) => Err(rejection),
            };
            let encoded_len = outcome.as_ref().map(|response| response.encoded_len());
            self.interceptor.end(started, encoded_len);

            let bytes = encoded_len.unwrap_or(0);
            let response = outcome?;
            if bytes > LARGE_RESPONSE_BYTES.get() {
                return Box::pin(encode_large(response, bytes, permit)).await;
            }
            encode(&*response, bytes)
        }
    }
}

/// Encodes a response on the blocking pool. A million keys take 100 ms or more, during which this
/// thread must keep sending heartbeats.
async fn encode_large(
    response: Box<dyn AnyMessage>,
    bytes: usize,
    permit: &Permit,
) -> Result<Vec<u8>, Status> {
    // Wait in the fair queue for expensive reads, and hold the slot until encoding is done.
    let slot = permit.acquire(WorkKind::Read).await;
    let encoding = spawn_blocking(move || {
        let _slot = slot;
        encode(&*response, bytes)
    });
    encoding.await
}

/// An RPC handler's entry point. The message types are erased so that the code shared by all RPCs
/// is compiled only once.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// Decodes the request, for [`Api::serve_unary`].
    Unary(fn(Bytes) -> Result<Box<dyn UnaryRequest>, Status>),
    Stream(for<'a> fn(&'a Api, &'a Method, Request<Messages>) -> OpenStreamFuture<'a>),
}

/// A future that resolves to a unary response.
pub(crate) type UnaryFuture<'a> = BoxFuture<'a, Result<Box<dyn AnyMessage>, Status>>;
/// A future that resolves to a streaming response body.
type OpenStreamFuture<'a> = BoxFuture<'a, Result<Body, Status>>;

/// A unary request. Implemented by the macro in `table.rs`.
pub(crate) trait UnaryRequest: Message {
    /// Describes the request for the audit log.
    fn subject(&self) -> Subject;

    /// Calls the handler.
    fn handle(self: Box<Self>, call: UnaryCall<'_>) -> UnaryFuture<'_>;
}

/// A unary RPC that has passed the interceptor.
#[derive(Clone, Copy)]
pub(crate) struct UnaryCall<'a> {
    pub(super) api: &'a Api,
    pub(super) caller: &'a Caller,
    /// `None` if audit logging is disabled.
    record: Option<&'a Record>,
}

impl UnaryCall<'_> {
    /// Records in the audit log that the caller is queued for a lock or election.
    pub(super) fn record_wait(&self) {
        if let Some(record) = self.record {
            record.write_queue_entry(&self.caller.identity);
        }
    }
}

/// A streaming RPC that has not passed the interceptor yet. `T` is its audited request type.
pub(super) struct StreamCall<'a, T> {
    pub(super) api: &'a Api,
    pub(super) method: &'a Method,
    /// Describes a request for the audit log.
    pub(super) subject: fn(&T) -> Subject,
}

impl<T: Message> StreamCall<'_, T> {
    /// Runs the interceptor for a server-streaming RPC, then calls `open`.
    pub(super) async fn open<S, F: Future<Output = Result<S, Status>>>(
        &self,
        request: Request<T>,
        open: impl FnOnce(Caller, T) -> F,
    ) -> Result<(S, OpenStream), Status> {
        self.method.counters.received(request.get_ref().encoded_len());
        self.api.interceptor.open_stream(self.method, request, self.subject, open).await
    }

    /// Like `open`, for a bidirectional stream. The handler counts and audits requests as they
    /// arrive.
    pub(super) async fn open_bidi<S, F: Future<Output = Result<S, Status>>>(
        &self,
        headers: Request<()>,
        open: impl FnOnce(Caller) -> F,
    ) -> Result<(S, OpenStream), Status> {
        self.api
            .interceptor
            .open_stream(self.method, headers, subject::inspection, |caller, ()| open(caller))
            .await
    }
}

/// An error type that a unary handler may return.
pub(super) trait IntoStatus {
    fn into_status(self) -> Status;
}

impl IntoStatus for Error {
    fn into_status(self) -> Status {
        to_status(self)
    }
}

impl IntoStatus for Status {
    fn into_status(self) -> Status {
        self
    }
}
