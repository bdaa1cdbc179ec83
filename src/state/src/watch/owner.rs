//! Who a watcher belongs to, and which keys they have asked for.

use crate::auth::identity::Identity;
use crate::auth::users::AuthStore;
use bytes::Bytes;
use detcd_proto::etcdserverpb::WatchCreateRequest;
use detcd_proto::{Error, Result};

/// The owner of a watcher. Whether they may read its keys is checked when it is created, and again
/// after each change of permissions.
pub struct Owner {
    who: Identity,
    key: Bytes,
    range_end: Bytes,
}

impl Owner {
    /// Authorizes a request to create a watcher, and returns the watcher's owner.
    ///
    /// # Errors
    /// When `who` may not read these keys, or has signed in before the last change of permissions.
    pub fn of(who: &Identity, request: &WatchCreateRequest, auth: &AuthStore) -> Result<Owner> {
        // As in etcd, an empty key stands for the lowest possible key.
        let first = Bytes::from_static(&[0]);
        let key = if request.key.is_empty() { first } else { request.key.clone() };
        auth.may_read(who, &key, &request.range_end)?;
        Ok(Owner { who: who.for_long(), key, range_end: request.range_end.clone() })
    }

    /// Fails if the owner may not read the watched range.
    pub fn may_read(&self, auth: &AuthStore) -> Result<()> {
        auth.may_read(&self.who, &self.key, &self.range_end)
    }
}

/// The reason that the client gets when its watcher is refused or ended. etcd sends the whole text
/// of its error, and clients search it.
pub fn refusal(error: &Error) -> String {
    let (code, text) = match error {
        Error::InvalidAuthToken => ("Unauthenticated", "invalid auth token"),
        Error::AuthOldRevision => ("InvalidArgument", "revision of auth store is old"),
        Error::OverLimit => ("ResourceExhausted", "too many requests"),
        Error::UserEmpty => ("InvalidArgument", "user name is empty"),
        _ => ("PermissionDenied", "permission denied"),
    };
    format!("rpc error: code = {code} desc = etcdserver: {text}")
}
