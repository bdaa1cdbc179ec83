//! The table of all RPCs of the client port. tonic's services, the fast path, the JSON gateway, the
//! metrics, admission control and the audit log all get their RPCs from here.
//!
//! A service names the adapter to generate, tonic's trait, and tonic's server. A row begins with
//! the [`Shape`] of an RPC and its name in the `.proto` file. All of its parts are required:
//!
//! - `fn`: the method of tonic's trait. After `as` comes the trait's name for the stream type.
//! - `handler`: the function that does the work; see `handler.rs`.
//! - `admission`: the constant of [`Kind`] that says how the call is treated under overload.
//! - `checks`: each [`Check`] that comes before the handler, in this order. Without `Root`, the
//!   handler or its service must authorize the caller. `Proposer::propose` does so for each write.
//! - `audit`: the function that describes a request for the audit log.
//! - `json`: its paths in the gateway (in etcd's `.proto` files, the option `google.api.http`).

use crate::api::declare::{if_unary, rpcs, serve};
use crate::api::handler::{Api, IntoStatus, Responses, StreamCall, UnaryCall, UnaryRequest};
use crate::api::rpc::{Check, Method, Rpc, Shape};
use crate::api::{
    auth, cluster, election, health, kv, lease, lock, maintenance, migration, subject, watch,
};
use detcd_proto::etcdserverpb::auth_server::{Auth, AuthServer};
use detcd_proto::etcdserverpb::cluster_server::{Cluster, ClusterServer};
use detcd_proto::etcdserverpb::kv_server::{Kv, KvServer};
use detcd_proto::etcdserverpb::lease_server::{Lease, LeaseServer};
use detcd_proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use detcd_proto::etcdserverpb::watch_server::{Watch, WatchServer};
use detcd_proto::health::health_server::{Health, HealthServer};
use detcd_proto::raftpb::migration_server::{Migration, MigrationServer};
use detcd_proto::v3electionpb::election_server::{Election, ElectionServer};
use detcd_proto::v3lockpb::lock_server::{Lock, LockServer};
use detcd_proto::{
    HttpService, etcdserverpb as pb, health as healthpb, raftpb, v3electionpb, v3lockpb,
};
use detcd_server::admission::Kind;
use detcd_server::audit::Subject;
use futures::TryFutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

rpcs! {
    service "etcdserverpb.KV": KvApi, Kv, KvServer {
        Unary "Range" {
            fn range(pb::RangeRequest) -> pb::RangeResponse;
            handler: kv::range,
            admission: NORMAL,
            checks: [],
            audit: subject::range,
            json: ["kv/range"],
        }
        ServerStream "RangeStream" {
            fn range_stream(pb::RangeRequest)
                -> Responses<pb::RangeStreamResponse> as RangeStreamStream;
            handler: kv::range_stream,
            admission: NORMAL,
            checks: [],
            audit: subject::range,
            json: [],
        }
        Unary "Put" {
            fn put(pb::PutRequest) -> pb::PutResponse;
            handler: kv::put,
            admission: NORMAL,
            checks: [],
            audit: subject::put,
            json: ["kv/put"],
        }
        Unary "DeleteRange" {
            fn delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
            handler: kv::delete_range,
            admission: NORMAL,
            checks: [],
            audit: subject::delete_range,
            json: ["kv/deleterange"],
        }
        Unary "Txn" {
            fn txn(pb::TxnRequest) -> pb::TxnResponse;
            handler: kv::txn,
            admission: NORMAL,
            checks: [],
            audit: subject::txn,
            json: ["kv/txn"],
        }
        Unary "Compact" {
            fn compact(pb::CompactionRequest) -> pb::CompactionResponse;
            handler: kv::compact,
            admission: URGENT,
            checks: [],
            audit: subject::compaction,
            json: ["kv/compaction"],
        }
    }

    service "etcdserverpb.Watch": WatchApi, Watch, WatchServer {
        BidiStream "Watch" {
            fn watch(Streaming<pb::WatchRequest>) -> Responses<pb::WatchResponse> as WatchStream;
            handler: watch::watch,
            admission: LONG,
            checks: [],
            audit: subject::watch,
            json: ["watch"],
        }
    }

    service "etcdserverpb.Lease": LeaseApi, Lease, LeaseServer {
        Unary "LeaseGrant" {
            fn lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
            handler: lease::grant,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_grant,
            json: ["lease/grant"],
        }
        Unary "LeaseRevoke" {
            fn lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
            handler: lease::revoke,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_revoke,
            json: ["lease/revoke", "kv/lease/revoke"],
        }
        BidiStream "LeaseKeepAlive" {
            fn lease_keep_alive(Streaming<pb::LeaseKeepAliveRequest>)
                -> Responses<pb::LeaseKeepAliveResponse> as LeaseKeepAliveStream;
            handler: lease::keep_alive,
            admission: URGENT_AND_LONG,
            checks: [],
            audit: subject::lease_keep_alive,
            json: ["lease/keepalive"],
        }
        Unary "LeaseTimeToLive" {
            fn lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
            handler: lease::time_to_live,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_time_to_live,
            json: ["lease/timetolive", "kv/lease/timetolive"],
        }
        Unary "LeaseLeases" {
            fn lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
            handler: lease::list,
            admission: NORMAL,
            checks: [],
            audit: subject::inspection,
            json: ["lease/leases", "kv/lease/leases"],
        }
    }

    service "etcdserverpb.Cluster": ClusterApi, Cluster, ClusterServer {
        Unary "MemberAdd" {
            fn member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
            handler: cluster::add,
            admission: URGENT,
            checks: [],
            audit: subject::member_add,
            json: ["cluster/member/add"],
        }
        Unary "MemberRemove" {
            fn member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
            handler: cluster::remove,
            admission: URGENT,
            checks: [],
            audit: subject::member_remove,
            json: ["cluster/member/remove"],
        }
        Unary "MemberUpdate" {
            fn member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
            handler: cluster::update,
            admission: URGENT,
            checks: [Root],
            audit: subject::member_update,
            json: ["cluster/member/update"],
        }
        Unary "MemberList" {
            fn member_list(pb::MemberListRequest) -> pb::MemberListResponse;
            handler: cluster::list,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["cluster/member/list"],
        }
        Unary "MemberPromote" {
            fn member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
            handler: cluster::promote,
            admission: URGENT,
            checks: [],
            audit: subject::member_promote,
            json: ["cluster/member/promote"],
        }
    }

    service "etcdserverpb.Maintenance": MaintenanceApi, Maintenance, MaintenanceServer {
        Unary "Alarm" {
            fn alarm(pb::AlarmRequest) -> pb::AlarmResponse;
            handler: maintenance::alarm,
            admission: URGENT,
            checks: [Voter],
            audit: subject::alarm,
            json: ["maintenance/alarm"],
        }
        Unary "Status" {
            fn status(pb::StatusRequest) -> pb::StatusResponse;
            handler: maintenance::status,
            admission: URGENT,
            checks: [],
            audit: subject::inspection,
            json: ["maintenance/status"],
        }
        Unary "Defragment" {
            fn defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
            handler: maintenance::defragment,
            admission: URGENT,
            checks: [Voter],
            audit: subject::cluster_change,
            json: ["maintenance/defragment"],
        }
        Unary "Hash" {
            fn hash(pb::HashRequest) -> pb::HashResponse;
            handler: maintenance::hash,
            admission: NORMAL,
            checks: [Voter],
            audit: subject::inspection,
            json: ["maintenance/hash"],
        }
        Unary "HashKV" {
            fn hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
            handler: maintenance::hash_kv,
            admission: NORMAL,
            checks: [Voter, Root],
            audit: subject::inspection,
            json: ["maintenance/hashkv"],
        }
        ServerStream "Snapshot" {
            fn snapshot(pb::SnapshotRequest) -> Responses<pb::SnapshotResponse> as SnapshotStream;
            handler: maintenance::snapshot,
            admission: URGENT,
            checks: [],
            audit: subject::snapshot,
            json: ["maintenance/snapshot"],
        }
        Unary "MoveLeader" {
            fn move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
            handler: maintenance::move_leader,
            admission: URGENT,
            checks: [],
            audit: subject::move_leader,
            json: ["maintenance/transfer-leadership"],
        }
        Unary "Downgrade" {
            fn downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
            handler: maintenance::downgrade,
            admission: URGENT,
            checks: [Voter],
            audit: subject::downgrade,
            json: ["maintenance/downgrade"],
        }
    }

    service "etcdserverpb.Auth": AuthApi, Auth, AuthServer {
        Unary "AuthEnable" {
            fn auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
            handler: auth::enable,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::auth_change,
            json: ["auth/enable"],
        }
        Unary "AuthDisable" {
            fn auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
            handler: auth::disable,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::auth_change,
            json: ["auth/disable"],
        }
        Unary "AuthStatus" {
            fn auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
            handler: auth::status,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/status"],
        }
        Unary "Authenticate" {
            fn authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
            handler: auth::authenticate,
            admission: NORMAL,
            checks: [Voter],
            audit: subject::authenticate,
            json: ["auth/authenticate"],
        }
        Unary "UserAdd" {
            fn user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
            handler: auth::add_user,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::user_add,
            json: ["auth/user/add"],
        }
        Unary "UserGet" {
            fn user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
            handler: auth::get_user,
            admission: URGENT,
            checks: [Voter],
            audit: subject::user_get,
            json: ["auth/user/get"],
        }
        Unary "UserList" {
            fn user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
            handler: auth::list_users,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/user/list"],
        }
        Unary "UserDelete" {
            fn user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
            handler: auth::delete_user,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::user_delete,
            json: ["auth/user/delete"],
        }
        Unary "UserChangePassword" {
            fn user_change_password(pb::AuthUserChangePasswordRequest)
                -> pb::AuthUserChangePasswordResponse;
            handler: auth::change_password,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::change_password,
            json: ["auth/user/changepw"],
        }
        Unary "UserGrantRole" {
            fn user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
            handler: auth::grant_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::grant_role,
            json: ["auth/user/grant"],
        }
        Unary "UserRevokeRole" {
            fn user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
            handler: auth::revoke_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::revoke_role,
            json: ["auth/user/revoke"],
        }
        Unary "RoleAdd" {
            fn role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
            handler: auth::add_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::role_add,
            json: ["auth/role/add"],
        }
        Unary "RoleGet" {
            fn role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
            handler: auth::get_role,
            admission: URGENT,
            checks: [Voter],
            audit: subject::role_get,
            json: ["auth/role/get"],
        }
        Unary "RoleList" {
            fn role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
            handler: auth::list_roles,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/role/list"],
        }
        Unary "RoleDelete" {
            fn role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
            handler: auth::delete_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::role_delete,
            json: ["auth/role/delete"],
        }
        Unary "RoleGrantPermission" {
            fn role_grant_permission(pb::AuthRoleGrantPermissionRequest)
                -> pb::AuthRoleGrantPermissionResponse;
            handler: auth::grant_permission,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::grant_permission,
            json: ["auth/role/grant"],
        }
        Unary "RoleRevokePermission" {
            fn role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
                -> pb::AuthRoleRevokePermissionResponse;
            handler: auth::revoke_permission,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::revoke_permission,
            json: ["auth/role/revoke"],
        }
    }

    service "v3lockpb.Lock": LockApi, Lock, LockServer {
        Unary "Lock" {
            fn lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
            handler: lock::lock,
            admission: LONG,
            checks: [],
            audit: subject::lock,
            json: ["lock/lock"],
        }
        Unary "Unlock" {
            fn unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
            handler: lock::unlock,
            admission: NORMAL,
            checks: [],
            audit: subject::unlock,
            json: ["lock/unlock"],
        }
    }

    service "v3electionpb.Election": ElectionApi, Election, ElectionServer {
        Unary "Campaign" {
            fn campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
            handler: election::campaign,
            admission: LONG,
            checks: [],
            audit: subject::campaign,
            json: ["election/campaign"],
        }
        Unary "Proclaim" {
            fn proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
            handler: election::proclaim,
            admission: NORMAL,
            checks: [],
            audit: subject::proclaim,
            json: ["election/proclaim"],
        }
        Unary "Leader" {
            fn leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
            handler: election::leader,
            admission: NORMAL,
            checks: [],
            audit: subject::leader,
            json: ["election/leader"],
        }
        ServerStream "Observe" {
            fn observe(v3electionpb::LeaderRequest)
                -> Responses<v3electionpb::LeaderResponse> as ObserveStream;
            handler: election::observe,
            admission: LONG,
            checks: [],
            audit: subject::leader,
            json: ["election/observe"],
        }
        Unary "Resign" {
            fn resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
            handler: election::resign,
            admission: NORMAL,
            checks: [],
            audit: subject::resign,
            json: ["election/resign"],
        }
    }

    service "grpc.health.v1.Health": HealthApi, Health, HealthServer {
        Unary "Check" {
            fn check(healthpb::HealthCheckRequest) -> healthpb::HealthCheckResponse;
            handler: health::check,
            admission: URGENT,
            checks: [],
            audit: subject::inspection,
            json: [],
        }
        ServerStream "Watch" {
            fn watch(healthpb::HealthCheckRequest)
                -> Responses<healthpb::HealthCheckResponse> as WatchStream;
            handler: health::watch,
            admission: URGENT_AND_LONG,
            checks: [],
            audit: subject::inspection,
            json: [],
        }
    }

    service "detcd.raft.Migration": MigrationApi, Migration, MigrationServer {
        Unary "Migrate" {
            fn migrate(raftpb::MigrateRequest) -> raftpb::MigrateResponse;
            handler: migration::migrate,
            admission: NORMAL,
            checks: [],
            audit: subject::migrate,
            json: [],
        }
    }
}

/// The RPC `name` of a service such as `etcdserverpb.KV`.
pub(crate) fn find(service: &str, name: &str) -> Option<&'static Rpc> {
    RPCS.iter().find(|rpc| rpc.name == name && rpc.service == service)
}

/// Whether `/package.Service/Method` is a known RPC with one request and one response.
pub(crate) fn is_unary(path: &str) -> bool {
    let Some((service, name)) = path.trim_start_matches('/').split_once('/') else {
        return false;
    };
    find(service, name).is_some_and(|rpc| rpc.shape == Shape::Unary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_reflect::DescriptorPool;

    /// The compiler checks the types of a row, but not its strings.
    #[test]
    fn rows_have_the_names_and_shapes_of_the_proto_files() {
        let pool = DescriptorPool::decode(detcd_proto::DESCRIPTORS).expect("valid descriptors");
        for service in pool.services().filter(|service| service.name() != "Peer") {
            for method in service.methods() {
                let shape = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (false, false) => Shape::Unary,
                    (false, true) => Shape::ServerStream,
                    (true, _) => Shape::BidiStream,
                };
                let row = find(service.full_name(), method.name());
                assert_eq!(row.map(|rpc| rpc.shape), Some(shape), "{}", method.full_name());
            }
        }
    }
}
