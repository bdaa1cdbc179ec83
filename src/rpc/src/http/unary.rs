//! The fast path for Range, Put, Txn and LeaseGrant: serves a short, valid request that arrives in
//! one frame.
//!
//! The general path builds header maps, and tonic copies the request into an 8 KiB buffer, which
//! costs more than the read or write itself. Any unusual request falls back to the general path, so
//! that is the only place that decides what is malformed.

use crate::api::bounds::Bounds;
use crate::api::framing::{self, PREFIX_BYTES};
use crate::api::handler::Handler;
use crate::api::metadata::Metadata;
use crate::http::grpc::{self, Route, Services};
use crate::http::gzip;
use crate::http::prefixed_body::with_prefix;
use bytes::Bytes;
use detcd_net::http2::{Call, Head};
use detcd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest, TxnRequest};
use detcd_proto::unary::Unary;
use detcd_server::admission::{FREE_BYTES, Permit};
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::{Body as HttpBody, Frame};
use hyper::http::Extensions;
use tonic::Status;
use tonic::body::Body;

/// `:status: 200` and `content-type: application/grpc`, in HPACK.
const HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// `grpc-status: 0` and an empty `grpc-message`, in HPACK.
const TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010\x00\x0cgrpc-message\x00";

/// The work that the fast path leaves to its caller.
pub(crate) enum Remainder {
    Nothing,
    /// The request takes the general path. This is its whole body; its headers are unchanged.
    Request(Body),
    /// An error or a large response must still be sent.
    Response(Box<Response<Body>>),
}

/// Whether a gRPC request to `path` is eligible for the fast path.
pub(crate) fn is_fast_path(path: &[u8]) -> bool {
    let paths = [RangeRequest::PATH, PutRequest::PATH, TxnRequest::PATH, LeaseGrantRequest::PATH];
    paths.map(str::as_bytes).contains(&path)
}

/// Serves a request whose path [`is_fast_path`]. `from` holds the client's certificate and address.
pub(crate) async fn respond(
    services: &Services,
    from: &Extensions,
    head: &mut Head,
    call: &Call,
    permit: &Permit,
) -> Remainder {
    // Compressed requests take the general path.
    if head.header(gzip::HEADER).is_some_and(|name| name != b"identity") {
        return Remainder::Request(Body::new(call.body()));
    }

    let Some(Route { method, handler: Handler::Unary(decode), bounds, .. }) =
        services.route(head.path())
    else {
        unreachable!("fast-path RPCs are always registered");
    };
    let request = match first_message(call.body(), bounds, *decode).await {
        Ok(request) => request,
        Err(body) => return Remainder::Request(body),
    };

    let serving =
        services.api.serve_unary(method, &Metadata::new(head.headers()), from, request, permit);
    // Free the headers, since the request may wait a long time.
    *head = Head::default();
    let encoded = serving.await;

    // The request's fixed memory charge covers up to `FREE_BYTES`. A larger response is returned to
    // the caller, which charges for it until the client has read it.
    let data = match encoded {
        Ok(data) if data.len() < FREE_BYTES.get() => data,
        Ok(data) => return Remainder::Response(Box::new(grpc::response(grpc::unary_body(data)))),
        Err(status) => return Remainder::Response(Box::new(status.into_http())),
    };
    call.respond_encoded(HEADERS, data, TRAILERS).await;
    Remainder::Nothing
}

/// Decodes the request if the body's first frame holds exactly one message, without waiting for the
/// end of the body. If the frame holds anything else, returns the complete body, including that
/// frame.
async fn first_message<T>(
    mut body: impl HttpBody<Data = Bytes, Error = Status> + Unpin + Send + 'static,
    bounds: &Bounds,
    decode: fn(Bytes) -> Result<T, Status>,
) -> Result<T, Body> {
    // Errors can be ignored here, because the body returns them again when tonic resumes reading.
    let first = body.frame().await.and_then(|frame| frame.ok()?.into_data().ok());
    if let Some(data) = &first
        && is_one_light_message(data, bounds)
        && let Ok(message) = decode(data.slice(PREFIX_BYTES..))
    {
        return Ok(message);
    }
    Err(with_prefix([first.map(|data| Ok(Frame::data(data))), None], Body::new(body)))
}

/// Whether a frame is one uncompressed message that may be decoded without queuing.
fn is_one_light_message(data: &[u8], bounds: &Bounds) -> bool {
    let Some((prefix, message)) = data.split_first_chunk() else { return false };
    framing::prefix(message.len()) == Some(*prefix) && bounds.is_light(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::encoder::encode;
    use futures::stream;
    use http_body_util::StreamBody;

    /// An encoded put request for key `k`.
    const PUT: &[u8] = b"\0\0\0\0\x03\x0a\x01k";

    async fn put(frames: &'static [&'static [u8]]) -> Result<PutRequest, Body> {
        let frames = frames.iter().map(|data| Ok(Frame::data(Bytes::from(*data))));
        let bounds = Bounds::new(PutRequest::PATH, 1 << 20, 128);
        first_message(StreamBody::new(stream::iter(frames)), &bounds, detcd_proto::decode).await
    }

    #[tokio::test]
    async fn one_whole_message_takes_the_fast_path() {
        let put = put(&[PUT]).await.expect("request should take the fast path");
        assert_eq!(encode(&put, 3).unwrap(), PUT);
    }

    #[tokio::test]
    async fn fallback_to_general_path_preserves_body() {
        const UNUSUAL: [&[&[u8]]; 7] = [
            // No message.
            &[],
            // An incomplete prefix.
            &[b"\0\0"],
            // Data after the first message.
            &[b"\0\0\0\0\x03\x0a\x01k\0", PUT, PUT],
            // A message that spans two frames.
            &[b"\0\0\0\0\x03", b"\x0a\x01k"],
            // A compressed message.
            &[b"\x01\0\0\0\x03\x0a\x01k"],
            // A wrong length.
            &[b"\0\0\0\0\0\x0a\x01k"],
            // Invalid protobuf.
            &[b"\0\0\0\0\x01\xff"],
        ];

        for frames in UNUSUAL {
            let body = put(frames).await.expect_err("request should take the general path");
            assert_eq!(body.collect().await.unwrap().to_bytes(), frames.concat());
        }
    }
}
