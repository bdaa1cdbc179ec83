//! HTTP/1 and HTTP/2 settings, and their rationale.

use crate::http::listener::{HttpListener, Role};
use detcd_net::http2::{Session, Settings};
use hyper::server::conn::http1;
use std::time::Duration;

/// The HTTP/2 limits for clients. A stream's initial flow-control window fits the longest request
/// allowed by default, so sending it takes one round trip. The windows grow up to etcd's sizes.
const CLIENTS: Settings = Settings {
    streams_max: u32::MAX,
    stream_window: 2 << 20,
    connection_window: 4 << 20,
    connection_window_max: 32 << 20,
};
/// The HTTP/2 limits for peers. A peer has one long-lived stream and makes few other requests.
const MEMBERS: Settings = Settings {
    streams_max: 1000,
    stream_window: 4 << 20,
    connection_window: 8 << 20,
    connection_window_max: 64 << 20,
};
/// The ping interval for peers. Pings detect a dead process so that its connections can be freed.
const MEMBER_PING: Duration = Duration::from_secs(30);
/// The HTTP/1 buffer size, for request headers and for bodies in either direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Configures hyper's HTTP/1 server. All settings are explicit because the defaults may change.
pub(crate) fn http1() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // This timeout would also close idle connections, racing with any client that polls at the
        // same interval. As with HTTP/2, admission control evicts them when resources run low.
        .header_read_timeout(None)
        .max_buf_size(BUFFER_BYTES)
        // `curl` and browsers reuse a connection.
        .keep_alive(true)
        // Treat a half-close as canceling the request (but see `HalfCloseGuard`).
        .half_close(false)
        .pipeline_flush(false)
        .auto_date_header(true);
    builder
}

/// Creates the HTTP/2 session for a new connection on this port.
pub(crate) fn http2_session(listener: &HttpListener) -> Session {
    if matches!(listener.role, Role::Peers(_)) {
        return Session::new(MEMBERS);
    }

    // A throttled client may still send a whole window, so that must fit in memory.
    let queue_bytes = listener.settings.limits.memory().queue_bytes();
    let window_max = u32::try_from(queue_bytes).unwrap_or(u32::MAX);
    let settings = Settings {
        streams_max: listener.options.max_concurrent_streams,
        connection_window_max: window_max
            .clamp(CLIENTS.connection_window, CLIENTS.connection_window_max),
        ..CLIENTS
    };

    // The initial windows of all connections combined must also fit in memory. Once that limit is
    // reached, new connections start with small windows, as in etcd.
    let full_windows_max = queue_bytes / CLIENTS.connection_window as usize;
    if listener.has_more_connections_than(full_windows_max) {
        return Session::with_small_windows(settings);
    }
    Session::new(settings)
}

/// How long an HTTP/2 connection may be idle before it is pinged.
pub(crate) fn ping_interval(listener: &HttpListener) -> Duration {
    match listener.role {
        Role::Clients(..) | Role::Probes => listener.options.keepalive_interval,
        Role::Peers(_) => MEMBER_PING,
    }
}
