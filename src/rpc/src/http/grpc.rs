//! Dispatches gRPC requests to their handlers, and rewrites some tonic errors to match etcd's.

use crate::api::bounds::Bounds;
use crate::api::decoder::{self, Messages};
use crate::api::handler::{Api, Handler};
use crate::api::interceptor::permit;
use crate::api::max_message_bytes;
use crate::api::metadata::Metadata;
use crate::api::rpc::{Method, Rpc};
use crate::api::table::{HANDLERS, RPCS};
use crate::http::prefixed_body::with_prefix;
use crate::http::request_body;
use detcd_proto::{Error, to_status};
use detcd_server::Handle;
use detcd_server::audit::Audit;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use std::sync::Arc;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

/// The suffix of the decoder's error for a message that is nested too deeply.
const RECURSION_ERROR: &str = "recursion limit reached";

/// The gRPC services on the client port.
pub struct Services {
    pub(crate) api: Api,
    routes: Vec<Route>,
    /// The maximum size of a request message.
    pub(crate) bytes_max: usize,
}

/// An RPC that this server offers.
pub(crate) struct Route {
    rpc: &'static Rpc,
    pub(crate) method: Method,
    pub(crate) handler: Handler,
    pub(crate) bounds: Bounds,
}

impl Services {
    /// Creates the server's services, recording requests in `audit` if given.
    pub fn new(handle: &Handle, audit: Option<Arc<Audit>>) -> Services {
        let bytes_max = max_message_bytes(handle);
        let api = Api::new(handle, audit);
        let mut routes = Vec::new();
        for (rpc, &handler) in RPCS.iter().zip(HANDLERS) {
            let bounds = Bounds::new(rpc.path, bytes_max, handle.settings.flags.max_txn_ops);
            routes.push(Route { rpc, method: api.interceptor.method(rpc), handler, bounds });
        }
        Services { api, routes, bytes_max }
    }

    /// Looks up `/package.Service/Method`. The most frequent RPCs come first in the table.
    pub(crate) fn route(&self, path: &[u8]) -> Option<&Route> {
        self.routes.iter().find(|route| route.rpc.path.as_bytes() == path)
    }
}

/// Responds to one gRPC request, from the network or from the JSON gateway.
pub async fn respond(services: &Services, request: Request<Body>) -> Response<Body> {
    // As in grpc-go, a query string is part of the method name.
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    let Some(route) = services.route(path.as_bytes()) else {
        let has_service = services.routes.iter().any(|route| route.rpc.service == service_of(path));
        return unknown(path, has_service).into_http();
    };

    match serve(services, route, request).await {
        Ok(body) => response(body),
        Err(status) => to_etcd_status(route.rpc.path, &status).unwrap_or(status).into_http(),
    }
}

/// Reads a request, and returns the body of its response.
async fn serve(services: &Services, route: &Route, request: Request<Body>) -> Result<Body, Status> {
    let Services { api, bytes_max, .. } = services;
    let permit = permit(request.extensions());
    let request = tonic::Request::from_http(request).map(|body| {
        let body = request_body::admitted(body, route.rpc.path, permit.clone(), *bytes_max);
        Messages::new(body, route.bounds, permit.clone())
    });

    match route.handler {
        Handler::Stream(open) => open(api, &route.method, request).await,
        Handler::Unary(decode) => {
            // This block frees the headers before the request starts waiting.
            let serving = {
                let (headers, extensions, message) = decoder::single(request).await?.into_parts();
                let metadata = Metadata::of(&headers);
                api.serve_unary(&route.method, &metadata, &extensions, decode(message)?, &permit)
            };
            serving.await.map(unary_body)
        }
    }
}

/// Builds the body of a successful unary response from its encoded message.
pub(crate) fn unary_body(data: Vec<u8>) -> Body {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Some(Ok(Frame::data(data.into()))), Some(Ok(Frame::trailers(trailers)))];
    with_prefix(frames, Body::empty())
}

/// A gRPC response whose status is in the trailers of `body`.
pub(crate) fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// The service in `/package.Service/Method`.
fn service_of(path: &str) -> &str {
    path.strip_prefix('/').and_then(|path| path.split('/').next()).unwrap_or("")
}

/// Returns grpc-go's error for an unknown service or method.
fn unknown(path: &str, has_service: bool) -> Status {
    let service = service_of(path);
    if !has_service {
        return Status::unimplemented(format!("unknown service {service}"));
    }
    let method = path.rsplit('/').next().unwrap_or("");
    Status::unimplemented(format!("unknown method {method} for service {service}"))
}

/// Returns etcd's equivalent of a tonic error, or `None` if it needs no change.
fn to_etcd_status(path: &str, status: &Status) -> Option<Status> {
    match status.code() {
        // Only a transaction can be nested this deeply. The original message would list all 100
        // levels.
        Code::Internal if path.ends_with("/Txn") && status.message().ends_with(RECURSION_ERROR) => {
            Some(to_status(Error::TooManyOps))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routing_errors_match_etcd() {
        let path = "/etcdserverpb.KV/Nonsense";
        let unknown = unknown(path, true);
        assert_eq!(unknown.message(), "unknown method Nonsense for service etcdserverpb.KV");
        let absent = Status::new(Code::Unimplemented, "MemberAdd is not there yet");
        assert!(to_etcd_status(path, &absent).is_none());
    }

    #[test]
    fn malformed_paths_have_no_service() {
        assert_eq!(service_of("/etcdserverpb.KV/Range"), "etcdserverpb.KV");
        for path in ["", "/", "//", "x"] {
            assert_eq!(service_of(path), "", "{path:?}");
        }
    }
}
