//! A codec for tonic that is not generic in the messages, so that tonic's code is compiled once.

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::Status;
use wire_tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// Decodes a gRPC message without its prefix. Its fields of bytes share the memory of `bytes`.
///
/// # Errors
/// `Internal` if it is malformed, as the gRPC specification demands.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Turns messages of the type `T` into bytes and back.
pub(crate) struct Conversion<T> {
    pub(crate) encode: fn(T) -> Bytes,
    pub(crate) decode: fn(Bytes) -> Result<T, Status>,
}

/// Passes on messages that are encoded already.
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
