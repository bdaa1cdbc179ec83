//! The ports of a member: they turn the bytes of a connection into calls of the services of
//! `detcd-server`.
//!
//! | module | contents |
//! |---|---|
//! | `api` | the table of all RPCs, the interceptor, and a handler for each RPC |
//! | [`http`] | connections, gRPC and its fast path, the JSON gateway, health and metrics |

mod api;
pub mod http;
