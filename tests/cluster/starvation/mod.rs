//! Tests that no client starves another (`docs/reference/limits.md`). `DETCD_FLOOD=full` gives the
//! floods their full size.
//!
//! - [`charges`]: what admission control charges, compared with the real cost.
//! - [`floods`]: floods of calls and connections, with a quiet client beside them.
//! - [`greedy`]: the client that sends the floods.
//! - [`keys`]: writes many keys, for `charges` and `memory`.
//! - [`memory`]: responses and keys at the memory limit.
//! - [`sockets`]: the buffers of the kernel, with clients that do not read.
//! - [`target`]: the member that gets the floods.
//! - [`unauthenticated`]: every route of every port, for a caller without a login.

mod charges;
mod floods;
mod greedy;
mod keys;
mod memory;
mod sockets;
mod target;
mod unauthenticated;
