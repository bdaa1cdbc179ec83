//! The table of unary RPCs: for each request its response, its method, and whether it only reads.

use crate::config::Config;
use detcd_proto::Channel;
use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::*;
use detcd_proto::raftpb::{MigrateRequest, MigrateResponse, MigrationCommand, migration_client};
use tonic::{Request, Response, Status};

/// The request of a unary RPC of the services KV, Lease, Cluster, Maintenance and Auth.
pub trait Rpc: Clone + Send {
    /// The message that the server returns.
    type Response;

    /// Whether the request changes nothing, so that it is safe to send it again.
    fn is_read_only(&self) -> bool;

    /// Sends the request once.
    fn send(
        request: Request<Self>,
        channel: Channel,
        config: &Config,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;
}

macro_rules! rpcs {
    ($($service:ident.$method:ident($request:ty) -> $response:ty, $is_read_only:expr;)*) => {$(
        impl Rpc for $request {
            type Response = $response;

            fn is_read_only(&self) -> bool {
                $is_read_only(self)
            }

            async fn send(
                request: Request<Self>,
                channel: Channel,
                config: &Config,
            ) -> Result<Response<$response>, Status> {
                $service(channel, config).$method(request).await
            }
        }
    )*};
}

rpcs! {
    kv.range(RangeRequest) -> RangeResponse, reads;
    kv.put(PutRequest) -> PutResponse, writes;
    kv.delete_range(DeleteRangeRequest) -> DeleteRangeResponse, writes;
    kv.txn(TxnRequest) -> TxnResponse, writes;
    kv.compact(CompactionRequest) -> CompactionResponse, writes;
    lease.lease_grant(LeaseGrantRequest) -> LeaseGrantResponse, writes;
    lease.lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse, writes;
    lease.lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse, reads;
    lease.lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse, reads;
    cluster.member_list(MemberListRequest) -> MemberListResponse, reads;
    cluster.member_add(MemberAddRequest) -> MemberAddResponse, writes;
    cluster.member_remove(MemberRemoveRequest) -> MemberRemoveResponse, writes;
    cluster.member_update(MemberUpdateRequest) -> MemberUpdateResponse, writes;
    cluster.member_promote(MemberPromoteRequest) -> MemberPromoteResponse, writes;
    maintenance.alarm(AlarmRequest) -> AlarmResponse, lists_alarms;
    maintenance.status(StatusRequest) -> StatusResponse, reads;
    maintenance.hash_kv(HashKvRequest) -> HashKvResponse, reads;
    maintenance.defragment(DefragmentRequest) -> DefragmentResponse, writes;
    maintenance.move_leader(MoveLeaderRequest) -> MoveLeaderResponse, writes;
    maintenance.downgrade(DowngradeRequest) -> DowngradeResponse, writes;
    migration.migrate(MigrateRequest) -> MigrateResponse, asks_for_status;
    auth.auth_enable(AuthEnableRequest) -> AuthEnableResponse, writes;
    auth.auth_disable(AuthDisableRequest) -> AuthDisableResponse, writes;
    auth.auth_status(AuthStatusRequest) -> AuthStatusResponse, reads;
    auth.user_add(AuthUserAddRequest) -> AuthUserAddResponse, writes;
    auth.user_get(AuthUserGetRequest) -> AuthUserGetResponse, reads;
    auth.user_list(AuthUserListRequest) -> AuthUserListResponse, reads;
    auth.user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse, writes;
    auth.user_change_password(AuthUserChangePasswordRequest)
        -> AuthUserChangePasswordResponse, writes;
    auth.user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, writes;
    auth.user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse, writes;
    auth.role_add(AuthRoleAddRequest) -> AuthRoleAddResponse, writes;
    auth.role_get(AuthRoleGetRequest) -> AuthRoleGetResponse, reads;
    auth.role_list(AuthRoleListRequest) -> AuthRoleListResponse, reads;
    auth.role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, writes;
    auth.role_grant_permission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse, writes;
    auth.role_revoke_permission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse, writes;
}

fn reads<R>(_: &R) -> bool {
    true
}

fn writes<R>(_: &R) -> bool {
    false
}

fn lists_alarms(request: &AlarmRequest) -> bool {
    request.action() == AlarmAction::Get
}

fn asks_for_status(request: &MigrateRequest) -> bool {
    request.command() == MigrationCommand::NoCommand
}

fn migration(channel: Channel, _: &Config) -> migration_client::MigrationClient<Channel> {
    migration_client::MigrationClient::new(channel)
}

pub(crate) fn kv(channel: Channel, config: &Config) -> kv_client::KvClient<Channel> {
    kv_client::KvClient::new(channel)
        .max_decoding_message_size(config.max_recv_bytes)
        .max_encoding_message_size(config.max_request_bytes)
}

fn lease(channel: Channel, _: &Config) -> lease_client::LeaseClient<Channel> {
    lease_client::LeaseClient::new(channel).max_decoding_message_size(i32::MAX as usize)
}

fn cluster(channel: Channel, _: &Config) -> cluster_client::ClusterClient<Channel> {
    cluster_client::ClusterClient::new(channel)
}

fn maintenance(channel: Channel, _: &Config) -> maintenance_client::MaintenanceClient<Channel> {
    maintenance_client::MaintenanceClient::new(channel)
}

fn auth(channel: Channel, _: &Config) -> auth_client::AuthClient<Channel> {
    auth_client::AuthClient::new(channel)
}
