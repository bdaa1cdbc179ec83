//! The types, flags and padding of HTTP/2 frames (RFC 9113).

// Frame types.
pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const CONTINUATION: u8 = 9;

// Frame flags.
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

const PRIORITY_BYTES: usize = 5;

/// The payload of a DATA or HEADERS frame without padding and priority; `None` if it is malformed.
pub(crate) fn content(kind: u8, flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = &rest[..rest.len().checked_sub(usize::from(*padding))?];
    }
    if kind == HEADERS && flags & PRIORITY != 0 {
        payload = payload.get(PRIORITY_BYTES..)?;
    }
    Some(payload)
}
