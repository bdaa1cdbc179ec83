//! Decompresses gRPC request messages. Responses are never compressed.
//!
//! tonic could do this, but in a single step and before admission control has reserved memory for
//! the result. Instead, we first check the uncompressed length in the gzip trailer (RFC 1952). Once
//! `request_body` has reserved that much memory, the message is decompressed incrementally,
//! yielding to other tasks between steps. A fair queue limits how many messages are decompressed
//! concurrently, because two kilobytes of input can expand to two megabytes.

use crate::api::framing::{self, PREFIX_BYTES};
use crate::http::request_body;
use bytes::{Buf, Bytes, BytesMut};
use detcd_env::Threshold;
use detcd_env::yield_now;
use detcd_proto::{Error, to_status};
use detcd_server::admission::{Permit, WorkKind};
use flate2::write::GzDecoder;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Request;
use hyper::body::Frame;
use std::io::{self, Write};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;

pub(crate) const HEADER: &str = "grpc-encoding";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// The number of compressed bytes to decode between yields. flate2 limits their output to 32 KiB.
const STEP_BYTES: Threshold = Threshold::new("gzip/step-bytes", 1 << 10, 16);
/// Each core decompresses four messages up to this size at a time, or one longer message.
const SHORT_BYTES_MAX: Threshold = Threshold::new("gzip/short-bytes-max", 16 << 10, 16);

/// Wraps a request to decompress its body. `bytes_max` applies before and after decompression.
///
/// # Errors
/// Fails if the encoding is unknown. All error messages match grpc-go's.
pub(crate) fn with_decompression(
    mut request: Request<Body>,
    permit: &Permit,
    bytes_max: usize,
) -> Result<Request<Body>, Status> {
    let Some(encoding) = request.headers_mut().remove(HEADER) else { return Ok(request) };
    match encoding.as_bytes() {
        b"" | b"identity" => Ok(request),
        b"gzip" => Ok(request.map(|body| {
            // Reserve memory for the compressed bytes. The empty path turns off the checks for
            // specific RPCs, which apply after decompression.
            let body = request_body::admitted(body, "", permit.clone(), bytes_max);
            let messages = Messages {
                body,
                input: BytesMut::new(),
                bytes_max,
                permit: permit.clone(),
                announced: None,
            };
            Body::new(StreamBody::new(stream::try_unfold(messages, Messages::next)))
        })),
        other => Err(Status::unimplemented(format!(
            "grpc: Decompressor is not installed for grpc-encoding \"{}\"",
            other.escape_ascii()
        ))),
    }
}

/// A request's messages, each of which may or may not be compressed.
struct Messages {
    body: Body,
    input: BytesMut,
    bytes_max: usize,
    permit: Permit,
    /// A compressed message whose prefix has been passed on, and its uncompressed length.
    announced: Option<(Bytes, usize)>,
}

impl Messages {
    /// The next frame of the decompressed body, for `stream::try_unfold`.
    async fn next(mut self) -> Result<Option<(Frame<Bytes>, Messages)>, Status> {
        loop {
            if let Some((input, length)) = self.announced.take() {
                let output = decompress_when_scheduled(input, length, &self.permit).await?;
                return Ok(Some((Frame::data(output), self)));
            }

            if let Some(message) = self.split_message() {
                let is_compressed = message[0] == 1;
                if !is_compressed {
                    return Ok(Some((Frame::data(message), self)));
                }

                let input = message.slice(PREFIX_BYTES..);
                let length = declared_length(&input, self.bytes_max)?;
                if length == 0 {
                    // The prefix completes an empty message, so verify the checksum first.
                    decompress_when_scheduled(input, length, &self.permit).await?;
                } else {
                    self.announced = Some((input, length));
                }

                // The reader reserves memory for the message when it sees the prefix.
                let prefix = framing::prefix(length).expect("the length was read from four bytes");
                return Ok(Some((Frame::data(Bytes::copy_from_slice(&prefix)), self)));
            }

            // No complete message is buffered, so keep reading.
            match self.body.frame().await.transpose()? {
                Some(frame) => self.input.extend_from_slice(&frame.into_data().unwrap_or_default()),
                None if self.input.is_empty() => return Ok(None),
                None => return Err(Status::internal("unexpected EOF")),
            }
        }
    }

    /// Takes the first message, including its prefix, if it is complete.
    fn split_message(&mut self) -> Option<Bytes> {
        let bytes = PREFIX_BYTES + framing::length(&self.input)?;
        if self.input.len() < bytes {
            return None;
        }
        Some(self.input.split_to(bytes).freeze())
    }
}

/// Returns the uncompressed length from the gzip trailer. Fails if it exceeds `bytes_max`.
fn declared_length(input: &[u8], bytes_max: usize) -> Result<usize, Status> {
    let length = match input.last_chunk() {
        Some(end) if input.starts_with(GZIP_MAGIC) => u32::from_le_bytes(*end) as usize,
        _ => return Err(corrupt(io::Error::other("gzip: invalid header"))),
    };
    if length > bytes_max {
        let text = "grpc: received message after decompression larger than max";
        return Err(Status::resource_exhausted(format!("{text} {bytes_max}")));
    }
    Ok(length)
}

/// Waits in the fair queue, then decompresses a message. A separate task holds the turn, because a
/// stream whose client reads no responses is not polled and would block the queue.
async fn decompress_when_scheduled(
    input: Bytes,
    length: usize,
    permit: &Permit,
) -> Result<Bytes, Status> {
    permit.await_server();

    // The queue admits a cost of 4 per core; see `SHORT_BYTES_MAX`.
    let cost = if length > SHORT_BYTES_MAX.get() { 4 } else { 1 };
    let mut queue_slot = permit.queue(WorkKind::Decompress, cost);
    let (mut done, result) = oneshot::channel();

    tokio::spawn(async move {
        let work = async {
            queue_slot.ready().await;
            decompress(input, length).await
        };
        let output = tokio::select! {
            biased;
            () = done.closed() => return,
            output = work => output,
        };
        let _caller_is_gone = done.send(output);
    });
    result.await.map_err(|_| to_status(Error::Stopped))?.map_err(corrupt)
}

/// Decompresses a message in steps. Fails unless all of `input` expands to exactly `length` bytes.
async fn decompress(mut input: Bytes, length: usize) -> io::Result<Bytes> {
    let mut decoder = GzDecoder::new(Vec::with_capacity(length));
    while !input.is_empty() {
        yield_now().await;
        let taken = decoder.write(&input[..input.len().min(STEP_BYTES.get())])?;
        if taken == 0 || decoder.get_ref().len() > length {
            return Err(io::Error::other("gzip: invalid checksum"));
        }
        input.advance(taken);
    }

    // This verifies the checksum and the length in the trailer.
    Ok(decoder.finish()?.into())
}

fn corrupt(error: io::Error) -> Status {
    Status::internal(format!("grpc: failed to decompress the message: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use proptest::prelude::*;
    use tonic::Code;

    const BYTES_MAX: usize = 200_000;

    fn message(flag: u8, data: &[u8]) -> Vec<u8> {
        [&[flag][..], &(data.len() as u32).to_be_bytes(), data].concat()
    }

    fn gzip(data: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(data).unwrap();
        encoder.finish().unwrap()
    }

    /// Returns the decompressed output and the final status code.
    fn expand(body: &[u8], frame_bytes: usize) -> (Vec<u8>, Code) {
        let frame = |data| Ok::<_, Status>(Frame::data(Bytes::copy_from_slice(data)));
        let frames: Vec<_> = body.chunks(frame_bytes).map(frame).collect();
        let body = Body::new(StreamBody::new(stream::iter(frames)));
        let request = Request::builder().header(HEADER, "gzip").body(body).unwrap();
        let request = with_decompression(request, &Permit::default(), BYTES_MAX).unwrap();
        let mut body = request.into_body();
        let mut output = Vec::new();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        while let Some(frame) = runtime.block_on(body.frame()) {
            match frame {
                Ok(frame) => output.extend_from_slice(&frame.into_data().unwrap()),
                Err(status) => return (output, status.code()),
            }
        }
        (output, Code::Ok)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn compressed_and_uncompressed_messages_round_trip(
            messages in prop::collection::vec(
                (any::<bool>(), prop::collection::vec(any::<u8>(), 0..3000), 0..30_usize), 1..4),
            frame_bytes in prop_oneof![1..9_usize, 9..50_000_usize],
        ) {
            let mut body = Vec::new();
            let mut expected = Vec::new();
            for (is_compressed, part, times) in messages {
                let data = part.repeat(times);
                let sent = if is_compressed { gzip(&data) } else { data.clone() };
                body.extend(message(is_compressed.into(), &sent));
                expected.extend(message(0, &data));
            }
            prop_assert!(expand(&body, frame_bytes) == (expected, Code::Ok));
        }
    }

    #[test]
    fn oversized_or_corrupt_message_is_never_fully_delivered() {
        let bomb = gzip(&vec![0; BYTES_MAX + 1]);
        assert_eq!(expand(&message(1, &bomb), 1000), (Vec::new(), Code::ResourceExhausted));

        // A gzip stream ends with a 4-byte checksum and the 4-byte uncompressed length.
        let valid = gzip(&[7; 1000]);
        let (data, trailer) = valid.split_at(valid.len() - 8);
        let length = &trailer[4..];
        let cases = [
            ("understated length", [&bomb[..bomb.len() - 4], length].concat()),
            ("wrong checksum", [data, &[0; 4], length].concat()),
            ("truncated data", [&data[..data.len() - 3], trailer].concat()),
            ("two streams", [&valid[..], &valid].concat()),
            ("not gzip", b"this is no gzip".to_vec()),
            ("empty", Vec::new()),
        ];

        let complete_bytes = message(0, &[7; 1000]).len();
        for (name, case) in cases {
            let (output, code) = expand(&message(1, &case), 1000);
            assert_eq!(code, Code::Internal, "{name}");
            assert!(output.len() < complete_bytes, "{name}");
        }
    }
}
