//! Signed tokens (JWT), which contain the name of their user. Every member with the key accepts
//! them, even after a restart.

use super::identity::User;
use std::fmt::Debug;
use std::time::Duration;

/// Signs tokens, and checks them. Only the daemon has one (`detcd-jwt`).
pub trait Signer: Debug + Send + Sync {
    /// A token for a user; `None` if this member can't sign. `now` is the time since 1970.
    fn sign(&self, user: &User, now: Duration) -> Option<String>;

    /// Verifies a token, and returns the user that it was issued to; `None` if it is invalid or has
    /// expired. A token signed by etcd or an earlier version has no password fingerprint.
    fn user(&self, token: &str, now: Duration) -> Option<User>;

    /// The revision that a token claims. Its signature is not checked.
    fn claimed_revision(&self, token: &str) -> Option<u64>;
}
