//! The simulated network: addresses, names, sockets, and the protocols that clients speak on them.

pub mod addresses;
pub(crate) mod frames;
pub(crate) mod gateway;
pub mod host_names;
pub mod http;
pub mod instances;
pub(crate) mod interceptor;
pub(crate) mod resets;
pub mod sockets;
mod traffic;
