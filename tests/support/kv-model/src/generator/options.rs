//! The parameters of a generator.

use serde::{Deserialize, Serialize};

/// With this many keys or more, some transactions write or read a large part of them.
pub const MANY_KEYS: u64 = 300;

/// Selects the requests that a generator produces.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The number of distinct keys, rounded up to a multiple of three.
    pub keys: u64,
    pub weights: Weights,
    /// Whether to manage users and roles, starting from `set_up_users`.
    pub users: bool,
    /// Whether the users also have the roles of `set_up_shared_roles`.
    pub many_roles: bool,
    /// The share of values that are 4 to 48 KiB long.
    pub large_values_per_mille: u64,
    /// The share of requests that begin a sequence which deletes a key, lease, user or role, and
    /// creates it again.
    pub reuse_per_mille: u64,
    /// The share of requests that are built from an earlier response.
    pub follow_ups_per_mille: u64,
}

/// The relative frequency of each kind of request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Weights {
    /// Puts.
    pub put: u64,
    /// Reads of one key.
    pub get: u64,
    /// Reads of a range.
    pub range: u64,
    /// Deletions.
    pub delete: u64,
    /// Compare-and-swap transactions.
    pub transaction: u64,
    /// Compactions.
    pub compact: u64,
    /// Any call of KV, Lease, Auth, Cluster and Maintenance, with any fields.
    pub any: u64,
}
