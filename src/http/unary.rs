//! A short way for the most frequent calls: a valid message that arrives in one frame.
//!
//! The gRPC library treats every call as two streams, with a buffer of 8 KiB for each. That costs
//! more than the read or write itself. Every request that is unusual in any way still goes to the
//! library, so the library alone decides what is an error.

use crate::api::front::LongAnswer;
use crate::env::aside;
use crate::http::resumed::{Next, resumed};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use prost::Message;
use std::mem::take;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};

/// The bytes before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// The longest frame of HTTP/2. No limit on the size of requests is as low.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Answers a request with `method`. Returns `None` and leaves the request whole if it is unusual.
pub async fn answer<'a, T: Message + Default, R: Message + 'static>(
    request: &mut Request<Body>,
    method: impl FnOnce(tonic::Request<T>) -> BoxFuture<'a, Result<tonic::Response<R>, Status>>,
) -> Option<Response<Body>> {
    if request.headers().get("grpc-encoding").is_some_and(|name| name != "identity") {
        return None;
    }
    let called = {
        let message = only_message(request.body_mut()).await?;
        let metadata = MetadataMap::from_headers(take(request.headers_mut()));
        method(tonic::Request::from_parts(metadata, take(request.extensions_mut()), message))
    };
    let long = match called.await {
        Ok(long) if long.extensions().get::<LongAnswer>().is_some() => long.into_inner(),
        Ok(short) => return Some(response(short.get_ref())),
        Err(status) => return Some(status.into_http()),
    };
    Some(Box::pin(aside(move || response(&long))).await)
}

/// Takes the message out of a body that has nothing else. Any other body stays as it is.
async fn only_message<T: Message + Default>(body: &mut Body) -> Option<T> {
    let mut frames = [next(body).await, None];
    if let Some(message) = decode(&frames[0]) {
        frames[1] = next(body).await;
        if frames[1].is_none() {
            return Some(message);
        }
    }
    *body = resumed(frames, take(body));
    None
}

/// The next frame that is not empty. Some clients end each request with an empty one.
async fn next(body: &mut Body) -> Next {
    loop {
        let frame = body.frame().await;
        if !data(&frame).is_some_and(Bytes::is_empty) {
            return frame;
        }
    }
}

fn data(frame: &Next) -> Option<&Bytes> {
    frame.as_ref()?.as_ref().ok()?.data_ref()
}

fn decode<T: Message + Default>(frame: &Next) -> Option<T> {
    let (&[0, length @ ..], message) = data(frame)?.split_first_chunk::<PREFIX_BYTES>()? else {
        return None;
    };
    if u32::from_be_bytes(length) as usize != message.len() || message.len() > REQUEST_BYTES_MAX {
        return None;
    }
    // Without the copy, a call that waits would keep the connection's read buffer in memory.
    T::decode(Bytes::copy_from_slice(message)).ok()
}

fn response(message: &impl Message) -> Response<Body> {
    let Ok(length) = u32::try_from(message.encoded_len()) else {
        return Status::resource_exhausted("the answer is longer than 4 GiB").into_http();
    };
    let mut data = Vec::with_capacity(PREFIX_BYTES + length as usize);
    data.push(0);
    data.extend(length.to_be_bytes());
    message.encode_raw(&mut data);
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Some(Ok(Frame::data(data.into()))), Some(Ok(Frame::trailers(trailers)))];
    let mut response = Response::new(resumed(frames, Body::empty()));
    *response.headers_mut() = HeaderMap::from_iter([(CONTENT_TYPE, GRPC_CONTENT_TYPE)]);
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::etcdserverpb::PutRequest;
    use futures::{FutureExt, stream};
    use http_body_util::StreamBody;

    /// A put of the key `k`.
    const PUT: &[u8] = b"\0\0\0\0\x03\x0a\x01k";

    fn request(frames: &'static [&'static [u8]]) -> Request<Body> {
        let frames = frames.iter().map(|data| Ok::<_, Status>(Frame::data(Bytes::from(*data))));
        Request::new(Body::new(StreamBody::new(stream::iter(frames))))
    }

    async fn echo(request: &mut Request<Body>) -> Option<Response<Body>> {
        let echo = async |put: tonic::Request<PutRequest>| Ok(put.into_inner().into());
        answer::<_, PutRequest>(request, |put| echo(put).boxed()).await
    }

    #[tokio::test]
    async fn one_whole_message_is_answered() {
        for frames in [&[PUT][..], &[PUT, b""]] {
            let response = echo(&mut request(frames)).await.expect("the short way");
            assert_eq!(response.headers()[CONTENT_TYPE], "application/grpc");
            let body = response.into_body().collect().await.expect("a sound body");
            assert_eq!(body.trailers().expect("a status")["grpc-status"], "0");
            assert_eq!(body.to_bytes(), PUT);
        }
    }

    #[tokio::test]
    async fn any_other_request_keeps_all_its_bytes_for_the_library() {
        const UNUSUAL: [&[&[u8]]; 7] = [
            &[],
            &[b"\0\0"],
            &[PUT, PUT, PUT],
            &[b"\0\0\0\0\x03", b"\x0a\x01k"],
            &[b"\x01\0\0\0\x03\x0a\x01k"],
            &[b"\0\0\0\0\0\x0a\x01k"],
            &[b"\0\0\0\0\x01\xff"],
        ];
        for frames in UNUSUAL {
            let mut request = request(frames);
            assert!(echo(&mut request).await.is_none(), "{frames:?}");
            let body = request.into_body().collect().await.expect("a sound body");
            assert_eq!(body.to_bytes(), frames.concat());
        }
        let mut zipped = request(&[PUT]);
        zipped.headers_mut().insert("grpc-encoding", HeaderValue::from_static("gzip"));
        assert!(echo(&mut zipped).await.is_none());
    }
}
