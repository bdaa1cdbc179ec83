//! Caller identities and credentials.

use super::certificate::CertificateName;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The sender of a request. There is no default, so that every request must specify its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A client without credentials.
    Anonymous,
    /// A certificate's holder, identified while authentication was disabled on this member. It is
    /// authorized like a `User` if authentication is enabled by the time of the check.
    Unchecked(User),
    /// A client with an invalid token.
    BadToken,
    /// An authenticated user.
    User(User),
    /// Another member of the cluster.
    Member(u64),
    /// This member itself.
    Server,
}

/// A user and the auth revision at which their credentials were verified. If users or roles have
/// changed since then, the request is rejected and the client must reauthenticate. A certificate
/// has no such revision; see `User::of_certificate`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: Arc<str>,
    /// The auth revision, which is unrelated to the store revision.
    pub revision: u64,
    /// The password for which the user's token was issued. All requests are rejected once the
    /// password changes. `None` for certificate authentication and for identities read from the
    /// log, which does not store it.
    pub password: Option<Fingerprint>,
}

impl User {
    /// The user that a client certificate names. No change to users or roles invalidates a
    /// certificate, so this identity is never out of date: a read is authorized by the permissions
    /// at the time of the read, and a write by those at its position in the log.
    pub fn of_certificate(names: &CertificateName) -> User {
        User { name: names.common_name[..].into(), revision: ANY_REVISION, password: None }
    }
}

/// Identifies a stored password hash. The same password with a different salt has a different
/// fingerprint. A fingerprint can't be used to guess the password without the salt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// Matches no password, because `of` always sets the lowest bit.
    pub const UNKNOWN: Fingerprint = Fingerprint(0);

    /// The fingerprint of a bcrypt hash.
    pub fn of(hash: &[u8]) -> Fingerprint {
        let first = Sha256::digest(hash)[..8].try_into().expect("a SHA-256 has 32 bytes");
        Fingerprint(u64::from_be_bytes(first) | 1)
    }
}

/// An auth revision that is never out of date. See `Identity::long_lived` and
/// `User::of_certificate`.
pub(crate) const ANY_REVISION: u64 = u64::MAX;

impl Identity {
    /// A user whose credentials were checked at this auth revision.
    pub fn user(name: &str, revision: u64) -> Identity {
        Identity::User(User { name: name.into(), revision, password: None })
    }

    /// Whether this is a user who authenticated with a token.
    pub fn has_token(&self) -> bool {
        matches!(self, Identity::User(User { password: Some(_), .. }))
    }

    /// Returns the identity to use for a long-lived request such as a watch. It remains valid
    /// across auth revisions, because such requests are reauthorized after each change. With a
    /// token, it must not be written to the log, which does not record the token's password.
    pub fn long_lived(&self) -> Identity {
        match self {
            Identity::User(user) => Identity::User(User { revision: ANY_REVISION, ..user.clone() }),
            Identity::Unchecked(user) => Identity::User(user.clone()),
            other => other.clone(),
        }
    }
}

/// The credentials that a client sends. The token takes precedence over the certificate.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// From the request's metadata.
    pub token: Option<String>,
    /// From the TLS handshake.
    pub certificate: Option<CertificateName>,
}
