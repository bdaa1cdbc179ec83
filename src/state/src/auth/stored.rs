//! Users and roles in the form of etcd's database. Checkpoints and backups contain this form.

use bytes::Bytes;
use prost::Message;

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

impl StoredAuth {
    /// Whether all three buckets are empty.
    pub fn is_empty(&self) -> bool {
        self.auth.is_empty() && self.users.is_empty() && self.roles.is_empty()
    }
}
