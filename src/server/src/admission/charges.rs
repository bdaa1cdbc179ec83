//! What connections, calls and messages cost in memory, in bytes.
//!
//! `tests/cluster/starvation/charges.rs` measures them on a real process, and demands that each is
//! between the real cost and twice that. The exception is `unsent_bytes`, which adds up the bounds
//! of buffers, and can be several times what they hold.

use crate::settings::MemoryLimit;
use detcd_state::mvcc::ResponseSize;

/// An idle connection with HTTP/2.
pub const CONNECTION_BYTES: usize = 8 << 10;
/// An idle connection with HTTP/1. It takes 18 to 22 KiB, as its buffers get fresh or used pages.
pub const HTTP1_CONNECTION_BYTES: usize = 26 << 10;
/// What TLS adds to a connection, from its first byte on.
pub const TLS_BYTES: usize = 10 << 10;
/// An open call on the general path, without its headers.
pub const CALL_BYTES: usize = 19 << 10;
/// An open call on the fast path, without its headers.
pub const FAST_CALL_BYTES: usize = 6 << 10;
/// A watcher without its keys.
pub const WATCHER_BYTES: usize = 800;
/// A key of a response, beside its name and value: as a message, and while it becomes JSON.
const KEY_BYTES: usize = 160;
const JSON_KEY_BYTES: usize = 1 << 10;
/// What one layer below a connection may hold for a client that does not read.
const LAYER_BYTES: usize = 64 << 10;

/// The memory of the output that waits below a connection while a write to it must wait.
pub fn unsent_bytes(limit: MemoryLimit, is_secure: bool, is_http2: bool) -> usize {
    // The kernel checks its bound only before it begins another packet, of up to 64 KiB.
    let mut bytes = limit.socket_bytes() + LAYER_BYTES;
    if is_secure {
        bytes += LAYER_BYTES;
    }
    // Our HTTP/2 counts its own buffer, but the library for HTTP/1 does not.
    if !is_http2 {
        bytes += LAYER_BYTES;
    }
    bytes
}

/// The most memory that a response takes on its way to the socket.
#[inline]
pub(super) fn response_bytes(size: ResponseSize, is_json: bool) -> usize {
    if is_json {
        // The data exists as a gRPC frame and as base64, which a stream copies once more.
        3 * size.bytes + size.keys * JSON_KEY_BYTES
    } else {
        // The message, and its encoding.
        2 * size.bytes + size.keys * KEY_BYTES
    }
}

/// The memory of an encoded frame. The allocator rounds its length up by at most an eighth.
#[inline]
pub fn frame_bytes(length: usize) -> usize {
    length + length / 8
}
