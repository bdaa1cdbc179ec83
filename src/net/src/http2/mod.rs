//! The server side of HTTP/2 (RFC 9113), made for many short calls.
//!
//! This is our own code, because the crate h2 refuses some clients that etcd accepts, and takes
//! more memory for each connection (`ARCHITECTURE.md`, decision 8). It has no server push, ignores
//! priorities, and does not compress the headers that it sends. It knows nothing about gRPC or the
//! server.
//!
//! ```text
//! socket --> reader --> session <--> call   (one task for each call)
//!    ^                     |
//!    +------ driver <------+
//! ```
//!
//! - `driver` is the task of a connection. It alone touches the socket.
//! - `reader` takes the client's frames apart (`frame`, `hpack`, `huffman`, `head`).
//! - `session` has the open streams, flow control (`window`), and the bytes for the socket.
//! - `call` reads one request from the session, and writes its response there.
//!
//! | a client that | meets this limit |
//! |---|---|
//! | sends long headers | 64 KiB when decoded, then status 431 |
//! | splits headers into many frames | 6 frames, then the connection ends |
//! | sends more than its calls read | the window of each stream, and `Calls::end_turn` |
//! | opens many calls | `Settings::streams_max` or `Calls::start`, then `REFUSED_STREAM` |
//! | sends pings or requests, and reads nothing | 640 KiB of output, then it is not read |
//! | sends any frames without a pause | 32 KiB in a turn, then `Calls::poll_turn` |

pub(crate) mod call;
pub(crate) mod driver;
pub(crate) mod frame;
pub(crate) mod head;
mod hpack;
mod huffman;
pub(crate) mod reader;
pub(crate) mod session;
#[cfg(test)]
mod tests;
mod window;

pub use call::{Call, RequestBody};
pub use driver::{Calls, Driver};
pub use frame::{Code, Frame, PREFACE, SETTINGS, Violation};
pub use head::Head;
pub use session::{Session, Settings, lock};
