//! The JSON gateway, which translates a JSON POST request into the RPC identified by its path, and
//! the response back into JSON (`etcd/server/embed/serve.go`, grpc-gateway).
//!
//! It passes gRPC frames to the same in-process services, so limits, metrics and errors are
//! identical to gRPC's. Message types come from the descriptors that `build.rs` generates from
//! `proto/`.
//!
//! A unary RPC returns one JSON object, and a streaming RPC returns one `{"result":...}` line per
//! message. A streaming client sends a sequence of objects, and the RPC stays open after the last
//! one.

mod duplicates;
mod messages;
pub(crate) mod paths;

use crate::api::interceptor::permit;
use crate::api::max_message_bytes;
use crate::api::table::RPCS;
use crate::http::deadline;
use crate::http::grpc::{self, Services};
use bytes::Bytes;
use detcd_env::Clock;
use detcd_proto as pb;
use detcd_server::Handle;
use detcd_server::audit::Origin;
use futures::{StreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{
    AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER, TE,
};
use hyper::http::request::Parts;
use hyper::{Method, Request, Response, StatusCode};
use messages::{Codec, Responses, Translator, Values};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use tonic::body::Body;
use tonic::{Code, Status};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// The prefix of headers that become gRPC metadata: `Grpc-Metadata-Hasleader: true` becomes
/// `hasleader`.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// The JSON request size limit as a multiple of the message size limit, to allow for base64 and
/// field names.
const JSON_PER_BYTE: usize = 2;

/// The descriptors of all messages and services. They are decoded once, because the simulator
/// starts thousands of servers in one process.
pub static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(pb::DESCRIPTORS).expect("descriptors should be valid"));

/// The RPCs available through the JSON gateway.
pub(crate) struct Gateway {
    methods: BTreeMap<&'static str, MethodDescriptor>,
    /// The maximum length of a JSON request.
    bytes_max: usize,
    clock: Arc<dyn Clock>,
    translator: Translator,
}

impl Gateway {
    pub(crate) fn new(handle: &Handle) -> Gateway {
        let mut methods = BTreeMap::new();
        for rpc in RPCS {
            let service =
                DESCRIPTORS.get_service_by_name(rpc.service).expect("service should be in proto/");
            let method = service.methods().find(|method| method.name() == rpc.name);
            let method = method.expect("method should be defined in proto/");
            for path in rpc.json_paths {
                methods.insert(*path, method.clone());
            }
        }

        Gateway {
            methods,
            bytes_max: JSON_PER_BYTE * max_message_bytes(handle),
            clock: handle.clock.clone(),
            translator: Translator::default(),
        }
    }

    /// The maximum length of a JSON request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Returns the method served at `path`.
    pub(crate) fn method_at(&self, path: &str) -> Option<&MethodDescriptor> {
        self.methods.get(paths::strip_gateway_prefix(path)?)
    }

    /// Returns the gRPC name of the method at `path`, such as `etcdserverpb.KV/Put`.
    pub(crate) fn call_at(&self, path: &str) -> Option<String> {
        let method = self.method_at(path)?;
        Some(format!("{}/{}", method.parent_service().full_name(), method.name()))
    }

    /// Responds to a request if its path belongs to the gateway. Otherwise returns the request.
    #[expect(clippy::result_large_err, reason = "returning the request is not a rare error")]
    pub(crate) async fn respond(
        &self,
        services: &Services,
        request: Request<Body>,
    ) -> Result<Response<Body>, Request<Body>> {
        let Some(path) = paths::strip_gateway_prefix(request.uri().path()) else {
            return Err(request);
        };
        let Some(method) = self.methods.get(path) else {
            return Ok(rejection(StatusCode::NOT_FOUND, &Status::not_found("Not Found")));
        };
        // The caller responds to a CORS preflight request as plain HTTP.
        if request.method() == Method::OPTIONS {
            return Err(request);
        }
        if request.method() != Method::POST {
            let status = Status::unimplemented("Method Not Allowed");
            return Ok(rejection(StatusCode::NOT_IMPLEMENTED, &status));
        }

        let (head, body) = request.into_parts();
        let responded = self.call(services, method, &head, body).await;
        Ok(responded.unwrap_or_else(|status| error_response(&status)))
    }

    /// Invokes the RPC for a JSON request and converts its response.
    async fn call(
        &self,
        services: &Services,
        method: &MethodDescriptor,
        head: &Parts,
        body: Body,
    ) -> Result<Response<Body>, Status> {
        let timeout = head.headers.get(deadline::HEADER).map_or(&[][..], HeaderValue::as_bytes);
        let expires_at =
            deadline::parse_for_gateway(timeout)?.map(|timeout| self.clock.now() + timeout);
        let clock = self.clock.clone();
        let mut expiry =
            Box::pin(async move { deadline::wait_for_expiry(&*clock, expires_at).await });

        // Convert the request. Streamed requests are converted lazily as the handler reads them.
        let input = Codec { message: method.input(), translator: self.translator.clone() };
        let output = Codec { message: method.output(), translator: self.translator.clone() };
        let permit = permit(&head.extensions);
        let address = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let route = services.route(address.as_bytes()).expect("gateway RPC should have a route");
        let mut values = Values::new(body, self.bytes_max, route.bounds, permit.clone());
        let body = if method.is_client_streaming() {
            let first = input.to_frame(values.next().await?.unwrap_or_default()).await?;
            Body::new(StreamBody::new(stream::unfold(
                Requests::First(first, values, input),
                next_request,
            )))
        } else {
            let message = input.to_frame(values.read_to_end().await?).await?;
            Body::new(Full::new(message))
        };

        // Check the deadline here too, because a timer is never ready at its first poll.
        if expires_at.is_some_and(|expires_at| self.clock.now() >= expires_at) {
            return Err(deadline::exceeded());
        }

        let mut request = Request::new(body);
        *request.uri_mut() = address.parse().expect("RPC path should be a valid URI");
        *request.method_mut() = Method::POST;
        *request.headers_mut() = metadata(&head.headers);
        request.extensions_mut().insert(Origin::new(&head.extensions));
        request.extensions_mut().insert(permit);
        let response = tokio::select! {
            biased;
            () = &mut expiry => return Err(deadline::exceeded()),
            response = grpc::respond(services, request) => response,
        };

        let mut responses = Responses::new(response, expiry);
        if method.is_server_streaming() {
            return Ok(lines(responses, output).await);
        }
        let message = responses.next().await?.unwrap_or_default();
        // Read to the end of the response to get the gRPC status, which follows the message.
        while responses.next().await?.is_some() {}
        let text = output.to_json(message).await?;
        Ok(respond(StatusCode::OK, Body::new(Full::new(text.into()))))
    }
}

/// The state of a client's request stream: before or after its first message.
enum Requests {
    First(Bytes, Values<Body>, Codec),
    Subsequent(Values<Body>, Codec),
}

/// Returns the next request from a streaming client. As in etcd, malformed JSON is ignored if the
/// body has ended. Any other error must end the RPC, because the connection is no longer read
/// afterward and a client disconnect would go unnoticed.
async fn next_request(requests: Requests) -> Option<(Result<Frame<Bytes>, Status>, Requests)> {
    let (message, values, codec) = match requests {
        Requests::First(first, values, codec) => (Ok(first), values, codec),
        Requests::Subsequent(mut values, codec) => {
            let message = match values.next().await.transpose()? {
                Ok(value) => codec.to_frame(value).await,
                Err(status) => Err(status),
            };
            if message.is_err() && values.is_fully_read() {
                return None;
            }
            (message, values, codec)
        }
    };
    Some((message.map(Frame::data), Requests::Subsequent(values, codec)))
}

/// Returns one line per message, with any error as the last line. If the RPC fails immediately, the
/// HTTP status reflects the error too.
async fn lines(mut responses: Responses, codec: Codec) -> Response<Body> {
    let first = responses.next().await;
    let code = match &first {
        Ok(_) => StatusCode::OK,
        Err(status) => status_code(status.code()),
    };

    let lines = stream::unfold(Some(Lines { first: Some(first), responses, codec }), next_line);
    let frames = lines.map(|line| Ok::<_, Infallible>(Frame::data(Bytes::from(line))));
    let mut response = respond(code, Body::new(StreamBody::new(frames)));

    // Without this header, nginx holds back the lines until they fill a buffer.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// The rest of a streamed response.
struct Lines {
    /// The first response, which was read ahead for the HTTP status.
    first: Option<Result<Option<Bytes>, Status>>,
    responses: Responses,
    codec: Codec,
}

/// Returns the next line and the remaining state, for `stream::unfold`. An error ends the stream.
async fn next_line(lines: Option<Lines>) -> Option<(Vec<u8>, Option<Lines>)> {
    let mut lines = lines?;
    let message = match lines.first.take() {
        Some(first) => first,
        None => lines.responses.next().await,
    };

    let text = match message {
        Ok(Some(message)) => lines.codec.to_json(message).await,
        Ok(None) => return None,
        Err(status) => Err(status),
    };
    match text {
        Ok(text) => Some(([b"{\"result\":", &text[..], b"}\n"].concat(), Some(lines))),
        Err(status) => Some((error_line(&status), None)),
    }
}

/// Returns the request headers to forward as gRPC metadata.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        if *name == AUTHORIZATION {
            metadata.append(AUTHORIZATION, value.clone());
        } else if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX)
            && let Ok(name) = HeaderName::from_bytes(name.as_bytes())
        {
            metadata.append(name, value.clone());
        }
    }

    metadata.insert(CONTENT_TYPE, GRPC);
    metadata.insert(TE, HeaderValue::from_static("trailers"));
    metadata
}

fn respond(code: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

/// Builds the response for a failed RPC, converting any retry hint to `Retry-After`.
pub(crate) fn error_response(status: &Status) -> Response<Body> {
    let mut response = rejection(status_code(status.code()), status);
    let retry = status.metadata().get(pb::RETRY_HEADER);
    if let Some(ms) = retry.and_then(|ms| ms.to_str().ok()?.parse::<u64>().ok()) {
        response.headers_mut().insert(RETRY_AFTER, ms.div_ceil(1000).into());
    }
    response
}

/// Builds an error response. Older etcd releases name the field `error`, and newer ones `message`.
fn rejection(code: StatusCode, status: &Status) -> Response<Body> {
    let error = status.message();
    let number = status.code() as i32;
    let body = serde_json::json!({ "error": error, "code": number, "message": error });
    respond(code, Body::new(Full::new(Bytes::from(body.to_string()))))
}

/// Builds the last line of a failed stream, with the field names of both gateway versions.
fn error_line(status: &Status) -> Vec<u8> {
    let http = status_code(status.code());
    let number = status.code() as i32;
    let error = serde_json::json!({
        "grpc_code": number,
        "http_code": http.as_u16(),
        "code": number,
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    });
    format!("{{\"error\":{error}}}\n").into_bytes()
}

/// The HTTP status for a gRPC code (grpc-gateway, `runtime/errors.go`).
fn status_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("499 should be a valid status code"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_error_has_fields_of_both_gateway_versions() {
        let line = error_line(&Status::out_of_range("etcdserver: mvcc: \"x\""));
        let error: serde_json::Value = serde_json::from_slice(&line).unwrap();
        let error = &error["error"];
        assert_eq!((&error["grpc_code"], &error["code"]), (&11.into(), &11.into()));
        assert_eq!(error["http_code"], 400);
        assert_eq!(error["message"], "etcdserver: mvcc: \"x\"");
    }

    #[test]
    fn only_authorization_and_metadata_headers_are_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "x"),
            ("content-type", "application/json"),
            ("authorization", "abc.7"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-content-type", "text/plain"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }

        let metadata = metadata(&headers);
        assert_eq!(metadata["authorization"], "abc.7");
        assert_eq!(metadata["hasleader"], "true");
        assert_eq!(metadata["content-type"], "application/grpc");
        assert!(!metadata.contains_key("host"));
    }
}
