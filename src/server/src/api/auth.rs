//! The Auth service: users, roles, permissions and tokens.

use crate::api::interceptor::Interceptor;
use crate::handle::Handle;
use crate::metrics::Call;
use crate::service::{AuthService, Caller};
use base64::Engine;
use detcd_proto::etcdserverpb::auth_server::Auth;
use detcd_proto::{Error, etcdserverpb as api};
use detcd_state::apply::operations::Needs;
use detcd_state::apply::request::Op;
use detcd_state::auth::AuthStore;
use std::sync::Arc;
use tonic::{Request, Response, Status};

const SERVICE: &str = "etcdserverpb.Auth";

/// The longest name of a user or a role. A backup could not hold a longer one.
const NAME_BYTES_MAX: usize = 1024;

/// Declares the service. The first list has the calls that change users and roles, in the form
/// `function: call, Request => Response, check`; `check` turns the request into its form in the
/// log. The second list has the calls that only read.
macro_rules! auth_service {
    (
        changes {
            $($name:ident: $call:literal, $request:ident => $response:ident, $check:ident;)*
        }
        reads {
            $($read:ident: $read_call:literal, $asked:ident => $reply:ident, $work:ident;)*
        }
    ) => {
        pub(crate) struct AuthApi {
            interceptor: Arc<Interceptor>,
            service: Arc<AuthService>,
            $($name: Call,)*
            $($read: Call,)*
        }

        impl AuthApi {
            pub(crate) fn new(interceptor: Arc<Interceptor>, handle: &Handle) -> AuthApi {
                AuthApi {
                    $($name: interceptor.call(SERVICE, $call),)*
                    $($read: interceptor.call(SERVICE, $read_call),)*
                    service: handle.auth.clone(),
                    interceptor,
                }
            }
        }

        #[tonic::async_trait]
        impl Auth for AuthApi {
            $(async fn $name(
                &self,
                request: Request<api::$request>,
            ) -> Result<Response<api::$response>, Status> {
                let work = async move |caller: Caller, request| {
                    self.interceptor.status.check_voter()?;
                    // Before a password is hashed, which takes long.
                    self.service.permissions.check_admin(&caller).await?;
                    let op = $check(&self.service, request).await?;
                    let header = self.service.change_auth(&caller, op).await?;
                    Ok(api::$response { header: Some(header) })
                };
                self.interceptor.unary(&self.$name, request, work).await
            })*

            $(async fn $read(
                &self,
                request: Request<api::$asked>,
            ) -> Result<Response<api::$reply>, Status> {
                let work = async move |caller: Caller, request| {
                    self.interceptor.status.check_voter()?;
                    $work(&self.service, caller, request).await
                };
                self.interceptor.unary(&self.$read, request, work).await
            })*
        }
    };
}

auth_service! {
    changes {
        auth_enable: "AuthEnable", AuthEnableRequest => AuthEnableResponse, enable;
        auth_disable: "AuthDisable", AuthDisableRequest => AuthDisableResponse, disable;
        user_add: "UserAdd", AuthUserAddRequest => AuthUserAddResponse, add_user;
        user_delete: "UserDelete", AuthUserDeleteRequest => AuthUserDeleteResponse, delete_user;
        user_change_password: "UserChangePassword",
            AuthUserChangePasswordRequest => AuthUserChangePasswordResponse, change_password;
        user_grant_role: "UserGrantRole",
            AuthUserGrantRoleRequest => AuthUserGrantRoleResponse, grant_role;
        user_revoke_role: "UserRevokeRole",
            AuthUserRevokeRoleRequest => AuthUserRevokeRoleResponse, revoke_role;
        role_add: "RoleAdd", AuthRoleAddRequest => AuthRoleAddResponse, add_role;
        role_delete: "RoleDelete", AuthRoleDeleteRequest => AuthRoleDeleteResponse, delete_role;
        role_grant_permission: "RoleGrantPermission",
            AuthRoleGrantPermissionRequest => AuthRoleGrantPermissionResponse, grant_permission;
        role_revoke_permission: "RoleRevokePermission",
            AuthRoleRevokePermissionRequest => AuthRoleRevokePermissionResponse, revoke_permission;
    }
    reads {
        auth_status: "AuthStatus", AuthStatusRequest => AuthStatusResponse, status;
        authenticate: "Authenticate", AuthenticateRequest => AuthenticateResponse, authenticate;
        user_get: "UserGet", AuthUserGetRequest => AuthUserGetResponse, user;
        user_list: "UserList", AuthUserListRequest => AuthUserListResponse, users;
        role_get: "RoleGet", AuthRoleGetRequest => AuthRoleGetResponse, role;
        role_list: "RoleList", AuthRoleListRequest => AuthRoleListResponse, roles;
    }
}

// --- the requests as the log has them ---

async fn enable(_: &AuthService, request: api::AuthEnableRequest) -> Result<Op, Error> {
    Ok(Op::AuthEnable(request))
}

async fn disable(_: &AuthService, request: api::AuthDisableRequest) -> Result<Op, Error> {
    Ok(Op::AuthDisable(request))
}

/// The log gets the hash of the password alone.
async fn add_user(auth: &AuthService, request: api::AuthUserAddRequest) -> Result<Op, Error> {
    let api::AuthUserAddRequest { name, password, options, hashed_password } = request;
    check_name(&name)?;
    let hashed_password = match options {
        Some(options) if options.no_password => String::new(),
        // etcd drops this hash, and gives the user the empty password.
        _ if password.is_empty() && !hashed_password.is_empty() => decode_hash(&hashed_password)?,
        _ => auth.hash_password(password).await?,
    };
    let password = String::new();
    Ok(Op::AuthUserAdd(api::AuthUserAddRequest { name, password, options, hashed_password }))
}

async fn delete_user(_: &AuthService, request: api::AuthUserDeleteRequest) -> Result<Op, Error> {
    Ok(Op::AuthUserDelete(request))
}

async fn change_password(
    auth: &AuthService,
    request: api::AuthUserChangePasswordRequest,
) -> Result<Op, Error> {
    let api::AuthUserChangePasswordRequest { name, password, hashed_password } = request;
    // With neither, the hash is empty, and no password fits it (etcd, `selectPassword`).
    let hashed_password = match password.is_empty() {
        true => decode_hash(&hashed_password)?,
        false => auth.hash_password(password).await?,
    };
    let password = String::new();
    let request = api::AuthUserChangePasswordRequest { name, password, hashed_password };
    Ok(Op::AuthUserChangePassword(request))
}

async fn grant_role(_: &AuthService, request: api::AuthUserGrantRoleRequest) -> Result<Op, Error> {
    Ok(Op::AuthUserGrantRole(request))
}

async fn revoke_role(
    _: &AuthService,
    request: api::AuthUserRevokeRoleRequest,
) -> Result<Op, Error> {
    Ok(Op::AuthUserRevokeRole(request))
}

async fn add_role(_: &AuthService, request: api::AuthRoleAddRequest) -> Result<Op, Error> {
    check_name(&request.name)?;
    Ok(Op::AuthRoleAdd(request))
}

async fn delete_role(_: &AuthService, request: api::AuthRoleDeleteRequest) -> Result<Op, Error> {
    Ok(Op::AuthRoleDelete(request))
}

async fn grant_permission(
    _: &AuthService,
    request: api::AuthRoleGrantPermissionRequest,
) -> Result<Op, Error> {
    Ok(Op::AuthRoleGrantPermission(request))
}

async fn revoke_permission(
    _: &AuthService,
    request: api::AuthRoleRevokePermissionRequest,
) -> Result<Op, Error> {
    Ok(Op::AuthRoleRevokePermission(request))
}

/// A bcrypt hash that a client has made and sent in base64. Bytes that are no text become the
/// empty hash: no password fits either.
fn decode_hash(sent: &str) -> Result<String, Error> {
    // Go skips line breaks, which the command `base64` puts into a hash.
    let decoded = base64::engine::general_purpose::STANDARD.decode(sent.replace(['\r', '\n'], ""));
    let hash = String::from_utf8(decoded.map_err(|_| Error::NoPasswordUser)?);
    Ok(hash.ok().filter(|hash| hash.is_ascii()).unwrap_or_default())
}

fn check_name(name: &str) -> Result<(), Error> {
    if name.len() > NAME_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(()) }
}

// --- the calls that only read ---

async fn status(
    auth: &AuthService,
    caller: Caller,
    _: api::AuthStatusRequest,
) -> Result<api::AuthStatusResponse, Error> {
    auth.permissions.check(&caller, |authorizer| authorizer.check(&Needs::Nothing)).await?;
    let read = |store: &AuthStore| Ok((store.is_enabled(), store.revision()));
    let (enabled, auth_revision) = auth.read_auth(read).await?;
    Ok(api::AuthStatusResponse { header: Some(auth.status.header()), enabled, auth_revision })
}

async fn authenticate(
    auth: &AuthService,
    caller: Caller,
    request: api::AuthenticateRequest,
) -> Result<api::AuthenticateResponse, Error> {
    let token = auth.authenticate(&caller, &request.name, request.password).await?;
    Ok(api::AuthenticateResponse { header: Some(auth.status.header()), token })
}

async fn user(
    auth: &AuthService,
    caller: Caller,
    request: api::AuthUserGetRequest,
) -> Result<api::AuthUserGetResponse, Error> {
    let roles = auth.read_auth(|store| store.roles_of(&caller.who, &request.name)).await?;
    Ok(api::AuthUserGetResponse { header: Some(auth.status.header()), roles })
}

async fn users(
    auth: &AuthService,
    caller: Caller,
    _: api::AuthUserListRequest,
) -> Result<api::AuthUserListResponse, Error> {
    let users = auth.read_auth(|store| store.is_admin(&caller.who).map(|()| store.users()));
    Ok(api::AuthUserListResponse { users: users.await?, header: Some(auth.status.header()) })
}

async fn role(
    auth: &AuthService,
    caller: Caller,
    request: api::AuthRoleGetRequest,
) -> Result<api::AuthRoleGetResponse, Error> {
    let read = auth.read_auth(|store| store.permissions_of(&caller.who, &request.role));
    Ok(api::AuthRoleGetResponse { perm: read.await?, header: Some(auth.status.header()) })
}

async fn roles(
    auth: &AuthService,
    caller: Caller,
    _: api::AuthRoleListRequest,
) -> Result<api::AuthRoleListResponse, Error> {
    let roles = auth.read_auth(|store| store.is_admin(&caller.who).map(|()| store.roles()));
    Ok(api::AuthRoleListResponse { roles: roles.await?, header: Some(auth.status.header()) })
}
