//! Clients of HTTP on simulated sockets: hyper's, which the members use in production too.

use super::sockets::SimSocket;
use crate::api::refusals::NOT_SENT;
use crate::timer;
use bytes::Bytes;
use detcd_proto::Channel;
use detcd_proto::transport::Wire;
use http_body_util::BodyExt;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tonic::Status;
use tonic::body::Body;

/// The first window of the protocol, so that responses wait for flow control.
pub(crate) const WINDOW_BYTES: u32 = 65_535;
/// The host that clients name. `--host-whitelist` may list it.
const HOST: &str = "member";

/// Spawns the tasks of hyper on the present node.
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
    let (greeted, greeting) = oneshot::channel();
    socket.greeted = Some(greeted);
    let mut builder = http2::Builder::new(Executor);
    let handshake =
        builder.initial_stream_window_size(window_bytes).handshake(TokioIo::new(socket));
    let (sender, connection) = handshake.await.ok()?;
    tokio::spawn(connection);
    (!awaits_settings || greeting.await.is_ok()).then_some(sender)
}

/// Calls over one connection after the other. A member limits the time for connecting.
pub(crate) fn http2(address: SocketAddr, member_timeout: Option<Duration>) -> Wire {
    with_window(address, member_timeout, WINDOW_BYTES)
}

/// A channel of a client on which a member may send only so many bytes that are not read yet.
pub(crate) fn narrow_channel(address: SocketAddr, window_bytes: u64) -> Channel {
    Channel::Wire(with_window(address, None, window_bytes as u32))
}

fn with_window(address: SocketAddr, member_timeout: Option<Duration>, window_bytes: u32) -> Wire {
    let current = Arc::new(Mutex::new(None::<Sender>));
    let send = move |current: Arc<Mutex<Option<Sender>>>, mut request| async move {
        for _ in 0..2 {
            let mut current = current.lock().await;
            if current.as_ref().is_none_or(Sender::is_closed) {
                *current = match member_timeout {
                    Some(limit) => timer::timeout(limit, connect(address, false, window_bytes))
                        .await
                        .unwrap_or(None),
                    None => connect(address, true, window_bytes).await,
                };
            }
            let Some(mut sender) = current.clone() else { break };
            drop(current);
            match sender.try_send_request(request).await {
                Ok(response) => return Ok(response.map(Body::new)),
                Err(mut failure) => match failure.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(broken(failure.into_error())),
                },
            }
        }
        Err(Status::unavailable(NOT_SENT))
    };
    Arc::new(move |request| Box::pin(send(current.clone(), addressed(request))))
}

/// A channel over HTTP/2.
pub(crate) fn channel(address: SocketAddr, member_timeout: Option<Duration>) -> Channel {
    Channel::Wire(http2(address, member_timeout))
}

/// Gives a request that has only a path the scheme and the host that HTTP/2 needs.
pub(crate) fn addressed(mut request: Request<Body>) -> Request<Body> {
    *request.uri_mut() = format!("http://{HOST}{}", request.uri()).parse().expect("a valid URI");
    request
}

/// Calls in HTTP/1, each over a new connection.
pub(crate) fn http1(address: SocketAddr) -> Wire {
    Arc::new(move |mut request| {
        Box::pin(async move {
            let socket = SimSocket::connect(address).await;
            let socket = socket.map_err(|_| Status::unavailable(NOT_SENT))?;
            let (mut sender, connection) =
                http1::handshake(TokioIo::new(socket)).await.map_err(broken)?;
            tokio::spawn(connection);
            request.headers_mut().entry("host").or_insert(HOST.parse().expect("a valid value"));
            Ok(sender.send_request(request).await.map_err(broken)?.map(Body::new))
        })
    })
}

/// Reads a page.
pub(crate) async fn get(wire: &Wire, path: &str) -> Result<Response<Bytes>, Status> {
    let request = Request::get(path).body(Body::empty()).expect("a valid path");
    let (head, body) = wire(request).await?.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

fn broken(error: hyper::Error) -> Status {
    Status::unknown(format!("the connection broke: {error}"))
}
