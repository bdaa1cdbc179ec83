//! Access control: identities, users, roles and permissions.
//!
//! [`AuthStore`] is part of the replicated state. It decides each time that data is touched,
//! so a permission that was taken away has an effect on everything that comes after it.

pub(crate) mod certificate;
pub(crate) mod identity;
pub(crate) mod ranges;
pub(crate) mod signer;
pub(crate) mod stored;
pub(crate) mod users;

pub use certificate::CertificateName;
pub use identity::{Credentials, Fingerprint, Identity, User};
pub use signer::Signer;
pub use stored::{StoredAuth, StoredItem};
pub use users::AuthStore;
