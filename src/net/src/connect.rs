//! The interface for dialing peers.

use crate::route::Route;
use futures::future::BoxFuture;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// A client's HTTP/2 stream window in bytes, equal to grpc-go's maximum. hyper's default of 2 MiB
/// would limit a backup to 50 MB/s at a 40 ms round-trip time.
pub const CLIENT_WINDOW: u32 = 16 << 20;
/// The largest HTTP/2 stream window between members, in bytes. Only a snapshot can fill it, and a
/// member receives one snapshot at a time.
pub const MEMBER_WINDOW: u32 = 64 << 20;

/// Sets the per-stream flow-control window. The connection window is twice as large, so that one
/// stalled stream does not block the others.
pub fn with_window(endpoint: Endpoint, bytes: u32) -> Endpoint {
    endpoint.initial_stream_window_size(bytes).initial_connection_window_size(2 * bytes)
}

/// Creates a channel for a route. The production implementation (`tls/dialer.rs`) supports TLS and
/// Unix sockets.
pub trait Connect<C = Channel>: Send + Sync {
    /// Returns a channel that connects lazily, with `timeout` for each connection attempt, or
    /// `None` if the URL is invalid.
    fn channel(&self, route: &Route, timeout: Duration) -> Option<C>;

    /// Returns the reason for a recent failure on this route that occurred after the server
    /// accepted the connection, such as a bad certificate. RPCs report such failures only as
    /// timeouts.
    fn failure(&self, _route: &Route) -> Option<String> {
        None
    }

    /// Fetches `GET /version` over HTTP/1, which etcd's peer port also serves. Returns the response
    /// body, or `None` on failure. The caller must apply a timeout.
    fn version_page(&self, _route: &Route) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }
}
