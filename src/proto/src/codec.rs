//! A tonic codec that is not generic over the protobuf types, so tonic's code is compiled only
//! once.

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use wire_tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Decodes a gRPC message without its prefix. Byte fields reference `bytes` without copying.
///
/// # Errors
/// Returns `Internal` if the message is malformed, as the gRPC specification requires.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Converts messages of type `T` to and from bytes.
pub(crate) struct Conversion<T> {
    pub(crate) encode: fn(T) -> Bytes,
    pub(crate) decode: fn(Bytes) -> Result<T, Status>,
}

/// Passes through messages that are already encoded.
pub(crate) const UNCHANGED: Conversion<Bytes> = Conversion { encode: |bytes| bytes, decode: Ok };

impl<T: Send + 'static> Codec for Conversion<T> {
    type Encode = T;
    type Decode = T;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Conversion { ..*self }
    }

    fn decoder(&mut self) -> Self {
        Conversion { ..*self }
    }
}

impl<T> Encoder for Conversion<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put((self.encode)(message));
        Ok(())
    }
}

impl<T> Decoder for Conversion<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        (self.decode)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}
