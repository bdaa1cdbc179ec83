//! The JSON gateway over WebSocket (`grpc-websocket-proxy` in etcd).
//!
//! Browsers cannot stream request bodies, and proxies may buffer them, so a client can open a
//! WebSocket at an RPC's path instead. The connection carries a single RPC, served as an ordinary
//! POST request: the client's messages form the body, and each response line is sent as a text
//! message. Authentication, limits and errors are therefore the same as in the gateway.

mod metered;
mod upgrade;

pub(crate) use upgrade::{Upgrade, handshake};

use crate::http::calls::Client;
use crate::http::listener::HttpListener;
use bytes::Bytes;
use futures::{Sink, SinkExt, Stream, StreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as _, Frame as BodyFrame};
use metered::{Meter, Metered};
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};
use tonic::body::Body;

/// A longer response is sent in fragments, because the library copies each frame into a buffer that
/// never shrinks.
const FRAGMENT_BYTES: usize = 16 << 10;
const READ_BUFFER_BYTES: usize = 4 << 10;
/// How long to wait for the client to close its side after the RPC has finished.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves the RPC on an upgraded connection, then closes the connection.
pub(crate) async fn serve(
    mut reading: impl AsyncRead + Unpin,
    mut writing: impl AsyncWrite + Unpin,
    client: &Client,
    upgrade: Upgrade,
) {
    let meter = Meter::new(upgrade.permit.clone());
    let socket = tokio::io::join(Metered::new(&mut reading, &meter), &mut writing);
    let config = config(upgrade.message_bytes_max);
    let websocket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
    let (mut outgoing, incoming) = websocket.split();

    // While this queue is full, nothing is read from the client.
    let (sender, requests) = mpsc::channel(1);
    let ended = tokio::select! {
        biased;
        () = wait_until_drained(&client.listener) => Ok(CloseCode::Away),
        ended = receive(incoming, sender, &meter) => ended,
        ended = call(client, upgrade, requests, &mut outgoing) => ended,
    };
    let code = ended.unwrap_or_else(|error| close_code(&error));

    // These fail if the client has already disconnected, which can be ignored.
    let clock = &client.listener.clock;
    let close = Message::Close(Some(CloseFrame { code, reason: "".into() }));
    let _sent = clock.within(CLOSE_TIMEOUT, outgoing.send(close)).await;
    drop(outgoing);
    let _closed = clock.within(CLOSE_TIMEOUT, linger(reading, writing)).await;
}

/// Overrides the library's defaults: two 128 KiB buffers per connection, 64 MiB messages, and an
/// unbounded pong queue for a client that pings but never reads.
fn config(message_bytes_max: usize) -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * FRAGMENT_BYTES)
        .max_message_size(Some(message_bytes_max))
        .max_frame_size(Some(message_bytes_max))
        .accept_unmasked_frames(false)
}

/// Completes once the member has stopped serving and in-flight requests have had time to finish.
async fn wait_until_drained(listener: &HttpListener) {
    listener.closing().await;
    listener.clock.sleep(listener.settings.request_timeout() + CLOSE_TIMEOUT).await;
}

/// Forwards the client's messages to the RPC until the client disconnects. The library responds to
/// pings and close frames as it reads.
async fn receive(
    mut incoming: impl Stream<Item = Result<Message, Error>> + Unpin,
    requests: mpsc::Sender<Bytes>,
    meter: &Meter,
) -> Result<CloseCode, Error> {
    while let Some(message) = incoming.next().await {
        let message = message?;
        if message.is_text() || message.is_binary() {
            meter.finish_message();
            // Sending fails if the RPC takes only one request. Ignore the error so that the
            // response can continue.
            let _ignored = requests.send(message.into_data()).await;
        } else {
            meter.finish_control_frame(message.len());
        }
    }
    Ok(CloseCode::Normal)
}

/// Invokes the RPC and sends its response.
async fn call(
    client: &Client,
    upgrade: Upgrade,
    mut requests: mpsc::Receiver<Bytes>,
    outgoing: impl Sink<Message, Error = Error> + Unpin,
) -> Result<CloseCode, Error> {
    // Shutdown does not wait for a client that has not sent a request yet.
    let first = tokio::select! {
        biased;
        _ = client.listener.closing() => return Ok(CloseCode::Away),
        first = requests.recv() => first,
    };
    let Some(first) = first else { return Ok(CloseCode::Normal) };
    let Some(busy) = client.listener.admit().await else { return Ok(CloseCode::Away) };

    let body = if upgrade.is_client_streaming {
        streamed_body(first, requests)
    } else {
        drop(requests);
        Body::new(Full::new(first))
    };
    let response = client.respond(upgrade.request.map(|()| body), &upgrade.permit).await;
    drop(busy);

    send_lines(response.into_body(), outgoing).await
}

fn streamed_body(first: Bytes, mut further: mpsc::Receiver<Bytes>) -> Body {
    let messages = stream::iter([first]).chain(stream::poll_fn(move |cx| further.poll_recv(cx)));
    let frames = messages.map(|message| Ok::<_, Infallible>(BodyFrame::data(message)));
    Body::new(StreamBody::new(frames))
}

/// Sends each line as one message, without its newline. A long line comes from the gateway in
/// several chunks, but no chunk has parts of two lines.
async fn send_lines(
    mut body: Body,
    mut outgoing: impl Sink<Message, Error = Error> + Unpin,
) -> Result<CloseCode, Error> {
    // A message's first fragment is `Text`, and the rest are `Continue` (RFC 6455, section 5.4).
    let mut opcode = Data::Text;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return Ok(CloseCode::Error) };
        let Ok(mut chunk) = frame.into_data() else { continue };

        while !chunk.is_empty() {
            let mut fragment = chunk.split_to(FRAGMENT_BYTES.min(chunk.len()));
            let ends_line = fragment.ends_with(b"\n");
            if ends_line {
                fragment.truncate(fragment.len() - 1);
            }

            // A unary response has no trailing newline.
            let is_final = ends_line || (chunk.is_empty() && body.is_end_stream());
            let frame = Frame::message(fragment, OpCode::Data(opcode), is_final);
            outgoing.send(Message::Frame(frame)).await?;
            opcode = if is_final { Data::Text } else { Data::Continue };
        }
    }
    Ok(CloseCode::Normal)
}

/// Maps an error to a WebSocket close code (RFC 6455, section 7.4).
fn close_code(error: &Error) -> CloseCode {
    match error {
        Error::Capacity(_) => CloseCode::Size,
        Error::Utf8(_) => CloseCode::Invalid,
        Error::Protocol(_) => CloseCode::Protocol,
        Error::Io(error) if error.kind() == io::ErrorKind::OutOfMemory => CloseCode::Again,
        _ => CloseCode::Error,
    }
}

/// Discards any remaining input. Closing a socket with unread data resets the connection, which
/// could make the client lose the last response.
async fn linger(
    mut reading: impl AsyncRead + Unpin,
    mut writing: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    writing.shutdown().await?;
    tokio::io::copy(&mut reading, &mut tokio::io::sink()).await?;
    Ok(())
}
