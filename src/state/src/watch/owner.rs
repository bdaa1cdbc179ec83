//! Watcher ownership and authorization.

use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::{Error, Result};

/// The owner of a watcher. Read permission is checked when the watcher is created and again after
/// every permission change.
pub struct Owner {
    identity: Identity,
    key: Bytes,
    range_end: Bytes,
}

impl Owner {
    /// Authorizes a request to create a watcher, and returns the watcher's owner.
    ///
    /// # Errors
    ///
    /// Fails if `identity` may not read these keys or authenticated before the last permission
    /// change.
    pub fn of(
        identity: &Identity,
        request: &WatchCreateRequest,
        auth: &AuthStore,
    ) -> Result<Owner> {
        // As in etcd, an empty key stands for the lowest possible key. Both are copied, because a
        // slice would keep the whole request buffer alive.
        let key = Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        let range_end = Bytes::copy_from_slice(&request.range_end);
        auth.may_read(identity, &key, &range_end)?;
        Ok(Owner { identity: identity.long_lived(), key, range_end })
    }

    /// Rechecks the owner's permission.
    ///
    /// # Errors
    ///
    /// Fails if the owner may no longer read the watched range or their credentials are invalid.
    pub fn may_read(&self, auth: &AuthStore) -> Result<()> {
        auth.may_read(&self.identity, &self.key, &self.range_end)
    }
}

/// Formats the cancel reason for a rejected or canceled watcher. etcd sends the full error string,
/// and clients match on it.
pub fn rejection(error: &Error) -> String {
    let (code, text) = match error {
        Error::InvalidAuthToken => ("Unauthenticated", "invalid auth token"),
        Error::AuthOldRevision => ("InvalidArgument", "revision of auth store is old"),
        Error::OverLimit => ("ResourceExhausted", "too many requests"),
        Error::UserEmpty => ("InvalidArgument", "user name is empty"),
        _ => ("PermissionDenied", "permission denied"),
    };
    format!("rpc error: code = {code} desc = etcdserver: {text}")
}
