//! Users and roles in etcd's database format, as stored in checkpoints and backups.

use bytes::Bytes;
use prost::{DecodeError, Message};

/// The contents of the three auth buckets in etcd's database.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredAuth {
    /// The `auth` bucket, which holds the enabled flag and the auth revision (a count of user and
    /// role changes).
    #[prost(message, repeated, tag = "1")]
    pub auth: Vec<StoredItem>,
    /// The `authUsers` bucket.
    #[prost(message, repeated, tag = "2")]
    pub users: Vec<StoredItem>,
    /// The `authRoles` bucket.
    #[prost(message, repeated, tag = "3")]
    pub roles: Vec<StoredItem>,
}

/// A key-value pair.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredItem {
    /// The key in etcd's bucket.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value, in etcd's encoding.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// An item of `StoredAuth` that can't be decoded.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum StoredAuthError {
    #[error("the auth revision is not eight bytes long, or is too high")]
    Revision,
    #[error("{0:?} is not a valid name")]
    Name(Bytes),
    #[error("role {name}: {error}")]
    Role { name: String, error: DecodeError },
    #[error("user {name}: {error}")]
    User { name: String, error: DecodeError },
}

impl StoredItem {
    pub(super) fn new(key: &[u8], value: Vec<u8>) -> StoredItem {
        StoredItem { key: Bytes::copy_from_slice(key), value: value.into() }
    }

    /// Interprets the key as a user or role name.
    pub(super) fn name(&self) -> Result<String, StoredAuthError> {
        String::from_utf8(self.key.to_vec()).map_err(|_| StoredAuthError::Name(self.key.clone()))
    }
}

impl StoredAuth {
    /// Whether all three buckets are empty.
    pub fn is_empty(&self) -> bool {
        self.auth.is_empty() && self.users.is_empty() && self.roles.is_empty()
    }
}
