//! User authentication: tokens, the token signing key and password hashing.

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
    /// Incremented whenever users or roles may have changed, which makes long-running RPCs recheck
    /// their permissions.
    pub(crate) changes: Signal<u64>,
}
