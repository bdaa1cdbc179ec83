//! Splits a request body into messages, and admits each through its `Bounds` before decoding it.

use crate::api::bounds::Bounds;
use bytes::{Buf, Bytes};
use detcd_server::admission::Permit;
use futures::stream::{self, BoxStream};
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Status};
use wire_tonic::Streaming;
use wire_tonic::codec::{DecodeBuf, Decoder};

/// The requests of a client-streaming RPC. An error ends the stream.
pub(super) type Requests<M> = BoxStream<'static, Result<M, Status>>;

/// The messages in an uncompressed request body.
pub(crate) struct Messages {
    /// Boxed to keep the futures that pass it along small.
    encoded: Box<Streaming<Bytes>>,
    bounds: Bounds,
    permit: Permit,
}

impl Messages {
    pub(crate) fn new(body: Body, bounds: Bounds, permit: Permit) -> Messages {
        let encoded = Streaming::new_request(RawDecoder, body, None, Some(bounds.bytes_max));
        Messages { encoded: Box::new(encoded), bounds, permit }
    }

    /// Decodes the requests of a client-streaming RPC.
    pub(super) fn stream<M: Message + Default + 'static>(self) -> Requests<M> {
        Box::pin(stream::try_unfold(self, |mut messages| async {
            let Some(message) = messages.next().await? else { return Ok(None) };
            Ok(Some((detcd_proto::decode(message)?, messages)))
        }))
    }

    /// Returns the next encoded message once it may be decoded, or `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(message) = self.encoded.message().await? else { return Ok(None) };
        self.bounds.admit(&message, &self.permit).await?;
        Ok(Some(message))
    }
}

/// Reads the request of a unary RPC, and returns the encoded message.
pub(crate) async fn single(request: Request<Messages>) -> Result<Request<Bytes>, Status> {
    at_most_one(request).await?.ok_or_else(|| Status::unknown("EOF"))
}

/// Returns the only message in a body, or `None` if it is empty. For an empty body, grpc-go's error
/// depends on the kind of RPC.
async fn at_most_one(request: Request<Messages>) -> Result<Option<Request<Bytes>>, Status> {
    let (metadata, extensions, Messages { mut encoded, bounds, permit }) = request.into_parts();
    let Some(message) = encoded.message().await? else { return Ok(None) };

    // A unary body has already been truncated after its first message. The error matches grpc-go.
    if encoded.message().await?.is_some() {
        return Err(Status::internal(
            "cardinality violation: received multiple request messages for \
             non-client-streaming RPC",
        ));
    }

    bounds.admit(&message, &permit).await?;
    Ok(Some(Request::from_parts(metadata, extensions, message)))
}

/// Reads and decodes the request of a server-streaming RPC.
pub(super) async fn decoded<M: Message + Default>(
    request: Request<Messages>,
) -> Result<Request<M>, Status> {
    let Some(request) = at_most_one(request).await? else {
        return Err(Status::internal(
            "cardinality violation: received no request message from non-client-streaming RPC",
        ));
    };

    let (metadata, extensions, message) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, detcd_proto::decode(message)?))
}

/// A decoder that returns each message's raw bytes.
struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
