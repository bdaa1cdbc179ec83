//! The requests and responses of all RPCs.

use detcd_proto::Channel;
use detcd_proto::etcdserverpb::auth_client::AuthClient;
use detcd_proto::etcdserverpb::cluster_client::ClusterClient;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use detcd_proto::etcdserverpb::*;
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::*;
use detcd_proto::v3lockpb::lock_client::LockClient;
use detcd_proto::v3lockpb::*;
use prost_reflect::DynamicMessage;
use tonic::Status;

/// Generates `Request`, `Response` and `send` from a table of the unary RPCs.
macro_rules! rpcs {
    ($($name:ident: $client:ident.$method:ident($request:ident) -> $response:ident;)*) => {
        /// A request that gets one response.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($name($request),)*
            /// A streamed range. Its chunks are joined into one `Response::Range`.
            RangeStream(RangeRequest),
            LeaseKeepAlive(LeaseKeepAliveRequest),
            /// A placeholder in the history for the streaming RPC with this name. The client
            /// handles such a stream itself, without `send`.
            Stream(&'static str),
        }

        #[derive(Clone, Debug, PartialEq)]
        pub enum Response {
            $($name($response),)*
            LeaseKeepAlive(LeaseKeepAliveResponse),
            Stream(Option<ResponseHeader>),
        }

        impl Request {
            /// Converts a dynamic message for the RPC `name`. `None` if the RPC is not listed here,
            /// or the message does not convert.
            pub fn of(name: &str, message: &DynamicMessage) -> Option<Request> {
                match name {
                    $(stringify!($name) => message.transcode_to().ok().map(Request::$name),)*
                    "LeaseKeepAlive" => message.transcode_to().ok().map(Request::LeaseKeepAlive),
                    _ => None,
                }
            }

            pub fn name(&self) -> &'static str {
                match self {
                    $(Request::$name(_) => stringify!($name),)*
                    Request::RangeStream(_) => "RangeStream",
                    Request::LeaseKeepAlive(_) => "LeaseKeepAlive",
                    Request::Stream(name) => name,
                }
            }
        }

        impl Response {
            pub fn header(&mut self) -> &mut Option<ResponseHeader> {
                match self {
                    $(Response::$name(response) => &mut response.header,)*
                    Response::LeaseKeepAlive(response) => &mut response.header,
                    Response::Stream(header) => header,
                }
            }

            /// The revision of its header; 0 if it has none.
            pub fn revision(&self) -> i64 {
                let header = match self {
                    $(Response::$name(response) => response.header,)*
                    Response::LeaseKeepAlive(response) => response.header,
                    Response::Stream(header) => *header,
                };
                header.map_or(0, |header| header.revision)
            }
        }

        /// Sends a request once.
        pub async fn send(
            channel: Channel,
            request: tonic::Request<Request>,
        ) -> Result<Response, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let head = tonic::Request::from_parts(metadata, extensions, ());
            Ok(match request {
                $(Request::$name(request) => {
                    let mut client = $client::new(channel);
                    let response = Box::pin(client.$method(head.map(|()| request))).await?;
                    Response::$name(response.into_inner())
                })*
                Request::RangeStream(request) => join_range(channel, head.map(|()| request)).await?,
                Request::LeaseKeepAlive(request) => renew(channel, head.map(|()| request)).await?,
                Request::Stream(name) => unreachable!("the caller of {name} sends it itself"),
            })
        }
    };
}

rpcs! {
    Range: KvClient.range(RangeRequest) -> RangeResponse;
    Put: KvClient.put(PutRequest) -> PutResponse;
    DeleteRange: KvClient.delete_range(DeleteRangeRequest) -> DeleteRangeResponse;
    Txn: KvClient.txn(TxnRequest) -> TxnResponse;
    Compact: KvClient.compact(CompactionRequest) -> CompactionResponse;
    LeaseGrant: LeaseClient.lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    LeaseRevoke: LeaseClient.lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    LeaseTimeToLive: LeaseClient.lease_time_to_live(LeaseTimeToLiveRequest)
        -> LeaseTimeToLiveResponse;
    LeaseLeases: LeaseClient.lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;
    MemberList: ClusterClient.member_list(MemberListRequest) -> MemberListResponse;
    MemberRemove: ClusterClient.member_remove(MemberRemoveRequest) -> MemberRemoveResponse;
    MemberAdd: ClusterClient.member_add(MemberAddRequest) -> MemberAddResponse;
    MemberUpdate: ClusterClient.member_update(MemberUpdateRequest) -> MemberUpdateResponse;
    MemberPromote: ClusterClient.member_promote(MemberPromoteRequest) -> MemberPromoteResponse;
    Lock: LockClient.lock(LockRequest) -> LockResponse;
    Unlock: LockClient.unlock(UnlockRequest) -> UnlockResponse;
    Campaign: ElectionClient.campaign(CampaignRequest) -> CampaignResponse;
    Proclaim: ElectionClient.proclaim(ProclaimRequest) -> ProclaimResponse;
    Leader: ElectionClient.leader(LeaderRequest) -> LeaderResponse;
    Resign: ElectionClient.resign(ResignRequest) -> ResignResponse;
    MoveLeader: MaintenanceClient.move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
    Hash: MaintenanceClient.hash(HashRequest) -> HashResponse;
    Downgrade: MaintenanceClient.downgrade(DowngradeRequest) -> DowngradeResponse;
    Alarm: MaintenanceClient.alarm(AlarmRequest) -> AlarmResponse;
    Status: MaintenanceClient.status(StatusRequest) -> StatusResponse;
    Defragment: MaintenanceClient.defragment(DefragmentRequest) -> DefragmentResponse;
    HashKV: MaintenanceClient.hash_kv(HashKvRequest) -> HashKvResponse;
    AuthEnable: AuthClient.auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    AuthDisable: AuthClient.auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    AuthStatus: AuthClient.auth_status(AuthStatusRequest) -> AuthStatusResponse;
    Authenticate: AuthClient.authenticate(AuthenticateRequest) -> AuthenticateResponse;
    UserAdd: AuthClient.user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    UserGet: AuthClient.user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    UserList: AuthClient.user_list(AuthUserListRequest) -> AuthUserListResponse;
    UserDelete: AuthClient.user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    UserChangePassword: AuthClient.user_change_password(AuthUserChangePasswordRequest)
        -> AuthUserChangePasswordResponse;
    UserGrantRole: AuthClient.user_grant_role(AuthUserGrantRoleRequest)
        -> AuthUserGrantRoleResponse;
    UserRevokeRole: AuthClient.user_revoke_role(AuthUserRevokeRoleRequest)
        -> AuthUserRevokeRoleResponse;
    RoleAdd: AuthClient.role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    RoleGet: AuthClient.role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    RoleList: AuthClient.role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    RoleDelete: AuthClient.role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    RoleGrantPermission: AuthClient.role_grant_permission(AuthRoleGrantPermissionRequest)
        -> AuthRoleGrantPermissionResponse;
    RoleRevokePermission: AuthClient.role_revoke_permission(AuthRoleRevokePermissionRequest)
        -> AuthRoleRevokePermissionResponse;
}

impl From<response_op::Response> for Response {
    fn from(response: response_op::Response) -> Response {
        match response {
            response_op::Response::ResponsePut(put) => Response::Put(put),
            response_op::Response::ResponseDeleteRange(delete) => Response::DeleteRange(delete),
            response_op::Response::ResponseTxn(txn) => Response::Txn(txn),
            response_op::Response::ResponseRange(range) => Response::Range(range),
        }
    }
}

/// Calls RangeStream, and joins its chunks. `count` and `more` are those of the last chunk.
async fn join_range(
    channel: Channel,
    request: tonic::Request<RangeRequest>,
) -> Result<Response, Status> {
    let mut chunks = KvClient::new(channel).range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let mut part = chunk.range_response.unwrap_or_default();
        whole.kvs.append(&mut part.kvs);
        whole = RangeResponse { kvs: whole.kvs, header: part.header.or(whole.header), ..part };
    }
    Ok(Response::Range(whole))
}

/// Sends one keep-alive on a new stream, and waits for its response.
async fn renew(
    channel: Channel,
    request: tonic::Request<LeaseKeepAliveRequest>,
) -> Result<Response, Status> {
    let requests = request.map(|request| futures::stream::iter([request]));
    let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?.into_inner();
    let response = responses.message().await?.ok_or(Status::unknown("the stream has ended"))?;
    Ok(Response::LeaseKeepAlive(response))
}

impl Request {
    /// Whether it goes to the Lock or the Election service, which write on their caller's behalf.
    pub fn is_of_queue(&self) -> bool {
        use Request::{Campaign, Leader, Lock, Proclaim, Resign, Unlock};
        matches!(self, Lock(_) | Unlock(_) | Campaign(_) | Proclaim(_) | Leader(_) | Resign(_))
    }

    /// Whether the request changes the membership or transfers the leadership.
    pub fn is_of_members(&self) -> bool {
        use Request::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MoveLeader};
        matches!(
            self,
            MemberAdd(_) | MemberUpdate(_) | MemberPromote(_) | MemberRemove(_) | MoveLeader(_)
        )
    }
}
