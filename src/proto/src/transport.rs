//! The two ends of a gRPC call. The simulated build has `transport/simulated.rs` in its place.

use std::convert::Infallible;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

pub use tonic::transport::Channel;

/// tonic's client on a channel.
pub(crate) fn grpc_client(channel: Channel) -> tonic::client::Grpc<Channel> {
    tonic::client::Grpc::new(channel)
}

type Responding = BoxFuture<Response<Body>, Infallible>;

/// A generated server, which responds to HTTP requests.
pub struct HttpService(Box<dyn Fn(Request<Body>) -> Responding + Send + Sync>);

impl HttpService {
    /// Wraps a generated server. `_message_bytes_max` must be its limit for requests; only the
    /// simulated build needs it.
    pub fn new<S>(server: S, _message_bytes_max: usize) -> HttpService
    where
        S: Service<Request<Body>, Future = Responding> + Clone + Send + Sync + 'static,
    {
        HttpService(Box::new(move |request| server.clone().call(request)))
    }

    /// Serves one call. An error is a response with a gRPC status.
    pub fn call(&self, request: Request<Body>) -> Responding {
        self.0(request)
    }
}
