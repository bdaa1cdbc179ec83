//! The client and server gRPC transport for simulation builds.
//!
//! madsim's tonic passes messages as values, which is fast. This module lets its generated clients
//! and servers also speak HTTP, with the real tonic encoding, decoding and framing their messages.

use crate::codec::{Conversion, UNCHANGED, decode};
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream};
use prost::Message;
use std::convert::Infallible;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, BoxMessage, BoxMessageStream, Bytes, IdentityInterceptor};
use tonic::codegen::{RequestExt, Service, http};
use tonic::service::Interceptor;
use tonic::{Request, Response, Status, Streaming};

/// Sends an HTTP request, and completes when the response head arrives.
pub type Wire =
    Arc<dyn Fn(http::Request<Body>) -> BoxFuture<http::Response<Body>, Status> + Send + Sync>;

/// A client's connection to a server.
#[derive(Clone)]
pub enum Channel {
    /// Messages are passed as Rust values, without encoding.
    Values(tonic::transport::Channel),
    /// Messages are encoded and sent over HTTP.
    Wire(Wire),
}

impl From<tonic::transport::Channel> for Channel {
    fn from(channel: tonic::transport::Channel) -> Channel {
        Channel::Values(channel)
    }
}

impl std::fmt::Debug for Channel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Channel")
    }
}

/// Executes RPCs for a generated client.
#[derive(Clone, Debug)]
pub(crate) struct Grpc<T, F> {
    channel: Channel,
    interceptor: F,
    _channel: PhantomData<T>,
}

impl Grpc<Channel, IdentityInterceptor> {
    pub(crate) fn new(channel: Channel) -> Self {
        Grpc::with_interceptor(channel, Ok)
    }
}

impl<F: Interceptor> Grpc<Channel, F> {
    pub(crate) fn with_interceptor(channel: Channel, interceptor: F) -> Self {
        Grpc { channel, interceptor, _channel: PhantomData }
    }

    pub(crate) async fn ready(&mut self) -> Result<(), Infallible> {
        Ok(())
    }

    /// Makes a unary call. `()` is the placeholder that generated clients pass for a codec.
    pub(crate) async fn unary<M: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        request: Request<M>,
        path: PathAndQuery,
        (): (),
    ) -> Result<Response<R>, Status> {
        let request = request.intercept(&mut self.interceptor)?;
        match self.channel.clone() {
            Channel::Values(to) => tonic::client::Grpc::new(to).unary(request, path, ()).await,
            Channel::Wire(wire) => decoded(call(wire, request.map(one), path).await?),
        }
    }

    /// Makes a client-streaming call. `()` is the placeholder for a codec.
    pub(crate) async fn client_streaming<M: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        request: Request<impl Stream<Item = M> + Send + 'static>,
        path: PathAndQuery,
        (): (),
    ) -> Result<Response<R>, Status> {
        let request = request.intercept(&mut self.interceptor)?;
        match self.channel.clone() {
            Channel::Values(to) => {
                tonic::client::Grpc::new(to).client_streaming(request, path, ()).await
            }
            Channel::Wire(wire) => decoded(call(wire, request.map(many), path).await?),
        }
    }

    /// Makes a server-streaming call. `()` is the placeholder for a codec.
    pub(crate) async fn server_streaming<M: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        request: Request<M>,
        path: PathAndQuery,
        (): (),
    ) -> Result<Response<Streaming<R>>, Status> {
        let request = request.intercept(&mut self.interceptor)?;
        match self.channel.clone() {
            Channel::Values(to) => {
                tonic::client::Grpc::new(to).server_streaming(request, path, ()).await
            }
            Channel::Wire(wire) => Ok(open(wire, request.map(one), path).await?.map(responses)),
        }
    }

    /// Opens a bidirectional stream. `()` is the placeholder for a codec.
    pub(crate) async fn streaming<M: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        request: Request<impl Stream<Item = M> + Send + 'static>,
        path: PathAndQuery,
        (): (),
    ) -> Result<Response<Streaming<R>>, Status> {
        let request = request.intercept(&mut self.interceptor)?;
        match self.channel.clone() {
            Channel::Values(to) => tonic::client::Grpc::new(to).streaming(request, path, ()).await,
            Channel::Wire(wire) => {
                // As in madsim's tonic, dropping the response stream must end the request stream.
                // The responses own `alive`, and the requests stop once it is dropped.
                let (alive, dropped) = futures::channel::oneshot::channel::<()>();
                let request = request.map(|requests| many(requests.take_until(dropped)));

                let response = open(wire, request, path).await?;
                Ok(response.map(move |messages: Encoded| {
                    responses(messages.inspect(move |_| _ = &alive).boxed())
                }))
            }
        }
    }
}

/// These wrappers work around a compiler limitation: inside a future, a bare boxed trait object
/// loses its `'static` bound.
struct Requests(stream::BoxStream<'static, Bytes>);
struct Value(BoxMessage);
struct Responses(BoxMessageStream);

impl Stream for Requests {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.poll_next_unpin(cx)
    }
}

impl Stream for Responses {
    type Item = Result<Value, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx).map_ok(Value)
    }
}

type Encoded = stream::BoxStream<'static, Result<Bytes, Status>>;

/// Encodes a single request as a stream.
fn one(message: impl Message) -> Requests {
    Requests(stream::iter([message.encode_to_vec().into()]).boxed())
}

/// Encodes a stream of requests.
fn many(messages: impl Stream<Item = impl Message> + Send + 'static) -> Requests {
    Requests(messages.map(|message| message.encode_to_vec().into()).boxed())
}

fn decoded<R: Message + Default>(response: Response<Bytes>) -> Result<Response<R>, Status> {
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Decodes a stream of responses.
fn responses<R: Message + Default + 'static>(messages: Encoded) -> Streaming<R> {
    Streaming::from_stream(messages.map(|bytes| decode(bytes?)).boxed())
}

/// Creates a real (not simulated) tonic client on a channel.
pub(crate) fn grpc_client(channel: Channel) -> WireClient {
    match channel {
        Channel::Wire(wire) => client(wire),
        Channel::Values(_) => panic!("only members call each other without encoding"),
    }
}

type WireClient = wire_tonic::client::Grpc<Call<http::Request<Body>, http::Response<Body>>>;

fn client(wire: Wire) -> WireClient {
    wire_tonic::client::Grpc::new(Call(wire)).max_decoding_message_size(usize::MAX)
}

/// Invokes an RPC with a single response.
fn call(
    wire: Wire,
    request: Request<Requests>,
    path: PathAndQuery,
) -> BoxFuture<Response<Bytes>, Status> {
    Box::pin(async move { client(wire).client_streaming(request, path, UNCHANGED).await })
}

/// Starts an RPC with a streaming response.
fn open(
    wire: Wire,
    request: Request<Requests>,
    path: PathAndQuery,
) -> BoxFuture<Response<Encoded>, Status> {
    Box::pin(async move {
        Ok(client(wire).streaming(request, path, UNCHANGED).await?.map(StreamExt::boxed))
    })
}

/// Adapts a function to a `Service`.
pub(crate) struct Call<T, R>(Arc<dyn Fn(T) -> BoxFuture<R, Status> + Send + Sync>);

impl<T, R> Service<T> for Call<T, R> {
    type Response = R;
    type Error = Status;
    type Future = BoxFuture<R, Status>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: T) -> Self::Future {
        self.0(request)
    }
}

/// The server-side description of an RPC.
struct Method {
    conversion: Conversion<Value>,
    is_client_streaming: bool,
}

impl Method {
    fn new<M: Message + Default + 'static, R: Message + 'static>(streams: bool) -> Method {
        let conversion = Conversion::<Value> {
            encode: |value| {
                value.0.downcast::<R>().expect("response type should match").encode_to_vec().into()
            },
            decode: |bytes| Ok(Value(Box::new(decode::<M>(bytes)?))),
        };
        Method { conversion, is_client_streaming: streams }
    }

    /// Returns the peer RPC at this HTTP path. `build.rs` generates the `match`.
    fn at(path: &str) -> Option<Method> {
        include!(concat!(env!("OUT_DIR"), "/methods.rs"))
    }
}

type Values = (PathAndQuery, Request<BoxMessageStream>);
type ServeFuture = BoxFuture<Response<BoxMessageStream>, Status>;

/// A generated gRPC server, exposed as an HTTP service.
pub struct HttpService {
    server: Arc<dyn Fn(Values) -> ServeFuture + Send + Sync>,
    message_bytes_max: usize,
}

impl HttpService {
    /// Wraps a generated server. Requests larger than `message_bytes_max` are rejected.
    pub fn new<S>(server: S, message_bytes_max: usize) -> HttpService
    where
        S: Service<Values, Future = ServeFuture> + Clone + Send + Sync + 'static,
    {
        HttpService { server: Arc::new(move |call| server.clone().call(call)), message_bytes_max }
    }

    /// Serves one request. Errors are returned as responses with a gRPC status.
    pub fn call(
        &self,
        request: http::Request<Body>,
    ) -> BoxFuture<http::Response<Body>, Infallible> {
        let path = request.uri().path_and_query().cloned();
        let Some((path, method)) = path.zip(Method::at(request.uri().path())) else {
            return Box::pin(async { Ok(Status::unimplemented("").into_http()) });
        };
        let mut grpc = wire_tonic::server::Grpc::new(method.conversion)
            .max_decoding_message_size(self.message_bytes_max);

        // madsim's server takes and returns streams for every kind of RPC.
        let server = self.server.clone();
        let serve = move |request| -> BoxFuture<Response<Responses>, Status> {
            Box::pin(server((path.clone(), request)).map_ok(|response| response.map(Responses)))
        };

        if method.is_client_streaming {
            let serve = Call(Arc::new(move |request: Request<wire_tonic::Streaming<Value>>| {
                serve(request.map(|all| all.map_ok(|value| value.0).boxed()))
            }));
            return Box::pin(async move { Ok(grpc.streaming(serve, request).await) });
        }

        // A single request becomes a stream of one message.
        let serve = Call(Arc::new(move |request: Request<Value>| {
            serve(request.map(|only| stream::iter([Ok(only.0)]).boxed()))
        }));
        Box::pin(async move { Ok(grpc.server_streaming(serve, request).await) })
    }
}
