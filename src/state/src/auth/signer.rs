//! Tokens that say who their user is, and are signed. Every member with the key accepts them, also
//! after a restart.

use super::identity::User;
use std::fmt::Debug;
use std::time::Duration;

/// Signs tokens, and checks them. Only the daemon has one (`detcd-jwt`).
pub trait Signer: Debug + Send + Sync {
    /// A token for a user; `None` if this member can't sign. `now` is the time since 1970.
    fn sign(&self, user: &User, now: Duration) -> Option<String>;

    /// The user of a token that is valid now, as they were when they signed in. A token that
    /// etcd or an earlier version has signed names no password.
    fn user(&self, token: &str, now: Duration) -> Option<User>;

    /// The revision that a token claims. Its signature is not checked.
    fn claimed_revision(&self, token: &str) -> Option<u64>;
}
