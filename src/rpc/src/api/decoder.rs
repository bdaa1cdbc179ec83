//! Decodes messages from a request body, leaving validation to tonic.

use bytes::{Buf, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Status};
use tonic_prost::ProstDecoder;
use wire_tonic::Streaming;
use wire_tonic::codec::{DecodeBuf, Decoder};

/// An uncompressed request body.
pub(crate) struct Messages {
    pub(crate) body: Body,
    /// The maximum message size. Larger messages are rejected.
    pub(crate) bytes_max: usize,
}

impl Messages {
    /// Decodes the requests of a client-streaming RPC.
    pub(super) fn stream<M: Message + Default + 'static>(self) -> Streaming<M> {
        Streaming::new_request(ProstDecoder::default(), self.body, None, Some(self.bytes_max))
    }
}

/// Reads a body that holds a single request, and returns the encoded message.
pub(crate) async fn single(request: Request<Messages>) -> Result<Request<Bytes>, Status> {
    let (metadata, extensions, Messages { body, bytes_max }) = request.into_parts();
    let mut messages = Streaming::new_request(Undecoded, body, None, Some(bytes_max));
    let Some(message) = messages.message().await? else {
        return Err(Status::internal("Missing request message."));
    };

    // A unary body has already been truncated after its first message. The error matches grpc-go.
    if messages.message().await?.is_some() {
        return Err(Status::internal(
            "cardinality violation: received multiple request messages for \
             non-client-streaming RPC",
        ));
    }
    Ok(Request::from_parts(metadata, extensions, message))
}

/// Like [`single`], but also decodes the message.
pub(super) async fn decoded<M: Message + Default>(
    request: Request<Messages>,
) -> Result<Request<M>, Status> {
    let (metadata, extensions, message) = single(request).await?.into_parts();
    Ok(Request::from_parts(metadata, extensions, detcd_proto::decode(message)?))
}

/// A decoder that returns each message's raw bytes.
struct Undecoded;

impl Decoder for Undecoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
