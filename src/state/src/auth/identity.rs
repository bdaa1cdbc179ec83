//! The sender of a request, and what they show to prove who they are.

use super::certificate::CertificateName;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The sender of a request. Every call names one, and none of them is a default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// Somebody who does not say who they are.
    Anonymous,
    /// The name in a certificate while authentication is off. It counts as `Anonymous`, except in a
    /// long call, which may last until authentication is on.
    Unchecked(Arc<str>),
    /// Somebody who shows a token that is not valid.
    BadToken,
    /// An authenticated user.
    User(User),
    /// Another member of the cluster.
    Member(u64),
    /// This member itself.
    Server,
}

/// A user, and the revision of the users and roles at which their proof was checked. If users or
/// roles have changed since, the request is refused, and the client has to prove itself again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's name.
    pub name: Arc<str>,
    /// The auth revision, not one of the store.
    pub revision: u64,
    /// The password for which the user's token was issued. Once the user has another one, every
    /// call is refused. `None` for a certificate, and in the log, which does not carry it.
    pub password: Option<Fingerprint>,
}

/// Tells one stored password from every other, also from the same text with another salt. It is
/// no help in guessing the password, because that needs the salt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// No password has it.
    pub const UNKNOWN: Fingerprint = Fingerprint(0);

    /// The fingerprint of a bcrypt hash.
    pub fn of(hash: &[u8]) -> Fingerprint {
        let first = Sha256::digest(hash)[..8].try_into().expect("a SHA-256 has 32 bytes");
        Fingerprint(u64::from_be_bytes(first) | 1)
    }
}

/// The revision of a user in a long call, which no change makes old.
pub(crate) const ANY_REVISION: u64 = u64::MAX;

impl Identity {
    /// A user whose proof was checked at this auth revision.
    pub fn user(name: &str, revision: u64) -> Identity {
        Identity::User(User { name: name.into(), revision, password: None })
    }

    /// Whether this is a user who has shown a token.
    pub fn has_token(&self) -> bool {
        matches!(self, Identity::User(User { password: Some(_), .. }))
    }

    /// The same user, whatever has changed since. For a long call that was authorized as it
    /// began, and is authorized again after each change. It must not reach the log.
    pub fn for_long(&self) -> Identity {
        match self {
            Identity::User(user) => Identity::User(User { revision: ANY_REVISION, ..user.clone() }),
            Identity::Unchecked(name) => Identity::user(name, ANY_REVISION),
            other => other.clone(),
        }
    }
}

/// The proofs of identity that a client sends. The token counts before the certificate.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// From the request's metadata.
    pub token: Option<String>,
    /// From the TLS handshake.
    pub certificate: Option<CertificateName>,
}
