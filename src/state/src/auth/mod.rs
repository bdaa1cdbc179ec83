//! Access control: identities, users, roles and permissions.
//!
//! `users::AuthStore` is part of the replicated state. It decides each time that data is touched,
//! so a permission that was taken away has an effect on everything that comes after it.

/// The names in the certificate of a client.
pub(crate) mod certificate;
/// The sender of a request.
pub(crate) mod identity;
/// A union of key ranges.
pub(crate) mod ranges;
/// Tokens that are signed.
pub(crate) mod signer;
/// Users and roles in the form of etcd's database.
pub(crate) mod stored;
/// Users, their roles, and what these permit.
pub(crate) mod users;

pub use certificate::CertificateName;
pub use identity::{Fingerprint, Identity, Proof, User};
pub use signer::Signer;
pub use stored::StoredItem;
pub use users::AuthStore;
