//! Classifies each unary RPC as repeatable or not, exactly as clientv3's `retry.go` does.

use detcd_proto::etcdserverpb::*;
use detcd_proto::unary::Unary;

/// A unary request to the KV, Lease, Cluster, Maintenance or Auth service.
pub trait Rpc: Unary + Clone {
    /// Whether the request may be resent when its outcome is unknown.
    const IS_REPEATABLE: bool;
}

const REPEATABLE: bool = true;
const AT_MOST_ONCE: bool = false;

macro_rules! rpcs {
    ($($request:ty: $is_repeatable:expr;)*) => {$(
        impl Rpc for $request {
            const IS_REPEATABLE: bool = $is_repeatable;
        }
    )*};
}

rpcs! {
    RangeRequest: REPEATABLE;
    PutRequest: AT_MOST_ONCE;
    DeleteRangeRequest: AT_MOST_ONCE;
    TxnRequest: AT_MOST_ONCE;
    CompactionRequest: AT_MOST_ONCE;
    LeaseGrantRequest: REPEATABLE;
    LeaseRevokeRequest: REPEATABLE;
    LeaseTimeToLiveRequest: REPEATABLE;
    LeaseLeasesRequest: REPEATABLE;
    MemberListRequest: REPEATABLE;
    MemberAddRequest: AT_MOST_ONCE;
    MemberRemoveRequest: AT_MOST_ONCE;
    MemberUpdateRequest: AT_MOST_ONCE;
    MemberPromoteRequest: AT_MOST_ONCE;
    AlarmRequest: REPEATABLE;
    StatusRequest: REPEATABLE;
    HashKvRequest: REPEATABLE;
    DefragmentRequest: AT_MOST_ONCE;
    MoveLeaderRequest: REPEATABLE;
    DowngradeRequest: AT_MOST_ONCE;
    AuthEnableRequest: AT_MOST_ONCE;
    AuthDisableRequest: AT_MOST_ONCE;
    AuthStatusRequest: AT_MOST_ONCE;
    AuthUserAddRequest: AT_MOST_ONCE;
    AuthUserGetRequest: REPEATABLE;
    AuthUserListRequest: REPEATABLE;
    AuthUserDeleteRequest: AT_MOST_ONCE;
    AuthUserChangePasswordRequest: AT_MOST_ONCE;
    AuthUserGrantRoleRequest: AT_MOST_ONCE;
    AuthUserRevokeRoleRequest: AT_MOST_ONCE;
    AuthRoleAddRequest: AT_MOST_ONCE;
    AuthRoleGetRequest: REPEATABLE;
    AuthRoleListRequest: REPEATABLE;
    AuthRoleDeleteRequest: AT_MOST_ONCE;
    AuthRoleGrantPermissionRequest: AT_MOST_ONCE;
    AuthRoleRevokePermissionRequest: AT_MOST_ONCE;
}
