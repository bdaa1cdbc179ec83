//! The gRPC services of the client port, one file per service.
//!
//! Each call first passes `interceptor`, which reads its metadata and counts it. The service
//! in `service/` then does the work. The simulator serves these adapters with `serve_clients`, and
//! the daemon with `http/`.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod election;
pub(crate) mod encoder;
pub(crate) mod framing;
pub(crate) mod health;
pub(crate) mod interceptor;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod metadata;
pub(crate) mod migration;
pub(crate) mod open_stream;
pub(crate) mod watch;

use crate::api::auth::AuthApi;
use crate::api::cluster::ClusterApi;
use crate::api::election::ElectionApi;
use crate::api::health::HealthApi;
use crate::api::interceptor::Interceptor;
use crate::api::kv::KvApi;
use crate::api::lease::LeaseApi;
use crate::api::lock::LockApi;
use crate::api::maintenance::MaintenanceApi;
use crate::api::watch::WatchApi;
use crate::handle::Handle;
use detcd_proto::etcdserverpb::auth_server::AuthServer;
use detcd_proto::etcdserverpb::cluster_server::ClusterServer;
use detcd_proto::etcdserverpb::kv_server::KvServer;
use detcd_proto::etcdserverpb::lease_server::LeaseServer;
use detcd_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use detcd_proto::etcdserverpb::watch_server::WatchServer;
use detcd_proto::health::health_server::HealthServer;
use detcd_proto::v3electionpb::election_server::ElectionServer;
use detcd_proto::v3lockpb::lock_server::LockServer;
use std::future::Future;
use std::net::SocketAddr;

/// How much longer a message may be than the request in it (etcd, `v3rpc/grpc.go`).
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The longest message that the client port accepts.
pub(crate) fn max_message_bytes(handle: &Handle) -> usize {
    handle.settings.limits.max_request_bytes + MESSAGE_OVERHEAD_BYTES
}

/// Serves only gRPC on the client port, until `shutdown` completes.
///
/// # Errors
/// When the address can't be listened on.
pub async fn serve_clients(
    handle: Handle,
    addr: SocketAddr,
    shutdown: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    let bytes = max_message_bytes(&handle);
    let interceptor = Interceptor::new(&handle, None);
    // The types of these services differ between the two builds, so none is named here.
    let kv = KvServer::new(KvApi::new(interceptor.clone(), &handle));
    let cluster = ClusterServer::new(ClusterApi::new(interceptor.clone(), &handle));
    let maintenance = MaintenanceServer::new(MaintenanceApi::new(interceptor.clone(), &handle));
    let auth = AuthServer::new(AuthApi::new(interceptor.clone(), &handle));
    let watch = WatchServer::new(WatchApi::new(interceptor.clone(), &handle));
    let lease = LeaseServer::new(LeaseApi::new(interceptor.clone(), &handle));
    let lock = LockServer::new(LockApi::new(interceptor.clone(), &handle));
    let election = ElectionServer::new(ElectionApi::new(interceptor.clone(), &handle));
    let health = HealthServer::new(HealthApi::new(interceptor));
    tonic::transport::Server::builder()
        .add_service(kv.max_decoding_message_size(bytes))
        .add_service(cluster.max_decoding_message_size(bytes))
        .add_service(maintenance.max_decoding_message_size(bytes))
        .add_service(auth.max_decoding_message_size(bytes))
        .add_service(watch.max_decoding_message_size(bytes))
        .add_service(lease.max_decoding_message_size(bytes))
        .add_service(lock.max_decoding_message_size(bytes))
        .add_service(election.max_decoding_message_size(bytes))
        .add_service(health)
        .serve_with_shutdown(addr, shutdown)
        .await
}
