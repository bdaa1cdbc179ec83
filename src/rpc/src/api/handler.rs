//! What the handler of an RPC is given, and how it is called.
//!
//! A unary handler gets a [`UnaryCall`] and the request, after the interceptor has identified the
//! caller. It returns the response, or fails with an `Error` or a `Status`. The handler of a stream
//! gets a [`StreamCall`] and tonic's request, and passes the interceptor when it opens the stream.

use crate::api::interceptor::{Interceptor, LARGE_RESPONSE_BYTES, LargeResponse, permit};
use crate::api::metadata::Metadata;
use crate::api::open_stream::OpenStream;
use crate::api::rpc::Method;
use crate::api::subject;
use detcd_proto::{Error, to_status};
use detcd_server::audit::{Audit, Record, Subject};
use detcd_server::migration::Migrator;
use detcd_server::{
    AuthService, Caller, ClusterService, ElectionService, Handle, KvService, LeaseService,
    LockService, MaintenanceService, RaftStatus, WatchService,
};
use futures::stream::BoxStream;
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// The responses of a streaming call. An error ends the stream.
pub(crate) type Responses<M> = BoxStream<'static, Result<M, Status>>;

/// The parts of a server that handlers use.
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
    /// `None` without `--follow`.
    pub(super) migrator: Option<Arc<Migrator>>,
}

impl Api {
    /// Calls are recorded in `audit`, if there is an audit log.
    pub(crate) fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Arc<Api> {
        let interceptor = Interceptor::new(handle, audit);
        Arc::new(Api {
            status: handle.status.clone(),
            kv: handle.kv.clone(),
            watch: handle.watch.clone(),
            lease: handle.lease.clone(),
            cluster: handle.cluster.clone(),
            maintenance: handle.maintenance.clone(),
            auth: handle.auth.clone(),
            lock: handle.lock.clone(),
            election: handle.election.clone(),
            migrator: handle.migrator.clone(),
            interceptor,
        })
    }

    /// Serves a unary call for tonic. The fast path (`http/unary.rs`) takes the same steps.
    pub(super) async fn serve_unary<T: UnaryRequest>(
        &self,
        method: &Method,
        request: Request<T>,
    ) -> Result<Response<T::Response>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let mut started = self.interceptor.begin(
            method,
            &Metadata::of(&metadata),
            &extensions,
            &message,
            T::SUBJECT,
            permit(&extensions),
        );
        // A call may wait for long, and should not hold its headers meanwhile.
        drop((metadata, extensions));

        let outcome = match self.interceptor.admit_unary(&mut started).await {
            Ok(caller) => message.handle(UnaryCall::new(self, &caller, started.record())).await,
            Err(refusal) => Err(refusal),
        };
        let response_bytes = self.interceptor.end(started, outcome.as_ref());

        let mut response = Response::new(outcome?);
        if response_bytes > LARGE_RESPONSE_BYTES.get() {
            response.extensions_mut().insert(LargeResponse);
        }
        Ok(response)
    }
}

/// Maps the request type of a unary RPC to its path, handler and audit subject. The macro in
/// `table.rs` implements it.
pub(crate) trait UnaryRequest: Message + Default + 'static {
    type Response: Message + 'static;
    /// The type that implements tonic's trait for the service of this RPC.
    type Adapter;

    /// The HTTP path, such as `/etcdserverpb.KV/Put`.
    const PATH: &'static [u8];
    /// Describes a request for the audit log.
    const SUBJECT: fn(&Self) -> Subject;

    fn method(adapter: &Self::Adapter) -> &Method;

    /// Calls the handler.
    fn handle(
        self,
        call: UnaryCall<'_>,
    ) -> impl Future<Output = Result<Self::Response, Status>> + Send;
}

/// A unary call that has passed the interceptor.
#[derive(Clone, Copy)]
pub(crate) struct UnaryCall<'a> {
    pub(super) api: &'a Api,
    pub(super) caller: &'a Caller,
    /// `None` without an audit log.
    record: Option<&'a Record>,
}

impl<'a> UnaryCall<'a> {
    pub(crate) fn new(api: &'a Api, caller: &'a Caller, record: Option<&'a Record>) -> Self {
        UnaryCall { api, caller, record }
    }

    /// Tells the audit log that the caller now waits in the queue of a lock or an election.
    pub(super) fn record_wait(&self) {
        if let Some(record) = self.record {
            record.write_queue_entry(&self.caller.who);
        }
    }
}

/// A streaming call that has not passed the interceptor yet. `T` is its audited request type.
pub(super) struct StreamCall<'a, T> {
    pub(super) api: &'a Api,
    pub(super) method: &'a Method,
    /// Describes a request for the audit log.
    pub(super) subject: fn(&T) -> Subject,
}

impl<T: Message> StreamCall<'_, T> {
    /// Passes a call with a single request through the interceptor, and then to `open`.
    pub(super) async fn open<S, F: Future<Output = Result<S, Status>>>(
        &self,
        request: Request<T>,
        open: impl FnOnce(Caller, T) -> F,
    ) -> Result<(S, OpenStream), Status> {
        self.method.counters.received(request.get_ref().encoded_len());
        self.api.interceptor.open_stream(self.method, request, self.subject, open).await
    }

    /// Like `open`, for a call whose requests come later. Its handler counts and audits them.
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

/// The error of a unary handler.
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
