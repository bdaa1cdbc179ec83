//! HTTP/1.1 requests, sent with hyper. A [`Request`] normally has a connection to itself, while a
//! [`Connection`] stays open for further requests or a stream.
//!
//! Tests count connections, forge `Host` headers and expect rejections, so there is no pooling,
//! redirect or proxy support, and a status code is never an error. Tests of malformed requests use
//! sockets directly.

use bytes::Bytes;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt, stream};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONNECTION, CONTENT_LENGTH, HOST, HeaderMap, HeaderName};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// Sends a blocking GET for `path` to `url`. Panics if there is no response.
#[track_caller]
pub fn get(url: &str, path: &str) -> Response {
    Request::get(url, path).send().expect("server should respond")
}

/// The async version of [`get`].
pub async fn get_async(url: &str, path: &str) -> Response {
    let response = Request::get(url, path).send_async().await;
    response.unwrap_or_else(|error| panic!("no response from {url}{path}: {error}"))
}

/// An HTTP request. Building one panics if its method, path or a header is invalid.
#[derive(Clone)]
pub struct Request {
    /// Where to connect, as `HOST:PORT`.
    address: String,
    message: hyper::Request<Bytes>,
}

impl Request {
    /// A request to the server at `url`, which is `http://HOST:PORT` or `HOST:PORT`.
    pub fn new(method: &str, url: &str, path: &str) -> Request {
        let address = url.trim_start_matches("http://");
        let head = hyper::Request::builder().method(method).uri(path).header(HOST, address);
        Request { address: address.to_string(), message: head.body(Bytes::new()).unwrap() }
    }

    /// A GET request.
    pub fn get(url: &str, path: &str) -> Request {
        Request::new("GET", url, path)
    }

    /// A POST request.
    pub fn post(url: &str, path: &str) -> Request {
        Request::new("POST", url, path)
    }

    /// Sets the `Host` header, which is otherwise the server's address.
    pub fn host(mut self, host: &str) -> Request {
        self.message.headers_mut().insert(HOST, host.parse().unwrap());
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: &str) -> Request {
        let name: HeaderName = name.parse().unwrap();
        self.message.headers_mut().append(name, value.parse().unwrap());
        self
    }

    /// Sets the body.
    pub fn body(mut self, body: impl AsRef<[u8]>) -> Request {
        *self.message.body_mut() = Bytes::copy_from_slice(body.as_ref());
        self
    }

    /// Sends the request, and blocks the thread until the response is complete.
    ///
    /// # Errors
    /// If the connection is refused, reset, or closed without a complete response in UTF-8.
    pub fn send(&self) -> io::Result<Response> {
        self.send_with_timeout(Duration::MAX)
    }

    /// Like `send`, with a timeout for the whole exchange.
    ///
    /// # Errors
    /// Fails like `send`, or with [`io::ErrorKind::TimedOut`].
    pub fn send_with_timeout(&self, timeout: Duration) -> io::Result<Response> {
        let exchange = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async { tokio::time::timeout(timeout, self.send_async()).await? })
        };

        // Async tests call this method too, and a thread cannot run two runtimes.
        std::thread::scope(|scope| scope.spawn(exchange).join().unwrap())
    }

    /// The async version of `send`.
    ///
    /// # Errors
    /// Same as `send`.
    pub async fn send_async(&self) -> io::Result<Response> {
        self.send_last(Connection::open(&self.address).await?).await
    }

    /// Like `send_async`, but uses an existing connection, such as one with TLS.
    ///
    /// # Errors
    /// Fails on an I/O error or an invalid response.
    pub async fn send_async_on(&self, socket: impl Socket) -> io::Result<Response> {
        self.send_last(Connection::over(Box::new(socket)).await?).await
    }

    /// Sends the request and returns the status code. Unlike hyper, which reads ahead, this leaves
    /// the rest of the response in the socket, for tests of clients that stop reading.
    ///
    /// # Errors
    /// Fails on an I/O error or an invalid status line.
    pub async fn read_status_on(&self, stream: &mut TcpStream) -> io::Result<u16> {
        stream.write_all(&self.encode()).await?;

        let mut status_line = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut status_line).await?;
        let code = &status_line["HTTP/1.1 ".len()..];
        Ok(hyper::StatusCode::from_bytes(code).map_err(io::Error::other)?.as_u16())
    }

    /// Serializes the request, for tests that need its raw bytes.
    pub fn encode(&self) -> Vec<u8> {
        let message = &self.message;
        let head = format!(
            "{} {} HTTP/1.1\r\n{}content-length: {}\r\n\r\n",
            message.method(),
            message.uri(),
            header_lines(message.headers()),
            message.body().len(),
        );
        [head.as_bytes(), message.body()].concat()
    }

    /// Sends the request as the last one on `connection`, and reads the whole response.
    async fn send_last(&self, mut connection: Connection) -> io::Result<Response> {
        let head = connection.send(&self.clone().header("connection", "close")).await?;
        let body = String::from_utf8(connection.read_body().await?).map_err(io::Error::other)?;
        Ok(Response { status: head.status, head: header_lines(&head.headers).to_lowercase(), body })
    }
}

/// A complete response.
#[derive(Debug)]
pub struct Response {
    /// The status code, such as 200.
    pub status: u16,
    /// The headers in lower case, as lines of `name: value`.
    pub head: String,
    /// The body, without any chunked encoding.
    pub body: String,
}

/// The start of a response on a [`Connection`].
#[derive(Debug)]
pub struct Head {
    /// The status code, such as 200.
    pub status: u16,
    headers: HeaderMap,
}

impl Head {
    /// Whether the length of the body is unknown, as for a stream.
    pub fn is_chunked(&self) -> bool {
        !self.headers.contains_key(CONTENT_LENGTH)
    }

    /// Whether the server closes the connection after this response.
    pub fn closes_connection(&self) -> bool {
        self.headers.get(CONNECTION).is_some_and(|value| value == "close")
    }
}

/// A byte stream to a server. It is boxed, so that hyper's client is compiled only once.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Socket for T {}

type RequestBody = BoxBody<Bytes, Infallible>;

/// A connection that stays open until it is dropped.
pub struct Connection {
    sender: SendRequest<RequestBody>,
    /// Owns the socket.
    task: JoinHandle<hyper::Result<()>>,
    /// Continues the body of the last request, if it is a stream.
    chunks: Option<mpsc::Sender<Bytes>>,
    /// The unread part of the last response.
    body: Option<Incoming>,
    /// Bytes of the body that have been received but not returned yet.
    buffered: Vec<u8>,
}

#[expect(clippy::missing_errors_doc, reason = "all methods fail on I/O errors and invalid HTTP")]
impl Connection {
    /// Connects to `url`, which is `http://HOST:PORT` or `HOST:PORT`.
    pub async fn open(url: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(url.trim_start_matches("http://")).await?;
        Connection::over(Box::new(stream)).await
    }

    /// Sends a request, and reads its response up to the body.
    pub async fn send(&mut self, request: &Request) -> io::Result<Head> {
        self.exchange(request.message.clone().map(|body| Full::new(body).boxed())).await
    }

    /// Like `send`, but the request's body is only the first chunk of a stream, which
    /// [`Connection::send_chunk`] continues.
    pub async fn send_streaming(&mut self, request: &Request) -> io::Result<Head> {
        let (sender, rest) = mpsc::channel(0);
        self.chunks = Some(sender);

        let message = request.message.clone().map(|first| {
            let frames = stream::iter([first]).chain(rest).map(|chunk| Ok(Frame::data(chunk)));
            BoxBody::new(StreamBody::new(frames))
        });
        self.exchange(message).await
    }

    /// Sends more of a streaming request. The chunk is sent even if the connection is dropped next,
    /// because the channel has no buffer.
    pub async fn send_chunk(&mut self, data: &str) -> io::Result<()> {
        let chunks = self.chunks.as_mut().expect("the request should be a stream");
        chunks.send(data.to_string().into()).await.map_err(io::Error::other)
    }

    /// Reads the rest of the response's body.
    pub async fn read_body(&mut self) -> io::Result<Vec<u8>> {
        while self.read_frame().await? {}
        Ok(std::mem::take(&mut self.buffered))
    }

    /// Reads the next line of the response's body, or its remainder if the body ends first.
    pub async fn read_line(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some(end) = self.buffered.iter().position(|byte| *byte == b'\n') {
                return Ok(self.buffered.drain(..=end).collect());
            }
            if !self.read_frame().await? {
                return Ok(std::mem::take(&mut self.buffered));
            }
        }
    }

    async fn over(socket: Box<dyn Socket>) -> io::Result<Connection> {
        let (sender, driver) = handshake(TokioIo::new(socket)).await.map_err(io::Error::other)?;
        let task = tokio::spawn(driver);
        Ok(Connection { sender, task, chunks: None, body: None, buffered: Vec::new() })
    }

    async fn exchange(&mut self, message: hyper::Request<RequestBody>) -> io::Result<Head> {
        self.sender.ready().await.map_err(io::Error::other)?;
        let response = self.sender.send_request(message).await.map_err(io::Error::other)?;

        let (head, body) = response.into_parts();
        self.body = Some(body);
        Ok(Head { status: head.status.as_u16(), headers: head.headers })
    }

    /// Appends the next part of the body to `buffered`. Returns `false` at the end of the body.
    async fn read_frame(&mut self) -> io::Result<bool> {
        let body = self.body.as_mut().expect("a request should have been sent");
        let Some(frame) = body.frame().await else { return Ok(false) };
        if let Some(data) = frame.map_err(io::Error::other)?.data_ref() {
            self.buffered.extend_from_slice(data);
        }
        Ok(true)
    }
}

impl Drop for Connection {
    /// Disconnects like a client that crashed. hyper would first complete a streaming request.
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn header_lines(headers: &HeaderMap) -> String {
    let mut lines = String::new();
    for (name, value) in headers {
        lines += &format!("{name}: {}\r\n", String::from_utf8_lossy(value.as_bytes()));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn listen() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, address)
    }

    #[tokio::test]
    async fn blocking_request_times_out_inside_a_runtime() {
        let (_silent, address) = listen().await;

        let response = Request::get(&address, "/").send_with_timeout(Duration::from_millis(10));
        assert_eq!(response.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    /// Tests of disconnects depend on this behavior, but would also pass without it.
    #[tokio::test]
    async fn dropped_stream_has_sent_its_chunks_but_not_its_end() {
        let (listener, address) = listen().await;
        let client = async {
            let mut connection = Connection::open(&address).await.unwrap();
            connection.send_streaming(&Request::post(&address, "/").body("a")).await.unwrap();
            connection.send_chunk("bc").await.unwrap();
        };
        let server = async {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.read_u8().await.unwrap();
            let head = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
            socket.write_all(head).await.unwrap();

            let mut received = String::new();
            socket.read_to_string(&mut received).await.unwrap();
            received
        };

        let ((), received) = tokio::join!(client, server);
        assert!(received.ends_with("\r\n\r\n1\r\na\r\n2\r\nbc\r\n"), "{received:?}");
    }
}
