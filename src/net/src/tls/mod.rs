//! TLS and mTLS for the server's listeners and for outbound peer connections.
//!
//! `ports` loads the configuration, and `listener` binds the ports. `server` performs inbound
//! handshakes, and `dialer` connects to peers. Both present an `identity` (a certificate and key)
//! and verify the remote end with the same `checks`. `chain` builds the path to a trusted CA, using
//! `signature` and `name_constraints`.
//!
//! Every handshake sees the current file contents, because `reloaded` rereads files when they
//! change. Certificates, CAs and revocation lists can therefore be rotated without a restart.
//! Session resumption is disabled because it would skip the checks. `monitor` reports expiring
//! certificates and failed reloads.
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
mod validity;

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
pub use validity::DateError;
