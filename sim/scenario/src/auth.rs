//! Authentication and role-based access control.

use crate::client::{Client, Error, prefix_range};
use detcd_proto::authpb;
use detcd_proto::etcdserverpb as pb;
use sim_cluster::caller::Login;

pub use detcd_proto::authpb::permission::Type as Permission;

/// # Authentication
impl Client {
    /// Creates the user `root` with the password `root`, and enables authentication.
    pub async fn enable_auth(&self) -> Result<(), Error> {
        self.add_user("root", "root").await?;
        self.call(pb::AuthEnableRequest {}).await.map(drop)
    }

    /// Creates a user, and grants it a new role of the same name that has no permissions yet.
    pub async fn add_user(&self, name: &str, password: &str) -> Result<(), Error> {
        let password = password.to_string();
        let user = pb::AuthUserAddRequest { name: name.into(), password, ..Default::default() };
        self.call(user).await?;
        self.call(pb::AuthRoleAddRequest { name: name.into() }).await?;

        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        self.call(grant).await.map(drop)
    }

    /// Grants a role access to all keys with a prefix.
    pub async fn grant_permission(
        &self,
        role: &str,
        permission: Permission,
        prefix: &str,
    ) -> Result<(), Error> {
        let (key, range_end) = prefix_range(prefix);
        let perm = Some(authpb::Permission { perm_type: permission.into(), key, range_end });
        self.call(pb::AuthRoleGrantPermissionRequest { name: role.into(), perm }).await.map(drop)
    }

    /// Reverses [`grant_permission`](Self::grant_permission).
    pub async fn revoke_permission(&self, role: &str, prefix: &str) -> Result<(), Error> {
        let (key, range_end) = prefix_range(prefix);
        let request = pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end };
        self.call(request).await.map(drop)
    }

    /// Authenticates, and returns a client that sends the user's token and never refreshes it.
    pub async fn login(&self, name: &str, password: &str) -> Result<Client, Error> {
        let requested_at = self.cluster.sim.event_log().now();
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };

        let mut client = self.anonymous();
        let token = client.call(request).await?.token;
        client.login = Login::Own(Some((token, requested_at)));
        Ok(client)
    }

    /// A client that sends no token.
    #[must_use]
    pub fn anonymous(&self) -> Client {
        let mut client = self.clone();
        client.login = Login::Own(None);
        client
    }
}
