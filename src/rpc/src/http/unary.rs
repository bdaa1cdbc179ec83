//! The fast path for Range, Put and Txn: serves a short, valid request that arrives in one frame.
//!
//! tonic treats every call as two streams, with a buffer of 8 KiB for each. That costs more than
//! the read or write itself. A request that is unusual in any way still goes to tonic, so tonic
//! alone decides what is malformed.

use crate::api::framing::{self, PREFIX_BYTES};
use crate::api::handler::{UnaryCall, UnaryRequest};
use crate::api::interceptor::LARGE_RESPONSE_BYTES;
use crate::api::metadata::Metadata;
use crate::api::table::KvApi;
use crate::http::grpc::Services;
use crate::http::gzip;
use crate::http::request_body::operations;
use crate::http::resumed::resumed;
use bytes::Bytes;
use detcd_env::Threshold;
use detcd_env::spawn_blocking;
use detcd_net::http2::{Call, Head};
use detcd_proto::etcdserverpb::TxnRequest;
use detcd_server::admission::{FREE_BYTES, Permit, Work};
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::{Body as HttpBody, Frame};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::http::Extensions;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

/// The longest request of the fast path. Any configured limit is higher, and needs no check here.
const REQUEST_BYTES_MAX: Threshold = Threshold::new("unary/request-bytes-max", 16 << 10, 16);
/// The maximum number of operations in a transaction on the fast path. More would take more memory
/// than such a call is charged for.
const OPERATIONS_MAX: usize = 128;
/// `:status: 200` and `content-type: application/grpc`, in HPACK.
const HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// `grpc-status: 0`, in HPACK.
const TRAILERS: &[u8] = b"\x00\x0bgrpc-status\x010";

/// The work that the fast path leaves to its caller.
pub(crate) enum Rest {
    Nothing,
    /// The request must go to tonic. This is its whole body, and its headers are unchanged.
    Request(Body),
    /// An error or a long response must still be sent.
    Response(Box<Response<Body>>),
}

/// Responds to a call whose request is a `T`. `from` has the client's certificate and address.
pub(crate) async fn respond<T: UnaryRequest<Adapter = KvApi>>(
    services: &Services,
    from: &Extensions,
    head: &mut Head,
    call: &Call,
    permit: &Permit,
) -> Rest {
    // Compressed requests take the general path.
    if head.header(gzip::HEADER).is_some_and(|name| name != b"identity") {
        return Rest::Request(Body::new(call.body()));
    }
    let message: T = match first_message(call.body()).await {
        Ok(message) => message,
        Err(body) => return Rest::Request(body),
    };

    let api = &*services.kv.api;
    let mut started = api.interceptor.begin(
        T::method(&services.kv),
        &Metadata::new(head.headers()),
        from,
        &message,
        T::SUBJECT,
        permit.clone(),
    );
    // A call may wait for long, and should not hold its headers meanwhile.
    *head = Head::default();

    let reply = match api.interceptor.admit_unary(&mut started).await {
        Ok(caller) => message.handle(UnaryCall::new(api, &caller, started.record())).await,
        Err(refusal) => Err(refusal),
    };
    let bytes = api.interceptor.end(started, reply.as_ref());

    // A long response is encoded on the blocking pool, so that this thread stays responsive.
    let encoded = match reply {
        Ok(long) if bytes > LARGE_RESPONSE_BYTES.get() => {
            Box::pin(async {
                let turn = permit.turn(Work::Read).await;
                spawn_blocking(move || {
                    // The slot in the fair queue of costly reads is held until the encoding is
                    // done.
                    let _turn = turn;
                    encode(&long, bytes)
                })
                .await
            })
            .await
        }
        Ok(short) => encode(&short, bytes),
        Err(status) => Err(status),
    };

    // The call's fixed memory charge covers up to `FREE_BYTES`. A longer response goes to the
    // caller, which charges for it until the client has read it.
    let data = match encoded {
        Ok(data) if data.len() < FREE_BYTES.get() => data,
        Ok(data) => return Rest::Response(Box::new(response(data))),
        Err(status) => return Rest::Response(Box::new(status.into_http())),
    };
    call.respond_encoded(HEADERS, data, TRAILERS).await;
    Rest::Nothing
}

/// Decodes the request if the first frame of the body is exactly one message. It does not wait for
/// the end of the body. Otherwise it returns the body, with that frame put back.
async fn first_message<T: UnaryRequest>(
    mut body: impl HttpBody<Data = Bytes, Error = Status> + Unpin + Send + 'static,
) -> Result<T, Body> {
    // An error can be dropped here, because the body returns it again when tonic reads on.
    let first = body.frame().await.and_then(|frame| frame.ok()?.into_data().ok());
    if let Some(message) = first.as_ref().and_then(decode) {
        return Ok(message);
    }
    Err(resumed([first.map(|data| Ok(Frame::data(data))), None], Body::new(body)))
}

/// Decodes a frame; `None` unless it is one uncompressed message within the limits above.
fn decode<T: UnaryRequest>(data: &Bytes) -> Option<T> {
    let length = data.len().checked_sub(PREFIX_BYTES)?;
    if length > REQUEST_BYTES_MAX.get() || !data.starts_with(&framing::prefix(length)?) {
        return None;
    }
    if T::PATH == TxnRequest::PATH && operations(&data[PREFIX_BYTES..]) > OPERATIONS_MAX {
        return None;
    }
    T::decode(data.slice(PREFIX_BYTES..)).ok()
}

/// Encodes a message of this length, with its prefix.
fn encode(message: &impl Message, bytes: usize) -> Result<Vec<u8>, Status> {
    let prefix = framing::prefix(bytes)
        .ok_or_else(|| Status::resource_exhausted("the response is longer than 4 GiB"))?;
    let mut data = Vec::with_capacity(PREFIX_BYTES + bytes);
    data.extend(prefix);
    message.encode_raw(&mut data);
    Ok(data)
}

/// A successful gRPC response with this encoded message.
fn response(data: Vec<u8>) -> Response<Body> {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Some(Ok(Frame::data(data.into()))), Some(Ok(Frame::trailers(trailers)))];
    let mut response = Response::new(resumed(frames, Body::empty()));
    *response.headers_mut() = HeaderMap::from_iter([(CONTENT_TYPE, GRPC_CONTENT_TYPE)]);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_proto::etcdserverpb::PutRequest;
    use futures::stream;
    use http_body_util::StreamBody;

    /// A put of the key `k`.
    const PUT: &[u8] = b"\0\0\0\0\x03\x0a\x01k";

    async fn put(frames: &'static [&'static [u8]]) -> Result<PutRequest, Body> {
        let frames = frames.iter().map(|data| Ok(Frame::data(Bytes::from(*data))));
        first_message(StreamBody::new(stream::iter(frames))).await
    }

    #[tokio::test]
    async fn one_whole_message_takes_the_fast_path() {
        let put = put(&[PUT]).await.expect("the fast path");
        assert_eq!(encode(&put, 3).expect("it is short"), PUT);
    }

    #[tokio::test]
    async fn any_other_request_keeps_all_its_bytes_for_the_library() {
        const UNUSUAL: [&[&[u8]]; 7] = [
            &[],
            &[b"\0\0"],
            &[b"\0\0\0\0\x03\x0a\x01k\0", PUT, PUT],
            &[b"\0\0\0\0\x03", b"\x0a\x01k"],
            &[b"\x01\0\0\0\x03\x0a\x01k"],
            &[b"\0\0\0\0\0\x0a\x01k"],
            &[b"\0\0\0\0\x01\xff"],
        ];
        for frames in UNUSUAL {
            let body = put(frames).await.expect_err("it is unusual");
            assert_eq!(body.collect().await.expect("a sound body").to_bytes(), frames.concat());
        }
    }
}
