//! Passes gRPC requests to their service, and replaces some errors of the library by etcd's texts.

use crate::api::audit::Audit;
use crate::api::auth::AuthApi;
use crate::api::cluster::ClusterApi;
use crate::api::election::ElectionApi;
use crate::api::encoder::Encoded;
use crate::api::health::HealthApi;
use crate::api::interceptor::{Interceptor, permit};
use crate::api::kv::KvApi;
use crate::api::lease::LeaseApi;
use crate::api::lock::LockApi;
use crate::api::maintenance::MaintenanceApi;
use crate::api::max_message_bytes;
use crate::api::migration::MigrationApi;
use crate::api::watch::WatchApi;
use crate::handle::Handle;
use crate::http::offload;
use crate::http::request_body::{self, Bounds};
use detcd_proto::etcdserverpb::auth_server::AuthServer;
use detcd_proto::etcdserverpb::cluster_server::ClusterServer;
use detcd_proto::etcdserverpb::kv_server::KvServer;
use detcd_proto::etcdserverpb::lease_server::LeaseServer;
use detcd_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use detcd_proto::etcdserverpb::watch_server::WatchServer;
use detcd_proto::health::health_server::HealthServer;
use detcd_proto::raftpb::migration_server::MigrationServer;
use detcd_proto::v3electionpb::election_server::ElectionServer;
use detcd_proto::v3lockpb::lock_server::LockServer;
use detcd_proto::{Error, HttpService, to_status};
use hyper::{Request, Response};
use std::sync::Arc;
use tonic::body::Body;

use tonic::{Code, Status};

/// The end of the library's error for a message that is nested too deeply.
const TOO_DEEP: &str = "recursion limit reached";

/// The services of the client port.
pub struct Services {
    kv: HttpService,
    kv_methods: Arc<KvApi>,
    cluster: HttpService,
    maintenance: HttpService,
    auth: HttpService,
    watch: HttpService,
    lease: HttpService,
    lock: HttpService,
    election: HttpService,
    health: HttpService,
    migration: Option<HttpService>,
    pub(crate) bounds: Bounds,
}

impl Services {
    /// The services of this server. With `audit`, their calls are recorded.
    pub fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Services {
        let bytes = max_message_bytes(handle);
        // Twice what validation accepts, so that it words the refusal of an honest mistake.
        let operations_max = handle.settings.flags.max_txn_ops.max(128).saturating_mul(8);
        let interceptor = Interceptor::new(handle, audit);
        let kv_methods = Arc::new(KvApi::new(interceptor.clone(), handle));
        let kv = KvServer::from_arc(kv_methods.clone());
        let cluster = ClusterServer::new(ClusterApi::new(interceptor.clone(), handle));
        let maintenance = MaintenanceServer::new(MaintenanceApi::new(interceptor.clone(), handle));
        let auth = AuthServer::new(AuthApi::new(interceptor.clone(), handle));
        let watch = WatchServer::new(WatchApi::new(interceptor.clone(), handle));
        let lock = LockServer::new(LockApi::new(interceptor.clone(), handle));
        let election = ElectionServer::new(ElectionApi::new(interceptor.clone(), handle));
        let lease = LeaseServer::new(LeaseApi::new(interceptor.clone(), handle));
        let migration = handle.migrator.clone().map(|migrator| {
            let server = MigrationServer::new(MigrationApi::new(interceptor.clone(), migrator));
            HttpService::new(server.max_decoding_message_size(bytes), bytes)
        });
        let health = HealthServer::new(HealthApi::new(interceptor));
        Services {
            kv: HttpService::new(kv.max_decoding_message_size(bytes), bytes),
            kv_methods,
            cluster: HttpService::new(cluster.max_decoding_message_size(bytes), bytes),
            maintenance: HttpService::new(maintenance.max_decoding_message_size(bytes), bytes),
            auth: HttpService::new(auth.max_decoding_message_size(bytes), bytes),
            watch: HttpService::new(watch.max_decoding_message_size(bytes), bytes),
            lease: HttpService::new(lease.max_decoding_message_size(bytes), bytes),
            lock: HttpService::new(lock.max_decoding_message_size(bytes), bytes),
            election: HttpService::new(election.max_decoding_message_size(bytes), bytes),
            health: HttpService::new(health.max_decoding_message_size(bytes), bytes),
            migration,
            bounds: Bounds { bytes_max: bytes, operations_max },
        }
    }

    /// The KV service without the gRPC library around it (`unary`).
    pub(crate) fn kv_methods(&self) -> &KvApi {
        &self.kv_methods
    }
}

/// Responds to one gRPC request, from the network or from the JSON gateway.
pub async fn respond(services: &Services, request: Request<Body>) -> Response<Body> {
    // Cloning is cheap, because the parts of a URI share one buffer.
    let uri = request.uri().clone();
    let permit = permit(request.extensions());
    let request = request
        .map(|body| request_body::admitted(body, uri.path(), permit.clone(), services.bounds));
    let response = match service_of(uri.path()) {
        "etcdserverpb.KV" => services.kv.call(request).await,
        "etcdserverpb.Cluster" => services.cluster.call(request).await,
        "etcdserverpb.Maintenance" => services.maintenance.call(request).await,
        "etcdserverpb.Auth" => services.auth.call(request).await,
        "etcdserverpb.Watch" => services.watch.call(request).await,
        "etcdserverpb.Lease" => services.lease.call(request).await,
        "v3lockpb.Lock" => services.lock.call(request).await,
        "v3electionpb.Election" => services.election.call(request).await,
        "grpc.health.v1.Health" => services.health.call(request).await,
        "detcd.raft.Migration" if let Some(service) = &services.migration => {
            service.call(request).await
        }
        unknown => {
            let text = format!("unknown service {unknown}");
            return Status::new(Code::Unimplemented, text).into_http();
        }
    };
    let Ok(mut response) = response;
    if let Some(body) = response.extensions().get().and_then(Encoded::take) {
        *response.body_mut() = body;
    }
    offload::encode(reword(uri.path(), response), &permit).await
}

/// The service in `/package.Service/Method`.
fn service_of(path: &str) -> &str {
    path.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or("")
}

/// Replaces errors that the library returns before a handler is called by etcd's texts. Such a
/// response has its status in the headers. Other responses have it after their messages.
fn reword(path: &str, response: Response<Body>) -> Response<Body> {
    if !response.headers().contains_key("grpc-status") {
        return response;
    }
    let status = Status::from_header_map(response.headers());
    match status.and_then(|status| reworded(path, &status)) {
        Some(status) => status.into_http(),
        None => response,
    }
}

fn reworded(path: &str, status: &Status) -> Option<Status> {
    match status.code() {
        Code::Unimplemented if status.message().is_empty() => {
            let method = path.rsplit('/').next().unwrap_or("");
            let text = format!("unknown method {method} for service {}", service_of(path));
            Some(Status::new(Code::Unimplemented, text))
        }
        // Only transactions can be nested without limit. The library's text names all of a hundred
        // levels.
        Code::Internal if path.ends_with("/Txn") && status.message().ends_with(TOO_DEEP) => {
            Some(to_status(Error::TooManyOps))
        }
        Code::OutOfRange => {
            let (found, limit) = too_long(status.message())?;
            let text = format!("grpc: received message larger than max ({found} vs. {limit})");
            Some(Status::new(Code::ResourceExhausted, text))
        }
        _ => None,
    }
}

/// The two numbers in tonic's error for a message that is too long.
fn too_long(message: &str) -> Option<(u64, u64)> {
    let numbers = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = numbers.split_once(" bytes, the limit is: ")?;
    Some((found.parse().ok()?, limit.strip_suffix(" bytes")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_before_a_handler_are_worded_as_etcd_words_them() {
        let path = "/etcdserverpb.KV/Nonsense";
        let unknown = reworded(path, &Status::new(Code::Unimplemented, "")).expect("reworded");
        assert_eq!(unknown.message(), "unknown method Nonsense for service etcdserverpb.KV");
        let absent = Status::new(Code::Unimplemented, "MemberAdd is not there yet");
        assert!(reworded(path, &absent).is_none());
        let long = "Error, decoded message length too large: found 2621452 bytes, \
                    the limit is: 2097152 bytes";
        let long = reworded(path, &Status::new(Code::OutOfRange, long)).expect("reworded");
        assert_eq!(long.code(), Code::ResourceExhausted);
        let text = "grpc: received message larger than max (2621452 vs. 2097152)";
        assert_eq!(long.message(), text);
        let compacted = Status::new(Code::OutOfRange, "etcdserver: mvcc: required revision");
        assert!(reworded(path, &compacted).is_none());
    }

    #[test]
    fn odd_paths_name_no_service() {
        assert_eq!(service_of("/etcdserverpb.KV/Range"), "etcdserverpb.KV");
        for path in ["", "/", "//", "x"] {
            assert_eq!(service_of(path), "", "{path:?}");
        }
    }
}
