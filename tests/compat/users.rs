//! Compares users, roles and permissions: the same calls by the same callers, on detcd and on etcd.
//!
//! Each call is made by nobody, with a wrong token, and by users with few and with all permissions.
//! The codes, the texts and the responses must be equal.

use crate::raw::Raw;
use crate::side::Side;
use detcd_proto::authpb::permission::Type;
use detcd_proto::authpb::{Permission, UserAddOptions};
use detcd_proto::etcdserverpb as pb;
use futures::{StreamExt, stream};
use pb::request_op::Request as Op;
use prost::Message;
use prost::bytes::{Buf, Bytes};
use std::path::Path;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::{Code, Request, Status};

/// A call: the path of its method, its request, and whether the responses can be compared. Some
/// contain sizes and hashes that differ.
struct Call {
    path: &'static str,
    request: Bytes,
    is_comparable: bool,
}

fn call(path: &'static str, request: impl Message) -> Call {
    Call { path, request: request.encode_to_vec().into(), is_comparable: true }
}

fn vague(path: &'static str, request: impl Message) -> Call {
    Call { is_comparable: false, ..call(path, request) }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn permission(perm_type: Type, key: &str, range_end: &str) -> Option<Permission> {
    Some(Permission { perm_type: perm_type.into(), key: bytes(key), range_end: bytes(range_end) })
}

// --- requests ---

fn add_user(name: &str, password: &str, no_password: bool) -> Call {
    let options = Some(UserAddOptions { no_password });
    let (name, password) = (name.into(), password.into());
    let request = pb::AuthUserAddRequest { name, password, options, ..Default::default() };
    call("/etcdserverpb.Auth/UserAdd", request)
}

fn grant_role(user: &str, role: &str) -> Call {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    call("/etcdserverpb.Auth/UserGrantRole", request)
}

fn revoke_role(name: &str, role: &str) -> Call {
    let request = pb::AuthUserRevokeRoleRequest { name: name.into(), role: role.into() };
    call("/etcdserverpb.Auth/UserRevokeRole", request)
}

fn add_role(name: &str) -> Call {
    call("/etcdserverpb.Auth/RoleAdd", pb::AuthRoleAddRequest { name: name.into() })
}

fn grant(role: &str, perm: Option<Permission>) -> Call {
    let request = pb::AuthRoleGrantPermissionRequest { name: role.into(), perm };
    call("/etcdserverpb.Auth/RoleGrantPermission", request)
}

fn revoke(role: &str, key: &str, range_end: &str) -> Call {
    let (role, key, range_end) = (role.into(), bytes(key), bytes(range_end));
    let request = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
    call("/etcdserverpb.Auth/RoleRevokePermission", request)
}

fn user(name: &str) -> Call {
    call("/etcdserverpb.Auth/UserGet", pb::AuthUserGetRequest { name: name.into() })
}

fn role(role: &str) -> Call {
    call("/etcdserverpb.Auth/RoleGet", pb::AuthRoleGetRequest { role: role.into() })
}

fn sign_in(name: &str, password: &str) -> Call {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    vague("/etcdserverpb.Auth/Authenticate", request)
}

fn range(key: &str, range_end: &str) -> pb::RangeRequest {
    pb::RangeRequest { key: bytes(key), range_end: bytes(range_end), ..Default::default() }
}

fn put(key: &str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest { key: bytes(key), value: bytes("v"), lease, prev_kv, ..Default::default() }
}

fn delete(key: &str, range_end: &str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), prev_kv }
}

fn nested(request: Op) -> pb::TxnRequest {
    let op = |request| pb::RequestOp { request: Some(request) };
    let inner = pb::TxnRequest { failure: vec![op(request)], ..Default::default() };
    pb::TxnRequest { success: vec![op(Op::RequestTxn(inner))], ..Default::default() }
}

fn watch(key: &str, range_end: &str) -> Call {
    let (key, range_end) = (bytes(key), bytes(range_end));
    let create = pb::WatchCreateRequest { key, range_end, ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    call("/etcdserverpb.Watch/Watch", pb::WatchRequest { request_union })
}

/// Errors of the calls that manage users, whoever makes them.
fn mistakes() -> Vec<Call> {
    vec![
        add_user("", "x", false),
        add_user("ann", "x", false),
        grant_role("nobody", "few"),
        grant_role("ann", "nothing"),
        grant_role("ann", "few"),
        revoke_role("nobody", "few"),
        revoke_role("ann", "nothing"),
        add_role(""),
        add_role("few"),
        grant("few", None),
        grant("few", permission(Type::Read, "", "")),
        grant("few", permission(Type::Read, "b", "a")),
        grant("nothing", permission(Type::Read, "a", "")),
        revoke("nothing", "a", ""),
        revoke("few", "x", ""),
        user("nobody"),
        role("nothing"),
        call("/etcdserverpb.Auth/UserDelete", pb::AuthUserDeleteRequest { name: "nobody".into() }),
        call("/etcdserverpb.Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: "nothing".into() }),
        call(
            "/etcdserverpb.Auth/UserChangePassword",
            pb::AuthUserChangePasswordRequest {
                name: "nobody".into(),
                password: "x".into(),
                ..Default::default()
            },
        ),
        sign_in("nobody", "x"),
        sign_in("ann", "wrong"),
    ]
}

/// Calls that need some permission.
fn guarded() -> Vec<Call> {
    let kv = |name, request| call(name, request);
    let mut calls = vec![
        kv("/etcdserverpb.KV/Range", range("b", "")),
        call("/etcdserverpb.KV/Range", range("a", "c")),
        call("/etcdserverpb.KV/Range", range("a", "d")),
        call("/etcdserverpb.KV/Range", range("a", "\0")),
        call("/etcdserverpb.KV/Put", put("b", 0, false)),
        call("/etcdserverpb.KV/Put", put("b", 0, true)),
        call("/etcdserverpb.KV/Put", put("w", 0, false)),
        call("/etcdserverpb.KV/Put", put("w", 0, true)),
        call("/etcdserverpb.KV/Put", put("a", 0, false)),
        call("/etcdserverpb.KV/Put", put("b", 7, false)),
        call("/etcdserverpb.KV/DeleteRange", delete("w", "", false)),
        call("/etcdserverpb.KV/DeleteRange", delete("w", "", true)),
        call("/etcdserverpb.KV/DeleteRange", delete("b", "\0", false)),
        call("/etcdserverpb.KV/Txn", pb::TxnRequest::default()),
        call("/etcdserverpb.KV/Txn", nested(Op::RequestRange(range("b", "")))),
        call("/etcdserverpb.KV/Txn", nested(Op::RequestRange(range("z", "")))),
        call("/etcdserverpb.KV/Txn", nested(Op::RequestPut(put("z", 0, false)))),
        call("/etcdserverpb.KV/Txn", nested(Op::RequestDeleteRange(delete("b", "c", true)))),
        call("/etcdserverpb.KV/Compact", pb::CompactionRequest { revision: 1, physical: false }),
        call("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 7 }),
        call("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 99 }),
        call("/etcdserverpb.Lease/LeaseLeases", pb::LeaseLeasesRequest {}),
        vague(
            "/etcdserverpb.Lease/LeaseTimeToLive",
            pb::LeaseTimeToLiveRequest { id: 7, keys: true },
        ),
        vague(
            "/etcdserverpb.Lease/LeaseTimeToLive",
            pb::LeaseTimeToLiveRequest { id: 7, keys: false },
        ),
        vague("/etcdserverpb.Cluster/MemberList", pb::MemberListRequest::default()),
        call("/etcdserverpb.Cluster/MemberRemove", pb::MemberRemoveRequest { id: 1 }),
        call("/etcdserverpb.Cluster/MemberPromote", pb::MemberPromoteRequest { id: 1 }),
        vague("/etcdserverpb.Maintenance/Status", pb::StatusRequest {}),
        call("/etcdserverpb.Maintenance/Alarm", pb::AlarmRequest::default()),
        call(
            "/etcdserverpb.Maintenance/Alarm",
            pb::AlarmRequest { action: 2, ..Default::default() },
        ),
        call("/etcdserverpb.Maintenance/Defragment", pb::DefragmentRequest {}),
        vague("/etcdserverpb.Maintenance/Hash", pb::HashRequest {}),
        vague("/etcdserverpb.Maintenance/HashKV", pb::HashKvRequest { revision: 0 }),
        vague("/etcdserverpb.Maintenance/Snapshot", pb::SnapshotRequest {}),
        call("/etcdserverpb.Maintenance/MoveLeader", pb::MoveLeaderRequest { target_id: 1 }),
        call("/etcdserverpb.Auth/AuthStatus", pb::AuthStatusRequest {}),
        call("/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {}),
        call("/etcdserverpb.Auth/UserList", pb::AuthUserListRequest {}),
        call("/etcdserverpb.Auth/RoleList", pb::AuthRoleListRequest {}),
        user("ann"),
        user("root"),
        role("few"),
        role("root"),
        revoke_role("root", "root"),
        call("/etcdserverpb.Auth/UserDelete", pb::AuthUserDeleteRequest { name: "root".into() }),
        call("/etcdserverpb.Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: "root".into() }),
        watch("b", ""),
        watch("b", "\0"),
        watch("", "\0"),
    ];
    calls.extend(mistakes());
    calls
}

/// The response to a call as text, without its header.
async fn send(side: &Side, token: Option<&str>, call: &Call) -> String {
    let mut client = Grpc::new(side.channel.clone()).max_decoding_message_size(usize::MAX);
    if let Err(error) = client.ready().await {
        return error.to_string();
    }
    // A watch stream stays open, or its response would not come.
    let is_watch = call.path.starts_with("/etcdserverpb.Watch");
    let rest = if is_watch { stream::pending().boxed() } else { stream::empty().boxed() };
    let mut request = Request::new(stream::iter([call.request.clone()]).chain(rest));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("tokens are ASCII"));
    }
    let path = call.path.parse().expect("a path");
    let responded = async {
        let mut responses = client.streaming(request, path, Raw).await?.into_inner();
        responses.message().await
    };
    match tokio::time::timeout(Duration::from_secs(20), responded).await {
        Ok(Ok(Some(response))) if call.is_comparable => {
            format!("Ok {:?}", without_header(response))
        }
        Ok(Ok(_)) => "Ok".to_string(),
        Ok(Err(status)) => format!("{:?} {}", status.code(), status.message()),
        Err(_) => Status::new(Code::DeadlineExceeded, "the test waits no longer").to_string(),
    }
}

/// The header is the first field of every response.
fn without_header(mut response: Bytes) -> Bytes {
    if response.first() == Some(&0x0a) {
        let header = usize::from(response[1]);
        response.advance(2 + header);
    }
    response
}

/// Exchanges a password for a token.
async fn token(side: &Side, name: &str) -> Result<String, String> {
    let mut client = pb::auth_client::AuthClient::new(side.channel.clone());
    let request = pb::AuthenticateRequest { name: name.into(), password: "secret".into() };
    let response = client.authenticate(request).await.map_err(|status| status.to_string())?;
    Ok(response.into_inner().token)
}

/// The responses of one server, a line each.
struct Record<'a> {
    side: &'a Side,
    lines: Vec<String>,
}

impl Record<'_> {
    async fn add(&mut self, who: &str, token: Option<&str>, calls: &[Call]) {
        for call in calls {
            let response = send(self.side, token, call).await;
            let (path, request) = (call.path.trim_start_matches('/'), &call.request);
            self.lines.push(format!("{who}: {path} {request:?} -> {response}\n"));
        }
    }

    /// The same calls by nobody, with a wrong token, and by three users.
    async fn add_all(&mut self, calls: &[Call]) -> Result<(), String> {
        self.add("nobody", None, calls).await;
        self.add("a wrong token", Some("wrong.1"), calls).await;
        for name in ["bob", "ann", "root"] {
            let token = token(self.side, name).await?;
            self.add(name, Some(&token), calls).await;
        }
        Ok(())
    }
}

/// Makes all calls on a fresh server, and returns its responses.
async fn record(side: &Side) -> Result<Vec<String>, String> {
    let mut record = Record { side, lines: Vec::new() };
    let enable = || [call("/etcdserverpb.Auth/AuthEnable", pb::AuthEnableRequest {})];
    let begin = [
        add_user("root", "secret", false),
        add_user("ann", "secret", false),
        add_user("bob", "secret", false),
        add_user("certificate", "", true),
        add_role("few"),
        grant("few", permission(Type::Read, "a", "c")),
        grant("few", permission(Type::Readwrite, "b", "")),
        grant("few", permission(Type::Write, "w", "")),
        grant_role("ann", "few"),
        call("/etcdserverpb.Lease/LeaseGrant", pb::LeaseGrantRequest { id: 7, ttl: 6000 }),
        call("/etcdserverpb.KV/Put", put("z", 7, false)),
        call("/etcdserverpb.KV/Put", put("b", 0, false)),
    ];
    record.add("before", None, &enable()).await;
    record.add("before", None, &begin).await;
    record.add("before", None, &enable()).await;
    record.add("before", None, &mistakes()).await;
    record.add("before", None, &[grant_role("root", "root")]).await;
    record.add("before", None, &enable()).await;
    record.add("then", None, &[sign_in("certificate", "x"), sign_in("certificate", "")]).await;
    record.add_all(&guarded()).await?;
    // What was taken away is gone, also for tokens from before.
    let (ann, root) = (token(side, "ann").await?, token(side, "root").await?);
    let (ann, root) = (Some(&*ann), Some(&*root));
    let read = || [call("/etcdserverpb.KV/Range", range("a", ""))];
    record.add("ann", ann, &read()).await;
    record.add("root", root, &[revoke("few", "a", "c")]).await;
    record.add("ann after a permission went", ann, &read()).await;
    let end = [
        call("/etcdserverpb.Auth/UserDelete", pb::AuthUserDeleteRequest { name: "ann".into() }),
        call("/etcdserverpb.Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: "few".into() }),
    ];
    record.add("root", root, &end).await;
    record.add("ann after her end", ann, &read()).await;
    let disable = [call("/etcdserverpb.Auth/AuthDisable", pb::AuthDisableRequest {})];
    record.add("root", root, &disable).await;
    record.add("after", None, &read()).await;
    Ok(record.lines)
}

/// Compares the responses of a server with those in a file, which are from a real etcd. Returns the
/// number of differences. `REWRITE=1` writes the file.
pub(crate) async fn compare(side: &Side, file: &Path) -> Result<usize, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", file.display());
    let found = record(side).await?;
    if std::env::var_os("REWRITE").is_some() {
        std::fs::write(file, found.concat()).map_err(failed)?;
        return Ok(0);
    }
    let known = std::fs::read_to_string(file).map_err(failed)?;
    let known: Vec<&str> = known.split_inclusive('\n').collect();
    let mut differences = found.len().abs_diff(known.len());
    for (found, known) in found.iter().zip(known).filter(|(found, known)| *found != known) {
        differences += 1;
        print!("etcd:  {known}detcd: {found}");
    }
    println!("users: {} calls, {differences} differences", found.len());
    Ok(differences)
}
