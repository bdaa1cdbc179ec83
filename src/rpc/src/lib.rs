//! A member's network front end, which decodes requests and dispatches them to the services in
//! `detcd-server`.
//!
//! | module | contents |
//! |---|---|
//! | `api` | the table of all RPCs, the interceptor, and a handler for each RPC |
//! | [`http`] | connections, gRPC and its fast path, the JSON gateway, health and metrics |

mod api;
pub mod http;
