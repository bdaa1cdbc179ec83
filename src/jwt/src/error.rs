//! Why the keys of `--auth-token=jwt,...` can't be loaded.

use std::fmt::Display;
use std::io;

/// Why the keys can't be loaded. The text is meant for the operator.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A key file can't be read.
    #[error("cannot read {path}: {error}")]
    Read {
        /// The key file.
        path: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Neither a public nor a private key is given.
    #[error("--auth-token: jwt needs pub-key or priv-key")]
    NoKey,
    /// No signing method has this name.
    #[error("--auth-token: the sign-method {0:?} is not known")]
    UnknownMethod(String),
    /// The method is an HMAC, and its shared secret is not given.
    #[error("--auth-token: this sign-method needs priv-key")]
    NoSecret,
    /// The shared secret of an HMAC has only zeros and white space.
    #[error("--auth-token: priv-key is empty, so anybody could sign tokens")]
    EmptySecret,
    /// The private key is malformed or does not fit the method. Holds the parser's message.
    #[error("--auth-token: priv-key cannot be used: {0}")]
    InvalidPrivateKey(String),
    /// The public key is malformed or does not fit the method. Holds the parser's message.
    #[error("--auth-token: pub-key cannot be used: {0}")]
    InvalidPublicKey(String),
}

pub(crate) fn invalid_private_key(error: impl Display) -> KeyError {
    KeyError::InvalidPrivateKey(error.to_string())
}

pub(crate) fn invalid_public_key(error: impl Display) -> KeyError {
    KeyError::InvalidPublicKey(error.to_string())
}
