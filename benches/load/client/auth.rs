//! Users and tokens. A client without a token is authenticated as root by its certificate.

use super::objects::{PREFIX, PREFIX_END, with_timeout};
use anyhow::Result;
use detcd_proto::authpb::Permission;
use detcd_proto::authpb::permission::Type;
use detcd_proto::etcdserverpb as pb;
use pb::auth_client::AuthClient;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;

const USER: &str = "application";
const PASSWORD: &str = "load";

/// An auth token of the user that [`enable`] creates.
pub(crate) struct Token(AsciiMetadataValue);

impl Token {
    /// Obtains a new token with the user's password.
    pub(crate) async fn log_in(channel: &Channel) -> Result<Token> {
        let login = pb::AuthenticateRequest { name: USER.into(), password: PASSWORD.into() };
        let mut auth = AuthClient::new(channel.clone());
        Ok(Token(with_timeout(auth.authenticate(login)).await?.into_inner().token.parse()?))
    }

    pub(crate) fn attach<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", self.0.clone());
        request
    }
}

/// Creates root and a user with this access to the objects, then enables authentication.
pub(crate) async fn enable(channel: &Channel, access: Type) -> Result<()> {
    let mut auth = AuthClient::new(channel.clone());
    for name in ["root", USER] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        auth.user_add(user).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await?;

        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await?;
    }

    let objects = Permission { perm_type: access.into(), key: PREFIX, range_end: PREFIX_END };
    let grant = pb::AuthRoleGrantPermissionRequest { name: USER.into(), perm: Some(objects) };
    auth.role_grant_permission(grant).await?;
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    Ok(())
}
