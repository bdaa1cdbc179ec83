//! HTTP/2, TLS, listeners and dialers. The simulated build has only the dialer's interface.

mod connect;
#[cfg(not(madsim))]
pub mod http2;
#[cfg(not(madsim))]
pub mod tls;

pub use connect::Connect;
