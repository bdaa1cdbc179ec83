//! What authenticates users: their tokens, the key that signs tokens, and the hashing of passwords.

mod tokens;

pub(crate) use tokens::Tokens;

use detcd_env::{Passwords, Signal};
use detcd_state::auth::Signer;
use std::sync::Arc;

pub(crate) struct Authenticator {
    /// The simple tokens of users who have logged in.
    pub(crate) tokens: Tokens,
    /// Signs JSON Web Tokens; `None` with simple tokens.
    pub(crate) signer: Option<Arc<dyn Signer>>,
    pub(crate) passwords: Passwords,
    /// Incremented whenever users or roles may have changed. Long-running calls then check their
    /// permissions again.
    pub(crate) changes: Signal<u64>,
}
