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
//! checks. `monitor` reports files that expire or can't be reloaded.
//!
//! `provider` chooses the algorithms; `p521` adds one curve to them. `sockets` opens all sockets.

pub mod certificate;
pub(crate) mod chain;
pub(crate) mod checks;
pub(crate) mod dialer;
mod error;
pub(crate) mod generated;
pub(crate) mod handshake_pool;
mod identity;
mod key_file;
pub(crate) mod listener;
pub mod monitor;
mod name_constraints;
pub(crate) mod p521;
pub(crate) mod ports;
pub mod provider;
pub(crate) mod reloaded;
mod reloader;
pub(crate) mod server;
mod signature;
pub(crate) mod sockets;
pub(crate) mod stream;

pub use checks::Checks;
pub use dialer::MemberDialer;
pub use error::{ContentError, TlsError};
pub use identity::Identity;
pub use key_file::private_key;
pub use listener::{ListenError, Listener};
pub use p521::read_key;
pub use ports::{Ports, check_files, shares_ca};
pub use reloader::Reloader;
pub use server::Server;
pub use sockets::SocketOptions;
pub use stream::{Socket, Stream};
