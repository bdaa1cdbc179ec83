//! Users and roles in the form of etcd's database. Checkpoints and backups contain this form.

use bytes::Bytes;
use prost::{DecodeError, Message};

/// Three buckets of etcd's database, with all their items.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredAuth {
    /// Whether authentication is on, and the auth revision, which counts changes of users and
    /// roles.
    #[prost(message, repeated, tag = "1")]
    pub auth: Vec<StoredItem>,
    /// The bucket `authUsers`.
    #[prost(message, repeated, tag = "2")]
    pub users: Vec<StoredItem>,
    /// The bucket `authRoles`.
    #[prost(message, repeated, tag = "3")]
    pub roles: Vec<StoredItem>,
}

/// A key with its value.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoredItem {
    /// The key in etcd's bucket.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// In etcd's encoding.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// An item of `StoredAuth` that can't be decoded.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum StoredAuthError {
    #[error("the auth revision is not eight bytes long, or is too high")]
    Revision,
    #[error("{0:?} is no name")]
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

    /// The key, as the name of a user or a role.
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
