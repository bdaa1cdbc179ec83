//! Client-visible API behavior beyond the results of ordinary requests.
//!
//! - [`alarms`]: alarms that a client raises.
//! - [`grpc`]: deadlines, compression and other details of gRPC and HTTP.
//! - [`invalid_input`]: invalid bytes and invalid requests.
//! - [`leases`]: leases across restores.
//! - [`range_stream`]: the chunks of a streamed range.
//! - [`require_leader`]: streams that close when the leader is lost.
//! - [`websocket`]: the JSON gateway over WebSocket.

mod alarms;
mod grpc;
mod invalid_input;
mod leases;
mod range_stream;
mod require_leader;
mod websocket;
