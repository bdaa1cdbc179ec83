//! TLS and mTLS for the server's listeners and for outbound peer connections.
//!
//! `ports` loads the configuration, and `listener` binds the ports. `server` performs inbound
//! handshakes, and `dialer` connects to peers. Both present an `identity` (a certificate and key)
//! and verify the remote end with the same `checks`. AWS-LC parses each `certificate` and verifies
//! its `chain`, through the wrappers in `x509`. `profile` adds the rules that only Go enforces.
//!
//! Every handshake sees the current file contents, because `reloaded` rereads files when they
//! change. Certificates, CAs and revocation lists can therefore be rotated without a restart.
//! Session resumption is disabled because it would skip the checks. `monitor` reports expiring
//! certificates and failed reloads. `revocable` ends an established connection if a new CRL lists
//! its certificate, or `removed_cas` finds that its CA is no longer trusted.
//!
//! `provider` chooses the algorithms, and `sockets` opens all sockets.

mod anchor;
pub mod certificate;
pub(crate) mod chain;
pub(crate) mod checks;
mod der;
pub(crate) mod dialer;
mod error;
pub(crate) mod handshake_pool;
mod identity;
mod key_file;
pub(crate) mod listener;
pub mod monitor;
mod own_chain;
pub mod pem;
pub(crate) mod ports;
mod profile;
pub mod provider;
pub(crate) mod reloaded;
mod reloader;
mod removed_cas;
mod revocable;
pub(crate) mod self_signed;
pub(crate) mod server;
mod signature;
pub(crate) mod sockets;
pub(crate) mod stream;
mod validity;
mod x509;

pub use checks::CertificatePolicy;
pub use dialer::MemberDialer;
pub use error::{ContentError, TlsError};
pub use identity::Identity;
pub use key_file::private_key;
pub use listener::{ListenError, Listener};
pub use own_chain::OwnChain;
pub use ports::{Ports, check_files, shares_ca};
pub use reloader::Reloader;
pub use server::Server;
pub use sockets::SocketOptions;
pub use stream::{Socket, Stream};
pub use validity::DateError;
