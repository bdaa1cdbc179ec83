//! The interface for opening connections to other members.

use crate::route::Route;
use futures::future::BoxFuture;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// The HTTP/2 stream window of a client, in bytes. It is the largest that grpc-go uses. With
/// hyper's default of 2 MiB, a backup would get only 50 MB/s at a round trip of 40 ms.
pub const CLIENT_WINDOW: u32 = 16 << 20;
/// The HTTP/2 stream window between members, in bytes. Only a snapshot can fill it, and a member
/// receives one snapshot at a time.
pub const MEMBER_WINDOW: u32 = 64 << 20;

/// Sets the flow-control window of each stream. The connection gets twice as much, so that one
/// stalled stream does not block the others.
pub fn with_window(endpoint: Endpoint, bytes: u32) -> Endpoint {
    endpoint.initial_stream_window_size(bytes).initial_connection_window_size(2 * bytes)
}

/// Turns a route into a channel. The daemon has its own implementation, which knows TLS and sockets
/// in the file system (`tls/dialer.rs`).
pub trait Connect<C = Channel>: Send + Sync {
    /// A channel that opens its connections with the first call, each within `timeout`; `None` if
    /// the URL is not valid.
    fn channel(&self, route: &Route, timeout: Duration) -> Option<C>;

    /// The reason for a recent failure on this route after the server had accepted the connection,
    /// such as a wrong certificate. An RPC reports such a failure only as a timeout.
    fn failure(&self, _route: &Route) -> Option<String> {
        None
    }

    /// The body of the response to `GET /version` in HTTP/1, which etcd's peer port also serves;
    /// `None` if there is none. The caller limits the time.
    fn version_page(&self, _route: &Route) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(std::future::ready(None))
    }
}
