//! HTTP/2 frames and error codes (RFC 9113, sections 4, 6 and 7).

use bytes::BytesMut;

/// The client connection preface.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;
/// The maximum payload size in both directions. Larger frames would delay other streams.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The maximum stream ID and window size.
pub(crate) const NUMBER_MAX: u32 = (1 << 31) - 1;

// Frame types.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
/// The type of a SETTINGS frame (RFC 9113, section 6.5).
pub const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

// Frame flags.
pub(crate) const ACK: u8 = 0x01;
pub(crate) const END_STREAM: u8 = 0x01;
pub(crate) const END_HEADERS: u8 = 0x04;
pub(crate) const PADDED: u8 = 0x08;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

// Setting identifiers.
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// An error code for a stream or connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // The error codes of RFC 9113, section 7.
pub enum Code {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// A connection error (RFC 9113, section 5.4.1), whose code and message are sent in GOAWAY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation(pub Code, pub &'static str);

/// An HTTP/2 frame.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// The frame type (RFC 9113, section 6).
    pub kind: u8,
    /// The flag bits, whose meaning depends on the frame type.
    pub flags: u8,
    /// The stream ID, or 0 for connection-level frames.
    pub stream: u32,
    /// The bytes after the 9-byte header.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Takes the first frame from `bytes`, if it is complete.
    ///
    /// # Errors
    /// Returns a `FrameSize` violation if the payload exceeds 16 KiB.
    pub fn take(bytes: &mut &'a [u8]) -> Result<Option<Frame<'a>>, Violation> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [high, middle, low, kind, flags, stream @ ..] = *header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > PAYLOAD_BYTES_MAX {
            return Err(Violation(Code::FrameSize, "a frame is longer than 16 KiB"));
        }
        let Some((payload, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        *bytes = rest;
        Ok(Some(Frame { kind, flags, stream: u32::from_be_bytes(stream) & NUMBER_MAX, payload }))
    }

    /// Appends header and payload. Panics if the payload is too long for one frame.
    pub fn write(&self, output: &mut BytesMut) {
        assert!(self.payload.len() <= PAYLOAD_BYTES_MAX, "{} bytes", self.payload.len());
        let mut header = [0; HEADER_BYTES];
        header[1..3].copy_from_slice(&(self.payload.len() as u16).to_be_bytes());
        header[3] = self.kind;
        header[4] = self.flags;
        header[5..].copy_from_slice(&self.stream.to_be_bytes());
        output.extend_from_slice(&header);
        output.extend_from_slice(self.payload);
    }

    /// Whether this flag is set.
    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of a fixed-length frame.
    ///
    /// # Errors
    /// Fails if the payload has the wrong length.
    pub(crate) fn fixed<const BYTES: usize>(&self) -> Result<[u8; BYTES], Violation> {
        let wrong = Violation(Code::FrameSize, "a frame has the wrong length for its type");
        self.payload.try_into().map_err(|_| wrong)
    }

    /// Whether the frame's priority makes its stream depend on itself.
    pub(crate) fn depends_on_itself(&self) -> bool {
        let start = match self.kind {
            PRIORITY => 0,
            // A padded frame starts with a one-byte pad length.
            HEADERS if self.has(HAS_PRIORITY) => self.has(PADDED).into(),
            _ => return false,
        };
        let parent = self.payload.get(start..).and_then(<[u8]>::first_chunk);
        parent.is_some_and(|parent| u32::from_be_bytes(*parent) & NUMBER_MAX == self.stream)
    }

    /// The payload of DATA or HEADERS without padding and priority.
    ///
    /// # Errors
    /// Fails if the frame is too short for its padding and priority fields.
    pub(crate) fn content(&self) -> Result<&'a [u8], Violation> {
        let short = Violation(Code::Protocol, "a frame is shorter than its padding or priority");
        let mut rest = self.payload;
        let padding = if self.has(PADDED) { *rest.split_off_first().ok_or(short)? } else { 0 };
        // A priority takes 5 bytes: a stream ID and a weight.
        let start = if self.kind == HEADERS && self.has(HAS_PRIORITY) { 5 } else { 0 };
        let end = rest.len().checked_sub(padding.into()).ok_or(short)?;
        rest.get(start..end).ok_or(short)
    }
}
