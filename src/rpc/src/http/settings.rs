//! The settings of HTTP/1 and HTTP/2, with their reasons.

use crate::http::listener::{HttpListener, Role};
use detcd_env::Clock;
use detcd_net::http2::{Session, Settings};
use futures::future::BoxFuture;
use hyper::rt::{Sleep, Timer};
use hyper::server::conn::http1;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The HTTP/2 limits for clients. A stream's initial flow-control window fits the longest request
/// allowed by default, so sending it takes one round trip. The windows grow up to etcd's sizes.
const CLIENTS: Settings = Settings {
    streams_max: u32::MAX,
    stream_window: 2 << 20,
    connection_window: 4 << 20,
    connection_window_max: 32 << 20,
};
/// The HTTP/2 limits of the peer port. A member has one long stream and makes few other calls.
const MEMBERS: Settings = Settings {
    streams_max: 1000,
    stream_window: 4 << 20,
    connection_window: 8 << 20,
    connection_window_max: 64 << 20,
};
/// The time between pings to a member. They detect a lost process and free its connections.
const MEMBER_PING: Duration = Duration::from_secs(30);
/// The buffer of an HTTP/1 connection for request headers, or for a body in either direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The time for the headers of an HTTP/1 request, counted from the end of the previous request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of the HTTP/1 library. They are all named, because defaults may change.
pub(crate) fn http1(clock: &Arc<dyn Clock>) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(ClockTimer(clock.clone()))
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        // `curl` and browsers reuse a connection.
        .keep_alive(true)
        // A client that has closed its sending side has given up its call (but see `OpenPage`).
        .half_close(false)
        .pipeline_flush(false)
        .auto_date_header(true);
    builder
}

/// The HTTP/2 session for a new connection of this port.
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

    // So must the first windows of all connections together. Further ones begin as small as etcd's.
    let full_windows_max = queue_bytes / CLIENTS.connection_window as usize;
    if listener.has_more_connections_than(full_windows_max) {
        return Session::with_small_windows(settings);
    }
    Session::new(settings)
}

/// How long an HTTP/2 connection may be silent before it gets a ping.
pub(crate) fn ping_interval(listener: &HttpListener) -> Duration {
    match listener.role {
        Role::Clients(..) | Role::Probes => listener.options.keepalive_interval,
        Role::Peers(_) => MEMBER_PING,
    }
}

/// The timers of the HTTP/1 library, on the clock of this member.
struct ClockTimer(Arc<dyn Clock>);

/// A sleep for hyper's timers. The mutex only makes it `Sync`, which hyper requires.
struct ClockSleep(Mutex<BoxFuture<'static, ()>>);

impl Timer for ClockTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        Box::pin(ClockSleep(Mutex::new(self.0.sleep(duration))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.sleep(deadline.saturating_duration_since(self.now()))
    }
}

impl Sleep for ClockSleep {}

impl Future for ClockSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.get_mut().0.get_mut().expect("it is never locked").as_mut().poll(cx)
    }
}
