//! Handlers for the Auth service: users, roles, permissions and tokens.
//!
//! Every mutating RPC has the `Root` check in the RPC table, so an unauthorized client cannot use
//! one to trigger an expensive password hash.

use crate::api::handler::UnaryCall;
use base64::Engine;
use detcd_proto::{Error, etcdserverpb as pb};
use detcd_state::apply::operations::RequiredAccess;
use detcd_state::apply::request::Op;

pub(super) async fn enable(
    call: UnaryCall<'_>,
    request: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthEnable(request)).await?;
    Ok(pb::AuthEnableResponse { header: Some(header) })
}

pub(super) async fn disable(
    call: UnaryCall<'_>,
    request: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthDisable(request)).await?;
    Ok(pb::AuthDisableResponse { header: Some(header) })
}

/// Reports whether authentication is enabled, and the auth revision. Requires no permissions.
pub(super) async fn status(
    call: UnaryCall<'_>,
    _request: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, Error> {
    let auth = &call.api.auth;
    auth.permissions
        .check(call.caller, |authorizer| authorizer.check(&RequiredAccess::Nothing))
        .await?;

    let (enabled, auth_revision) =
        auth.read_auth(call.caller, |store, _| Ok((store.is_enabled(), store.revision()))).await?;
    Ok(pb::AuthStatusResponse { header: Some(call.api.status.header()), enabled, auth_revision })
}

pub(super) async fn authenticate(
    call: UnaryCall<'_>,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    let token = call.api.auth.authenticate(call.caller, &request.name, request.password).await?;
    Ok(pb::AuthenticateResponse { header: Some(call.api.status.header()), token })
}

pub(super) async fn add_user(
    call: UnaryCall<'_>,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Error> {
    let pb::AuthUserAddRequest { name, password, options, hashed_password } = request;

    let hashed_password = if options.is_some_and(|options| options.no_password) {
        String::new()
    } else if password.is_empty() && !hashed_password.is_empty() {
        // This differs from etcd, which drops the hash and gives the user the empty password.
        decode_hash(&hashed_password)?
    } else {
        call.api.auth.hash_password(password).await?
    };

    // Only the hash is written to the Raft log, never the password.
    let request =
        pb::AuthUserAddRequest { name, password: String::new(), options, hashed_password };
    let header = call.api.auth.change_auth(call.caller, Op::AuthUserAdd(request)).await?;
    Ok(pb::AuthUserAddResponse { header: Some(header) })
}

pub(super) async fn get_user(
    call: UnaryCall<'_>,
    request: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Error> {
    let roles = call
        .api
        .auth
        .read_auth(call.caller, |store, identity| store.roles_of(identity, &request.name))
        .await?;
    Ok(pb::AuthUserGetResponse { header: Some(call.api.status.header()), roles })
}

pub(super) async fn list_users(
    call: UnaryCall<'_>,
    _request: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Error> {
    let users = call
        .api
        .auth
        .read_auth(call.caller, |store, identity| {
            store.check_admin(identity).map(|()| store.users())
        })
        .await?;
    Ok(pb::AuthUserListResponse { header: Some(call.api.status.header()), users })
}

pub(super) async fn delete_user(
    call: UnaryCall<'_>,
    request: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthUserDelete(request)).await?;
    Ok(pb::AuthUserDeleteResponse { header: Some(header) })
}

pub(super) async fn change_password(
    call: UnaryCall<'_>,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request;

    // If the request has neither a password nor a hash, the stored hash is empty, and no password
    // matches it (etcd, `selectPassword`).
    let hashed_password = if password.is_empty() {
        decode_hash(&hashed_password)?
    } else {
        call.api.auth.hash_password(password).await?
    };

    let request =
        pb::AuthUserChangePasswordRequest { name, password: String::new(), hashed_password };
    let header =
        call.api.auth.change_auth(call.caller, Op::AuthUserChangePassword(request)).await?;
    Ok(pb::AuthUserChangePasswordResponse { header: Some(header) })
}

pub(super) async fn grant_role(
    call: UnaryCall<'_>,
    request: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthUserGrantRole(request)).await?;
    Ok(pb::AuthUserGrantRoleResponse { header: Some(header) })
}

pub(super) async fn revoke_role(
    call: UnaryCall<'_>,
    request: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthUserRevokeRole(request)).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header: Some(header) })
}

pub(super) async fn add_role(
    call: UnaryCall<'_>,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthRoleAdd(request)).await?;
    Ok(pb::AuthRoleAddResponse { header: Some(header) })
}

pub(super) async fn get_role(
    call: UnaryCall<'_>,
    request: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Error> {
    let perm = call
        .api
        .auth
        .read_auth(call.caller, |store, identity| store.permissions_of(identity, &request.role))
        .await?;
    Ok(pb::AuthRoleGetResponse { header: Some(call.api.status.header()), perm })
}

pub(super) async fn list_roles(
    call: UnaryCall<'_>,
    _request: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Error> {
    let roles = call
        .api
        .auth
        .read_auth(call.caller, |store, identity| {
            store.check_admin(identity).map(|()| store.roles())
        })
        .await?;
    Ok(pb::AuthRoleListResponse { header: Some(call.api.status.header()), roles })
}

pub(super) async fn delete_role(
    call: UnaryCall<'_>,
    request: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Error> {
    let header = call.api.auth.change_auth(call.caller, Op::AuthRoleDelete(request)).await?;
    Ok(pb::AuthRoleDeleteResponse { header: Some(header) })
}

pub(super) async fn grant_permission(
    call: UnaryCall<'_>,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
    let header =
        call.api.auth.change_auth(call.caller, Op::AuthRoleGrantPermission(request)).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header: Some(header) })
}

pub(super) async fn revoke_permission(
    call: UnaryCall<'_>,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Error> {
    let header =
        call.api.auth.change_auth(call.caller, Op::AuthRoleRevokePermission(request)).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header: Some(header) })
}

/// Decodes a bcrypt hash that a client has sent in base64. If it is not ASCII, no password could
/// match it, so it is stored as the empty hash.
fn decode_hash(encoded: &str) -> Result<String, Error> {
    // Go's decoder skips the line breaks that the `base64` command inserts.
    let encoded = encoded.replace(['\r', '\n'], "");
    let decoded = base64::engine::general_purpose::STANDARD
        .decode(encoded)
        .map_err(|_| Error::NoPasswordUser)?;

    match String::from_utf8(decoded) {
        Ok(hash) if hash.is_ascii() => Ok(hash),
        _ => Ok(String::new()),
    }
}
