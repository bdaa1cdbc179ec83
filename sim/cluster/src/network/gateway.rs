//! Channels that translate gRPC requests to gateway JSON or compress them, so that any simulated
//! client can use these encodings.

use bytes::{BufMut, Bytes, BytesMut};
use detcd_proto::Channel;
use detcd_proto::transport::Wire;
use detcd_rpc::http::{DESCRIPTORS, gateway_path};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Frame;
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use std::io::Write;
use std::sync::{Arc, LazyLock};
use tonic::body::Body;
use tonic::{Code, Status};

/// The prefix of a gRPC message: one byte that says if it is compressed, and four for its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Builds the protobuf descriptors. Call it outside of a run, or it consumes the run's random
/// numbers.
pub(crate) fn prepare() {
    LazyLock::force(&DESCRIPTORS);
}

/// A channel that sends requests as gateway JSON over `json`. RPCs that the gateway does not
/// support are sent over `grpc`.
pub(crate) fn channel(json: Wire, grpc: Wire) -> Channel {
    Channel::Wire(Arc::new(move |request| {
        let (service, name) = request.uri().path()[1..].split_once('/').expect("a gRPC path");
        let Some(path) = gateway_path(service, name) else { return grpc(request) };
        let service = DESCRIPTORS.get_service_by_name(service).expect("a known service");
        let method = service.methods().find(|method| method.name() == name);
        Box::pin(call(json.clone(), path, method.expect("a known method"), request))
    }))
}

/// A channel that compresses each request message with gzip.
pub(crate) fn compressing(grpc: Wire) -> Channel {
    Channel::Wire(Arc::new(move |mut request| {
        request.headers_mut().insert("grpc-encoding", "gzip".parse().expect("a valid value"));
        grpc(request.map(|body| {
            let messages = split(body, message_end).map_ok(compress);
            Body::new(StreamBody::new(messages))
        }))
    }))
}

/// Compresses one gRPC message. Input and output include the prefix.
fn compress(message: Bytes) -> Frame<Bytes> {
    // The prefix has the compression flag set. Its length is filled in afterwards.
    let mut encoder = GzEncoder::new(vec![1, 0, 0, 0, 0], Compression::fast());
    encoder.write_all(&message[PREFIX_BYTES..]).expect("writing to a Vec cannot fail");
    let mut bytes = encoder.finish().expect("writing to a Vec cannot fail");

    let length = (bytes.len() - PREFIX_BYTES) as u32;
    bytes[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Frame::data(Bytes::from(bytes))
}

/// Makes a gRPC call through the JSON gateway, and translates the response back to gRPC.
async fn call(
    wire: Wire,
    path: &str,
    method: MethodDescriptor,
    grpc: Request<Body>,
) -> Result<Response<Body>, Status> {
    let mut request = Request::post(format!("/v3/{}", path.trim_start_matches('/')));
    let headers = [
        ("token", "authorization"),
        ("hasleader", "grpc-metadata-hasleader"),
        ("grpc-timeout", "grpc-timeout"),
    ];
    for (name, gateway_name) in headers {
        if let Some(value) = grpc.headers().get(name) {
            request = request.header(gateway_name, value);
        }
    }

    // Each request message becomes one JSON object.
    let input = method.input();
    let objects = split(grpc.into_body(), message_end).map(move |message| {
        let message = DynamicMessage::decode(input.clone(), &message?[PREFIX_BYTES..]);
        let json = serde_json::to_vec(&message.expect("message should decode"));
        Ok::<_, Status>(Frame::data(Bytes::from(json.expect("a message is JSON"))))
    });
    let response = wire(request.body(Body::new(StreamBody::new(objects))).expect("valid")).await?;

    // Each line of the response becomes one message. gRPC expects a status after the last.
    let output = method.output();
    let is_stream = method.is_server_streaming();
    let messages = split(response.into_body(), line_end)
        .map(move |line| json_to_grpc(&output, is_stream, &line?));
    let mut trailers = HeaderMap::new();
    Status::ok("").add_header(&mut trailers)?;
    let frames = messages.chain(stream::iter([Ok(Frame::trailers(trailers))]));
    Ok(Response::new(Body::new(StreamBody::new(frames))))
}

/// The length of the first gRPC message with its prefix; `None` if it is incomplete.
pub(crate) fn message_end(bytes: &[u8]) -> Option<usize> {
    let length_bytes = bytes.get(1..)?.first_chunk()?;
    let end = PREFIX_BYTES + u32::from_be_bytes(*length_bytes) as usize;
    if end <= bytes.len() { Some(end) } else { None }
}

/// The length of the first line with its newline; `None` if it is incomplete.
pub(crate) fn line_end(bytes: &[u8]) -> Option<usize> {
    bytes.iter().position(|byte| *byte == b'\n').map(|at| at + 1)
}

/// Splits a body into items. `end` returns the length of the first item in a buffer, if it is
/// complete. Bytes that remain at the end of the body are the last item.
fn split(body: Body, end: fn(&[u8]) -> Option<usize>) -> impl Stream<Item = Result<Bytes, Status>> {
    // The state is the body and the buffered bytes, or `None` after the last item.
    let start = Some((BodyDataStream::new(body), BytesMut::new()));
    stream::unfold(start, move |state| async move {
        let (mut body, mut buffer) = state?;
        loop {
            if let Some(end) = end(&buffer) {
                return Some((Ok(buffer.split_to(end).freeze()), Some((body, buffer))));
            }
            match body.next().await {
                Some(Ok(data)) => buffer.put(data),
                Some(Err(status)) => return Some((Err(status), None)),
                None if buffer.is_empty() => return None,
                None => return Some((Ok(buffer.freeze()), None)),
            }
        }
    })
}

/// Parses a JSON response, or a line of a stream. Returns `None` if it is malformed.
pub(crate) fn parse_response(
    kind: &MessageDescriptor,
    is_stream: bool,
    json: &[u8],
) -> Option<Result<DynamicMessage, Status>> {
    let json: Value = serde_json::from_slice(json).ok()?;

    // A stream wraps each line in `error` or `result`. A unary response has no such wrapper.
    let error = if json["error"].is_object() { &json["error"] } else { &json };
    if let (Some(code), Some(text)) = (error["code"].as_i64(), error["message"].as_str()) {
        // This is the gateway's documented error for a very deep transaction. The model knows it by
        // its gRPC name, and checks that the transaction is indeed over the limit.
        if text.starts_with("recursion limit exceeded") {
            return Some(Err(detcd_proto::to_status(detcd_proto::Error::TooManyOps)));
        }
        return Some(Err(Status::new(Code::from(code as i32), text)));
    }

    let json = if is_stream { &json["result"] } else { &json };
    DynamicMessage::deserialize(kind.clone(), json).ok().map(Ok)
}

/// Turns a JSON response, or a line of a stream, into a gRPC message or an error.
fn json_to_grpc(
    kind: &MessageDescriptor,
    is_stream: bool,
    json: &[u8],
) -> Result<Frame<Bytes>, Status> {
    let message = parse_response(kind, is_stream, json).expect("the gateway responds in JSON")?;
    let mut bytes = vec![0]; // Not compressed.
    bytes.put_u32(message.encoded_len() as u32);
    message.encode_raw(&mut bytes);
    Ok(Frame::data(bytes.into()))
}
