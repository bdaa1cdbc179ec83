//! All settings of the HTTP library, with their reasons.
//!
//! No setting is left at its default. Defaults may change with a release, and they are made for web
//! pages. An etcd client uses a single connection for everything, so when it is closed, the client
//! loses all its watches and lease keep-alives.
//!
//! The library has some limits that can't be set. They do no harm:
//!
//! - Small unread DATA frames may cost up to half of the connection's window, each 256 bytes less
//!   its length. With `CONNECTION_WINDOW` a single stream can't reach that.
//! - Up to 100 empty DATA frames that do not end their stream are accepted. No client sends any,
//!   because a gRPC message has a header.
//! - CONTINUATION frames, settings and pings: a request may have five of the first. Each of the
//!   others is answered before the next one is read.
//! - The table of compressed headers has the 4 KiB of the RFC.

use crate::env::wakes;
use crate::http::site::{Role, Site};
use crate::http::turn::TURN_BYTES;
use hyper::rt::Executor;
use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use hyper_util::server::conn::auto::Builder;
use std::time::Duration;

/// Bytes that a client may send on one stream before the call reads any. etcd's server starts with
/// the same value.
const STREAM_WINDOW: u32 = 64 << 10;
/// Bytes that a client may send on all streams of a connection. The library counts a stream of the
/// shortest messages (8 bytes each) as 31 times its window, and it allows half of this limit.
const CONNECTION_WINDOW: u32 = 64 * STREAM_WINDOW;
/// The same for members, whose batches of entries are longer and may travel further.
const MEMBER_STREAM_WINDOW: u32 = 1 << 20;
const MEMBER_CONNECTION_WINDOW: u32 = 8 << 20;
/// The most concurrent calls of a member. It has one long stream and makes few other calls.
const MEMBER_STREAMS_MAX: u32 = 1000;
/// The time between pings to a member. They detect a lost process and free its connections.
const MEMBER_PING: Duration = Duration::from_secs(30);
/// The least value that clients may rely on. It is plenty for the name of a call and a token.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// The shortest call with its cancellation: two frame headers, a few compressed fields, and a code.
const CANCELLED_CALL_BYTES: usize = 24;
/// Calls that may be cancelled before they are processed. A client can't send more in one turn, so
/// it may cancel any number of calls without losing its connection.
const CANCELLED_CALLS_MAX: usize = 2 * TURN_BYTES / CANCELLED_CALL_BYTES;
/// Streams that the library may reset because of a client's error, over the whole life of a
/// connection. Each costs memory until the client reads about it. Data for a call that was refused
/// early counts too, and a connection may live for weeks.
const STREAM_ERRORS_MAX: usize = 10_000;
/// Bytes of an answer that the library buffers per stream, enough to keep the network busy.
const SEND_BUFFER_BYTES: usize = 128 << 10;
/// The buffer of an HTTP/1 connection for request headers, or for a body in either direction.
const BUFFER_BYTES: usize = 64 << 10;
/// The time for the headers of an HTTP/1 request, counted from the end of the previous request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs each call of HTTP/2 as a task.
#[derive(Clone)]
pub struct Calls;

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Calls {
    fn execute(&self, call: F) {
        tokio::spawn(wakes::batched(Box::pin(call)));
    }
}

/// The settings for normal connections, in HTTP/1 and HTTP/2.
pub fn builder(site: &Site) -> Builder<Calls> {
    let options = &site.options;
    let (stream_window, connection_window, streams, ping) = match &site.role {
        Role::Clients(..) | Role::Probes => {
            let streams = options.max_concurrent_streams;
            (STREAM_WINDOW, CONNECTION_WINDOW, streams, options.keepalive_interval)
        }
        Role::Peers(_) => {
            (MEMBER_STREAM_WINDOW, MEMBER_CONNECTION_WINDOW, MEMBER_STREAMS_MAX, MEMBER_PING)
        }
    };
    let mut builder = Builder::new(Calls);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES)
        // `curl` and browsers reuse a connection.
        .keep_alive(true)
        // A client that has closed its sending side does not wait for an answer.
        .half_close(false)
        .pipeline_flush(false)
        .auto_date_header(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        // This would change both windows, and so the limit on unread data.
        .adaptive_window(false)
        // The least value that the RFC allows. Longer frames delay those of other streams.
        .max_frame_size(16 << 10)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_concurrent_streams(streams)
        .max_pending_accept_reset_streams(CANCELLED_CALLS_MAX)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .keep_alive_interval(ping)
        .keep_alive_timeout(options.keepalive_timeout)
        .auto_date_header(true);
    builder
}

/// The settings for a connection beyond the limit, which may make one request.
pub fn late_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(BUFFER_BYTES);
    builder.keep_alive(false).half_close(false).auto_date_header(true);
    builder
}
