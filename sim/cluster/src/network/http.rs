//! HTTP clients on simulated sockets. They use hyper, as the members do in production.

use super::sockets::SimSocket;
use bytes::Bytes;
use detcd_proto::Channel;
use detcd_proto::transport::Wire;
use http_body_util::BodyExt;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use sim_check::history::rejections::NOT_SENT;
use sim_machine::timer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tonic::Status;
use tonic::body::Body;

/// The default stream window of HTTP/2. It is small enough that large responses meet flow control.
pub(crate) const WINDOW_BYTES: u32 = 65_535;
/// The host that clients name. `--host-whitelist` may list it.
const HOST: &str = "member";

/// Spawns hyper tasks on the current node.
#[derive(Clone)]
struct Executor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        tokio::spawn(task);
    }
}

pub(crate) type Sender = http2::SendRequest<Body>;

/// Opens a connection. With `awaits_settings` it is used only once the server has sent its
/// settings, as grpc-go does. tonic does not wait for them.
pub(crate) async fn connect(
    address: SocketAddr,
    awaits_settings: bool,
    window_bytes: u32,
) -> Option<Sender> {
    let mut socket = SimSocket::connect(address).await.ok()?;
    let (on_first_read, first_read) = oneshot::channel();
    socket.on_first_read = Some(on_first_read);

    let mut builder = http2::Builder::new(Executor);
    let handshake =
        builder.initial_stream_window_size(window_bytes).handshake(TokioIo::new(socket));
    let (sender, connection) = handshake.await.ok()?;
    tokio::spawn(connection);

    // The first bytes from a server are always its SETTINGS frame.
    if awaits_settings {
        first_read.await.ok()?;
    }
    Some(sender)
}

/// Sends calls over one HTTP/2 connection, which is opened on demand and reopened once it has
/// closed. `member_timeout` is the connect timeout of a member that calls a peer; clients pass
/// `None`.
pub(crate) fn http2(address: SocketAddr, member_timeout: Option<Duration>) -> Wire {
    with_window(address, member_timeout, WINDOW_BYTES)
}

/// A client's channel with a stream window of only `window_bytes`, so that a slow reader causes
/// backpressure.
pub(crate) fn narrow_channel(address: SocketAddr, window_bytes: u64) -> Channel {
    Channel::Wire(with_window(address, None, window_bytes as u32))
}

/// Like [`http2()`], with a stream window of `window_bytes`.
fn with_window(address: SocketAddr, member_timeout: Option<Duration>, window_bytes: u32) -> Wire {
    let connection = Arc::new(LazyConnection {
        address,
        member_timeout,
        window_bytes,
        sender: Mutex::new(None),
    });
    Arc::new(move |request| {
        let connection = connection.clone();
        let mut request = with_authority(request);
        Box::pin(async move {
            // hyper returns the request if the connection closes before it is sent. Retry once.
            for _ in 0..2 {
                let Some(mut sender) = connection.sender().await else { break };
                match sender.try_send_request(request).await {
                    Ok(response) => return Ok(response.map(Body::new)),
                    Err(mut failure) => match failure.take_message() {
                        Some(unsent) => request = unsent,
                        None => return Err(connection_error(failure.into_error())),
                    },
                }
            }
            Err(Status::unavailable(NOT_SENT))
        })
    })
}

/// An HTTP/2 connection that is opened when a call needs it.
struct LazyConnection {
    address: SocketAddr,
    member_timeout: Option<Duration>,
    window_bytes: u32,
    /// Locked while connecting, so that concurrent calls share one connection.
    sender: Mutex<Option<Sender>>,
}

impl LazyConnection {
    /// Connects unless the connection is open. Returns `None` if that fails.
    async fn sender(&self) -> Option<Sender> {
        let mut sender = self.sender.lock().await;
        if sender.as_ref().is_none_or(Sender::is_closed) {
            // Members connect like tonic, and clients like grpc-go (see `connect`).
            *sender = match self.member_timeout {
                Some(limit) => {
                    let connecting =
                        connect(self.address, /* awaits_settings */ false, self.window_bytes);
                    timer::timeout(limit, connecting).await.unwrap_or(None)
                }
                None => connect(self.address, /* awaits_settings */ true, self.window_bytes).await,
            };
        }
        sender.clone()
    }
}

/// A channel over HTTP/2.
pub fn channel(address: SocketAddr, member_timeout: Option<Duration>) -> Channel {
    Channel::Wire(http2(address, member_timeout))
}

/// Adds the scheme and the host, which HTTP/2 needs, to a request that has only a path.
pub(crate) fn with_authority(mut request: Request<Body>) -> Request<Body> {
    *request.uri_mut() = format!("http://{HOST}{}", request.uri()).parse().expect("a valid URI");
    request
}

/// Sends calls in HTTP/1, each over a new connection.
pub fn http1(address: SocketAddr) -> Wire {
    Arc::new(move |mut request| {
        Box::pin(async move {
            let socket = SimSocket::connect(address).await;
            let socket = socket.map_err(|_| Status::unavailable(NOT_SENT))?;
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(socket)).await.map_err(connection_error)?;
            tokio::spawn(connection);

            request.headers_mut().entry("host").or_insert(HOST.parse().expect("a valid value"));
            Ok(sender.send_request(request).await.map_err(connection_error)?.map(Body::new))
        })
    })
}

/// Sends a GET request, and reads the whole response.
///
/// # Errors
/// Returns an error if sending the request or reading the body fails.
pub async fn get(wire: &Wire, path: &str) -> Result<Response<Bytes>, Status> {
    let request = Request::get(path).body(Body::empty()).expect("a valid path");
    let (head, body) = wire(request).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

fn connection_error(error: hyper::Error) -> Status {
    Status::unknown(format!("the connection broke: {error}"))
}
