//! Client-visible API behavior beyond the results of ordinary requests.
//!
//! - [`grpc`]: deadlines, compression and other details of gRPC and HTTP.
//! - [`invalid_input`]: invalid bytes and invalid requests.
//! - [`leases`]: leases across restores.
//! - [`require_leader`]: streams that close when the leader is lost.
//! - [`websocket`]: the JSON gateway over WebSocket.

mod grpc;
mod invalid_input;
mod leases;
mod require_leader;
mod websocket;
