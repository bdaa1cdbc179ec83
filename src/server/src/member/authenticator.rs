//! The means to let users in: their tokens, the key that signs tokens, and the
//! hashing of passwords.

use super::tokens::Tokens;
use detcd_env::{Passwords, Signal};
use detcd_state::auth::Signer;
use std::sync::Arc;

pub(crate) struct Authenticator {
    /// The tokens of users who have shown their password.
    pub(crate) tokens: Tokens,
    /// Signs tokens, if the members do not remember them.
    pub(crate) signer: Option<Arc<dyn Signer>>,
    pub(crate) passwords: Passwords,
    /// Grows whenever users or roles may have changed. Long calls wait on it.
    pub(crate) changes: Signal<u64>,
}
