//! Hand-encoded HTTP/2 frames (RFC 9113), for clients that deliberately misbehave.

use bytes::BufMut;

// Frame types.
pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const WINDOW_UPDATE: u8 = 8;

// Frame flags.
pub(super) const NO_FLAGS: u8 = 0;
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;

/// The stream ID of frames that concern the whole connection.
pub(super) const CONNECTION: u32 = 0;

/// A frame, which need not be valid.
pub(super) struct Frame {
    kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    pub(super) payload: Vec<u8>,
}

impl Frame {
    pub(super) fn new(kind: u8, flags: u8, stream: u32, payload: impl Into<Vec<u8>>) -> Frame {
        Frame { kind, flags, stream, payload: payload.into() }
    }

    /// Appends the nine bytes of the frame header, and the payload.
    pub(super) fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.put_uint(self.payload.len() as u64, 3);
        bytes.extend([self.kind, self.flags]);
        bytes.put_u32(self.stream);
        bytes.extend(&self.payload);
    }
}

/// The first bytes of a client: the connection preface and an empty SETTINGS frame.
pub(super) fn preface() -> Vec<u8> {
    let mut bytes = detcd_net::http2::PREFACE.to_vec();
    Frame::new(SETTINGS, NO_FLAGS, CONNECTION, []).append_to(&mut bytes);
    bytes
}

/// The HPACK header block of a gRPC call: `POST`, `http`, the path and the content type. The
/// last two are added to the server's dynamic table.
pub(super) fn grpc_headers(path: &str) -> Vec<u8> {
    let length = [path.len() as u8];
    [b"\x83\x86\x44", &length[..], path.as_bytes(), b"\x5f\x10application/grpc"].concat()
}
