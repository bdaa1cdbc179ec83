//! The table of all RPCs on the client port. It drives gRPC and its fast path, the JSON gateway,
//! metrics, admission control and the audit log.
//!
//! Each row starts with the RPC's [`Shape`] and its name in the `.proto` file. All fields are
//! required:
//!
//! - `request`: the request message type.
//! - `handler`: the function that serves the RPC; see `handler.rs`.
//! - `admission`: the [`Kind`] constant that determines how the RPC is treated under overload.
//! - `checks`: each [`Check`] to run before the handler, in order. Without `Root`, the handler or
//!   its service must authorize the caller. `Proposer::propose` does so for every write.
//! - `audit`: the function that describes a request for the audit log.
//! - `json`: the gateway paths (the `google.api.http` option in etcd's `.proto` files).

use crate::api::declare::{handler, rpcs, unary_request};
use crate::api::handler::{Handler, IntoStatus, StreamCall, UnaryCall, UnaryFuture, UnaryRequest};
use crate::api::rpc::{Check, Rpc, Shape};
use crate::api::{
    auth, cluster, decoder, election, encoder, health, kv, lease, lock, maintenance, subject, watch,
};
use detcd_proto::unary::Unary;
use detcd_proto::{etcdserverpb as pb, health as healthpb, v3electionpb, v3lockpb};
use detcd_server::admission::Kind;
use detcd_server::audit::Subject;

rpcs! {
    service "etcdserverpb.KV" {
        Unary "Range" {
            request: pb::RangeRequest,
            handler: kv::range,
            admission: NORMAL,
            checks: [],
            audit: subject::range,
            json: ["kv/range"],
        }
        ServerStream "RangeStream" {
            request: pb::RangeRequest,
            handler: kv::range_stream,
            admission: NORMAL,
            checks: [],
            audit: subject::range,
            json: [],
        }
        Unary "Put" {
            request: pb::PutRequest,
            handler: kv::put,
            admission: NORMAL,
            checks: [],
            audit: subject::put,
            json: ["kv/put"],
        }
        Unary "DeleteRange" {
            request: pb::DeleteRangeRequest,
            handler: kv::delete_range,
            admission: NORMAL,
            checks: [],
            audit: subject::delete_range,
            json: ["kv/deleterange"],
        }
        Unary "Txn" {
            request: pb::TxnRequest,
            handler: kv::txn,
            admission: NORMAL,
            checks: [],
            audit: subject::txn,
            json: ["kv/txn"],
        }
        Unary "Compact" {
            request: pb::CompactionRequest,
            handler: kv::compact,
            admission: URGENT,
            checks: [],
            audit: subject::compaction,
            json: ["kv/compaction"],
        }
    }

    service "etcdserverpb.Watch" {
        BidiStream "Watch" {
            request: pb::WatchRequest,
            handler: watch::watch,
            admission: LONG,
            checks: [],
            audit: subject::watch,
            json: ["watch"],
        }
    }

    service "etcdserverpb.Lease" {
        Unary "LeaseGrant" {
            request: pb::LeaseGrantRequest,
            handler: lease::grant,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_grant,
            json: ["lease/grant"],
        }
        Unary "LeaseRevoke" {
            request: pb::LeaseRevokeRequest,
            handler: lease::revoke,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_revoke,
            json: ["lease/revoke", "kv/lease/revoke"],
        }
        BidiStream "LeaseKeepAlive" {
            request: pb::LeaseKeepAliveRequest,
            handler: lease::keep_alive,
            admission: URGENT_AND_LONG,
            checks: [],
            audit: subject::lease_keep_alive,
            json: ["lease/keepalive"],
        }
        Unary "LeaseTimeToLive" {
            request: pb::LeaseTimeToLiveRequest,
            handler: lease::time_to_live,
            admission: NORMAL,
            checks: [],
            audit: subject::lease_time_to_live,
            json: ["lease/timetolive", "kv/lease/timetolive"],
        }
        Unary "LeaseLeases" {
            request: pb::LeaseLeasesRequest,
            handler: lease::list,
            admission: NORMAL,
            checks: [],
            audit: subject::inspection,
            json: ["lease/leases", "kv/lease/leases"],
        }
    }

    service "etcdserverpb.Cluster" {
        Unary "MemberAdd" {
            request: pb::MemberAddRequest,
            handler: cluster::add,
            admission: URGENT,
            checks: [],
            audit: subject::member_add,
            json: ["cluster/member/add"],
        }
        Unary "MemberRemove" {
            request: pb::MemberRemoveRequest,
            handler: cluster::remove,
            admission: URGENT,
            checks: [],
            audit: subject::member_remove,
            json: ["cluster/member/remove"],
        }
        Unary "MemberUpdate" {
            request: pb::MemberUpdateRequest,
            handler: cluster::update,
            admission: URGENT,
            checks: [Root],
            audit: subject::member_update,
            json: ["cluster/member/update"],
        }
        Unary "MemberList" {
            request: pb::MemberListRequest,
            handler: cluster::list,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["cluster/member/list"],
        }
        Unary "MemberPromote" {
            request: pb::MemberPromoteRequest,
            handler: cluster::promote,
            admission: URGENT,
            checks: [],
            audit: subject::member_promote,
            json: ["cluster/member/promote"],
        }
    }

    service "etcdserverpb.Maintenance" {
        Unary "Alarm" {
            request: pb::AlarmRequest,
            handler: maintenance::alarm,
            admission: URGENT,
            checks: [Voter],
            audit: subject::alarm,
            json: ["maintenance/alarm"],
        }
        Unary "Status" {
            request: pb::StatusRequest,
            handler: maintenance::status,
            admission: URGENT,
            checks: [],
            audit: subject::inspection,
            json: ["maintenance/status"],
        }
        Unary "Defragment" {
            request: pb::DefragmentRequest,
            handler: maintenance::defragment,
            admission: URGENT,
            checks: [],
            audit: subject::cluster_change,
            json: ["maintenance/defragment"],
        }
        Unary "Hash" {
            request: pb::HashRequest,
            handler: maintenance::hash,
            admission: NORMAL,
            checks: [Voter],
            audit: subject::inspection,
            json: ["maintenance/hash"],
        }
        Unary "HashKV" {
            request: pb::HashKvRequest,
            handler: maintenance::hash_kv,
            admission: NORMAL,
            checks: [],
            audit: subject::inspection,
            json: ["maintenance/hashkv"],
        }
        ServerStream "Snapshot" {
            request: pb::SnapshotRequest,
            handler: maintenance::snapshot,
            admission: URGENT,
            checks: [],
            audit: subject::snapshot,
            json: ["maintenance/snapshot"],
        }
        Unary "MoveLeader" {
            request: pb::MoveLeaderRequest,
            handler: maintenance::move_leader,
            admission: URGENT,
            checks: [],
            audit: subject::move_leader,
            json: ["maintenance/transfer-leadership"],
        }
        Unary "Downgrade" {
            request: pb::DowngradeRequest,
            handler: maintenance::downgrade,
            admission: URGENT,
            checks: [Voter],
            audit: subject::downgrade,
            json: ["maintenance/downgrade"],
        }
    }

    service "etcdserverpb.Auth" {
        Unary "AuthEnable" {
            request: pb::AuthEnableRequest,
            handler: auth::enable,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::auth_change,
            json: ["auth/enable"],
        }
        Unary "AuthDisable" {
            request: pb::AuthDisableRequest,
            handler: auth::disable,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::auth_change,
            json: ["auth/disable"],
        }
        Unary "AuthStatus" {
            request: pb::AuthStatusRequest,
            handler: auth::status,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/status"],
        }
        Unary "Authenticate" {
            request: pb::AuthenticateRequest,
            handler: auth::authenticate,
            admission: NORMAL,
            checks: [Voter],
            audit: subject::authenticate,
            json: ["auth/authenticate"],
        }
        Unary "UserAdd" {
            request: pb::AuthUserAddRequest,
            handler: auth::add_user,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::user_add,
            json: ["auth/user/add"],
        }
        Unary "UserGet" {
            request: pb::AuthUserGetRequest,
            handler: auth::get_user,
            admission: URGENT,
            checks: [Voter],
            audit: subject::user_get,
            json: ["auth/user/get"],
        }
        Unary "UserList" {
            request: pb::AuthUserListRequest,
            handler: auth::list_users,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/user/list"],
        }
        Unary "UserDelete" {
            request: pb::AuthUserDeleteRequest,
            handler: auth::delete_user,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::user_delete,
            json: ["auth/user/delete"],
        }
        Unary "UserChangePassword" {
            request: pb::AuthUserChangePasswordRequest,
            handler: auth::change_password,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::change_password,
            json: ["auth/user/changepw"],
        }
        Unary "UserGrantRole" {
            request: pb::AuthUserGrantRoleRequest,
            handler: auth::grant_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::grant_role,
            json: ["auth/user/grant"],
        }
        Unary "UserRevokeRole" {
            request: pb::AuthUserRevokeRoleRequest,
            handler: auth::revoke_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::revoke_role,
            json: ["auth/user/revoke"],
        }
        Unary "RoleAdd" {
            request: pb::AuthRoleAddRequest,
            handler: auth::add_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::role_add,
            json: ["auth/role/add"],
        }
        Unary "RoleGet" {
            request: pb::AuthRoleGetRequest,
            handler: auth::get_role,
            admission: URGENT,
            checks: [Voter],
            audit: subject::role_get,
            json: ["auth/role/get"],
        }
        Unary "RoleList" {
            request: pb::AuthRoleListRequest,
            handler: auth::list_roles,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: ["auth/role/list"],
        }
        Unary "RoleDelete" {
            request: pb::AuthRoleDeleteRequest,
            handler: auth::delete_role,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::role_delete,
            json: ["auth/role/delete"],
        }
        Unary "RoleGrantPermission" {
            request: pb::AuthRoleGrantPermissionRequest,
            handler: auth::grant_permission,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::grant_permission,
            json: ["auth/role/grant"],
        }
        Unary "RoleRevokePermission" {
            request: pb::AuthRoleRevokePermissionRequest,
            handler: auth::revoke_permission,
            admission: URGENT,
            checks: [Voter, Root],
            audit: subject::revoke_permission,
            json: ["auth/role/revoke"],
        }
    }

    service "v3lockpb.Lock" {
        Unary "Lock" {
            request: v3lockpb::LockRequest,
            handler: lock::lock,
            admission: LONG,
            checks: [],
            audit: subject::lock,
            json: ["lock/lock"],
        }
        Unary "Unlock" {
            request: v3lockpb::UnlockRequest,
            handler: lock::unlock,
            admission: NORMAL,
            checks: [],
            audit: subject::unlock,
            json: ["lock/unlock"],
        }
    }

    service "v3electionpb.Election" {
        Unary "Campaign" {
            request: v3electionpb::CampaignRequest,
            handler: election::campaign,
            admission: LONG,
            checks: [],
            audit: subject::campaign,
            json: ["election/campaign"],
        }
        Unary "Proclaim" {
            request: v3electionpb::ProclaimRequest,
            handler: election::proclaim,
            admission: NORMAL,
            checks: [],
            audit: subject::proclaim,
            json: ["election/proclaim"],
        }
        Unary "Leader" {
            request: v3electionpb::LeaderRequest,
            handler: election::leader,
            admission: NORMAL,
            checks: [],
            audit: subject::leader,
            json: ["election/leader"],
        }
        ServerStream "Observe" {
            request: v3electionpb::LeaderRequest,
            handler: election::observe,
            admission: LONG,
            checks: [],
            audit: subject::leader,
            json: ["election/observe"],
        }
        Unary "Resign" {
            request: v3electionpb::ResignRequest,
            handler: election::resign,
            admission: NORMAL,
            checks: [],
            audit: subject::resign,
            json: ["election/resign"],
        }
    }

    service "grpc.health.v1.Health" {
        Unary "Check" {
            request: healthpb::HealthCheckRequest,
            handler: health::check,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: [],
        }
        Unary "List" {
            request: healthpb::HealthListRequest,
            handler: health::list,
            admission: URGENT,
            checks: [Voter],
            audit: subject::inspection,
            json: [],
        }
        ServerStream "Watch" {
            request: healthpb::HealthCheckRequest,
            handler: health::watch,
            admission: URGENT_AND_LONG,
            checks: [],
            audit: subject::inspection,
            json: [],
        }
    }
}

/// Looks up the RPC `name` in a service such as `etcdserverpb.KV`.
pub(crate) fn find(service: &str, name: &str) -> Option<&'static Rpc> {
    RPCS.iter().find(|rpc| rpc.name == name && rpc.service == service)
}

/// Whether `/package.Service/Method` is a known unary RPC.
pub(crate) fn is_unary(path: &str) -> bool {
    RPCS.iter().any(|rpc| rpc.path == path && rpc.shape == Shape::Unary)
}

/// Returns the admission class of `package.Service/Method`.
pub(crate) fn kind_of(call: &str) -> Kind {
    RPCS.iter().find(|rpc| rpc.path[1..] == *call).map_or(Kind::NORMAL, |rpc| rpc.admission)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_reflect::DescriptorPool;

    /// The compiler checks that each handler matches its request type, but not that they belong to
    /// the RPC named in their row.
    #[test]
    fn rpc_table_matches_proto_files() {
        let pool = DescriptorPool::decode(detcd_proto::DESCRIPTORS).unwrap();
        for service in pool.services().filter(|service| service.name() != "Peer") {
            for method in service.methods() {
                let shape = match (method.is_client_streaming(), method.is_server_streaming()) {
                    (false, false) => Shape::Unary,
                    (false, true) => Shape::ServerStream,
                    (true, _) => Shape::BidiStream,
                };
                let Some(row) = find(service.full_name(), method.name()) else {
                    panic!("{} has no row", method.full_name());
                };
                assert_eq!(row.shape, shape, "{}", row.path);

                let (_package, request) = row.request_type.split_once("::").unwrap();
                assert!(request.eq_ignore_ascii_case(method.input().name()), "{}", row.path);
            }
        }
    }
}
