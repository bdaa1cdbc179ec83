//! Channels that translate their calls to JSON or compress them, so that any client can do that.

use bytes::{BufMut, Bytes, BytesMut};
use detcd_proto::Channel;
use detcd_proto::transport::Wire;
use detcd_server::http::gateway_path;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Frame;
use hyper::header::HeaderMap;
use hyper::{Request, Response};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde_json::Value;
use std::io::Write;
use std::sync::{Arc, LazyLock};
use tonic::body::Body;
use tonic::{Code, Status};

/// The bytes before a message of gRPC.
const PREFIX_BYTES: usize = 5;

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(detcd_proto::DESCRIPTORS).expect("they are valid"));

/// Builds the descriptors. This must not happen in a run: it would draw from its random numbers.
pub(crate) fn prepare() {
    LazyLock::force(&POOL);
}

/// Sends JSON over `json`. Calls that the gateway lacks go over `grpc`.
pub(crate) fn channel(json: Wire, grpc: Wire) -> Channel {
    Channel::Wire(Arc::new(move |request| {
        let (service, name) = request.uri().path()[1..].split_once('/').expect("a gRPC path");
        let Some(path) = gateway_path(service, name) else { return grpc(request) };
        let service = POOL.get_service_by_name(service).expect("a known service");
        let method = service.methods().find(|method| method.name() == name);
        Box::pin(call(json.clone(), path, method.expect("a known method"), request))
    }))
}

/// Compresses each message with gzip.
pub(crate) fn compressing(grpc: Wire) -> Channel {
    let compress = |message: Bytes| {
        let mut encoder = GzEncoder::new(vec![1, 0, 0, 0, 0], Compression::fast());
        encoder.write_all(&message[PREFIX_BYTES..]).expect("a vector takes everything");
        let mut bytes = encoder.finish().expect("a vector takes everything");
        let length = (bytes.len() - PREFIX_BYTES) as u32;
        bytes[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Frame::data(Bytes::from(bytes))
    };
    Channel::Wire(Arc::new(move |mut request| {
        request.headers_mut().insert("grpc-encoding", "gzip".parse().expect("a valid value"));
        grpc(
            request
                .map(|body| Body::new(StreamBody::new(split(body, message_end).map_ok(compress)))),
        )
    }))
}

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
    for (name, in_json) in headers {
        if let Some(value) = grpc.headers().get(name) {
            request = request.header(in_json, value);
        }
    }
    let (input, output) = (method.input(), method.output());
    let objects = split(grpc.into_body(), message_end).map(move |message| {
        let message = DynamicMessage::decode(input.clone(), &message?[PREFIX_BYTES..]);
        let json = serde_json::to_vec(&message.expect("it was just encoded"));
        Ok::<_, Status>(Frame::data(Bytes::from(json.expect("a message is JSON"))))
    });
    let response = wire(request.body(Body::new(StreamBody::new(objects))).expect("valid")).await?;
    let line_end = |bytes: &[u8]| bytes.iter().position(|byte| *byte == b'\n').map(|at| at + 1);
    let is_stream = method.is_server_streaming();
    let messages =
        split(response.into_body(), line_end).map(move |line| frame(&output, is_stream, &line?));
    let mut trailers = HeaderMap::new();
    Status::ok("").add_header(&mut trailers)?;
    let frames = messages.chain(stream::iter([Ok(Frame::trailers(trailers))]));
    Ok(Response::new(Body::new(StreamBody::new(frames))))
}

fn message_end(bytes: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes(*bytes.get(1..)?.first_chunk()?) as usize;
    Some(PREFIX_BYTES + length).filter(|end| *end <= bytes.len())
}

/// Splits a body where `end` says, and at its end.
fn split(body: Body, end: fn(&[u8]) -> Option<usize>) -> impl Stream<Item = Result<Bytes, Status>> {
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
                None => return (!buffer.is_empty()).then(|| (Ok(buffer.freeze()), None)),
            }
        }
    })
}

/// Turns a JSON response, or a line of a stream, into a gRPC message or an error.
fn frame(kind: &MessageDescriptor, is_stream: bool, json: &[u8]) -> Result<Frame<Bytes>, Status> {
    let json: Value = serde_json::from_slice(json).expect("the gateway responds in JSON");
    let error = if json["error"].is_object() { &json["error"] } else { &json };
    if let (Some(code), Some(text)) = (error["code"].as_i64(), error["message"].as_str()) {
        return Err(Status::new(Code::from(code as i32), text));
    }
    let json = if is_stream { &json["result"] } else { &json };
    let message = DynamicMessage::deserialize(kind.clone(), json).expect("JSON of this message");
    let mut bytes = vec![0];
    bytes.put_u32(message.encoded_len() as u32);
    message.encode_raw(&mut bytes);
    Ok(Frame::data(bytes.into()))
}
