//! The Lease service.

use crate::api::audit::Origin;
use crate::api::interceptor::{Interceptor, credentials, split};
use crate::handle::Handle;
use crate::member::Lifecycle;
use crate::metrics::Call;
use crate::service::{Caller, LeaseService};
use detcd_env::Threshold;
use detcd_proto::etcdserverpb::lease_server::Lease;
use detcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use detcd_proto::to_status;
use detcd_state::auth::Credentials;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use prost::Message;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

/// The most keep-alives of one stream that are processed at once. The responses are in the order of
/// the requests.
const ALIVES_UNDER_WAY: Threshold = Threshold::new("lease/alives-under-way", 256, 1);
/// The memory of each of them.
const ALIVE_BYTES: usize = 1 << 10;

/// The gRPC adapter of [`LeaseService`].
pub struct LeaseApi {
    interceptor: Arc<Interceptor>,
    service: Arc<LeaseService>,
    grant: Call,
    revoke: Call,
    keep_alive: Call,
    time_to_live: Call,
    leases: Call,
}

impl LeaseApi {
    /// Takes its service from `handle`.
    pub fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> LeaseApi {
        let call = |name| interceptor.call("etcdserverpb.Lease", name);
        LeaseApi {
            grant: call("LeaseGrant"),
            revoke: call("LeaseRevoke"),
            keep_alive: call("LeaseKeepAlive"),
            time_to_live: call("LeaseTimeToLive"),
            leases: call("LeaseLeases"),
            service: handle.lease.clone(),
            interceptor,
        }
    }
}

#[tonic::async_trait]
impl Lease for LeaseApi {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let work = async move |caller, request| self.service.grant(&caller, request).await;
        self.interceptor.unary(&self.grant, request, work).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let work = async move |caller, request| self.service.revoke(&caller, request).await;
        self.interceptor.unary(&self.revoke, request, work).await
    }

    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (interceptor, call) = (self.interceptor.clone(), self.keep_alive.clone());
        let (credentials, origin) = (credentials(&request), Origin::of(&request));
        let (head, requests) = split(request);
        let (caller, open) =
            self.interceptor.open_stream(&call, head, |caller, ()| async { Ok(caller) }).await?;
        let stream = Arc::new(KeepAliveStream {
            interceptor,
            service: self.service.clone(),
            call,
            caller,
            credentials,
            origin,
        });
        let call = self.keep_alive.clone();
        let failures = &self.interceptor.metrics.server_stream_failures_total;
        let failures = failures.with_label_values(&["receive", "lease-keepalive"]);
        let responses = until_closing(requests, self.interceptor.lifecycle.clone())
            .inspect(move |request| request.iter().for_each(|r| call.received(r.encoded_len())))
            .map(move |request| keep_alive(stream.clone(), request))
            .buffered(ALIVES_UNDER_WAY.get())
            .inspect(move |response| failures.inc_by(response.is_err().into()));
        Ok(open.respond(responses))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let work = async move |caller, request| self.service.time_to_live(&caller, request).await;
        self.interceptor.unary(&self.time_to_live, request, work).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let work = async move |caller, _| self.service.list(&caller).await;
        self.interceptor.unary(&self.leases, request, work).await
    }
}

/// The requests of a stream, and an error in place of the rest once the member goes out of service.
fn until_closing(
    requests: Streaming<LeaseKeepAliveRequest>,
    lifecycle: Arc<Lifecycle>,
) -> impl Stream<Item = Result<LeaseKeepAliveRequest, Status>> {
    let closing = Box::pin(async move { lifecycle.closing().await });
    stream::unfold(Some((requests, closing)), |open| async {
        let (mut requests, mut closing) = open?;
        tokio::select! {
            biased;
            error = &mut closing => Some((Err(to_status(error)), None)),
            request = requests.next() => Some((request?, Some((requests, closing)))),
        }
    })
}

/// What the keep-alives of one stream share.
struct KeepAliveStream {
    service: Arc<LeaseService>,
    interceptor: Arc<Interceptor>,
    call: Call,
    caller: Caller,
    credentials: Credentials,
    origin: Origin,
}

/// Responds to one keep-alive. As in etcd, the header is taken before the renewal, so its revision
/// is never later than the state that the response describes.
async fn keep_alive(
    stream: Arc<KeepAliveStream>,
    request: Result<LeaseKeepAliveRequest, Status>,
) -> Result<LeaseKeepAliveResponse, Status> {
    let request = request?;
    // The renewals that are under way at once take memory beside that of the stream.
    stream.caller.permit.keep(Arc::strong_count(&stream) * ALIVE_BYTES).map_err(to_status)?;
    let (id, header) = (request.id, Some(stream.interceptor.status.header()));
    // The stream may be older than the newest permissions.
    let caller = Caller {
        who: stream.interceptor.auth.identify(&stream.credentials),
        ..stream.caller.clone()
    };
    let renewed = stream.service.renew(&caller, id).await.map_err(to_status);
    // Renewals are too frequent to be recorded, unless they fail.
    if let Err(refusal) = &renewed
        && let Some(mut record) =
            stream.interceptor.record(&stream.call, &request, || stream.origin.clone())
    {
        record.by(&caller.who);
        record.end(Some(refusal));
    }
    stream.caller.permit.keep_only((Arc::strong_count(&stream) - 1) * ALIVE_BYTES);
    let ttl = renewed?;
    Ok(LeaseKeepAliveResponse { header, id, ttl })
}
