//! TLS for the ports of the server and for connections to other members.
//!
//! `ports` reads the configuration, and `listener` binds the ports. `server` makes the handshake of
//! a new connection, and `dialer` opens connections to members. Both show an `identity` (a
//! certificate with its key) and check the other side by the same `checks`. `chain` finds the way
//! to a trusted CA, with `signature` and `name_constraints`.
//!
//! All of this comes from files, and every handshake sees what is in them at that moment:
//! `reloaded` reads a file again when it has changed. So certificates, CAs and revocation lists are
//! replaced without a restart. Sessions are never resumed, because a resumed session would skip the
//! checks.
//!
//! `provider` chooses the algorithms; `p521` adds one curve to them. `jwt` signs the tokens of
//! users, with keys from files too.

pub mod certificate;
pub mod chain;
pub mod checks;
pub mod dialer;
pub mod expiry;
pub mod generated;
pub mod identity;
pub mod listener;
mod name_constraints;
pub mod p521;
pub mod ports;
pub mod provider;
pub mod reloaded;
pub mod server;
mod signature;
pub mod stream;
