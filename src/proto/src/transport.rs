//! The client and server gRPC transport. Simulation builds use `transport/simulated.rs` instead.

use std::convert::Infallible;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

pub use tonic::transport::Channel;

/// Creates a tonic client on a channel.
pub(crate) fn grpc_client(channel: Channel) -> tonic::client::Grpc<Channel> {
    tonic::client::Grpc::new(channel)
}

type ResponseFuture = BoxFuture<Response<Body>, Infallible>;

/// A generated gRPC server, exposed as an HTTP service.
pub struct HttpService(Box<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>);

impl HttpService {
    /// Wraps a generated server. `_message_bytes_max` must match its request size limit, and is
    /// used only in simulation builds.
    pub fn new<S>(server: S, _message_bytes_max: usize) -> HttpService
    where
        S: Service<Request<Body>, Future = ResponseFuture> + Clone + Send + Sync + 'static,
    {
        HttpService(Box::new(move |request| server.clone().call(request)))
    }

    /// Serves one request. Errors are returned as responses with a gRPC status.
    pub fn call(&self, request: Request<Body>) -> ResponseFuture {
        self.0(request)
    }
}
