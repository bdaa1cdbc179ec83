//! The gRPC services of the client port.
//!
//! `table` declares each RPC. A call first passes the `interceptor`, and then goes to its handler,
//! in the file named after its service. The handler lets a server's service do the work. The
//! daemon serves these RPCs with `http/`; the simulator may also use `serve_clients`.

mod auth;
mod cluster;
mod declare;
mod election;
pub(crate) mod encoder;
pub(crate) mod framing;
pub(crate) mod handler;
mod health;
pub(crate) mod interceptor;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub(crate) mod metadata;
mod migration;
mod open_stream;
pub(crate) mod rpc;
mod subject;
pub(crate) mod table;
mod watch;

use crate::api::handler::Api;
use crate::api::table::{
    AuthApi, ClusterApi, ElectionApi, HealthApi, KvApi, LeaseApi, LockApi, MaintenanceApi, WatchApi,
};
use detcd_proto::etcdserverpb::auth_server::AuthServer;
use detcd_proto::etcdserverpb::cluster_server::ClusterServer;
use detcd_proto::etcdserverpb::kv_server::KvServer;
use detcd_proto::etcdserverpb::lease_server::LeaseServer;
use detcd_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use detcd_proto::etcdserverpb::watch_server::WatchServer;
use detcd_proto::health::health_server::HealthServer;
use detcd_proto::v3electionpb::election_server::ElectionServer;
use detcd_proto::v3lockpb::lock_server::LockServer;
use detcd_server::Handle;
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
    let api = Api::new(&handle, None);

    // The types of these services differ between the two builds, so none is named here.
    let kv = KvServer::new(KvApi::new(&api));
    let cluster = ClusterServer::new(ClusterApi::new(&api));
    let maintenance = MaintenanceServer::new(MaintenanceApi::new(&api));
    let auth = AuthServer::new(AuthApi::new(&api));
    let watch = WatchServer::new(WatchApi::new(&api));
    let lease = LeaseServer::new(LeaseApi::new(&api));
    let lock = LockServer::new(LockApi::new(&api));
    let election = ElectionServer::new(ElectionApi::new(&api));
    let health = HealthServer::new(HealthApi::new(&api));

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
