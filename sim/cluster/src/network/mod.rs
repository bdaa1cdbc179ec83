//! The simulated network: addresses, names, sockets, and the protocols that clients speak on them.

pub mod addresses;
pub(crate) mod gateway;
pub mod host_names;
pub mod http;
pub(crate) mod resets;
pub mod sockets;
