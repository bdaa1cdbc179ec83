//! The requests and responses of all RPCs.

use bytes::Bytes;
use detcd_proto::etcdserverpb::kv_client::KvClient;
use detcd_proto::etcdserverpb::lease_client::LeaseClient;
use detcd_proto::etcdserverpb::request_op::Request as Op;
use detcd_proto::etcdserverpb::*;
use detcd_proto::unary::{self, SizeLimits, Unary};
use detcd_proto::v3electionpb::election_client::ElectionClient;
use detcd_proto::v3electionpb::*;
use detcd_proto::v3lockpb::*;
use detcd_proto::{Channel, decode};
use prost::Message;
use prost_reflect::DynamicMessage;
use tonic::Status;

type Decode = fn(Bytes) -> Result<Response, Status>;

/// The request message of a unary RPC.
pub trait Rpc {
    /// The RPC's response message.
    type Response;

    fn into_request(self) -> Request;

    /// # Panics
    /// If `response` belongs to another RPC.
    fn from_response(response: Response) -> Self::Response;
}

/// Generates `Request`, `Response` and `send` from a table of the unary RPCs.
macro_rules! rpcs {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        /// A request that gets one response.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($name($request),)*
            /// A streamed range. Its chunks are joined into one `Response::Range`.
            RangeStream(RangeRequest),
            LeaseKeepAlive(LeaseKeepAliveRequest),
            /// An election observer. Its first announcement becomes a `Response::Leader`.
            Observe(LeaderRequest),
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

        $(impl Rpc for $request {
            type Response = $response;

            fn into_request(self) -> Request {
                Request::$name(self)
            }

            fn from_response(response: Response) -> $response {
                let Response::$name(response) = response else { panic!("mismatched response") };
                response
            }
        })*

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
                    Request::Observe(_) => "Observe",
                    Request::Stream(name) => name,
                }
            }
        }

        impl Response {
            /// Like [`Request::of`], for the response.
            pub fn of(name: &str, message: &DynamicMessage) -> Option<Response> {
                match name {
                    $(stringify!($name) => message.transcode_to().ok().map(Response::$name),)*
                    "LeaseKeepAlive" => message.transcode_to().ok().map(Response::LeaseKeepAlive),
                    "Observe" => message.transcode_to().ok().map(Response::Leader),
                    _ => None,
                }
            }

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
        ///
        /// # Errors
        /// Returns the gRPC status if the request fails or the response cannot be decoded.
        pub async fn send(
            channel: Channel,
            request: tonic::Request<Request>,
        ) -> Result<Response, Status> {
            let (metadata, extensions, request) = request.into_parts();
            let head = tonic::Request::from_parts(metadata, extensions, ());
            let (path, message, decode): (_, _, Decode) = match request {
                $(Request::$name(request) => (
                    $request::PATH,
                    request.encode_to_vec(),
                    |bytes| decode(bytes).map(Response::$name),
                ),)*
                Request::RangeStream(request) => {
                    return join_range(channel, head.map(|()| request)).await;
                }
                Request::LeaseKeepAlive(request) => {
                    return renew(channel, head.map(|()| request)).await;
                }
                Request::Observe(request) => {
                    return observe(channel, head.map(|()| request)).await;
                }
                Request::Stream(name) => unreachable!("the caller of {name} sends it itself"),
            };

            let request = head.map(|()| message.into());
            decode(unary::call(channel, path, request, SizeLimits::MAX).await?)
        }
    };
}

rpcs! {
    Range(RangeRequest) -> RangeResponse;
    Put(PutRequest) -> PutResponse;
    DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse;
    Txn(TxnRequest) -> TxnResponse;
    Compact(CompactionRequest) -> CompactionResponse;
    LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse;
    LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
    LeaseTimeToLive(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
    LeaseLeases(LeaseLeasesRequest) -> LeaseLeasesResponse;
    MemberList(MemberListRequest) -> MemberListResponse;
    MemberRemove(MemberRemoveRequest) -> MemberRemoveResponse;
    MemberAdd(MemberAddRequest) -> MemberAddResponse;
    MemberUpdate(MemberUpdateRequest) -> MemberUpdateResponse;
    MemberPromote(MemberPromoteRequest) -> MemberPromoteResponse;
    Lock(LockRequest) -> LockResponse;
    Unlock(UnlockRequest) -> UnlockResponse;
    Campaign(CampaignRequest) -> CampaignResponse;
    Proclaim(ProclaimRequest) -> ProclaimResponse;
    Leader(LeaderRequest) -> LeaderResponse;
    Resign(ResignRequest) -> ResignResponse;
    MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse;
    Hash(HashRequest) -> HashResponse;
    Downgrade(DowngradeRequest) -> DowngradeResponse;
    Alarm(AlarmRequest) -> AlarmResponse;
    Status(StatusRequest) -> StatusResponse;
    Defragment(DefragmentRequest) -> DefragmentResponse;
    HashKV(HashKvRequest) -> HashKvResponse;
    AuthEnable(AuthEnableRequest) -> AuthEnableResponse;
    AuthDisable(AuthDisableRequest) -> AuthDisableResponse;
    AuthStatus(AuthStatusRequest) -> AuthStatusResponse;
    Authenticate(AuthenticateRequest) -> AuthenticateResponse;
    UserAdd(AuthUserAddRequest) -> AuthUserAddResponse;
    UserGet(AuthUserGetRequest) -> AuthUserGetResponse;
    UserList(AuthUserListRequest) -> AuthUserListResponse;
    UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    UserChangePassword(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    RoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse;
    RoleGet(AuthRoleGetRequest) -> AuthRoleGetResponse;
    RoleList(AuthRoleListRequest) -> AuthRoleListResponse;
    RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    RoleGrantPermission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    RoleRevokePermission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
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

/// A request of the KV service as an operation of a transaction.
pub fn as_op(request: &Request) -> Option<Op> {
    match request {
        Request::Range(range) | Request::RangeStream(range) => {
            Some(Op::RequestRange(range.clone()))
        }
        Request::Put(put) => Some(Op::RequestPut(put.clone())),
        Request::DeleteRange(delete) => Some(Op::RequestDeleteRange(delete.clone())),
        Request::Txn(txn) => Some(Op::RequestTxn(txn.clone())),
        _ => None,
    }
}

/// Calls RangeStream, and joins its chunks. `count` and `more` are those of the last chunk.
///
/// # Panics
/// Panics if one of several chunks is empty, which etcd never sends and Kubernetes rejects.
async fn join_range(
    channel: Channel,
    request: tonic::Request<RangeRequest>,
) -> Result<Response, Status> {
    let mut chunks = KvClient::new(channel).range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let mut part = chunk.range_response.unwrap_or_default();
        // Only the last chunk has a header.
        let is_whole_stream = part.header.is_some() && whole.kvs.is_empty();
        assert!(is_whole_stream || !part.kvs.is_empty(), "RangeStream sent an empty chunk");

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

/// Observes an election until the first announcement.
async fn observe(
    channel: Channel,
    request: tonic::Request<LeaderRequest>,
) -> Result<Response, Status> {
    let mut responses = ElectionClient::new(channel).observe(request).await?.into_inner();
    let response = responses.message().await?.ok_or(Status::unknown("the stream has ended"))?;
    Ok(Response::Leader(response))
}

impl Request {
    /// Whether it goes to the Lock or the Election service, which write on their caller's behalf.
    pub fn is_lock_or_election(&self) -> bool {
        use Request::{Campaign, Leader, Lock, Observe, Proclaim, Resign, Unlock};
        matches!(
            self,
            Lock(_) | Unlock(_) | Campaign(_) | Proclaim(_) | Leader(_) | Observe(_) | Resign(_)
        )
    }

    /// Whether the request changes the membership or transfers leadership.
    pub fn is_membership_change(&self) -> bool {
        use Request::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MoveLeader};
        matches!(
            self,
            MemberAdd(_) | MemberUpdate(_) | MemberPromote(_) | MemberRemove(_) | MoveLeader(_)
        )
    }
}
