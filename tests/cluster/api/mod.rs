//! What a client sees of the API, beyond the results of ordinary calls.
//!
//! - [`grpc`]: deadlines, compression and other details of gRPC and HTTP.
//! - [`invalid_input`]: invalid bytes and invalid requests.
//! - [`leases`]: leases across leader changes and restores.
//! - [`require_leader`]: streams that end without a leader.
//! - [`websocket`]: the JSON gateway over WebSocket.

mod grpc;
mod invalid_input;
mod leases;
mod require_leader;
mod websocket;
