//! Classifies each unary RPC as a read or a write.

use detcd_proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_proto::etcdserverpb::*;
use detcd_proto::unary::Unary;

/// A unary request to the KV, Lease, Cluster, Maintenance or Auth service.
pub trait Rpc: Unary + Clone {
    /// Whether the request has no side effects and is therefore safe to retry.
    fn is_read_only(&self) -> bool;
}

macro_rules! rpcs {
    ($($request:ty: $is_read_only:expr;)*) => {$(
        impl Rpc for $request {
            fn is_read_only(&self) -> bool {
                $is_read_only(self)
            }
        }
    )*};
}

rpcs! {
    RangeRequest: reads;
    PutRequest: writes;
    DeleteRangeRequest: writes;
    TxnRequest: writes;
    CompactionRequest: writes;
    LeaseGrantRequest: writes;
    LeaseRevokeRequest: writes;
    LeaseTimeToLiveRequest: reads;
    LeaseLeasesRequest: reads;
    MemberListRequest: reads;
    MemberAddRequest: writes;
    MemberRemoveRequest: writes;
    MemberUpdateRequest: writes;
    MemberPromoteRequest: writes;
    AlarmRequest: lists_alarms;
    StatusRequest: reads;
    HashKvRequest: reads;
    DefragmentRequest: writes;
    MoveLeaderRequest: writes;
    DowngradeRequest: writes;
    AuthEnableRequest: writes;
    AuthDisableRequest: writes;
    AuthStatusRequest: reads;
    AuthUserAddRequest: writes;
    AuthUserGetRequest: reads;
    AuthUserListRequest: reads;
    AuthUserDeleteRequest: writes;
    AuthUserChangePasswordRequest: writes;
    AuthUserGrantRoleRequest: writes;
    AuthUserRevokeRoleRequest: writes;
    AuthRoleAddRequest: writes;
    AuthRoleGetRequest: reads;
    AuthRoleListRequest: reads;
    AuthRoleDeleteRequest: writes;
    AuthRoleGrantPermissionRequest: writes;
    AuthRoleRevokePermissionRequest: writes;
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
