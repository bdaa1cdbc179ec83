//! Access control: identities, users, roles and permissions.
//!
//! `users::AuthStore` is part of the replicated state. It decides each time that data is touched,
//! so a permission that was taken away has an effect on everything that comes after it.

/// The names in the certificate of a client.
pub mod certificate;
/// The sender of a request.
pub mod identity;
/// A union of key ranges.
pub mod ranges;
/// Tokens that are signed.
pub mod signer;
/// Users and roles in the form of etcd's database.
pub mod stored;
/// Users, their roles, and what these permit.
pub mod users;
