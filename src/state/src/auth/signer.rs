//! Signed tokens (JWTs) that carry the user name. Any member that has the key accepts them, even
//! after a restart.

use super::identity::User;
use std::fmt::Debug;
use std::time::Duration;

/// Signs and verifies tokens. Only the daemon provides an implementation (`detcd-jwt`).
pub trait Signer: Debug + Send + Sync {
    /// Issues a token, or returns `None` if this member can't sign. `now` is the time since the
    /// Unix epoch.
    fn sign(&self, user: &User, now: Duration) -> Option<String>;

    /// Verifies a token, and returns the user that it was issued to; `None` if it is invalid or has
    /// expired. A token signed by etcd or an earlier version has no password fingerprint.
    fn user(&self, token: &str, now: Duration) -> Option<User>;

    /// Returns the auth revision claimed by a token, without verifying the signature.
    fn claimed_revision(&self, token: &str) -> Option<u64>;
}
